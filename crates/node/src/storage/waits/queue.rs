//! Decides which requests must wait for transactions, and in which order they continue. This module
//! has no I/O and no clock.
//!
//! A request waits for locks and for conflicting requests that arrived before it, so the waits
//! within a queue form no cycle. A prepare keeps its place until it has been applied: the locks that
//! it is about to take thus hold back later commands before those reach the log.

use std::collections::{BTreeMap, HashMap, hash_map};

use breccia_shard::transactions::{Attempt, Claim, LockMode, LockTable};
use breccia_types::{Slot, TableId};
use bytes::Bytes;

/// The capacity that the index of rows keeps after a large transaction.
const ROWS_RESERVED_MAX: usize = 256;

/// The requests that wait in one shard, and those that run but still hold back others.
pub(super) struct Queue<T> {
    next: Ticket,
    entries: BTreeMap<Ticket, Needs>,
    waiting: BTreeMap<Ticket, Waiting<T>>,
    /// The users of each row, in order of arrival.
    rows: HashMap<(TableId, Bytes), Vec<User>>,
    /// The claims of ranges and slots, which are rare.
    spans: Vec<(User, Claim)>,
}

/// A request's position in the order of arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// A request, as far as waiting is concerned.
#[derive(Clone)]
pub(super) struct Needs {
    pub(super) kind: Kind,
    pub(super) claims: Vec<Claim>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Commands that leave no lock behind.
    Write,
    Prepare(Attempt),
    /// A read that continues once its rows have no pending writes.
    Read,
    /// A read whose rows must have no pending writes for as long as it runs.
    GuardedRead,
}

/// One reason why a request must wait. The others are looked for only when this one is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A part has locked the claim at this position.
    Lock(usize),
    Earlier(Ticket),
}

/// The locks that a shard has applied.
pub(super) trait AppliedLocks {
    fn blocks(&self, claim: &Claim) -> bool;
    fn has_part(&self, attempt: &Attempt) -> bool;
}

/// A request that waits no longer.
pub(super) struct Released<T> {
    pub(super) item: T,
    /// The place that the request keeps until [`Queue::remove`].
    pub(super) ticket: Option<Ticket>,
}

struct Waiting<T> {
    item: T,
    obstacle: Obstacle,
}

/// A request's use of the rows of one claim.
#[derive(Clone, Copy, PartialEq, Eq)]
struct User {
    ticket: Ticket,
    kind: Kind,
    mode: LockMode,
    slot: Option<Slot>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            next: Ticket(0),
            entries: BTreeMap::new(),
            waiting: BTreeMap::new(),
            rows: HashMap::new(),
            spans: Vec::new(),
        }
    }
}

impl<T> Queue<T> {
    pub(super) fn has_claims(&self) -> bool {
        !(self.rows.is_empty() && self.spans.is_empty())
    }

    /// The waiting requests, oldest first.
    pub(super) fn waiting(&self) -> impl ExactSizeIterator<Item = &T> {
        self.waiting.values().map(|waiting| &waiting.item)
    }

    /// The places of the requests that are running.
    pub(super) fn running(&self) -> impl Iterator<Item = Ticket> {
        self.entries.keys().copied().filter(|ticket| !self.waiting.contains_key(ticket))
    }

    pub(super) fn contains(&self, ticket: Ticket) -> bool {
        self.entries.contains_key(&ticket)
    }

    /// Returns the reason why a request that arrives now must wait, if there is one.
    pub(super) fn obstacle(&self, needs: &Needs, locks: &impl AppliedLocks) -> Option<Obstacle> {
        self.find_obstacle(self.next, needs, None, locks)
    }

    /// Records a request that has no obstacle. Returns its ticket if it keeps a place.
    pub(super) fn run(&mut self, needs: Needs) -> Option<Ticket> {
        needs.kind.keeps_place().then(|| self.insert(needs))
    }

    pub(super) fn wait(&mut self, needs: Needs, obstacle: Obstacle, item: T) {
        let ticket = self.insert(needs);
        self.waiting.insert(ticket, Waiting { item, obstacle });
    }

    /// Returns the requests that have no obstacle anymore, in the order in which they must run.
    pub(super) fn release(&mut self, locks: &impl AppliedLocks) -> Vec<Released<T>> {
        let mut released = Vec::new();
        let known = Vec::from_iter(self.waiting.iter().map(|(ticket, it)| (*ticket, it.obstacle)));
        for (ticket, known) in known {
            let Some(needs) = self.entries.get(&ticket) else { continue };
            let found = self.find_obstacle(ticket, needs, Some(known), locks);
            if let Some(obstacle) = found {
                self.waiting.entry(ticket).and_modify(|waiting| waiting.obstacle = obstacle);
            } else if needs.kind.keeps_place() {
                let item = self.waiting.remove(&ticket).map(|waiting| waiting.item);
                released.extend(item.map(|item| Released { item, ticket: Some(ticket) }));
            } else {
                released.extend(self.remove(ticket).map(|item| Released { item, ticket: None }));
            }
        }
        released
    }

    /// Removes and returns the waiting requests that give up.
    pub(super) fn withdraw(&mut self, gives_up: impl Fn(&T) -> bool) -> Vec<T> {
        let leaving = self.waiting.iter().filter(|(_, waiting)| gives_up(&waiting.item));
        let tickets = Vec::from_iter(leaving.map(|(ticket, _)| *ticket));
        tickets.into_iter().filter_map(|ticket| self.remove(ticket)).collect()
    }

    /// Removes a request, and returns it if it was waiting.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        for claim in self.entries.remove(&ticket)?.claims {
            if let Claim::Row { table, key, .. } = claim
                && let hash_map::Entry::Occupied(mut row) = self.rows.entry((table, key))
            {
                let users = row.get_mut();
                let first = users.partition_point(|user| user.ticket < ticket);
                let end = users.partition_point(|user| user.ticket <= ticket);
                users.drain(first..end);
                if users.is_empty() {
                    row.remove();
                }
            }
        }
        self.spans.retain(|(user, _)| user.ticket != ticket);
        if self.rows.is_empty() {
            self.rows.shrink_to(ROWS_RESERVED_MAX);
        }
        self.waiting.remove(&ticket).map(|waiting| waiting.item)
    }

    fn insert(&mut self, needs: Needs) -> Ticket {
        let ticket = self.next;
        self.next.0 += 1;
        for claim in &needs.claims {
            let user = User::new(ticket, needs.kind, claim);
            let Claim::Row { table, key, .. } = claim else {
                self.spans.push((user, claim.clone()));
                continue;
            };
            let users = self.rows.entry((*table, key.clone())).or_default();
            if !users.iter().rev().take_while(|it| it.ticket == ticket).any(|it| *it == user) {
                users.push(user);
            }
        }
        self.entries.insert(ticket, needs);
        ticket
    }

    fn find_obstacle(
        &self,
        ticket: Ticket,
        Needs { kind, claims }: &Needs,
        known: Option<Obstacle>,
        locks: &impl AppliedLocks,
    ) -> Option<Obstacle> {
        match (kind, known) {
            // A repeated prepare must not wait for its own locks, or for requests that do.
            (Kind::Prepare(attempt), _) if locks.has_part(attempt) => None,
            (_, Some(Obstacle::Earlier(earlier))) if self.entries.contains_key(&earlier) => known,
            (_, Some(Obstacle::Lock(at))) if claims.get(at).is_some_and(|it| locks.blocks(it)) => {
                known
            }
            _ => claims.iter().enumerate().find_map(|(at, claim)| {
                if locks.blocks(claim) {
                    return Some(Obstacle::Lock(at));
                }
                self.earlier(User::new(ticket, *kind, claim), claim).map(Obstacle::Earlier)
            }),
        }
    }

    /// Finds an earlier request that a claim must wait for. For a row, that is the latest one, so
    /// that only one request of a long line is examined when the first leaves.
    fn earlier(&self, user: User, claim: &Claim) -> Option<Ticket> {
        if user.kind == Kind::Read {
            return None;
        }
        let mut spans = self.spans.iter().rev().filter(|(other, _)| user.waits_for(other));
        if let Claim::Row { table, key, slot, .. } = claim {
            let users = self.rows.get(&(*table, key.clone())).map_or(&[][..], Vec::as_slice);
            let earlier = users.iter().take(users.partition_point(|it| it.ticket < user.ticket));
            let of_row = earlier.rev().filter(|other| user.waits_for(other));
            let of_spans = spans.filter(|(_, span)| covers(span, *table, key, *slot));
            return of_row.chain(of_spans.map(|(other, _)| other)).next().map(|it| it.ticket);
        }
        if let Some((other, _)) = spans.find(|(_, span)| span == claim) {
            return Some(other.ticket);
        }
        self.rows.iter().find_map(|((table, key), users)| {
            let mut covered = users.iter().filter(|other| covers(claim, *table, key, other.slot));
            covered.rfind(|other| user.waits_for(other)).map(|other| other.ticket)
        })
    }
}

impl Kind {
    /// Whether the request still matters to others while it runs.
    const fn keeps_place(self) -> bool {
        matches!(self, Self::Prepare(_) | Self::GuardedRead)
    }
}

impl User {
    const fn new(ticket: Ticket, kind: Kind, claim: &Claim) -> Self {
        match claim {
            Claim::Row { mode, slot, .. } => Self { ticket, kind, mode: *mode, slot: *slot },
            _ => Self { ticket, kind, mode: LockMode::Exclusive, slot: None },
        }
    }

    fn waits_for(&self, other: &Self) -> bool {
        let yields = matches!(
            (self.kind, other.kind),
            (Kind::Prepare(_), _)
                | (Kind::Write, Kind::Write | Kind::Prepare(_))
                | (Kind::GuardedRead, Kind::Prepare(_))
        );
        yields && other.ticket < self.ticket && self.mode.conflicts_with(other.mode)
    }
}

/// Whether the claim of a range or a slot includes a row. Only transactions name the slots of their
/// rows, so function calls are ordered with transactions and with each other, but not with puts.
fn covers(span: &Claim, table: TableId, key: &Bytes, slot: Option<Slot>) -> bool {
    match span {
        Claim::Range { table: own, from, to } => {
            *own == table && from <= key && to.as_ref().is_none_or(|to| key < to)
        }
        Claim::Slot { table: own, slot: claimed } => *own == table && slot == Some(*claimed),
        Claim::Row { .. } => false,
    }
}

impl AppliedLocks for LockTable {
    fn blocks(&self, claim: &Claim) -> bool {
        Self::blocks(self, claim)
    }

    fn has_part(&self, attempt: &Attempt) -> bool {
        self.part(attempt).is_some()
    }
}

#[cfg(test)]
mod tests;
