//! Grants the locks of open transactions, and parks the writes that conflict with them.
//!
//! Parked writes have a queue of their own. The main queue thus never waits for a client, and
//! neither does a prepared part or a read.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_lookup::Skipper;
use breccia_replication::ProposeError;
use breccia_replication::raft::Leadership;
use breccia_shard::passes;
use breccia_shard::transactions::{Attempt, Claim, LockMode, LockTable};
use breccia_store::Lookup;
use breccia_types::Command;
use breccia_types::limits::SHARD_LOCKS_MAX;
use breccia_types::lock::TableMode;
use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::queue::{AppliedLocks, Kind, Needs, Obstacle, Queue, Released};
use super::turn::Admission;
use super::{Resumed, State, WaitError, Waiter, Waits, send};
use crate::storage::local::LocalShard;
use crate::storage::replica::ShardData;
use crate::storage::row_locks::{Bequest, Granted, LockCall, Owner, RowLockTable, Token, Want};

/// How long a call waits for a lock before it reports its present blockers.
pub(crate) const POLL: Duration = Duration::from_millis(500);
/// How long a successor may take to become the leader. Until then, the former leader revokes no
/// lock, because the successor would bring it back.
const BEQUEST_LASTS: Duration = Duration::from_secs(8);

/// The locks of open transactions in one replica.
#[derive(Default)]
pub(super) struct OpenLocks {
    pub(super) table: RowLockTable,
    pub(super) parked: Queue<Parked>,
    /// The only term in which the locks are valid.
    term: u64,
    /// When inherited locks lapse, unless this replica has begun to lead by then.
    lapses_at: Option<Instant>,
    /// The number of handovers under way, during which the locks must not change.
    handovers: usize,
    bequeathed_at: Option<Instant>,
    /// The locks for the children of a split, and when they arrived.
    for_children: Option<(Bequest, Instant)>,
}

pub(super) struct Parked {
    pub(super) waiter: Waiter,
    needs: Needs,
}

/// Keeps the locks of a shard as they were bequeathed, until it is dropped.
pub(crate) struct Handover(Arc<Waits>);

/// What a parked write waits for.
struct Gate<'a> {
    open: &'a RowLockTable,
    applied: &'a LockTable,
    data: &'a ShardData,
}

impl LocalShard {
    /// Takes locks, and waits briefly for the first if the call says so. Returns `None` if the
    /// owner's locks are lost. The replica must have passed its read barrier.
    ///
    /// Once this returns, every earlier write of a granted row is applied.
    pub(crate) async fn lock_rows(&self, call: &LockCall) -> Result<Option<Granted>, WaitError> {
        let mut may_poll = call.waits;
        let granted = loop {
            let wait = {
                let mut state = self.data.waits.state.write();
                self.check_open(&mut state)?;
                if state.open.table.locks() + call.wants.len() > SHARD_LOCKS_MAX {
                    return Err(WaitError::Log(ProposeError::Busy));
                }
                let Some(granted) = state.open.table.lock(call, Instant::now()) else {
                    return Ok(None);
                };
                let waits = std::mem::take(&mut may_poll) && granted.wants.is_empty();
                match waits.then(|| state.open.table.wait_of(call.owner)).flatten() {
                    Some(wait) => wait,
                    None => break granted,
                }
            };
            let _ = timeout(POLL, wait.notified()).await;
        };
        let wants = call.wants.iter().zip(&granted.wants).filter(|(_, is_granted)| **is_granted);
        let claims = Vec::from_iter(wants.filter_map(|(want, _)| claim_of(call, want)));
        if !claims.is_empty() {
            self.await_earlier_writes(claims).await?;
        }
        Ok(Some(granted))
    }

    async fn await_earlier_writes(&self, claims: Vec<Claim>) -> Result<(), WaitError> {
        let waits = &self.data.waits;
        self.read_turn(Needs { kind: Kind::Write, claims }).await?;
        let writes = {
            let _no_proposals = waits.state.write();
            let writes = waits.unlocked_writes.load(Ordering::Relaxed).next_multiple_of(2);
            waits.unlocked_writes.store(writes, Ordering::Relaxed);
            writes
        };
        if waits.settled_writes.load(Ordering::Acquire) < writes {
            self.group.settle().await.or(Err(WaitError::Log(ProposeError::NoQuorum)))?;
            waits.settled_writes.fetch_max(writes, Ordering::Release);
        }
        Ok(())
    }

    /// Whether this replica leads, and another transaction holds a row against a skipper's mode.
    pub(crate) fn is_locked(&self, skipper: Skipper, key: &[u8]) -> bool {
        let open = &self.data.waits.state.read().open;
        open.table.is_locked(skipper, key) && self.group.leads_in() == Some(open.term)
    }

    /// Releases some locks of an owner, or all. Returns whether none had been lost.
    pub(crate) fn release_rows(
        &self,
        owner: Owner,
        token: Option<Token>,
        numbers: Option<&[u64]>,
    ) -> Result<bool, WaitError> {
        self.unlocking(|state| {
            self.check_open(state)?;
            let was_intact = token.is_none_or(|token| state.open.table.is_intact(owner, token));
            if state.open.table.release(owner, numbers) {
                self.data.waits.note_unlocked_write();
            }
            Ok(was_intact)
        })
    }

    /// Releases the locks of an owner whose commit this replica has applied.
    pub(super) fn release_committed(&self, owner: Owner) {
        self.unlocking(|state| state.open.table.release(owner, None));
    }

    /// Releases the locks of an owner that has ended, or whose node is silent.
    pub(crate) fn revoke_rows(&self, owner: Owner, has_ended: bool) {
        self.unlocking(|State { open, .. }| {
            let is_bequeathed = open.bequeathed_at.is_some_and(|at| at.elapsed() < BEQUEST_LASTS);
            if (has_ended || !is_bequeathed) && open.table.release(owner, None) {
                self.data.waits.note_unlocked_write();
            }
        });
    }

    /// Forgets the locks that are no longer valid. Returns the owners that have had locks here
    /// since a time, if this replica is the leader.
    pub(crate) fn row_owners(&self, since: Instant) -> Vec<Owner> {
        if self.data.waits.state.read().open.table.is_empty() {
            return Vec::new();
        }
        self.unlocking(|state| match self.check_open(state) {
            Ok(()) => state.open.table.owners_before(since).collect(),
            Err(_) => Vec::new(),
        })
    }

    /// Whether this replica has locks that another could take over, or is about to lead with some.
    pub(crate) fn has_rows_to_bequeath(&self) -> bool {
        let status = self.group.group_status();
        let open = &mut self.data.waits.state.write().open;
        let follows = self.check_term(open).is_none()
            && status.term >= open.term
            && matches!(self.group.leadership(), Leadership::Other(Some(_)));
        !(open.table.is_empty() || follows) && status.members.voters.len() > 1
    }

    /// Stops granting and releasing locks. Returns the present ones and this leader's term.
    pub(crate) fn bequeath_rows(&self) -> Option<(Handover, Bequest, u64)> {
        let mut state = self.data.waits.state.write();
        let term = self.check_term(&mut state.open)?;
        state.open.handovers += 1;
        state.open.bequeathed_at = Some(Instant::now());
        Some((Handover(Arc::clone(&self.data.waits)), state.open.table.bequest(), term))
    }

    /// Fails unless this replica may change its locks now.
    pub(super) fn check_open(&self, state: &mut State) -> Result<(), WaitError> {
        if self.check_term(&mut state.open).is_none() || state.open.handovers > 0 {
            return Err(self.ending().unwrap_or(WaitError::Log(ProposeError::NoQuorum)));
        }
        if self.data.is_sealed() { Err(WaitError::Sealed) } else { Ok(()) }
    }

    /// Forgets the locks of any other term. Returns the term if this replica is the leader.
    fn check_term(&self, open: &mut OpenLocks) -> Option<u64> {
        let term = self.group.leads_in();
        let has_lapsed = open.lapses_at.is_some_and(|at| at <= Instant::now());
        // A bequest can arrive while this replica still believes that it leads an earlier term.
        if open.lapses_at.is_some() && !has_lapsed && term.is_none_or(|term| term < open.term) {
            return None;
        }
        if has_lapsed || term != Some(open.term) {
            open.table = RowLockTable::default();
        }
        (open.term, open.lapses_at) = (term.unwrap_or_default(), None);
        term
    }

    /// Applies a change that may release locks, and lets their waiters continue.
    fn unlocking<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.data.waits.state.write();
        let result = change(&mut state);
        let replies = self.unpark(&mut state);
        state.open.table.serve_waiters();
        drop(state);
        send(replies);
        result
    }

    /// Returns the reason why a command that has no locks must be parked, if there is one.
    pub(super) fn open_obstacle(&self, state: &State, needs: &Needs) -> Option<Obstacle> {
        let OpenLocks { table, parked, .. } = &state.open;
        if table.is_empty() && !parked.has_claims() && !self.data.locks().has_spills() {
            return None;
        }
        let applied = &self.data.locks().read();
        parked.obstacle(needs, &Gate { open: table, applied, data: &self.data })
    }

    pub(super) fn park(
        &self,
        state: &mut State,
        (needs, obstacle): (Needs, Obstacle),
        commands: Vec<Command>,
        deadline: Option<Instant>,
    ) -> Result<Admission, WaitError> {
        let (waiter, admission) = self.waiter(state, &needs, commands, deadline)?;
        // The page of a pass covers many free rows, and keeps no client's order. Like a read, it
        // must hold back no write.
        let is_page = waiter.commands.iter().any(|command| command.service == passes::SERVICE_ID);
        let place = Needs { kind: if is_page { Kind::Read } else { needs.kind }, ..needs.clone() };
        state.open.parked.wait(place, obstacle, Parked { waiter, needs });
        Ok(admission)
    }

    /// Passes the parked writes whose rows are free on to the main queue.
    pub(super) fn unpark(&self, state: &mut State) -> Vec<Resumed> {
        let OpenLocks { table, parked, .. } = &mut state.open;
        let data = &*self.data;
        let released = parked.release(&Gate { open: table, applied: &data.locks().read(), data });
        let mut replies = Vec::new();
        for Released { item: Parked { waiter, needs }, .. } in released {
            match self.obstacle(state, &needs) {
                Some(obstacle) => state.queue.wait(needs, obstacle, waiter),
                None => replies.push(self.resume(state, waiter, None)),
            }
        }
        replies
    }
}

impl Waits {
    /// Makes the next grant of a lock wait for the log. The state must be locked from this call
    /// until the write is proposed.
    pub(super) fn note_unlocked_write(&self) {
        if self.unlocked_writes.load(Ordering::Relaxed).is_multiple_of(2) {
            self.unlocked_writes.fetch_or(1, Ordering::Relaxed);
        }
    }

    /// Takes the locks in these slots for the case that this replica leads `term`, and soon.
    pub(crate) fn inherit_rows(&self, bequest: &Bequest, slots: &RangeInclusive<u16>, term: u64) {
        let now = Instant::now();
        // The former leader may have missed the end of an owner, so the next round asks about all.
        let table =
            RowLockTable::inherit(bequest, slots, now.checked_sub(BEQUEST_LASTS).unwrap_or(now));
        let open = &mut self.state.write().open;
        if open.term < term || open.lapses_at.is_some() {
            (open.table, open.term, open.lapses_at) = (table, term, Some(now + BEQUEST_LASTS));
        }
    }

    /// Keeps the locks of a shard that is about to be split.
    pub(crate) fn keep_for_children(&self, bequest: Bequest) {
        self.state.write().open.for_children = Some((bequest, Instant::now()));
    }

    /// Passes the kept locks on to a child with these slots, for its first leader.
    pub(crate) fn pass_to_child(&self, child: &Self, slots: &RangeInclusive<u16>) {
        let kept = self.state.read().open.for_children.clone();
        if let Some((bequest, _)) = kept.filter(|(_, at)| at.elapsed() < BEQUEST_LASTS) {
            child.inherit_rows(&bequest, slots, 1);
        }
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        self.0.state.write().open.handovers -= 1;
    }
}

impl AppliedLocks for Gate<'_> {
    fn blocks(&self, claim: &Claim) -> bool {
        // A spilled row that is not in memory passes. The log rejects the write, and its retry waits.
        let get = |raw: &[u8]| match self.data.engine().get_cached(raw)? {
            Lookup::Found(stored) => Ok(Some(stored)),
            Lookup::Absent | Lookup::NotCached => Ok(None),
        };
        self.open.blocks(claim) || self.applied.spills().block(claim, &get).unwrap_or_default()
    }

    fn has_part(&self, attempt: &Attempt) -> bool {
        self.applied.part(attempt).is_some()
    }
}

fn claim_of(call: &LockCall, want: &Want) -> Option<Claim> {
    let table = call.table.id;
    let slot = Some(want.slot);
    let mode = LockMode::Exclusive;
    // The holder of this lock has waited for all earlier writes, and may have frozen the table.
    let passes_freeze = call.held.contains(TableMode::AccessExclusive);
    match want.target.key().cloned() {
        Some(key) => Some(Claim::Row { table, key, slot, mode, passes_freeze }),
        None if want.target.is_everywhere() && !passes_freeze => {
            Some(Claim::Range { table, from: Bytes::new(), to: None })
        }
        None => None,
    }
}
