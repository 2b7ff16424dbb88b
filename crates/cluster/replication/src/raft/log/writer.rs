//! The log writer thread. Operations that arrive during one write share the next fsync.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use breccia_store::{Durability, LogStore, StoreError};

use parking_lot::Mutex;

use super::error::LogError;
use super::latency::Latency;
use super::queue::{LogBatch, LogQueue, QueuedOperation, Supplied, SyncRequirement, WaitOutcome};
use super::rounds::RoundPacer;
use crate::fsync::FsyncPolicy;

/// Interval at which an idle writer wakes for periodic checks.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// Interval at which a full disk is checked again.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(250);

/// An event that affects the whole log.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum LogEvent<'a> {
    /// The disk is full, or a write had another transient error. Queued operations are written once
    /// the cause is gone; none is lost or reported as done before. Repeated for each failed write.
    DiskFull {
        /// The cause and its remedy.
        reason: &'a str,
    },
    /// The log can be written again.
    Room,
    /// A write or sync failed, and all waiters have been notified. No further events follow.
    Failed {
        /// The failure.
        error: &'a LogError,
    },
}

/// The callback for log events, which runs on the writer thread.
pub(super) type OnEvent = Box<dyn FnMut(LogEvent<'_>) + Send>;

/// Counters of the shared log's activity since it was opened.
#[derive(Debug, Default)]
pub struct SharedLogCounters {
    /// Entries written.
    pub entries: AtomicU64,
    /// Bytes written: keys and records of all kinds.
    pub bytes: AtomicU64,
    /// Operations written: replica writes, purges and removals.
    pub operations: AtomicU64,
    /// Batches written.
    pub writes: AtomicU64,
    /// Fsyncs.
    pub fsyncs: AtomicU64,
    /// Microseconds spent writing and syncing.
    pub busy_micros: AtomicU64,
}

/// The state that the writer shares with the code that queues operations.
pub(super) struct LogShared {
    pub(super) store: Arc<dyn LogStore>,
    pub(super) queue: LogQueue,
    pub(super) counters: SharedLogCounters,
    pub(super) latency: Latency,
    /// The transient error that the log is waiting out, if any. In the meantime, the log writes at
    /// most the few records that keep the groups in service.
    pub(super) disk_full: Mutex<Option<String>>,
}

/// Starts the writer.
pub(super) fn start(
    shared: Arc<LogShared>,
    policy: FsyncPolicy,
    on_event: OnEvent,
) -> std::io::Result<JoinHandle<()>> {
    let mut writer = LogWriter {
        shared,
        policy,
        on_event: Some(on_event),
        synced_at: Instant::now(),
        checked_at: Instant::now(),
        is_dirty: false,
        rounds: RoundPacer::new(Instant::now()),
    };
    std::thread::Builder::new().name("raft-log".into()).spawn(move || {
        // A panic must not leave callers waiting for a thread that has exited.
        if catch_unwind(AssertUnwindSafe(|| writer.run())).is_err() {
            let detail = "the writer panicked".to_owned();
            writer.fail(Vec::new(), StoreError::Io { operation: "writing the log", detail });
        }
    })
}

struct LogWriter {
    shared: Arc<LogShared>,
    policy: FsyncPolicy,
    /// `None` once the log has failed.
    on_event: Option<OnEvent>,
    synced_at: Instant,
    /// Time of the last check for disk space.
    checked_at: Instant,
    /// Whether data has been written since the last sync.
    is_dirty: bool,
    rounds: RoundPacer,
}

impl LogWriter {
    fn run(&mut self) {
        if self.shared.store.is_disk_full() {
            let error =
                StoreError::DiskFull { detail: "it was full when the log was opened".into() };
            self.on_disk_full(&error.transient_reason().unwrap_or_default());
        }
        loop {
            let waited = self.shared.queue.wait(self.wait_timeout());
            if waited == WaitOutcome::Work {
                self.delay_round();
            }
            let started = Instant::now();
            match waited {
                WaitOutcome::Closed => break,
                WaitOutcome::Idle => {}
                WaitOutcome::Work => {
                    let asked = self.shared.queue.take_asked();
                    let supplied = asked.iter().map(|user| user.supply());
                    let supplied = supplied.fold(Supplied::default(), Supplied::join);
                    let batch = self.shared.queue.take();
                    if !batch.operations.is_empty() {
                        self.write(batch);
                        self.rounds.on_round(started, Instant::now(), supplied);
                    }
                }
            }
            self.recheck_disk_full();
            if self.is_sync_due() {
                self.sync();
            }
            let spent = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.shared.counters.busy_micros.fetch_add(spent, Ordering::Relaxed);
        }
        if self.is_dirty && !self.has_failed() {
            self.sync();
        }
    }

    /// Waits until the next round is due.
    fn delay_round(&self) {
        let pause = self.rounds.pause(Instant::now());
        if !pause.is_zero() {
            std::thread::sleep(pause);
        }
    }

    /// Time to wait for operations before a sync or a periodic check is due.
    fn wait_timeout(&self) -> Duration {
        match self.policy {
            FsyncPolicy::Interval(interval) if self.is_dirty => {
                interval.saturating_sub(self.synced_at.elapsed()).min(IDLE_INTERVAL)
            }
            _ => IDLE_INTERVAL,
        }
    }

    fn write(&mut self, mut batch: LogBatch) {
        let durability = self.durability(&batch);
        let mut changes = Vec::new();
        for operation in &mut batch.operations {
            changes.append(&mut operation.changes);
        }
        self.count(&batch, durability);
        if let Err(error) = self.persist(durability, |store| store.write(&changes, durability)) {
            self.fail(batch.operations, error);
            return;
        }
        match durability {
            Durability::Synced => self.on_synced(),
            Durability::Buffered | Durability::Volatile => self.is_dirty = true,
        }
        for operation in batch.operations {
            if let Some((group, append)) = operation.append {
                group.on_written(append);
            }
            operation.completion.complete(Ok(()));
        }
    }

    /// Writes or syncs. After a transient error, waits for the database to recover and retries,
    /// for as long as the log is open. Recovery rewrites whatever a failed fsync may have lost.
    fn persist(
        &mut self,
        durability: Durability,
        write: impl Fn(&dyn LogStore) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        loop {
            let LogShared { latency, store, .. } = self.shared.as_ref();
            let written =
                latency.measure(durability == Durability::Synced, || write(store.as_ref()));
            let Err(error) = written else { return Ok(()) };
            let Some(reason) = error.transient_reason() else { return Err(error) };
            self.on_disk_full(&reason);
            self.wait_for_recovery(error)?;
        }
    }

    fn wait_for_recovery(&mut self, cause: StoreError) -> Result<(), StoreError> {
        loop {
            if self.shared.queue.wait_for_close(DISK_FULL_PAUSE) {
                return Err(cause);
            }
            match self.shared.store.recover() {
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error),
                Ok(()) => {
                    self.on_disk_free();
                    return Ok(());
                }
            }
        }
    }

    /// Recovers a log that was opened on a full disk, or that a background flush has stopped.
    fn recheck_disk_full(&mut self) {
        let is_time = self.checked_at.elapsed() >= DISK_FULL_PAUSE;
        if !is_time || self.has_failed() {
            return;
        }
        self.checked_at = Instant::now();
        if self.shared.store.is_disk_full() || self.shared.store.is_interrupted() {
            match self.shared.store.recover() {
                Ok(()) => self.on_disk_free(),
                Err(error) if error.is_transient() => {}
                Err(error) => self.fail(Vec::new(), error),
            }
        }
    }

    fn on_disk_full(&mut self, reason: &str) {
        tracing::error!(%reason, "the log is waiting for storage");
        *self.shared.disk_full.lock() = Some(reason.to_owned());
        self.notify(LogEvent::DiskFull { reason });
    }

    fn on_disk_free(&mut self) {
        if self.shared.disk_full.lock().take().is_some() {
            tracing::info!("the log is writable again");
            self.notify(LogEvent::Room);
        }
    }

    fn notify(&mut self, event: LogEvent<'_>) {
        if let Some(on_event) = &mut self.on_event {
            on_event(event);
        }
    }

    fn durability(&self, batch: &LogBatch) -> Durability {
        let is_synced = batch.operations.iter().any(|operation| match operation.sync {
            SyncRequirement::Synced => true,
            SyncRequirement::Policy => self.policy == FsyncPolicy::Always,
            SyncRequirement::Lazy => false,
        });
        if is_synced { Durability::Synced } else { Durability::Buffered }
    }

    fn count(&self, batch: &LogBatch, durability: Durability) {
        let counters = &self.shared.counters;
        let add = |counter: &AtomicU64, count: usize| {
            counter.fetch_add(u64::try_from(count).unwrap_or(0), Ordering::Relaxed);
        };
        let entries = batch.operations.iter().map(|operation| operation.entries).sum();
        counters.entries.fetch_add(entries, Ordering::Relaxed);
        add(&counters.bytes, batch.bytes);
        add(&counters.operations, batch.operations.len());
        add(&counters.writes, 1);
        add(&counters.fsyncs, usize::from(durability == Durability::Synced));
    }

    fn is_sync_due(&self) -> bool {
        match self.policy {
            FsyncPolicy::Interval(interval) => {
                self.is_dirty && !self.has_failed() && self.synced_at.elapsed() >= interval
            }
            FsyncPolicy::Always | FsyncPolicy::Never => false,
        }
    }

    fn sync(&mut self) {
        self.shared.counters.fsyncs.fetch_add(1, Ordering::Relaxed);
        match self.persist(Durability::Synced, LogStore::sync) {
            Ok(()) => self.on_synced(),
            Err(error) => self.fail(Vec::new(), error),
        }
    }

    fn on_synced(&mut self) {
        self.synced_at = Instant::now();
        self.is_dirty = false;
    }

    const fn has_failed(&self) -> bool {
        self.on_event.is_none()
    }

    /// Takes the log out of service. Nothing is retried, because after a failed fsync the operating
    /// system may report success for pages that it has dropped.
    fn fail(&mut self, operations: Vec<QueuedOperation>, cause: StoreError) {
        tracing::error!(error = %cause, "the log is out of service: a write failed");
        let error = LogError::OutOfService { cause };
        let waiting = self.shared.queue.poison(error.clone());
        for operation in operations.into_iter().chain(waiting) {
            operation.completion.complete(Err(error.clone()));
        }
        if let Some(mut on_event) = self.on_event.take() {
            on_event(LogEvent::Failed { error: &error });
        }
    }
}
