//! The service that runs read and write functions on the rows of a shard.
//!
//! A call identifies the version of a function by the digest of its module. For a read function, a
//! node loads the module from its replica of the meta shard. For a write function, the module is
//! stored among the shard's internal records: the first caller appends it to the shard's log before
//! the call. Every replica therefore has the same module at the same log position, regardless of
//! its view of the meta shard, and snapshots include the module.

mod installed;
mod rows;
mod wire;

use std::sync::Arc;

use breccia_shard::commit::CommitCounts;
use breccia_shard::dropped::is_rejected;
use breccia_shard::kv;
use breccia_shard::requests::is_remembered;
use breccia_shard::transactions::Claim;
use breccia_shard::typed::{Enforcer, rejection};
use breccia_shard::unique::check_direct;
use breccia_shard::upgrade::level_in;
use breccia_shard::{ReadError, Service, ServiceContext, WriteError};
use breccia_store::{Reader, StoreError};
use breccia_types::kv::KvWrite;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::{RequestError, ServiceId, Table, TableKind, Timestamp};
use bytes::Bytes;

pub(crate) use rows::presented;
pub use wire::FunctionVersion;
pub(crate) use wire::{Call, Reply, Trial, Write};

use crate::modules::{Modules, digest_of};
use crate::{Change, FunctionError};
use rows::CallRows;

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(4);

/// Runs read and write functions.
#[derive(Clone)]
pub struct FunctionService {
    modules: Arc<Modules>,
}

impl FunctionService {
    /// The service of a node, with the modules that the node keeps compiled.
    #[must_use]
    pub const fn new(modules: Arc<Modules>) -> Self {
        Self { modules }
    }

    fn run(
        &self,
        context: &mut ServiceContext<'_, '_>,
        typed: &mut Enforcer,
        call: &Call,
    ) -> Result<Reply, WriteError> {
        if context.dropped.rejects(call.table.to_ref()) {
            return Ok(Reply::TableDropped);
        }
        let (digest, level) = (call.function.digest, level_in(context.transaction)?);
        let Some(stored) = installed::find(context.transaction, digest)? else {
            return Err(WriteError::Missing);
        };
        let module = match self.modules.compiled(digest, &stored, level) {
            Ok(module) => module,
            Err(FunctionError::Host { reason }) => return Err(not_run_here(reason)),
            Err(error) => return Ok(Reply::Failed(error.to_string())),
        };
        let now = context.transaction.timestamp();
        let mut work = CallRows::within(context.transaction, call.place()?, level)?;
        let written = module.write(&call.function.limits, &mut work, &call.input(now));
        if let Some(error) = work.into_failure() {
            return Err(error.into());
        }
        let changes = match written {
            Ok(written) => {
                *context.fuel_used = context.fuel_used.saturating_add(written.fuel);
                let changes = written.changes.into_iter();
                let writes = changes.map(|change| command(&call.table, change));
                writes.collect::<Result<Vec<_>, _>>().map(|writes| (writes, written.reply))
            }
            Err(FunctionError::Host { reason }) => return Err(not_run_here(reason)),
            Err(error) => {
                *context.fuel_used = context.fuel_used.saturating_add(call.function.limits.fuel);
                Err(error.to_string())
            }
        };
        let (mut writes, reply) = match changes {
            Ok(changes) => changes,
            Err(reason) => return Ok(Reply::Failed(reason)),
        };
        for write in &mut writes {
            typed.admit_write(write).map_err(|violation| rejection(&violation))?;
            check_direct(context.transaction, typed, write)?;
        }
        for write in writes {
            kv::apply(context.transaction, context.dropped, &write)?;
        }
        Ok(Reply::Returned(reply))
    }
}

impl Service for FunctionService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        self.write_checked(context, &mut CommitCounts::default(), &mut Enforcer::default(), command)
    }

    fn write_checked(
        &self,
        context: &mut ServiceContext<'_, '_>,
        _: &mut CommitCounts,
        typed: &mut Enforcer,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let reply = match Write::decode(command)? {
            Write::Call(call) => self.run(context, typed, &call)?,
            Write::Install { digest, module } if digest_of(&module) != digest => {
                let reason = "the module does not match its digest".to_owned();
                return Err(WriteError::Malformed { reason });
            }
            Write::Install { digest, module } => {
                installed::put(context.transaction, digest, &module)?;
                Reply::Done
            }
            Write::Uninstall { digest } => {
                installed::remove(context.transaction, digest)?;
                Reply::Done
            }
        };
        match reply {
            Reply::TableDropped => Err(WriteError::Undone { reply: reply.encode() }),
            reply => Ok(reply.encode()),
        }
    }

    fn knows(&self, command: &Bytes) -> bool {
        Write::decode(command.clone()).is_ok()
    }

    /// A function can access any row in the slot of its keys.
    fn claims(&self, command: &Bytes) -> Vec<Claim> {
        let Ok(Write::Call(call)) = Write::decode(command.clone()) else { return Vec::new() };
        Vec::from_iter(call.slot().map(|slot| Claim::Slot { table: call.table.id, slot }))
    }

    /// Excludes the version, because the function may have been redeployed since the first attempt.
    fn identity(&self, command: &Bytes) -> Bytes {
        match Write::decode(command.clone()) {
            Ok(Write::Call(call)) => call.identity(),
            _ => command.clone(),
        }
    }

    fn read_claims(&self, request: &Bytes) -> Vec<Claim> {
        let Ok(call) = Call::decode(request.clone()) else { return Vec::new() };
        Vec::from_iter(call.slot().map(|slot| Claim::Slot { table: call.table.id, slot }))
    }

    fn read(&self, shard: &dyn Reader, now: Timestamp, request: Bytes) -> Result<Bytes, ReadError> {
        if let Some(trial) = Trial::decode(&request)? {
            return self.try_out(shard, now, &trial);
        }
        let call = Call::decode(request)?;
        if is_rejected(shard, call.table.to_ref())? {
            return Err(ReadError::Refused(RequestError::TableDropped { id: call.table.id }));
        }
        let module = self.modules.load(&call.function).map_err(ReadError::Refused)?;
        let mut rows = CallRows::at(shard, now, call.place()?)?;
        let replied = module.read(&call.function.limits, &mut rows, &call.input(now));
        match (rows.into_failure(), replied) {
            (Some(error), _) => Err(error.into()),
            (None, Ok(reply)) => Ok(reply),
            (None, Err(error)) => Err(ReadError::Refused(call.function.failed(&error))),
        }
    }
}

impl FunctionService {
    /// Runs a write function without writing. Rejects the call if it runs out of fuel, and
    /// otherwise returns an empty reply, whatever the result.
    fn try_out(
        &self,
        shard: &dyn Reader,
        now: Timestamp,
        Trial { request_id, call }: &Trial,
    ) -> Result<Bytes, ReadError> {
        if let Some(id) = request_id
            && is_remembered(shard, *id)?
        {
            return Ok(Bytes::new());
        }
        let module = self.modules.load(&call.function).map_err(ReadError::Refused)?;
        let mut rows = CallRows::at(shard, now, call.place()?)?;
        match module.write(&call.function.limits, &mut rows, &call.input(now)) {
            Err(error @ FunctionError::OutOfFuel { .. }) => {
                Err(ReadError::Refused(call.function.failed(&error)))
            }
            _ => Ok(Bytes::new()),
        }
    }
}

/// The error for a function that only this replica cannot run. The replica must stop, or it would
/// diverge from the others.
fn not_run_here(reason: String) -> WriteError {
    StoreError::Io { operation: "running a function", detail: reason }.into()
}

/// The command that makes a change to a row.
fn command(table: &Table, change: Change) -> Result<KvWrite, String> {
    match (change, &table.options.kind) {
        (Change::Delete { key }, _) => Ok(table.delete(key)),
        (Change::Put { value, .. } | Change::Merge { operand: value, .. }, _)
            if value.len() > VALUE_BYTES_MAX =>
        {
            Err(format!(
                "a value is {} bytes long; at most {VALUE_BYTES_MAX} are allowed",
                value.len()
            ))
        }
        (Change::Put { key, value }, TableKind::Monoid(monoid)) => {
            let state = monoid.parse_operand(&value).map_err(|error| error.to_string())?;
            Ok(table.put(key, state.into()))
        }
        (Change::Put { key, value }, _) => Ok(table.put(key, value)),
        (Change::Merge { key, operand }, TableKind::Monoid(monoid)) => {
            let operand = monoid.parse_operand(&operand).map_err(|error| error.to_string())?;
            Ok(table.merge(key, operand.into()))
        }
        (Change::Merge { .. }, kind) => Err(format!(
            "cannot merge into a {} table; only monoid tables support merges",
            kind.name()
        )),
    }
}

#[cfg(test)]
mod tests;
