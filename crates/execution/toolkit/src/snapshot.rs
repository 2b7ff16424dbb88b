//! The view of a read function: a shard at one point in time.

use std::cell::OnceCell;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use breccia_shard::DroppedTables;
use breccia_shard::commit::indexes::{IndexStates, MaintainedIndex, Phase};
use breccia_shard::reduce::Stop;
use breccia_shard::upgrade::level_of;
use breccia_store::{Reader, ScanRange, StoreError, TableReader, VersionRef};
use breccia_types::{Level, Table, Timestamp};
use bytes::Bytes;
use tonic::Status;

use crate::Result;
use crate::view::sealed::{Look, Row};
use crate::view::{Failure, Guard, Scope, View};

/// The number of versions that are visited between two checks of the deadline.
const LOOKED_EVERY: usize = 1_024;

/// The rows of a shard at one point in time. A reduce function sees all rows of the shard; other
/// functions see those of their call's partition.
pub struct Snapshot<'s> {
    shard: &'s dyn Reader,
    now: Timestamp,
    guard: Guard,
    stop: Option<&'s Stop>,
    /// The name of the first incomplete index that the function tried to read.
    incomplete: OnceCell<String>,
}

impl<'s> Snapshot<'s> {
    /// Creates a view of a shard. Every table is assumed to exist unless it is in `dropped`.
    pub(crate) fn new(
        (shard, dropped): (&'s dyn Reader, DroppedTables),
        now: Timestamp,
        scope: Scope,
    ) -> Self {
        Self {
            shard,
            now,
            guard: Guard::new(scope, dropped),
            stop: None,
            incomplete: OnceCell::new(),
        }
    }

    /// Makes scans fail once the call is abandoned or its deadline has passed.
    pub(crate) fn until(self, stop: &'s Stop) -> Self {
        Self { stop: Some(stop), ..self }
    }

    pub(crate) fn into_failure(self) -> Option<Failure> {
        self.guard.into_failure()
    }

    /// The timestamp of the snapshot, in microseconds since 1970. Rows that have expired by then
    /// are not visible.
    #[must_use]
    pub const fn now(&self) -> i64 {
        self.now.as_micros()
    }

    /// The bucket of the call, if its method has `buckets`. This is the first component of the keys
    /// that the call can access. In [`Alone`](crate::Alone), there is only bucket 0.
    #[must_use]
    pub fn bucket(&self) -> u64 {
        self.guard.bucket()
    }

    /// Reads a table, unless it is dropped.
    pub(crate) fn read<T>(
        &self,
        table: &Table,
        read: impl FnOnce(&TableReader<'s>) -> Result<T, StoreError>,
    ) -> Result<T> {
        self.guard.check_table(table)?;
        let reader = TableReader::new(self.shard, table.view(), self.now);
        read(&reader).map_err(|error| self.guard.fail(Failure::Store(error)))
    }

    /// Visits all versions of the rows whose keys start with a prefix, until `see` returns an
    /// error.
    pub(crate) fn visit_versions(
        &self,
        table: &Table,
        prefix: &[u8],
        mut see: impl FnMut(VersionRef<'_>) -> Result<()>,
    ) -> Result<()> {
        self.guard.check_prefix(table, prefix)?;
        let range = ScanRange { prefix: Bytes::copy_from_slice(prefix), ..ScanRange::default() };
        let mut seen = 0_usize;
        let refused = self.read(table, |rows| {
            rows.visit_all_versions(&range, None, |version| {
                seen += 1;
                let is_in_time =
                    if seen.is_multiple_of(LOOKED_EVERY) { self.check_time() } else { Ok(()) };
                match is_in_time.and_then(|()| see(version)) {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(refusal) => ControlFlow::Break(refusal),
                }
            })
        })?;
        refused.map_or(Ok(()), Err)
    }

    pub(crate) fn check_key(&self, table: &Table, key: &[u8]) -> Result<()> {
        self.guard.check_key(table, key)
    }

    /// Rejects a read of an incomplete index, and records the attempt.
    pub(crate) fn check_index(
        &self,
        index: &Table,
        maintained: impl Fn(Level) -> Option<MaintainedIndex>,
    ) -> Result<()> {
        self.guard.check_prefix(index, &[])?;
        self.guard.check_table(index)?;
        let fail = |error| self.guard.fail(Failure::Store(error));
        let states = IndexStates::read(self.shard).map_err(fail)?;
        let maintained = maintained(level_of(self.shard).map_err(fail)?);
        if maintained.is_none_or(|index| *states.phase_for(index) == Phase::Ready) {
            return Ok(());
        }
        self.incomplete.get_or_init(|| index.name.clone());
        Err(Status::unavailable(format!("the index {:?} is incomplete", index.name)))
    }

    /// The name of an incomplete index that the function tried to read. If there is one, the
    /// function's result must be discarded, because the function may have ignored the error.
    pub(crate) fn incomplete_index(&self) -> Option<&str> {
        self.incomplete.get().map(String::as_str)
    }

    fn check_time(&self) -> Result<()> {
        let is_over = |stop: &&Stop| {
            AtomicBool::load(&stop.is_given_up, Ordering::Relaxed)
                || Instant::now() >= stop.deadline
        };
        match self.stop.filter(is_over) {
            Some(_) => Err(self.guard.fail(Failure::GivenUp)),
            None => Ok(()),
        }
    }
}

impl View for Snapshot<'_> {}

impl Look for Snapshot<'_> {
    fn find(&self, table: &Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.check_key(table, key)?;
        self.read(table, |rows| Ok(rows.get(key)?.map(|row| row.value)))
    }

    fn page(
        &self,
        table: &Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        rows: usize,
    ) -> Result<Vec<Row>> {
        self.check_time()?;
        self.guard.check_prefix(table, prefix)?;
        let range = ScanRange {
            prefix: Bytes::copy_from_slice(prefix),
            after: after.map(Bytes::copy_from_slice),
            ..ScanRange::default()
        };
        self.read(table, |reader| {
            let found = reader.rows(&range).take(rows);
            found.map(|row| row.map(|row| (row.key, row.value))).collect()
        })
    }
}
