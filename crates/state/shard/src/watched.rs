//! Watched tables, whose first write leaves a mark, so that a publish or rollback can notice it.
//!
//! The [table rules](crate::rules) give each watched table the revision in which its latest watch
//! began. A write copies that revision into the mark, which thereby also answers for all earlier
//! watches. Further writes cost nothing until another watch begins.
//!
//! ```text
//! probe            tag u8 = 3 | table id, u32 BE | revision, u64 BE
//! `rules/watched`  version u8 = 1 | JSON: the watch and the mark of each table
//! ```

use std::collections::{BTreeMap, BTreeSet};

use breccia_store::{StoreError, Transaction};
use breccia_types::{Command, TableId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::frozen::UNSETTLED;
use crate::rules::{SERVICE_ID, decode_record, encode};

const RECORD: &[u8] = b"rules/watched";
const PROBE: u8 = 3;

/// The reply to a probe of a table that has been written, or that the shard has not watched.
pub const WRITTEN: &[u8] = &[2];

/// Asks whether a table has been written since a watch began. The reply is empty only if it has
/// not, is [frozen](crate::frozen), and has no pending writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// The table.
    pub table: TableId,
    /// The revision in which the watch began.
    pub since: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Watch {
    since: u64,
    /// The value of `since` at the last marked write, or 0.
    mark: u64,
}

impl Probe {
    /// Returns the command, which writes nothing.
    #[must_use]
    pub fn command(self) -> Command {
        let payload =
            [&[PROBE][..], &self.table.get().to_be_bytes(), &self.since.to_be_bytes()].concat();
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    pub(crate) fn decode(command: &[u8]) -> Option<Self> {
        let (table, since) = command.strip_prefix(&[PROBE])?.split_first_chunk()?;
        let table = TableId::new(u32::from_be_bytes(*table));
        Some(Self { table, since: u64::from_be_bytes(since.try_into().ok()?) })
    }

    pub(crate) fn reply(
        self,
        transaction: &Transaction<'_>,
        is_final: bool,
    ) -> Result<Bytes, StoreError> {
        let watch = installed(transaction)?.remove(&self.table);
        Ok(if watch.is_none_or(|it| it.since < self.since || it.mark >= self.since) {
            WRITTEN.into()
        } else if is_final {
            Bytes::new()
        } else {
            UNSETTLED.into()
        })
    }
}

pub(crate) fn install(
    transaction: &mut Transaction<'_>,
    wanted: &BTreeMap<TableId, u64>,
) -> Result<(), StoreError> {
    let present = installed(transaction)?;
    let watches = wanted.iter().map(|(&table, &since)| {
        (table, Watch { since, mark: present.get(&table).map_or(0, |watch| watch.mark) })
    });
    let watches: BTreeMap<_, _> = watches.collect();
    if watches != present {
        transaction.put_own(RECORD, encode(&watches));
    }
    Ok(())
}

/// Returns the tables whose next write must be [marked](mark).
pub(crate) fn unmarked(transaction: &Transaction<'_>) -> Result<BTreeSet<TableId>, StoreError> {
    let watches = installed(transaction)?.into_iter();
    Ok(watches.filter(|(_, watch)| watch.mark < watch.since).map(|(table, _)| table).collect())
}

/// Records that these unmarked tables have been written.
pub(crate) fn mark(
    transaction: &mut Transaction<'_>,
    written: &BTreeSet<TableId>,
) -> Result<(), StoreError> {
    let mut watches = installed(transaction)?;
    for table in written {
        watches.entry(*table).and_modify(|watch| watch.mark = watch.since);
    }
    transaction.put_own(RECORD, encode(&watches));
    Ok(())
}

fn installed(transaction: &Transaction<'_>) -> Result<BTreeMap<TableId, Watch>, StoreError> {
    transaction.get_own(RECORD)?.map_or(Ok(BTreeMap::new()), |stored| decode_record(&stored))
}

#[cfg(test)]
mod tests {
    use breccia_store::{Engine, MemoryEngine};
    use breccia_types::ShardId;

    use super::*;

    #[test]
    fn a_mark_answers_for_earlier_watches_but_not_for_later_ones_and_has_a_stable_format() {
        let shard = MemoryEngine::default().open_shard(ShardId::new(0)).unwrap();
        let mut transaction = Transaction::new(shard.as_ref());
        let table = TableId::new(16);
        for since in [5, 7] {
            install(&mut transaction, &[(table, since)].into()).unwrap();
        }
        mark(&mut transaction, &[table].into()).unwrap();
        assert!(unmarked(&transaction).unwrap().is_empty());
        install(&mut transaction, &[(table, 9)].into()).unwrap();
        let reply = |since| Probe { table, since }.reply(&transaction, true).unwrap();
        assert_eq!([5, 7, 9, 11].map(|since| reply(since) == WRITTEN), [true, true, false, true]);

        let stored = transaction.get_own(RECORD).unwrap().unwrap();
        assert_eq!(stored, "\x01{\"16\":{\"since\":9,\"mark\":7}}");
        let probe = Probe { table, since: 9 };
        assert_eq!(probe.command().payload, "\x03\0\0\0\x10\0\0\0\0\0\0\0\x09");
        assert_eq!(Probe::decode(&probe.command().payload), Some(probe));
    }
}
