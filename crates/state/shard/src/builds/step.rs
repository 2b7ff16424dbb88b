//! The commands that build and sweep an index.
//!
//! ```text
//! command   version u8 = 1 | table varint | index varint | action
//! action    1, build | from bytes | flag [to bytes]
//!           2, sweep | from bytes | flag [to bytes] | count, raw key of an entry ...
//!           3, rebuild
//! ```

use breccia_store::{StoreError, Transaction};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, IndexId, ServiceId, TableId};
use bytes::Bytes;

use super::rows::{IndexedRows, STEP_ROWS_MAX};
use super::{BuildState, installed};
use crate::entries::bounds_of_index;
use crate::service::{Service, ServiceContext, WriteError};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(10);

const VERSION: u8 = 1;
const BUILD: u8 = 1;
const SWEEP: u8 = 2;
const REBUILD: u8 = 3;

/// The service that applies [steps](Step).
#[derive(Debug, Clone, Copy, Default)]
pub struct BuildService;

/// A bounded piece of work on one index in one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub(super) table: TableId,
    pub(super) index: IndexId,
    pub(super) action: Action,
}

/// The work of a step. A step whose `from` is not the current cursor has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Adds the entries of the rows between two raw keys.
    Build { from: Bytes, to: Option<Bytes> },
    /// Removes those of the listed entries that match no row.
    Sweep { from: Bytes, to: Option<Bytes>, surplus: Vec<Bytes> },
    /// Starts the build again.
    Rebuild,
}

impl Service for BuildService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        Step::decode(command)?.apply(context.transaction)?;
        Ok(Bytes::new())
    }

    fn knows(&self, command: &Bytes) -> bool {
        Step::decode(command.clone()).is_ok()
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        Step::decode(command.clone()).is_ok_and(|it| !matches!(it.action, Action::Build { .. }))
    }
}

impl Step {
    /// Returns the step that makes an index unreadable until the shard has built it again.
    #[must_use]
    pub const fn rebuild(table: TableId, index: IndexId) -> Self {
        Self { table, index, action: Action::Rebuild }
    }

    /// Encodes the step as a log command.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut payload = vec![VERSION];
        let mut writer = Writer::new(&mut payload);
        writer.put_varint(u64::from(self.table.get()));
        writer.put_varint(u64::from(self.index.get()));
        match &self.action {
            Action::Build { from, to } => {
                writer.put_u8(BUILD);
                writer.put_bytes(from);
                writer.put_option(to.as_deref(), Writer::put_bytes);
            }
            Action::Sweep { from, to, surplus } => {
                writer.put_u8(SWEEP);
                writer.put_bytes(from);
                writer.put_option(to.as_deref(), Writer::put_bytes);
                writer.put_many(surplus, |writer, raw| writer.put_bytes(raw));
            }
            Action::Rebuild => writer.put_u8(REBUILD),
        }
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::versioned(payload, VERSION)?;
        let table = TableId::new(reader.take_number()?);
        let index = IndexId::new(reader.take_number()?);
        let action = match reader.take_u8()? {
            BUILD => Action::Build {
                from: reader.take_bytes()?,
                to: reader.take_option(Reader::take_bytes)?,
            },
            SWEEP => Action::Sweep {
                from: reader.take_bytes()?,
                to: reader.take_option(Reader::take_bytes)?,
                surplus: reader.take_many(1, Reader::take_bytes)?,
            },
            REBUILD => Action::Rebuild,
            tag => return Err(reader.unknown("step of an index", tag)),
        };
        reader.finish()?;
        Ok(Self { table, index, action })
    }

    fn apply(self, transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
        let Some(rule) = installed(transaction)?.remove(&self.table) else { return Ok(()) };
        let Some(index) = rule.indexes.iter().find(|it| it.id == self.index) else { return Ok(()) };
        let Some(mut state) = BuildState::read(transaction, index.id)? else { return Ok(()) };
        let mut rows = IndexedRows::new(transaction, self.table, &rule, index)?;
        match self.action {
            Action::Build { from, to } => {
                if state.build.as_ref() != Some(&from) {
                    return Ok(());
                }
                let portion = rows.read(transaction, &from, to.as_deref(), STEP_ROWS_MAX)?;
                portion.write(transaction, &mut state);
            }
            Action::Sweep { from, to, surplus } => {
                let Some(sweep) = state.sweep.take_if(|it| it.cursor == from) else {
                    return Ok(());
                };
                let bounds = bounds_of_index(index.id);
                let own = bounds.lower..bounds.upper;
                for raw in surplus.into_iter().map(Vec::from).filter(|raw| own.contains(raw)) {
                    if rows.is_surplus(transaction, &raw)? {
                        let bytes = raw.len();
                        transaction.delete_raw(raw, bytes);
                    }
                }
                state.sweep = sweep.advance(to);
            }
            Action::Rebuild => {
                state.rows = 0;
                state.build = Some(Bytes::new());
            }
        }
        state.put(transaction, index.id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_have_a_stable_format_and_only_a_build_needs_disk_space() {
        let build = Action::Build { from: "f".into(), to: Some("t".into()) };
        let sweep = Action::Sweep { from: "f".into(), to: None, surplus: vec!["s".into()] };
        for (action, encoded, frees_space) in [
            (build, "\x01\x10\x11\x01\x01f\x01\x01t", false),
            (sweep, "\x01\x10\x11\x02\x01f\x00\x01\x01s", true),
            (Action::Rebuild, "\x01\x10\x11\x03", true),
        ] {
            let step = Step { table: TableId::new(16), index: IndexId::new(17), action };
            assert_eq!(step.command().payload, encoded);
            assert_eq!(Step::decode(encoded.into()), Ok(step));
            assert_eq!(BuildService.frees_space(&encoded.into()), frees_space);
        }
        assert!(!BuildService.knows(&"\x01\x10\x11\x04".into()));
    }
}
