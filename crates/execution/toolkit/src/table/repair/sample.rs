//! Compares part of a complete index with what its function returns now. This code may block.
//!
//! A row and its entry are committed together, and a sample reads both from one snapshot, so
//! concurrent writes cause no differences.

use std::time::Duration;

use breccia_shard::commit::indexes::{IndexStates, Pass, Phase, Repair};
use breccia_store::{Reader, ScanRange, StoreError, TableReader};
use breccia_types::Timestamp;
use bytes::Bytes;

use super::{Pause, Step};
use crate::limits::{INDEX_SAMPLE_ROWS, INDEX_STEP_BYTES};
use crate::table::Declared;

/// Rows that expire within this time are skipped. Compaction removes an expired row and its entry
/// at different times, even from a snapshot.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// Where the next sample starts, in the index and in its table.
#[derive(Debug, Clone, Default)]
pub(crate) struct SampleCursors([Cursor; 2]);

#[derive(Debug, Clone, Default)]
struct Cursor {
    after: Option<Bytes>,
    is_at_end: bool,
}

/// The result of a sample.
pub(crate) enum Sample {
    /// The index is not complete, so there is nothing to compare.
    Incomplete,
    /// The sample matches, and more rows or entries remain.
    Matches(SampleCursors),
    /// The last sample matches.
    Finished,
    /// An entry is missing or wrong. The step marks the index as stale.
    Differs(Repair),
    /// The entry of a row cannot be computed.
    Problem(String),
}

impl Declared {
    /// Checks the next entries of this index, and the next rows of its table.
    pub(crate) fn sample(
        &self,
        shard: &dyn Reader,
        now: Timestamp,
        mut cursors: SampleCursors,
    ) -> Result<Sample, StoreError> {
        let (Some(source), Some(of), Ok(index)) = (&self.source, self.to_ref(), self.table())
        else {
            return Ok(Sample::Incomplete);
        };
        let states = IndexStates::read(shard)?;
        let (Some(Phase::Ready), Ok(table)) = (states.phase(of), source.rows.table()) else {
            return Ok(Sample::Incomplete);
        };
        let (revision, removed, added) = (states.revision(of), Vec::new(), Vec::new());
        let stale = Repair { of, revision, next: Phase::Stale, removed, added };
        let later = now.saturating_add(EXPIRY_MARGIN);
        let [rows, entries] = &[table, index].map(|of| TableReader::new(shard, of.view(), later));
        for (pass, cursor) in [Pass::Entries, Pass::Rows].into_iter().zip(&mut cursors.0) {
            let mut step = Step { source, rows, entries, repair: stale.clone(), bytes: 0 };
            match step.sample(pass, cursor) {
                Err(Pause::Store(error)) => return Err(error),
                Err(Pause::Problem(problem)) => return Ok(Sample::Problem(problem)),
                _ if step.repair != stale => return Ok(Sample::Differs(stale)),
                Err(Pause::Full) => {}
                Ok(()) => cursor.is_at_end = true,
            }
        }
        let is_finished = cursors.0.iter().all(|cursor| cursor.is_at_end);
        Ok(if is_finished { Sample::Finished } else { Sample::Matches(cursors) })
    }
}

impl Step<'_> {
    fn sample(&mut self, pass: Pass, cursor: &mut Cursor) -> Result<(), Pause> {
        if cursor.is_at_end {
            return Ok(());
        }
        let scanned = if pass == Pass::Entries { self.entries } else { self.rows };
        let range = ScanRange { after: cursor.after.clone(), ..ScanRange::default() };
        for (checked, row) in (0..).zip(scanned.rows(&range)) {
            if INDEX_SAMPLE_ROWS <= checked || INDEX_STEP_BYTES <= self.bytes {
                return Err(Pause::Full);
            }
            let row = row.map_err(Pause::Store)?;
            match pass {
                Pass::Entries => self.check_entry(&row)?,
                Pass::Rows => self.check_row(&row)?,
            }
            cursor.after = Some(row.key);
        }
        Ok(())
    }
}
