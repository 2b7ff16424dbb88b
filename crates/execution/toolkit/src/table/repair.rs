//! Decides the next step of an index's repair from a snapshot of a shard. This code may block.
//!
//! [`breccia_shard::commit::indexes`] explains why the steps are safe while writes continue.

use std::panic::{AssertUnwindSafe, catch_unwind};

use breccia_ring::key::{shown, split_first};
use breccia_shard::commit::indexes::{Build, IndexStates, Pass, Phase, Repair};
use breccia_shard::upgrade::level_of;
use breccia_store::{Reader, ScanRange, StoreError, TableReader};
use breccia_types::Timestamp;
use breccia_types::id::digest;
use breccia_types::kv::Row;
use breccia_types::limits::KEY_BYTES_MAX;
use bytes::Bytes;

use super::Declared;
use super::index::Source;
use crate::limits::{INDEX_STEP_BYTES, INDEX_STEP_ROWS};

/// A step while it is being decided.
struct Step<'s> {
    source: &'s Source,
    rows: &'s TableReader<'s>,
    entries: &'s TableReader<'s>,
    repair: Repair,
    /// The size of the keys and values that the step has read.
    bytes: usize,
}

/// The reason why a pass stops before the end of its table.
enum Pause {
    /// The step has reached its size.
    Full,
    /// The entry of a row cannot be computed.
    Problem(String),
    Store(StoreError),
}

impl Declared {
    /// Decides the next step for this index. Returns `None` if the index is ready.
    pub(crate) fn next_repair(
        &self,
        shard: &dyn Reader,
        now: Timestamp,
    ) -> Result<Option<Repair>, StoreError> {
        let (Some(source), Some(index)) = (&self.source, self.maintained(level_of(shard)?)) else {
            return Ok(None);
        };
        let (Ok(rows), Ok(entries)) = (source.rows.table(), self.table()) else { return Ok(None) };
        let states = IndexStates::read(shard)?;
        let repair = Repair {
            index,
            revision: states.revision(index.of),
            next: Phase::Building(Build::default()),
            removed: Vec::new(),
            added: Vec::new(),
        };
        let build = match states.phase_for(index) {
            Phase::Ready => return Ok(None),
            Phase::Building(build) => build,
            // Nothing is scanned yet: only from this step on does the shard notice other releases.
            Phase::Stale => return Ok(Some(repair)),
        };
        let [rows, entries] = &[rows, entries].map(|of| TableReader::new(shard, of.view(), now));
        Step { source, rows, entries, repair, bytes: 0 }.advance(build.clone()).map(Some)
    }
}

impl Step<'_> {
    /// Continues the current pass.
    fn advance(mut self, mut build: Build) -> Result<Repair, StoreError> {
        let scanned = if build.pass == Pass::Entries { self.entries } else { self.rows };
        let after = Some(build.cursor.clone()).filter(|cursor| !cursor.is_empty());
        let (mut pause, limit) = (None, build.checked.saturating_add(INDEX_STEP_ROWS));
        for row in scanned.rows(&ScanRange { after, ..ScanRange::default() }) {
            let row = row?;
            let checked = match build.pass {
                _ if build.checked >= limit || self.bytes >= INDEX_STEP_BYTES => Err(Pause::Full),
                Pass::Entries => self.check_entry(&row),
                Pass::Rows => self.check_row(&row),
            };
            pause = checked.err();
            if pause.is_some() {
                break;
            }
            (build.cursor, build.checked) = (row.key, build.checked.saturating_add(1));
        }
        build.problem = None;
        match (pause, build.pass) {
            (Some(Pause::Store(error)), _) => return Err(error),
            (Some(Pause::Problem(problem)), _) => build.problem = Some(problem),
            (Some(Pause::Full), _) => {}
            (None, Pass::Entries) => (build.pass, build.cursor) = (Pass::Rows, Bytes::new()),
            (None, Pass::Rows) => return Ok(Repair { next: Phase::Ready, ..self.repair }),
        }
        Ok(Repair { next: Phase::Building(build), ..self.repair })
    }

    /// Removes an entry unless it is the entry of its row, and expires together with the row.
    fn check_entry(&mut self, entry: &Row) -> Result<(), Pause> {
        let key = split_first(&entry.key).map(|(_, key)| key).unwrap_or_default();
        let row = self.rows.get(key).map_err(Pause::Store)?;
        self.bytes += entry.key.len() + row.as_ref().map_or(0, |row| row.value.len());
        let expected = match row.filter(|row| row.expires_at == entry.expires_at) {
            Some(row) => self.entry_of(key, &row.value)?,
            None => None,
        };
        if expected.as_deref() != Some(entry.key.as_ref()) {
            self.repair.removed.push(entry.key.clone());
        }
        Ok(())
    }

    /// Adds the entry of a row if it is missing.
    fn check_row(&mut self, row: &Row) -> Result<(), Pause> {
        self.bytes += row.key.len() + row.value.len();
        let Some(entry) = self.entry_of(&row.key, &row.value)? else { return Ok(()) };
        if self.entries.get(&entry).map_err(Pause::Store)?.is_none() {
            self.bytes += entry.len();
            self.repair.added.push((entry.into(), digest(&row.value)));
        }
        Ok(())
    }

    fn entry_of(&self, key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, Pause> {
        let problem = match catch_unwind(AssertUnwindSafe(|| self.source.entry_of(key, value))) {
            Ok(Ok(Some(entry))) if entry.len() > KEY_BYTES_MAX => {
                format!(
                    "has an entry of {} bytes; at most {KEY_BYTES_MAX} are allowed",
                    entry.len()
                )
            }
            Ok(Ok(entry)) => return Ok(entry),
            Ok(Err(error)) => format!("cannot be decoded: {error}"),
            Err(_) => "makes the index function panic".to_owned(),
        };
        Err(Pause::Problem(format!("the row {} {problem}", shown(key))))
    }
}
