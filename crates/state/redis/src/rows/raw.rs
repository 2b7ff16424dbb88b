//! The rows of the members of large collections, and the limit on the work of a command list.

use std::ops::ControlFlow;

use breccia_store::{Bounds, row};
use breccia_types::kv::Direction;
use bytes::{Buf, Bytes};
use parking_lot::Mutex;

use super::{ApplyError, Caller, Outcome, Rows};
use crate::limits::{BYTES_PER_WORK, CONCURRENT_READ_WORK_MAX, LARGE_READ_WAIT_MAX, WORK_MAX};

/// The length of the head of a stored value that does not expire.
const HEAD_BYTES: usize = 1;

pub(crate) const TOO_MUCH_WORK: &str = "ERR the command reads or writes too many members at once, \
    and would hold up other clients; nothing was changed. Work on smaller ranges, use HSCAN, SSCAN \
    or ZSCAN, or delete the whole key";

const TOO_MANY_LARGE_READS: &str = "TRYAGAIN other reads of very many members are in progress. Retry \
    later, read smaller ranges, or use HSCAN, SSCAN or ZSCAN";

/// Held by the one read in the process that may exceed [`CONCURRENT_READ_WORK_MAX`].
static LARGE_READ: Mutex<()> = Mutex::new(());

impl Rows<'_, '_> {
    /// Counts an access to a row of this many bytes, or an equivalent step of a computation.
    pub(crate) fn charge(&self, bytes: usize) -> Outcome {
        self.charge_work(1 + bytes / BYTES_PER_WORK)
    }

    /// Counts the equivalent of this many accesses to short rows.
    pub(crate) fn charge_work(&self, work: usize) -> Outcome {
        self.work.set(self.work.get().saturating_add(work));
        if self.work.get() > self.work_max {
            return Err(ApplyError::Limit(TOO_MUCH_WORK));
        }
        let is_large_read = self.scope.is_read && self.work.get() > CONCURRENT_READ_WORK_MAX;
        if is_large_read && self.large_read.get().is_none() {
            let turn = LARGE_READ.try_lock_for(LARGE_READ_WAIT_MAX);
            let turn = turn.ok_or(ApplyError::Limit(TOO_MANY_LARGE_READS))?;
            self.large_read.get_or_init(|| turn);
        }
        Ok(())
    }

    /// The work done so far.
    pub(crate) const fn work(&self) -> usize {
        self.work.get()
    }

    /// Reads the value of a member's row.
    pub(crate) fn get_member_row(&self, raw: &[u8]) -> Outcome<Option<Bytes>> {
        let mut stored = self.transaction.get_raw(raw)?;
        self.charge(stored.as_ref().map_or(0, Bytes::len))?;
        if let Some(stored) = &mut stored {
            stored.advance(HEAD_BYTES.min(stored.len()));
        }
        Ok(stored)
    }

    /// Writes a member's row.
    pub(crate) fn put_member_row(&mut self, raw: Vec<u8>, value: &[u8]) -> Outcome {
        self.charge(raw.len() + value.len())?;
        self.transaction.put_raw(raw, row::encode(value, None));
        Ok(())
    }

    /// Deletes a member's row. `bytes` is the size of its value, or 0 if that is unknown.
    pub(crate) fn delete_member_row(&mut self, raw: Vec<u8>, bytes: usize) -> Outcome {
        self.charge(raw.len())?;
        self.transaction.delete_raw(raw, bytes);
        Ok(())
    }

    /// Calls `on_row` with the raw key and the value of each member's row in a range, until it
    /// breaks.
    pub(crate) fn scan_member_rows(
        &self,
        bounds: &Bounds,
        direction: Direction,
        mut on_row: impl FnMut(&[u8], &[u8]) -> Outcome<ControlFlow<()>>,
    ) -> Outcome {
        self.transaction.scan_raw(bounds, direction, |raw, stored| {
            self.charge(raw.len() + stored.len())?;
            on_row(raw, stored.get(HEAD_BYTES..).unwrap_or_default())
        })
    }

    /// Like [`Rows::scan_member_rows`], for a caller that only counts or skips the rows. A single
    /// read on a snapshot may do that without limit, because it holds up neither the log nor memory.
    pub(crate) fn walk_member_rows(
        &self,
        bounds: &Bounds,
        direction: Direction,
        mut on_key: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Outcome {
        let is_single = self.scope.caller == Caller::Client;
        let is_free = is_single && self.scope.is_read && self.work_max >= WORK_MAX;
        self.transaction.scan_raw(bounds, direction, |raw, _| {
            if !is_free {
                self.charge_work(1)?;
            }
            Ok(on_key(raw))
        })
    }
}

#[cfg(test)]
mod tests {
    use breccia_store::{Engine, MemoryEngine, Transaction};
    use breccia_types::ShardId;

    use super::*;
    use crate::rows::Scope;

    #[test]
    fn a_large_read_is_rejected_if_another_does_not_end_in_time() {
        let shard = MemoryEngine::default().open_shard(ShardId::new(0)).unwrap();
        let read = |work, meanwhile: &dyn Fn()| {
            let mut transaction = Transaction::new(&*shard);
            let scope = Scope { is_read: true, ..Scope::default() };
            let rows = Rows::within(&mut transaction, scope, WORK_MAX);
            rows.charge_work(work).map(|()| meanwhile()).map_err(|error| error.to_string())
        };
        let large = CONCURRENT_READ_WORK_MAX + 1;
        let others = || {
            assert_eq!(read(large - 1, &|| {}), Ok(()));
            assert_eq!(read(large, &|| {}), Err(TOO_MANY_LARGE_READS.to_owned()));
        };
        assert_eq!(read(large, &others), Ok(()));
        assert_eq!(read(large, &|| {}), Ok(()));
    }
}
