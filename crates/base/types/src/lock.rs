//! The locks of SQL clients, and the order in which their requests wait for each other.

mod modes;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::modes::{RowMode, TableMode, TableModes};
use crate::{NodeId, Timestamp};

/// The name of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockKey {
    /// One number of 64 bits, or two of 32 bits.
    pub bits: u64,
    /// What the bits stand for. Keys of different kinds never name the same lock.
    pub kind: LockKind,
}

/// The kinds of [`LockKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockKind {
    /// An advisory lock that was given as one number.
    Number,
    /// An advisory lock that was given as two numbers.
    Pair,
    /// A transaction that locks rows or tables. As in PostgreSQL, it holds this lock until it
    /// ends, and whichever transactions wait for it request the lock too.
    Transaction,
}

/// How a lock is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockMode {
    /// Together with other shared holders.
    Shared,
    /// Alone.
    Exclusive,
}

/// A call of `pg_advisory_lock` or one of its relatives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockCall {
    /// Takes a lock.
    Lock {
        /// The lock.
        key: LockKey,
        /// The mode.
        mode: LockMode,
        /// Whether the lock ends with the transaction, instead of being unlocked.
        is_transactional: bool,
        /// Whether the call waits for other holders.
        waits: bool,
    },
    /// Undoes one call that has locked for the connection.
    Unlock(LockKey, LockMode),
    /// Undoes all such calls.
    UnlockAll,
}

/// A lock that a connection holds or waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lock {
    /// A random number that identifies the request.
    pub token: u64,
    /// The node of the connection.
    pub node: NodeId,
    /// The value of `pg_backend_pid()` in the connection.
    pub process_id: i32,
    /// The lock.
    pub key: LockKey,
    /// The mode.
    pub mode: LockMode,
    /// The time of the request, which increases with each request for this key.
    pub since: Timestamp,
    /// Whether the connection holds the lock.
    pub is_granted: bool,
}

/// The requests for each lock: those of holders first, and then the others in their turn.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LockQueues(BTreeMap<LockKey, Vec<Lock>>);

type Owner = (NodeId, i32);

impl LockMode {
    /// Whether two connections exclude each other in these modes.
    #[must_use]
    pub fn conflicts_with(self, other: Self) -> bool {
        self == Self::Exclusive || other == Self::Exclusive
    }
}

impl Lock {
    const fn owner(&self) -> Owner {
        (self.node, self.process_id)
    }
}

impl FromIterator<Lock> for LockQueues {
    fn from_iter<I: IntoIterator<Item = Lock>>(locks: I) -> Self {
        let mut queues = BTreeMap::<_, Vec<_>>::new();
        for lock in locks {
            queues.entry(lock.key).or_default().push(lock);
        }
        for queue in queues.values_mut() {
            let holders = owners(queue.iter().filter(|lock| lock.is_granted));
            queue.sort_by_key(|it| (!it.is_granted, !holders.contains(&it.owner()), it.since));
        }
        Self(queues)
    }
}

impl LockQueues {
    /// Returns all requests.
    pub fn iter(&self) -> impl Iterator<Item = &Lock> {
        self.0.values().flatten()
    }

    /// Returns the requests that a waiting one must wait for, starting with those of holders.
    pub fn blockers<'a>(&'a self, waiter: &'a Lock) -> impl Iterator<Item = &'a Lock> {
        let queue = self.0.get(&waiter.key).into_iter().flatten();
        queue
            .take_while(|it| it.token != waiter.token)
            .filter(|it| it.owner() != waiter.owner() && it.mode.conflicts_with(waiter.mode))
    }

    /// Returns, for each waiting connection, the process ids of the holders that it waits for.
    #[must_use]
    pub fn blocking_holders(&self) -> BTreeMap<i32, BTreeSet<i32>> {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for waiter in self.iter().filter(|lock| !lock.is_granted) {
            let holders = self.blockers(waiter).take_while(|it| it.is_granted);
            all.entry(waiter.process_id).or_default().extend(holders.map(|it| it.process_id));
        }
        all
    }

    /// Returns the requests that must fail so that all others can be granted: in each cycle, the
    /// latest one whose connection holds a lock. Equal requests give the same result on any node.
    #[must_use]
    pub fn deadlocked(mut self) -> Vec<Lock> {
        let holders = owners(self.iter().filter(|lock| lock.is_granted));
        let mut victims = Vec::new();
        self.finish_transactions();
        loop {
            let waiters = self.iter().filter(|lock| !lock.is_granted);
            let waits_for: BTreeMap<_, _> = waiters
                .filter_map(|it| Some((it.owner(), (*it, self.blockers(it).next()?.owner()))))
                .collect();
            if waits_for.is_empty() {
                return victims;
            }
            // Connections that do not wait are assumed to finish.
            if self.iter().any(|lock| !waits_for.contains_key(&lock.owner())) {
                self.retain(|lock| waits_for.contains_key(&lock.owner()));
                continue;
            }
            // Everyone waits, so any path of this length ends in a cycle.
            let next = |(_, blocker): &&(Lock, Owner)| waits_for.get(blocker);
            let path = std::iter::successors(waits_for.values().next(), next);
            let cycle = path.skip(waits_for.len()).take(waits_for.len()).map(|(lock, _)| lock);
            let rank = |it: &&Lock| (holders.contains(&it.owner()), it.since, it.token);
            let Some(&victim) = cycle.max_by_key(rank) else { return victims };
            self.retain(|lock| lock.token != victim.token);
            victims.push(victim);
        }
    }

    /// Removes the connections that only wait for transactions which can finish. Unlike the general
    /// search, this is fast for a long line of waiters.
    fn finish_transactions(&mut self) {
        self.retain(|_| true);
        let mut waits = BTreeMap::<Owner, usize>::new();
        let mut dependents = BTreeMap::<Owner, Vec<Owner>>::new();
        for (key, queue) in &self.0 {
            let holder =
                queue.first().filter(|it| it.is_granted && key.kind == LockKind::Transaction);
            for lock in queue {
                *waits.entry(lock.owner()).or_default() += usize::from(!lock.is_granted);
                if let Some(holder) = holder.filter(|_| !lock.is_granted) {
                    dependents.entry(holder.owner()).or_default().push(lock.owner());
                }
            }
        }
        let mut finished = Vec::from_iter(waits.iter().filter(|it| *it.1 == 0).map(|it| *it.0));
        while let Some(owner) = finished.pop() {
            for waiter in dependents.remove(&owner).unwrap_or_default() {
                let left = waits.entry(waiter).and_modify(|count| *count -= 1).or_default();
                finished.extend((*left == 0).then_some(waiter));
            }
        }
        self.retain(|lock| waits.get(&lock.owner()) != Some(&0));
    }

    /// Also removes the queues in which nothing conflicts.
    fn retain(&mut self, keeps: impl Fn(&Lock) -> bool) {
        self.0.retain(|_, queue| {
            queue.retain(&keeps);
            queue.iter().any(|lock| lock.mode == LockMode::Exclusive)
        });
    }
}

fn owners<'a>(locks: impl Iterator<Item = &'a Lock>) -> BTreeSet<Owner> {
    locks.map(Lock::owner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses requests in their order, such as `1Xa` for connection 1 holding `a` exclusively, and
    /// `2sa` for connection 2 waiting to share it.
    fn queues(requests: &str) -> LockQueues {
        let parse = |(token, word): (u8, &str)| {
            let &[process, mode, key] = word.as_bytes() else { panic!("{word}") };
            let is_shared = mode.eq_ignore_ascii_case(&b's');
            Lock {
                token: token.into(),
                node: NodeId::new(1),
                process_id: (process - b'0').into(),
                key: LockKey { bits: key.into(), kind: LockKind::Number },
                mode: if is_shared { LockMode::Shared } else { LockMode::Exclusive },
                since: Timestamp::from_micros(token.into()),
                is_granted: mode.is_ascii_uppercase(),
            }
        };
        (0..).zip(requests.split(' ')).map(parse).collect()
    }

    #[test]
    fn one_holder_of_each_cycle_fails_and_nobody_who_only_waits_behind_it() {
        for (requests, expected) in [
            ("1Xa 2xa 3xa", &[][..]),
            ("1Xa 2Xb 1xb 3Xc 2xc", &[]),
            ("1Sa 2xa 1xa", &[]),
            ("1Xa 2Xb 1xb 2xa", &[2]),
            ("1Xa 2Xb 3xa 2xa 1xb 4xb", &[1]),
            ("1Sa 2Sa 1xa 2xa", &[2]),
            ("1Sa 2Sa 3Sa 1xa 2xa 3xa", &[2, 3]),
            ("1Xa 2Xb 3Xc 2xc 3xa 1xb", &[1]),
            ("1Xa 2Xb 1xb 2xa 3Xc 4Xd 3xd 4xc", &[2, 4]),
            ("1Sa 3Xb 2xa 3sa 1xb", &[1]),
        ] {
            let victims = queues(requests).deadlocked();
            let mut victims = Vec::from_iter(victims.iter().map(|lock| lock.process_id));
            victims.sort_unstable();
            assert_eq!(victims, expected, "{requests}");
        }
    }

    #[test]
    fn a_request_waits_for_conflicting_holders_and_earlier_waiters() {
        let queues = queues("1Sa 2Sa 3xa 4sa 1xa");
        let waiters = queues.iter().filter(|lock| !lock.is_granted);
        let blockers = |it| Vec::from_iter(queues.blockers(it).map(|lock| lock.process_id));
        let found = Vec::from_iter(waiters.map(|it| (it.process_id, blockers(it))));
        assert_eq!(found, [(1, vec![2]), (3, vec![1, 2, 1]), (4, vec![1, 3])]);
        let holders = [(1, [2].into()), (3, [1, 2].into()), (4, BTreeSet::new())];
        assert_eq!(queues.blocking_holders(), holders.into());
    }

    #[test]
    fn a_long_line_behind_a_transaction_is_a_deadlock_only_if_it_closes() {
        let lock = |process_id: i32, of: i32| Lock {
            token: u64::from(process_id.unsigned_abs()) * 2 + u64::from(process_id != of),
            node: NodeId::new(1),
            process_id,
            key: LockKey { bits: of.unsigned_abs().into(), kind: LockKind::Transaction },
            mode: if process_id == of { LockMode::Exclusive } else { LockMode::Shared },
            since: Timestamp::from_micros(process_id.into()),
            is_granted: process_id == of,
        };
        let line = (1..10_000).flat_map(|id| [lock(id, id), lock(id, 0), lock(id, id - 1)]);
        assert_eq!(LockQueues::from_iter(line.chain([lock(0, 0)])).deadlocked(), []);
        let cycle = [lock(0, 0), lock(1, 1), lock(0, 1), lock(1, 0), lock(1, 7)];
        assert_eq!(LockQueues::from_iter(cycle).deadlocked(), [lock(1, 0)]);
    }
}
