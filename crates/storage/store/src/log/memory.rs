//! An in-memory log database, which can simulate power failures, errors and stalls.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::{LogOp, LogRow, LogStore, ScanLimits};
use crate::engine::{Bounds, Durability, Usage};
use crate::error::StoreError;

type Rows = BTreeMap<Vec<u8>, Bytes>;

/// A log in memory, for tests and simulations.
///
/// The log tracks which writes were synced, so that [`MemoryLog::crash`] can simulate a power
/// failure.
#[derive(Debug, Default)]
pub struct MemoryLog {
    state: Mutex<MemoryLogState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct MemoryLogState {
    rows: Rows,
    synced: Rows,
    unsynced: Vec<Vec<LogOp>>,
    fault: Option<StoreError>,
    is_held: bool,
    /// Whether the log was opened on a full disk and has not recovered since.
    is_disk_full: bool,
    waiting: usize,
}

impl MemoryLog {
    /// Simulates a power failure, and returns the log that a restart would find. The first `kept`
    /// unsynced writes survive, because the operating system may have written some on its own. This
    /// instance fails all later writes.
    #[must_use]
    pub fn crash(&self, kept: usize) -> Self {
        let mut state = self.state.lock();
        let mut rows = state.synced.clone();
        for ops in state.unsynced.iter().take(kept) {
            apply(&mut rows, ops);
        }
        state.fault = Some(StoreError::Io { operation: "write", detail: "no power".to_owned() });
        state.is_held = false;
        self.changed.notify_all();
        let state = MemoryLogState { synced: rows.clone(), rows, ..MemoryLogState::default() };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Returns the number of writes that a power failure may lose.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.state.lock().unsynced.len()
    }

    /// Simulates a log that was opened on a full disk. The log accepts writes, using its reserve,
    /// and [reports a full disk](LogStore::is_disk_full) until it recovers.
    #[must_use]
    pub fn without_room() -> Self {
        let state = MemoryLogState { is_disk_full: true, ..MemoryLogState::default() };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Makes all later writes and syncs fail. A failed write is neither visible nor synced.
    pub fn fail(&self, error: StoreError) {
        self.state.lock().fault = Some(error);
    }

    /// Makes writes and syncs succeed again.
    pub fn mend(&self) {
        self.state.lock().fault = None;
    }

    /// Blocks all later writes and syncs.
    pub fn hold(&self) {
        self.state.lock().is_held = true;
    }

    /// Unblocks writes and syncs.
    pub fn release(&self) {
        self.state.lock().is_held = false;
        self.changed.notify_all();
    }

    /// Returns the number of blocked writes and syncs.
    #[must_use]
    pub fn held(&self) -> usize {
        self.state.lock().waiting
    }

    fn change(&self, change: impl FnOnce(&mut MemoryLogState)) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.waiting += 1;
        self.changed.wait_while(&mut state, |state| state.is_held);
        state.waiting -= 1;
        if let Some(fault) = &state.fault {
            return Err(fault.clone());
        }
        change(&mut state);
        Ok(())
    }
}

impl MemoryLogState {
    fn sync(&mut self) {
        for ops in std::mem::take(&mut self.unsynced) {
            apply(&mut self.synced, &ops);
        }
    }

    fn range(&self, bounds: &Bounds) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &Bytes)> {
        range(&self.rows, bounds)
    }
}

impl LogStore for MemoryLog {
    fn write(&self, ops: &[LogOp], durability: Durability) -> Result<(), StoreError> {
        self.change(|state| {
            apply(&mut state.rows, ops);
            state.unsynced.push(ops.to_vec());
            if durability == Durability::Synced {
                state.sync();
            }
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.change(MemoryLogState::sync)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.state.lock().rows.get(key).cloned())
    }

    fn scan(&self, bounds: &Bounds, limits: ScanLimits) -> Result<Vec<LogRow>, StoreError> {
        let state = self.state.lock();
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (key, value) in state.range(bounds).take(limits.rows_max) {
            bytes += key.len() + value.len();
            if bytes > limits.bytes_max && !rows.is_empty() {
                break;
            }
            rows.push(LogRow { key: key.clone(), value: value.clone() });
        }
        Ok(rows)
    }

    fn last_key(&self, bounds: &Bounds) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.state.lock().range(bounds).next_back().map(|(key, _)| key.clone()))
    }

    fn range_bytes(&self, bounds: &Bounds) -> Result<u64, StoreError> {
        Ok(bytes_of(self.state.lock().range(bounds)))
    }

    fn recover(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if let Some(fault) = &state.fault {
            return Err(fault.clone());
        }
        state.is_disk_full = false;
        Ok(())
    }

    fn is_disk_full(&self) -> bool {
        self.state.lock().is_disk_full
    }

    fn usage(&self) -> Usage {
        let state = self.state.lock();
        Usage {
            keys_estimate: u64::try_from(state.rows.len()).unwrap_or(u64::MAX),
            disk_bytes: 0,
            memory_bytes: bytes_of(state.rows.iter()),
        }
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.sync()
    }
}

fn apply(rows: &mut Rows, ops: &[LogOp]) {
    for op in ops {
        match op {
            LogOp::Put { key, value } => {
                rows.insert(key.clone(), Bytes::copy_from_slice(value));
            }
            LogOp::Delete { key } => {
                rows.remove(key);
            }
            LogOp::DeleteRange(bounds) => {
                let keys: Vec<_> = range(rows, bounds).map(|(key, _)| key.clone()).collect();
                for key in keys {
                    rows.remove(&key);
                }
            }
        }
    }
}

fn range<'a>(
    rows: &'a Rows,
    bounds: &Bounds,
) -> impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a Bytes)> {
    let upper = bounds.upper.as_slice().max(&bounds.lower);
    rows.range::<[u8], _>((Bound::Included(bounds.lower.as_slice()), Bound::Excluded(upper)))
}

fn bytes_of<'a>(rows: impl Iterator<Item = (&'a Vec<u8>, &'a Bytes)>) -> u64 {
    let bytes: usize = rows.map(|(key, value)| key.len() + value.len()).sum();
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
