//! From the log to the state machine, on the threads that apply.
//!
//! What is committed is drained into batches, decoded, and applied. Proposers hear of an entry as
//! soon as its batch is visible.
//!
//! What is committed while a replica waits for a thread goes to the end of the queue. So no shard keeps a thread to
//! itself, and the clients of one round of the log have all their replies, and write again, while the next is applied.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use breccia_raft::{Content, Entries, LogEntry, LogId, Moment, Role, StoredMembership};
use breccia_types::wire::DecodeError;
use breccia_types::{Entry, LogIndex, Outcome, ShardId};

use super::log::{Damage, LogError, Record};
use super::machine::{Position, ReplicaMachine};
use super::proposing::answer;
use super::replica::{Replica, State};
use super::{clock, codec};
use crate::consensus::ApplyError;

/// The most entries that a replica applies before others have their turn.
const TURN_ENTRIES_MAX: u64 = 256;
/// Bytes of entries after which a batch is closed.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// How long after it applied entries a replica lets others gather for which nobody waits. Applied
/// together, each costs less.
const GATHERING: Duration = Duration::from_millis(20);
/// Entries that do not gather any longer.
const GATHERED_ENTRIES_MAX: u64 = 64;
/// How long a replica waits after a transient storage error before it retries.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(250);

/// Entries that are applied together.
struct Batch {
    entries: Vec<Entry>,
    /// All of them, those without commands too.
    ids: Vec<(LogId, HasCommands)>,
    /// Where the machine is then.
    position: Position,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HasCommands {
    Yes,
    No,
}

impl Replica {
    /// Has the machine apply what is committed, unless it is at it.
    pub(crate) fn apply_what_is_committed(&self, state: &mut State) {
        let now = clock::now();
        if !state.is_applying && now >= state.apply_from && self.is_applying_due(state, now) {
            let furthest = state.position.log_id.index.get().saturating_add(TURN_ENTRIES_MAX);
            let (me, upto) = (self.me.clone(), state.raft.to_apply().min(LogIndex::new(furthest)));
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

    /// Whether committed entries are to be applied now. Clients wait for what they proposed; other
    /// nodes wait for nothing but the cluster's own tables.
    fn is_applying_due(&self, state: &State, now: Moment) -> bool {
        let applied = state.position.log_id.index.get();
        let ahead = state.raft.to_apply().get().saturating_sub(applied);
        let is_awaited = state.raft.role() == Role::Leader
            || !state.proposed.is_empty()
            || self.shared.shard == ShardId::META;
        is_due(ahead, is_awaited, now.since(state.applied_at))
    }

    /// Applies the entries up to one, in as many batches as that takes.
    fn apply(&self, machine: &mut dyn ReplicaMachine, upto: LogIndex) {
        while let Some(position) = self.position_before(upto) {
            let batch = self.gather(position, upto).map_err(|error| on_log_error(&error));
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

    /// Where the machine is; `None` if it has reached this entry, and so its turn is over.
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

    fn gather(&self, position: Position, upto: LogIndex) -> Result<Batch, LogError> {
        let first = position.log_id.index.next();
        let found = match self.log.get(first, BATCH_BYTES_MAX) {
            Some(found) => found,
            None => self.log.read(first..upto.next(), BATCH_BYTES_MAX)?,
        };
        let mut batch = Batch { entries: Vec::new(), ids: Vec::new(), position, bytes: 0 };
        let wanted = found.into_iter().take_while(|entry| entry.id.index <= upto);
        for entry in wanted {
            let (group, record) = (self.log.key(), Record::Entry(entry.id.index.get()));
            let corrupt =
                |error| LogError::Corrupt { group, record, damage: Damage::Fields(error) };
            batch.push(entry).map_err(corrupt)?;
        }
        if batch.ids.is_empty() {
            return Err(LogError::Missing { group: self.log.key(), index: first.get() });
        }
        Ok(batch)
    }

    fn apply_batch(
        &self,
        machine: &mut dyn ReplicaMachine,
        batch: Batch,
    ) -> Result<(), ApplyError> {
        let Batch { entries, ids, position, bytes } = batch;
        let count = entries.len();
        let outcomes = machine.apply(entries, position.encode())?;
        if outcomes.len() != count {
            let reason = "the state machine lost outcomes".to_owned();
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
            state.take_proposed(last, now)
        });
        // Outside of the lock: each answer wakes a task.
        answer(waiting.unwrap_or_default(), with_outcomes(ids, outcomes));
        Ok(())
    }
}

/// What it means for a replica that its log cannot be read.
pub(super) fn on_log_error(error: &LogError) -> ApplyError {
    if let LogError::Store(error) = error
        && let Some(reason) = error.transient_reason()
    {
        return ApplyError::ReadOnly { reason };
    }
    ApplyError::Quarantined { reason: format!("its log cannot be read: {error}") }
}

/// Whether a replica applies the entries that it is `ahead` by, if it last applied some so long ago.
fn is_due(ahead: u64, is_awaited: bool, since_last: Duration) -> bool {
    ahead > 0 && (is_awaited || ahead >= GATHERED_ENTRIES_MAX || since_last >= GATHERING)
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

impl Batch {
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
                let last = decoded.stamp.saturating_add(Duration::from_micros(commands));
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
    use super::*;

    #[test]
    fn entries_gather_for_a_moment_where_nobody_waits_for_them() {
        let (soon, late) = (Duration::from_millis(1), GATHERING);
        let table = [
            // ahead, awaited, since the last, due
            (0, true, late, false),
            (1, true, soon, true),
            (1, false, soon, false),
            (1, false, late, true),
            (GATHERED_ENTRIES_MAX - 1, false, soon, false),
            (GATHERED_ENTRIES_MAX, false, soon, true),
        ];
        for (ahead, is_awaited, since_last, expected) in table {
            let due = is_due(ahead, is_awaited, since_last);
            assert_eq!(due, expected, "{ahead} ahead, {is_awaited}, {since_last:?}");
        }
    }
}
