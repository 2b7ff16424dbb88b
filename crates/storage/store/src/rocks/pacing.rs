//! Keeps background work from delaying the syncs of the Raft log, which every write waits for.
//!
//! A flush at full speed takes a core and most of the disk for a moment. Under a light load it
//! therefore pauses after each mebibyte, but it always stays several times as fast as the incoming
//! writes, and does not pause while a write or another operation waits for it. The state is shared
//! by all databases of the process, because they share RocksDB's threads.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rocksdb::{Options, SstFileManager};

/// The size of the parts in which a file is written to the disk.
const PART_BYTES: u64 = 1 << 20;
/// A flush continues when shards have received a part's size divided by this.
const SPEED_FACTOR: u64 = 4;
/// A pause has up to this many steps, which gives a flush at least about 16 MiB/s.
const STEPS_MAX: usize = 12;
const STEP: Duration = Duration::from_millis(5);
/// The rate at which files are deleted, in bytes per second. Files that exceed a quarter of their
/// database are deleted at once.
const DELETED_BYTES_PER_SECOND: i64 = 64 << 20;

/// The load of this process.
pub(super) static LOAD: Load = Load::new();

/// The writes to shards, and the operations that wait for flushes.
pub(super) struct Load {
    written_bytes: AtomicU64,
    /// The value of `written_bytes` when the last pause ended.
    paused_at_bytes: AtomicU64,
    writing: AtomicUsize,
    waiting: AtomicUsize,
}

/// Counts an operation as running until it is dropped.
#[must_use]
pub(super) struct Running<'a>(&'a AtomicUsize);

impl Load {
    const fn new() -> Self {
        Self {
            written_bytes: AtomicU64::new(0),
            paused_at_bytes: AtomicU64::new(0),
            writing: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Marks a write, which may stall until a flush ends.
    pub(super) fn begin_write(&self) -> Running<'_> {
        Running::of(&self.writing)
    }

    pub(super) fn on_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Makes all flushes run at full speed.
    pub(super) fn hurry(&self) -> Running<'_> {
        Running::of(&self.waiting)
    }

    /// Calls `sleep` for each step of the pause that follows a part of a flush.
    fn pause(&self, mut sleep: impl FnMut()) {
        let written = || self.written_bytes.load(Ordering::Relaxed);
        let enough = self.paused_at_bytes.load(Ordering::Relaxed) + PART_BYTES / SPEED_FACTOR;
        for _ in 0..STEPS_MAX {
            let (before, was_writing) = (written(), self.writing.load(Ordering::Relaxed) > 0);
            if before >= enough || self.waiting.load(Ordering::Relaxed) > 0 {
                break;
            }
            sleep();
            let is_stalled = was_writing && written() == before;
            if is_stalled {
                break;
            }
        }
        self.paused_at_bytes.store(written(), Ordering::Relaxed);
    }
}

impl<'a> Running<'a> {
    fn of(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The data's file system calls this on the thread of a flush, after each part of its file.
pub(super) extern "C" fn on_flushed_part() {
    LOAD.pause(|| std::thread::sleep(STEP));
}

/// Makes a database write and delete its files in small steps. A sync waits behind everything in the
/// disk's queue, and a file system that discards blocks puts deletions there too.
pub(crate) fn pace_files(options: &mut Options) {
    options.set_bytes_per_sync(PART_BYTES);
    options.set_strict_bytes_per_sync(true);
    let files = SstFileManager::new();
    files.set_delete_rate_bytes_per_second(DELETED_BYTES_PER_SECOND);
    options.set_sst_file_manager(&files);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length of a pause in which each step sees a write of this size.
    fn steps(load: &Load, bytes: usize) -> usize {
        let mut steps = 0;
        load.pause(|| {
            steps += 1;
            load.on_written(bytes);
        });
        steps
    }

    #[test]
    fn a_flush_pauses_only_while_writes_are_slow_and_nothing_waits_for_it() {
        let load = Load::new();
        assert_eq!([0, 1 << 10, 64 << 10].map(|bytes| steps(&load, bytes)), [12, 12, 4]);
        load.on_written(1 << 20);
        assert_eq!(steps(&load, 0), 0, "the writes since the last pause count");

        let writing = load.begin_write();
        assert_eq!([1 << 10, 0].map(|bytes| steps(&load, bytes)), [12, 1]);
        drop(writing);

        let waiting = load.hurry();
        assert_eq!(steps(&load, 0), 0);
        drop(waiting);
        assert_eq!(steps(&load, 0), 12);
    }
}
