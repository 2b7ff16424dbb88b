//! Checks that a backup of a service keeps indexes consistent and loses no scheduled call.
//!
//! A note is a row of an indexed table. Writing it schedules a call that marks a key in another
//! shard.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::time::sleep;

use super::rows::ROWS_WITHIN;
use crate::clients::Targets;
use crate::clients::notes::{Listing, MARK_AFTER, Note};
use crate::workload::key_in_shard;

const WRITE_PAUSE: Duration = Duration::from_millis(5);
const LIST_PAUSE: Duration = Duration::from_millis(100);

/// The notes of one backup, which are numbered in the order in which they are written.
pub(super) struct Notes {
    /// The prefix of all keys.
    name: String,
    shards: u32,
    acknowledged: AtomicU64,
}

impl Notes {
    pub(super) fn new(shards: u32) -> Self {
        let name = format!("note-{:016x}", rand::random::<u64>());
        Self { name, shards, acknowledged: AtomicU64::new(0) }
    }

    /// A note whose key and target are in neighboring shards.
    fn note(&self, number: u64) -> Note {
        let shard = u32::try_from(number % u64::from(self.shards)).unwrap_or(0);
        let key = |shard| key_in_shard(&self.name, number, (shard, self.shards)).to_string();
        Note::new(key(shard), key(shard + 1))
    }

    /// Writes one note after another, until it is stopped.
    pub(super) async fn write(&self, targets: &Targets, is_stopped: &AtomicBool) -> Result<()> {
        let (mut node, mut last) = (0, Instant::now());
        while !is_stopped.load(Ordering::Relaxed) {
            let note = self.note(self.acknowledged.load(Ordering::Relaxed));
            node = (node + 1) % targets.nodes.len();
            match targets.write_note(node, note).await {
                Ok(()) => {
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    last = Instant::now();
                }
                Err(error) if last.elapsed() > ROWS_WITHIN => {
                    return Err(error.context("a note was not written in time"));
                }
                Err(_) => {}
            }
            sleep(WRITE_PAUSE).await;
        }
        Ok(())
    }

    /// Waits until the first calls are due, so that a backup meets calls that are done, under way
    /// and waiting. Returns the number of notes that were acknowledged by then.
    pub(super) async fn until_calls_are_due(&self) -> u64 {
        while self.acknowledged.load(Ordering::Relaxed) == 0 {
            sleep(WRITE_PAUSE).await;
        }
        sleep(MARK_AFTER).await;
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Checks a restored node, which must have the first `before` notes and mark all targets in
    /// time.
    pub(super) async fn check(&self, node: &Targets, before: u64, within: Duration) -> Result<()> {
        let start = Instant::now();
        loop {
            let marked = match node.list_notes(0, &self.name).await {
                Ok(listing) => {
                    self.check_rows(&listing, before)?;
                    check_marks(&listing)
                }
                Err(error) => Err(error.context("cannot list the notes")),
            };
            if marked.is_ok() || start.elapsed() > within {
                return marked.with_context(|| format!("{within:?} after the restore"));
            }
            sleep(LIST_PAUSE).await;
        }
    }

    /// Checks what must hold at any time after the restore.
    fn check_rows(&self, listing: &Listing, before: u64) -> Result<()> {
        let (mut rows, mut indexed) = (listing.rows.clone(), listing.indexed.clone());
        rows.sort();
        indexed.sort();
        let mut acknowledged = (0..before).map(|number| self.note(number));
        if let Some(note) = acknowledged.find(|note| rows.binary_search(note).is_err()) {
            bail!("{} is missing, although it was acknowledged before the backup began", note.key);
        }
        if let Some(note) = rows.iter().find(|note| indexed.binary_search(note).is_err()) {
            bail!("{} is in the table, but not in its index", note.key);
        }
        ensure!(rows == indexed, "the index has {} entries for {} rows", indexed.len(), rows.len());
        let targets: HashSet<&String> = rows.iter().map(|note| &note.target).collect();
        if let Some(key) = listing.marked.iter().find(|key| !targets.contains(key)) {
            bail!("{key} is marked, but the note that scheduled this is missing");
        }
        Ok(())
    }
}

/// Checks that the target of every note is marked.
fn check_marks(listing: &Listing) -> Result<()> {
    let marked: HashSet<&String> = listing.marked.iter().collect();
    if let Some(note) = listing.rows.iter().find(|note| !marked.contains(&note.target)) {
        bail!("the call that {} scheduled has not marked {}", note.key, note.target);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_note_a_wrong_index_and_a_lost_call_are_reported() {
        let notes = Notes::new(4);
        let passes = |rows: &[u64], indexed: &[u64], marked: &[u64]| {
            let listing = Listing {
                rows: rows.iter().map(|number| notes.note(*number)).collect(),
                indexed: indexed.iter().map(|number| notes.note(*number)).collect(),
                marked: marked.iter().map(|number| notes.note(*number).target).collect(),
            };
            notes.check_rows(&listing, 1).is_ok() && check_marks(&listing).is_ok()
        };
        assert!(passes(&[0], &[0], &[0]) && passes(&[0, 1], &[1, 0], &[0, 1]));
        assert!(!passes(&[], &[], &[]), "an acknowledged note is missing");
        assert!(!passes(&[0, 1], &[0], &[0, 1]), "an index entry is missing");
        assert!(!passes(&[0], &[0, 1], &[0]), "an index entry has no row");
        assert!(!passes(&[0, 1], &[0, 1], &[0]), "a call is lost");
        assert!(!passes(&[0], &[0], &[0, 1]), "a mark has no note");
    }
}
