use breccia_shard::transactions::LockMode::{Exclusive, Merge, Read};
use breccia_types::{NodeId, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const TABLE: TableId = TableId::new(100);

/// The claims of the applied prepares, by the ids of their attempts.
#[derive(Default)]
struct Parts(BTreeMap<u64, Vec<Claim>>);

impl AppliedLocks for Parts {
    fn blocks(&self, claim: &Claim) -> bool {
        self.0.values().flatten().any(|held| conflict(claim, held))
    }

    fn has_part(&self, attempt: &Attempt) -> bool {
        self.0.contains_key(&attempt.id)
    }
}

fn conflict(claim: &Claim, held: &Claim) -> bool {
    let Claim::Row { table, key, slot, mode, .. } = held else { panic!("parts lock only rows") };
    match claim {
        Claim::Row { key: wanted, mode: used, .. } => wanted == key && used.conflicts_with(*mode),
        span => covers(span, *table, key, *slot),
    }
}

fn rows(keys: &str, mode: LockMode) -> Vec<Claim> {
    let slot = Some(Slot::default());
    keys.bytes()
        .map(|key| Claim::Row {
            table: TABLE,
            key: vec![key].into(),
            slot,
            mode,
            passes_freeze: false,
        })
        .collect()
}

fn prepare(id: u64) -> Kind {
    let coordinator = NodeId::new(1);
    Kind::Prepare(Attempt { expires_at: Timestamp::MAX, id, coordinator, home: Slot::default() })
}

/// A queue whose requests are numbers.
#[derive(Default)]
struct Leader {
    queue: Queue<u64>,
    parts: Parts,
    places: BTreeMap<u64, Ticket>,
}

impl Leader {
    /// A leader on which attempt 0 holds locks.
    fn locking(keys: &str, mode: LockMode) -> Self {
        Self { parts: Parts([(0, rows(keys, mode))].into()), ..Self::default() }
    }

    /// Returns whether the request runs at once.
    fn runs(&mut self, id: u64, kind: Kind, claims: Vec<Claim>) -> bool {
        let needs = Needs { kind, claims };
        let obstacle = self.queue.obstacle(&needs, &self.parts);
        match obstacle {
            Some(obstacle) => self.queue.wait(needs, obstacle, id),
            None => self.places.extend(self.queue.run(needs).map(|ticket| (id, ticket))),
        }
        obstacle.is_none()
    }

    fn release(&mut self) -> Vec<u64> {
        let released = self.queue.release(&self.parts);
        self.places.extend(released.iter().filter_map(|it| Some((it.item, it.ticket?))));
        released.iter().map(|it| it.item).collect()
    }

    /// Ends a running request. A prepare leaves its part behind.
    fn apply(&mut self, id: u64) -> Vec<u64> {
        let ticket = self.places.remove(&id).expect("a running request");
        if let Needs { kind: Kind::Prepare(attempt), claims } = &self.queue.entries[&ticket] {
            self.parts.0.insert(attempt.id, claims.clone());
        }
        self.queue.remove(ticket);
        self.release()
    }

    fn finish(&mut self, id: u64) -> Vec<u64> {
        self.parts.0.remove(&id).expect("a part");
        self.release()
    }
}

#[test]
fn a_finish_releases_the_writes_up_to_the_next_prepare_and_every_read() {
    let mut leader = Leader::locking("a", Exclusive);
    for (id, kind) in (1..).zip([Kind::Write, Kind::Write, prepare(3), Kind::Write, prepare(5)]) {
        assert!(!leader.runs(id, kind, rows("a", Exclusive)));
    }
    assert!(!leader.runs(6, Kind::Read, rows("a", Read)));
    assert!(leader.runs(7, Kind::Write, rows("b", Exclusive)));
    assert_eq!(leader.finish(0), [1, 2, 3, 6]);
    assert!(leader.apply(3).is_empty());
    assert_eq!(leader.finish(3), [4, 5]);
}

#[test]
fn nothing_overtakes_a_waiting_write_on_its_unlocked_rows_until_it_gives_up() {
    let mut leader = Leader::locking("a", Exclusive);
    assert!(!leader.runs(1, Kind::Write, rows("abbc", Exclusive)));
    assert!(!leader.runs(2, Kind::Write, rows("b", Merge)));
    assert!(!leader.runs(3, prepare(3), rows("c", Read)));
    assert_eq!(leader.queue.withdraw(|id| *id == 1), [1]);
    assert_eq!(leader.release(), [2, 3]);
    assert!(leader.finish(0).is_empty());
}

#[test]
fn merges_share_a_row_but_do_not_starve_its_readers() {
    let mut leader = Leader::locking("a", Merge);
    assert!(leader.runs(1, prepare(1), rows("a", Merge)));
    assert!(!leader.runs(2, Kind::GuardedRead, rows("a", Read)));
    assert!(!leader.runs(3, prepare(3), rows("a", Merge)));
    assert!(leader.runs(4, Kind::Write, rows("a", Merge)));
    assert!(leader.finish(0).is_empty());
    assert!(leader.apply(1).is_empty());
    assert_eq!(leader.finish(1), [2]);
    assert_eq!(leader.apply(2), [3]);
}

#[test]
fn a_repeated_prepare_does_not_wait_behind_a_write_that_waits_for_its_part() {
    let mut leader = Leader::default();
    assert!(leader.runs(1, prepare(1), rows("a", Exclusive)));
    assert!(!leader.runs(2, Kind::Write, rows("a", Exclusive)));
    assert!(!leader.runs(3, prepare(1), rows("a", Exclusive)));
    assert_eq!(leader.apply(1), [3]);
}

#[test]
fn ranges_and_slots_wait_for_proposed_prepares_and_hold_back_later_ones() {
    let range = Claim::Range { table: TABLE, from: "a".into(), to: Some("c".into()) };
    let slot = Claim::Slot { table: TABLE, slot: Slot::default() };
    for span in [range, slot] {
        let mut leader = Leader::default();
        assert!(leader.runs(1, prepare(1), rows("a", Read)));
        assert!(!leader.runs(2, Kind::Write, vec![span]));
        assert!(!leader.runs(3, prepare(3), rows("b", Read)));
        let outside = Claim::Row {
            table: TABLE,
            key: "c".into(),
            slot: None,
            mode: Exclusive,
            passes_freeze: false,
        };
        assert!(leader.runs(4, Kind::Write, vec![outside]));
        assert!(leader.apply(1).is_empty());
        assert_eq!(leader.finish(1), [2, 3]);
    }
}

#[test]
fn random_commands_all_run_after_the_earlier_conflicting_ones_have_ended() {
    for seed in 0..50 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut leader = Leader::default();
        let mut unfinished = BTreeMap::<u64, Vec<Claim>>::new();
        for step in 0..1_000 {
            let running = leader.places.keys().next().copied();
            let part = leader.parts.0.keys().nth(random.random_range(0..2)).copied();
            let started = match (random.random_range(0..3), running, part) {
                (0, ..) if step < 150 => {
                    let keys = ["a", "b", "c", "ab", "ca", "bcb"][random.random_range(0..6)];
                    let claims = rows(keys, [Read, Merge, Exclusive][random.random_range(0..3)]);
                    let kind = if random.random_bool(0.5) { prepare(step) } else { Kind::Write };
                    unfinished.insert(step, claims.clone());
                    Vec::from_iter(leader.runs(step, kind, claims).then_some(step))
                }
                (1, Some(id), _) => leader.apply(id),
                (_, _, Some(id)) => {
                    unfinished.remove(&id);
                    leader.finish(id)
                }
                _ => Vec::new(),
            };
            for id in started {
                for earlier in unfinished.range(..id).flat_map(|(_, claims)| claims) {
                    assert!(!unfinished[&id].iter().any(|it| conflict(it, earlier)), "seed {seed}");
                }
                if !leader.places.contains_key(&id) {
                    unfinished.remove(&id);
                }
            }
        }
        assert!(unfinished.is_empty() && !leader.queue.has_claims(), "seed {seed}");
    }
}
