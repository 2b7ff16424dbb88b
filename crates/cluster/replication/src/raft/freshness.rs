//! Bounds the staleness of a replica that is not the leader.
//!
//! Recent contact with a leader does not bound staleness: the message may have been delayed, its
//! sender may have been deposed, and its entries may not be applied yet. Each response from a
//! replica therefore carries a [`ReplicaStamp`] from the replica's own clock, and each request from
//! a leader echoes the newest stamp that it has received, in a [`FreshnessProof`]:
//!
//! ```text
//! replica  ------- s ---------------------------- now
//!                    \ stamp        / proof: s, r - q, i
//! leader   --- q ---- r ---------- m
//! ```
//!
//! The leader received the stamp s at time r, and issued the proof at time m. It was certainly the
//! leader until q, because a majority responded to a message that it sent then. Every write
//! acknowledged before q was therefore acknowledged by this leader or an earlier one. Such a write
//! lies at or before i, the last entry that the leader had applied at m, provided that it had
//! applied an entry of its own term. Because s was before r, the same holds for every write
//! acknowledged before `s - (r - q)`, or before s if q is later than r. A replica that has applied
//! i is thus up to date as of that time.
//!
//! A delayed message echoes an old stamp, a deposed leader proves an increasingly old q, and a
//! replica that does not apply entries never reaches i.
//!
//! Clocks are never compared with each other; only their rates must be similar. If a machine is
//! suspended and its monotonic clock stops in the meantime, its replicas underestimate their
//! staleness.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::LogIndex;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::progress::ApplyProgress;

/// Identifies one run of a replica. Each run measures time from its own start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RunId(u64);

impl RunId {
    pub(crate) const fn new(number: u64) -> Self {
        Self(number)
    }

    pub(crate) const fn get(self) -> u64 {
        self.0
    }
}

/// A reading of a replica's own clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ReplicaStamp {
    pub(crate) run: RunId,
    /// Microseconds since the run began.
    pub(crate) micros: u64,
}

/// A leader's guarantee that every write acknowledged at least `lead_age` before `echo` lies at or
/// before the index `applied`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FreshnessProof {
    /// The newest stamp that the leader had received from the replica.
    pub(crate) echo: ReplicaStamp,
    /// Time from the last confirmation of leadership to the arrival of `echo`; zero if the
    /// confirmation came later.
    pub(crate) lead_age: Duration,
    /// The last entry that the leader had applied.
    pub(crate) applied: LogIndex,
}

/// Tracks the staleness of one run of a replica.
pub(crate) struct Freshness {
    run: RunId,
    started: Instant,
    progress: Arc<ApplyProgress>,
    tracker: Mutex<FreshnessTracker>,
}

impl Freshness {
    /// Starts tracking a run that begins now.
    pub(crate) fn start(run: RunId, progress: Arc<ApplyProgress>) -> Self {
        Self { run, started: Instant::now(), progress, tracker: Mutex::default() }
    }

    /// The replica's current time, for a leader to echo.
    pub(crate) fn stamp(&self) -> ReplicaStamp {
        ReplicaStamp { run: self.run, micros: self.micros() }
    }

    /// Records a leader's proof, whether or not the replica follows that leader. A proof whose
    /// stamp is not from this run is ignored.
    pub(crate) fn on_proof(&self, proof: &FreshnessProof) {
        let FreshnessProof { echo, lead_age, applied } = *proof;
        if echo.run != self.run || echo.micros > self.micros() {
            return;
        }
        let stamped = self.started.checked_add(Duration::from_micros(echo.micros));
        if let Some(since) = stamped.and_then(|stamped| stamped.checked_sub(lead_age)) {
            self.tracker.lock().offer(since, applied, self.applied());
        }
    }

    /// An upper bound on the staleness of the applied data, or `None` if no bound is known.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        let reached = self.tracker.lock().reached(self.applied());
        reached.map(|since| since.elapsed())
    }

    /// The time since the run began.
    pub(crate) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    fn applied(&self) -> LogIndex {
        self.progress.applied()
    }

    fn micros(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// Tracks the time as of which the applied data is up to date.
#[derive(Debug, Default)]
struct FreshnessTracker {
    /// Every write that was acknowledged before this time has been applied.
    reached: Option<Instant>,
    awaited: Option<PendingProof>,
}

/// A proof that takes effect once the entry `applied` has been applied: the replica then has every
/// write that was acknowledged before `since`.
#[derive(Debug, Clone, Copy)]
struct PendingProof {
    since: Instant,
    applied: LogIndex,
}

impl FreshnessTracker {
    /// Records that the replica is up to date as of `since` once the entry `needed` has been
    /// applied.
    ///
    /// A pending proof is replaced only by one that is at least as new and needs no later entry.
    /// Otherwise, a replica that is always slightly behind would keep chasing the newest proof and
    /// never reach any.
    fn offer(&mut self, since: Instant, needed: LogIndex, applied: LogIndex) {
        self.settle(applied);
        if needed <= applied {
            self.reached = self.reached.max(Some(since));
            return;
        }
        let keeps = |awaited: PendingProof| awaited.applied < needed || since < awaited.since;
        if !self.awaited.is_some_and(keeps) {
            self.awaited = Some(PendingProof { since, applied: needed });
        }
    }

    /// The latest time as of which the replica is up to date, given that it has applied `applied`.
    fn reached(&mut self, applied: LogIndex) -> Option<Instant> {
        self.settle(applied);
        self.reached
    }

    fn settle(&mut self, applied: LogIndex) {
        if let Some(awaited) = self.awaited.take_if(|awaited| awaited.applied <= applied) {
            self.reached = self.reached.max(Some(awaited.since));
        }
    }
}

#[cfg(test)]
mod tests;
