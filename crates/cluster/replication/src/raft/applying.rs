//! Applies committed entries to the state machine, on the apply threads.
//!
//! Committed entries are collected into batches, decoded and applied. Proposers receive their
//! outcomes as soon as the batch is visible.
//!
//! Entries that are committed while a replica waits for a thread go into a new job at the end of
//! the queue. No shard can therefore monopolize a thread, and the clients of one log round receive
//! all their replies, and can write again, while the next round is applied.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use breccia_raft::{Content, Entries, LogEntry, LogId, Moment, Role, StoredMembership};
use breccia_types::wire::DecodeError;
use breccia_types::{Entry, LogIndex, Outcome, ShardId};

use super::log::{Damage, LogError, Record};
use super::machine::{Position, ReplicaMachine};
use super::proposing::reply_to_proposals;
use super::replica::{Replica, ReplicaState};
use super::{clock, codec};
use crate::consensus::ApplyError;

/// Maximum number of entries that a replica applies before it yields to other replicas.
const TURN_ENTRIES_MAX: u64 = 256;
/// Bytes of entries after which a batch is closed.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Time for which a replica accumulates entries that no client is waiting for, counted from the
/// last apply. Larger batches cost less per entry.
const BATCHING_DELAY: Duration = Duration::from_millis(20);
/// Number of accumulated entries at which they are applied without further delay.
const DELAYED_ENTRIES_MAX: u64 = 64;
/// How long a replica waits after a transient storage error before it retries.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(250);

/// Entries that are applied together.
struct ApplyBatch {
    entries: Vec<Entry>,
    /// The ids of all entries, including those without commands.
    ids: Vec<(LogId, HasCommands)>,
    /// The position of the state machine after this batch.
    position: Position,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HasCommands {
    Yes,
    No,
}

impl Replica {
    /// Schedules a job that applies committed entries, unless one is already queued or running.
    pub(crate) fn apply_what_is_committed(&self, state: &mut ReplicaState) {
        let now = clock::now();
        state.time_committed(now);
        if !state.is_applying && now >= state.apply_from && self.is_applying_due(state, now) {
            let furthest = state.position.log_id.index.get().saturating_add(TURN_ENTRIES_MAX);
            let (me, upto) = (self.me.clone(), state.apply_limit().min(LogIndex::new(furthest)));
            state.is_applying = true;
            self.machine.start(move |machine| {
                let Some(replica) = me.upgrade() else { return };
                if catch_unwind(AssertUnwindSafe(|| replica.apply(machine, upto))).is_err() {
                    let reason = "the state machine panicked".to_owned();
                    replica.fail(&ApplyError::Quarantined { reason });
                }
            });
        }
    }

    /// Whether committed entries should be applied now. Clients wait for their own proposals; on
    /// other nodes, only the meta shard and pins have waiters.
    fn is_applying_due(&self, state: &ReplicaState, now: Moment) -> bool {
        let applied = state.position.log_id.index.get();
        let ahead = state.apply_limit().get().saturating_sub(applied);
        let is_awaited = state.raft.role() == Role::Leader
            || !state.proposed.is_empty()
            || state.cut.pin.is_some()
            || self.shared.shard == ShardId::META;
        is_due(ahead, is_awaited, now.since(state.applied_at))
    }

    /// Applies the entries up to `upto`, in as many batches as necessary.
    fn apply(&self, machine: &mut dyn ReplicaMachine, upto: LogIndex) {
        while let Some(position) = self.position_before(upto) {
            let batch = self.read_batch(machine, position, upto);
            let batch = batch.map_err(|error| on_log_error(&error));
            match batch.and_then(|batch| self.apply_batch(machine, batch)) {
                Ok(()) => {}
                Err(ApplyError::ReadOnly { reason }) => {
                    self.progress.on_disk_full(reason);
                    self.on(|state, now| {
                        state.apply_from = now.after(DISK_FULL_PAUSE);
                        state.is_applying = false;
                    });
                    return;
                }
                Err(error) => return self.fail(&error),
            }
        }
    }

    /// The position of the state machine, or `None` if it has reached `upto`, which ends the job.
    fn position_before(&self, upto: LogIndex) -> Option<Position> {
        let mut state = self.state.lock();
        let is_stopped = self.published.is_stopped();
        if !is_stopped && state.position.log_id.index < upto {
            return Some(state.position.clone());
        }
        state.is_applying = false;
        if !is_stopped {
            self.apply_what_is_committed(&mut state);
        }
        None
    }

    fn read_batch(
        &self,
        machine: &dyn ReplicaMachine,
        position: Position,
        upto: LogIndex,
    ) -> Result<ApplyBatch, LogError> {
        let first = position.log_id.index.next();
        let found = match self.log.get(first, BATCH_BYTES_MAX) {
            Some(found) => found,
            None => self.log.read(first..upto.next(), BATCH_BYTES_MAX)?,
        };
        let mut batch = ApplyBatch::after(position);
        let wanted = found.into_iter().take_while(|entry| entry.id.index <= upto);
        if let Err(error) = batch.fill(wanted, |entry| machine.ends_batch(entry)) {
            let group = self.log.key();
            let record = Record::Entry(batch.position.log_id.index.next().get());
            return Err(LogError::Corrupt { group, record, damage: Damage::Fields(error) });
        }
        if batch.ids.is_empty() {
            return Err(LogError::Missing { group: self.log.key(), index: first.get() });
        }
        Ok(batch)
    }

    fn apply_batch(
        &self,
        machine: &mut dyn ReplicaMachine,
        batch: ApplyBatch,
    ) -> Result<(), ApplyError> {
        let ApplyBatch { entries, ids, position, bytes } = batch;
        let count = entries.len();
        let outcomes = machine.apply(entries, position.encode())?;
        if outcomes.len() != count {
            let reason = "the state machine returned the wrong number of outcomes".to_owned();
            return Err(ApplyError::Quarantined { reason });
        }
        self.progress.on_disk_free();
        self.progress.on_bytes_applied(bytes);
        self.progress.on_applied(position.log_id.index);
        self.shared.clock.advance_past(position.timestamp);
        let last = position.log_id;
        let waiting = self.on(|state, now| {
            state.position = position;
            state.applied_at = now;
            state.raft.on_applied(last.index);
            (state.take_proposed(last, now), now)
        });
        // Reply outside the lock, because each reply wakes a task.
        let (waiting, now) = waiting.unwrap_or_default();
        reply_to_proposals(waiting, with_outcomes(ids, outcomes), now);
        Ok(())
    }
}

/// Converts a failure to read the log into the error with which the replica pauses or stops.
pub(super) fn on_log_error(error: &LogError) -> ApplyError {
    if let LogError::Store(error) = error
        && let Some(reason) = error.transient_reason()
    {
        return ApplyError::ReadOnly { reason };
    }
    ApplyError::Quarantined { reason: format!("cannot read the log: {error}") }
}

/// Whether to apply now, given the number of unapplied entries, whether anything is waiting for
/// them, and the time since the last apply.
fn is_due(ahead: u64, is_awaited: bool, since_last: Duration) -> bool {
    ahead > 0 && (is_awaited || ahead >= DELAYED_ENTRIES_MAX || since_last >= BATCHING_DELAY)
}

fn with_outcomes(
    ids: Vec<(LogId, HasCommands)>,
    outcomes: Vec<Vec<Outcome>>,
) -> Vec<(LogId, Vec<Outcome>)> {
    let mut outcomes = outcomes.into_iter();
    let of_entry = |(id, has_commands)| match has_commands {
        HasCommands::Yes => (id, outcomes.next().unwrap_or_default()),
        HasCommands::No => (id, Vec::new()),
    };
    ids.into_iter().map(of_entry).collect()
}

impl ApplyBatch {
    const fn after(position: Position) -> Self {
        Self { entries: Vec::new(), ids: Vec::new(), position, bytes: 0 }
    }

    /// Adds entries until one ends the batch. After an error, the position is that of the last
    /// entry before the corrupt one.
    fn fill(
        &mut self,
        entries: impl Iterator<Item = LogEntry>,
        ends_batch: impl Fn(&Entry) -> bool,
    ) -> Result<(), DecodeError> {
        for entry in entries {
            self.push(entry)?;
            if self.entries.last().is_some_and(&ends_batch) {
                break;
            }
        }
        Ok(())
    }

    fn push(&mut self, entry: LogEntry) -> Result<(), DecodeError> {
        self.bytes += entry.bytes();
        let has_commands = match entry.content {
            Content::Blank => HasCommands::No,
            Content::Members(membership) => {
                self.position.membership = StoredMembership { log_id: Some(entry.id), membership };
                HasCommands::No
            }
            Content::Commands(payload) => {
                let decoded = codec::decode_payload(entry.id.index, &payload)?;
                let commands = u64::try_from(decoded.commands.len()).unwrap_or(u64::MAX);
                let last = decoded.timestamp.saturating_add(Duration::from_micros(commands));
                self.position.timestamp = self.position.timestamp.max(last);
                self.entries.push(decoded);
                HasCommands::Yes
            }
        };
        self.position.log_id = entry.id;
        self.ids.push((entry.id, has_commands));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::Timestamp;

    use super::*;

    #[test]
    fn the_state_machine_can_end_a_batch_early() {
        let entry = |index| LogEntry {
            id: LogId { index: LogIndex::new(index), ..LogId::default() },
            content: Content::Commands(codec::encode_payload(Timestamp::from_micros(1), &[])),
        };
        let mut batch = ApplyBatch::after(Position::default());
        batch.fill((1..=3).map(entry), |entry| entry.index.get() == 2).expect("decodes");
        assert_eq!(batch.entries.len(), 2);
        assert_eq!(batch.position.log_id.index, LogIndex::new(2));
    }

    #[test]
    fn entries_gather_for_a_moment_where_nobody_waits_for_them() {
        let (soon, late) = (Duration::from_millis(1), BATCHING_DELAY);
        let table = [
            // ahead, awaited, since the last, due
            (0, true, late, false),
            (1, true, soon, true),
            (1, false, soon, false),
            (1, false, late, true),
            (DELAYED_ENTRIES_MAX - 1, false, soon, false),
            (DELAYED_ENTRIES_MAX, false, soon, true),
        ];
        for (ahead, is_awaited, since_last, expected) in table {
            let due = is_due(ahead, is_awaited, since_last);
            assert_eq!(due, expected, "{ahead} ahead, {is_awaited}, {since_last:?}");
        }
    }
}
