//! Decides which requests for memory are granted, and which results are canceled to free memory.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use crate::limits::{UNREAD_GRACE, UNREAD_GRACE_IN_TOTAL};

/// Queries leave one part in this many to stages, without which none of them could finish.
const STAGES_RESERVE_DIVISOR: usize = 8;

/// The purpose of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A query on the node that received it.
    Query,
    /// A stage of a query from any node.
    Stage,
}

/// Why memory was not granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Other accounts are using the memory.
    Busy,
    /// The request would not fit even on an idle node.
    TooLarge { needed: usize, limit: usize },
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) capacity: usize,
    of_queries: usize,
    of_stages: usize,
    next_id: u64,
    entries: BTreeMap<u64, Entry>,
}

#[derive(Debug)]
struct Entry {
    role: Role,
    bytes: usize,
    /// Whether it cannot release anything until it gets more.
    is_blocked: bool,
    unread_since: Option<Instant>,
    /// How long it has waited for its client before `unread_since`.
    unread_before: Duration,
    cancelled: CancellationToken,
}

impl Ledger {
    pub(super) const fn new(capacity: usize) -> Self {
        Self { capacity, of_queries: 0, of_stages: 0, next_id: 0, entries: BTreeMap::new() }
    }

    pub(super) const fn used(&self) -> usize {
        self.of_queries + self.of_stages
    }

    pub(super) fn open(&mut self, role: Role, cancelled: CancellationToken) -> u64 {
        self.next_id += 1;
        let (unread_since, unread_before) = (None, Duration::ZERO);
        let entry =
            Entry { role, bytes: 0, is_blocked: false, unread_since, unread_before, cancelled };
        self.entries.insert(self.next_id, entry);
        self.next_id
    }

    pub(super) fn close(&mut self, id: u64) {
        self.release(id, usize::MAX);
        self.entries.remove(&id);
    }

    /// Grants memory if it is free. Otherwise cancels unread results, whose memory a later call gets.
    pub(super) fn take(
        &mut self,
        id: u64,
        bytes: usize,
        now: impl FnOnce() -> Instant,
    ) -> Result<(), Refusal> {
        let entry = self.entries.get(&id).ok_or(Refusal::Busy)?;
        let (needed, limit) = (entry.bytes.saturating_add(bytes), self.limit(entry.role));
        if needed > limit {
            return Err(Refusal::TooLarge { needed, limit });
        }
        let missing = self.missing(entry.role, bytes, (self.of_queries, self.of_stages));
        if missing == 0 {
            self.add(id, bytes);
            return Ok(());
        }
        if entry.unread_since.is_none() {
            self.cancel_unread(missing, now());
        }
        Err(Refusal::Busy)
    }

    /// Records memory that is already allocated, even beyond the capacity.
    pub(super) fn add(&mut self, id: u64, bytes: usize) {
        if let Some((own, total)) = self.counters(id) {
            *own += bytes;
            *total += bytes;
        }
    }

    pub(super) fn release(&mut self, id: u64, bytes: usize) {
        if let Some((own, total)) = self.counters(id) {
            let bytes = bytes.min(*own);
            *own -= bytes;
            *total -= bytes;
        }
    }

    /// Marks an account as waiting for `bytes`. Returns false if that would be a deadlock: too much
    /// belongs to accounts that are waiting themselves. The caller must then give up.
    pub(super) fn block(&mut self, id: u64, bytes: usize) -> bool {
        let stuck = |role| {
            let entries = self.entries.iter().filter(|(other, it)| it.is_blocked || **other == id);
            entries.filter(|(_, it)| it.role == role).map(|(_, it)| it.bytes).sum::<usize>()
        };
        let stuck = (stuck(Role::Query), stuck(Role::Stage));
        let role = self.entries.get(&id).map(|entry| entry.role);
        let can_wait = role.is_some_and(|role| self.missing(role, bytes, stuck) == 0);
        self.entries.entry(id).and_modify(|entry| entry.is_blocked = can_wait);
        can_wait
    }

    pub(super) fn unblock(&mut self, id: u64) {
        self.entries.entry(id).and_modify(|entry| entry.is_blocked = false);
    }

    pub(super) fn set_unread(&mut self, id: u64, is_unread: bool, now: Instant) {
        self.entries.entry(id).and_modify(|entry| {
            entry.unread_before += entry.unread_since.map_or(Duration::ZERO, |since| now - since);
            entry.unread_since = is_unread.then_some(now);
        });
    }

    pub(super) fn is_unread(&self, id: u64) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.unread_since.is_some())
    }

    const fn limit(&self, role: Role) -> usize {
        match role {
            Role::Query => self.capacity - self.capacity / STAGES_RESERVE_DIVISOR,
            Role::Stage => self.capacity,
        }
    }

    /// How much must be released before `bytes` fit beside this usage.
    fn missing(&self, role: Role, bytes: usize, (of_queries, of_stages): (usize, usize)) -> usize {
        let overall = (of_queries + of_stages + bytes).saturating_sub(self.capacity);
        overall.max((of_queries + bytes).saturating_sub(self.limit(role)))
    }

    fn cancel_unread(&self, missing: usize, now: Instant) {
        let (cancelled, others): (Vec<_>, Vec<_>) =
            self.entries.values().partition(|entry| entry.cancelled.is_cancelled());
        let mut released: usize = cancelled.iter().map(|entry| entry.bytes).sum();
        let mut unread: Vec<_> = others.into_iter().filter(|it| it.is_overdue(now)).collect();
        unread.sort_by_key(|entry| entry.unread_since);
        for entry in unread {
            if released >= missing {
                break;
            }
            released += entry.bytes;
            entry.cancelled.cancel();
        }
    }

    fn counters(&mut self, id: u64) -> Option<(&mut usize, &mut usize)> {
        let entry = self.entries.get_mut(&id)?;
        let total = match entry.role {
            Role::Query => &mut self.of_queries,
            Role::Stage => &mut self.of_stages,
        };
        Some((&mut entry.bytes, total))
    }
}

impl Entry {
    /// Whether its client has stopped reading, or reads so slowly that others should not wait for it.
    fn is_overdue(&self, now: Instant) -> bool {
        self.unread_since.map(|since| now - since).is_some_and(|unread| {
            unread >= UNREAD_GRACE || self.unread_before + unread >= UNREAD_GRACE_IN_TOTAL
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queries may use 700 bytes of it.
    fn ledger_with<const N: usize>(sizes: [usize; N]) -> (Ledger, [u64; N]) {
        let mut ledger = Ledger::new(800);
        let ids = sizes.map(|bytes| {
            let id = ledger.open(Role::Query, CancellationToken::new());
            ledger.take(id, bytes, Instant::now).expect("fits");
            id
        });
        (ledger, ids)
    }

    fn cancelled(ledger: &Ledger) -> Vec<u64> {
        let entries = ledger.entries.iter();
        entries.filter(|(_, entry)| entry.cancelled.is_cancelled()).map(|(id, _)| *id).collect()
    }

    #[test]
    fn queries_leave_memory_for_stages() {
        let (mut ledger, [full, other]) = ledger_with([700, 0]);
        let too_large = Refusal::TooLarge { needed: 701, limit: 700 };
        assert_eq!(ledger.take(full, 1, Instant::now), Err(too_large));
        assert_eq!(ledger.take(other, 1, Instant::now), Err(Refusal::Busy));
        let stage = ledger.open(Role::Stage, CancellationToken::new());
        assert_eq!(ledger.take(stage, 100, Instant::now), Ok(()));
        assert_eq!(ledger.take(stage, 1, Instant::now), Err(Refusal::Busy));
        ledger.close(full);
        assert_eq!(ledger.used(), 100);
    }

    #[test]
    fn only_as_many_results_as_necessary_are_cancelled_and_the_longest_unread_first() {
        let (mut ledger, [newer, older, _running, asking]) = ledger_with([200, 200, 300, 0]);
        let start = Instant::now();
        ledger.set_unread(older, true, start);
        ledger.set_unread(newer, true, start + UNREAD_GRACE / 4);
        assert_eq!(ledger.take(asking, 100, || start + UNREAD_GRACE / 2), Err(Refusal::Busy));
        assert_eq!(cancelled(&ledger), [0; 0]);
        for _ in 0..2 {
            assert_eq!(ledger.take(asking, 100, || start + UNREAD_GRACE * 2), Err(Refusal::Busy));
            assert_eq!(cancelled(&ledger), [older]);
        }
        ledger.close(older);
        assert_eq!(ledger.take(asking, 100, Instant::now), Ok(()));
    }

    #[test]
    fn a_client_cannot_keep_memory_by_reading_a_little_at_a_time() {
        let (mut ledger, [slow, asking]) = ledger_with([700, 0]);
        let start = Instant::now();
        let mut now = start;
        while cancelled(&ledger).is_empty() {
            assert!(now - start < UNREAD_GRACE_IN_TOTAL);
            ledger.set_unread(slow, true, now);
            now += UNREAD_GRACE / 2;
            assert_eq!(ledger.take(asking, 1, || now), Err(Refusal::Busy));
            ledger.set_unread(slow, false, now);
        }
    }

    #[test]
    fn of_two_queries_that_wait_for_each_other_only_one_gives_up() {
        let (mut ledger, [first, second]) = ledger_with([350, 350]);
        assert!(ledger.block(first, 100));
        assert!(!ledger.block(second, 100));
        assert!(ledger.block(first, 100));
    }
}
