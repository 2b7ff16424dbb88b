//! A history for each anomaly, and random histories of a model of each level.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::check;
use super::history::Isolation::{ReadCommitted, RepeatableRead, Serializable};
use super::history::{Attempt, Ending, Isolation, Item, Key, Seen, Step, appended};

const LEVELS: [Isolation; 3] = [ReadCommitted, RepeatableRead, Serializable];

/// Parses concurrent transactions, whose statements are separated by `;`. `x+1` appends, `x=12`
/// reads the items 1 and 2, and `x<2` misses a row among those with two items or more. A
/// transaction commits unless it has the word `aborted` or `unknown`. With `later`, it begins
/// after the others have ended.
fn parse(texts: &[&str]) -> Vec<Attempt> {
    let attempt = |text: &&str| {
        let began = if text.contains("later") { 2 } else { 0 };
        let endings = [("aborted", Ending::Aborted), ("unknown", Ending::Unknown)];
        let ending = endings.into_iter().find(|(word, _)| text.contains(word));
        let ending = ending.map_or(Ending::Acknowledged(began + 1), |(_, ending)| ending);
        Attempt { began, steps: text.split(';').map(|it| parse_step(it, began)).collect(), ending }
    };
    texts.iter().map(attempt).collect()
}

fn parse_step(text: &str, sent: u64) -> Step {
    let mut step = Step { name: "test", sent, ..Step::default() };
    let key = |name: &str| Key::from(name.as_bytes()[0] - b'w');
    for word in text.split_whitespace() {
        if let Some((name, item)) = word.split_once('+') {
            step.appends.insert(key(name), item.parse().unwrap());
        } else if let Some((name, items)) = word.split_once('=') {
            let items = items.bytes().map(|digit| Item::from(digit - b'0')).collect();
            step.reads.insert(key(name), Seen::List(items));
        } else if let Some((name, length)) = word.split_once('<') {
            step.reads.insert(key(name), Seen::ShorterThan(length.parse().unwrap()));
        }
    }
    step
}

/// Requires that each history has its anomaly at the level `lowest` and above, and none below.
fn assert_forbidden_from(lowest: Isolation, cases: &[(&str, &[&str])]) {
    for (name, texts) in cases {
        let mut is_forbidden = false;
        for level in LEVELS {
            is_forbidden |= level == lowest;
            match check(&parse(texts), level) {
                Ok(()) => assert!(!is_forbidden, "{level:?} accepts {texts:?}"),
                Err(anomaly) => assert!(
                    is_forbidden && anomaly.name.contains(name),
                    "{level:?}, {texts:?}: {anomaly}"
                ),
            }
        }
    }
}

#[test]
fn every_level_forbids_dirty_reads_and_writes_and_statements_without_one_snapshot() {
    assert_forbidden_from(
        ReadCommitted,
        &[
            ("G0", &["x+1; y+1", "x+2; y+2", "x=12; y=21"]),
            ("G0", &["x+1; x+3", "x+2", "x=123"]),
            ("G1a", &["x+1 aborted", "x=1"]),
            ("G1b", &["x+1; x+2", "x=1"]),
            ("G1c", &["x+1; y=2", "y+2; x=1"]),
            ("G1c", &["x+1; y=2", "x+2; y+2", "x=12"]),
            ("part of a transaction", &["x+1; y+1", "x=1 y<1"]),
            ("part of a transaction", &["x+1; y+1 unknown", "x=1 y<1 aborted"]),
            ("part of a transaction", &["y+1", "x+2; y+2", "x=2 y=1"]),
            ("part of a transaction", &["y+1", "x+2; y+2", "x=2 y<2", "y=12"]),
            ("without its cause", &["x+1", "x=1; y+2", "x<1 y=2"]),
            ("own writes", &["x+1; x<1"]),
            ("own writes", &["x+1", "x+2; x=1 aborted"]),
            ("nobody has appended", &["x=1"]),
            ("nobody has appended", &["x=1; x+1"]),
            ("repeated or reordered", &["x+1 unknown", "x=11"]),
            ("repeated or reordered", &["x+1; x+2", "x=21"]),
            ("incompatible", &["x+1", "x+2", "x=1", "x=2"]),
            ("incompatible", &["x+1", "x+2; x=2", "x=12"]),
            ("without an earlier commit", &["x+1", "x<1 later"]),
            ("without an earlier commit", &["x+1", "x+2", "x=1 later"]),
        ],
    );
}

#[test]
fn repeatable_read_forbids_cycles_without_adjacent_misses() {
    assert_forbidden_from(
        RepeatableRead,
        &[
            ("lost update", &["x<1; x+1", "x<1; x+2", "x=12"]),
            ("not repeatable", &["x+1", "x<1; x=1"]),
            ("not repeatable", &["x+1", "x+2", "x=1; x=12 aborted"]),
            ("not repeatable", &["x+1", "x+2", "x<2; x=12"]),
            ("G-single", &["x+1; y+1", "x<1; y=1"]),
            ("G-single", &["x+1; y+1", "x<1; y+2", "y=12"]),
            ("G-nonadjacent", &["x+1", "y+2", "x=1 y<1", "x<1 y=2"]),
        ],
    );
}

#[test]
fn only_serializable_forbids_write_skew_with_phantoms_or_a_read_only_transaction() {
    assert_forbidden_from(
        Serializable,
        &[
            ("G2", &["x+1; y+1", "x=1 y=1; x+2", "x=1 y=1; y+3"]),
            ("G2", &["x<1 y<1; x+1", "x<1 y<1; y+2"]),
            ("G2", &["x+1; y+1", "y<2; x+2", "x<2; y+3", "x=12 y=13"]),
            ("G2", &["x<1 y<1; x+1", "y+2", "x<1 y=2"]),
            ("G2", &["y<1; x+1 unknown", "x<1; y+2", "x=1 y=2"]),
        ],
    );
}

#[test]
fn an_unknown_outcome_may_commit_late_or_never_and_an_aborted_writer_conflicts_with_nothing() {
    let histories: [&[&str]; 5] = [
        &["x+1 unknown", "x<1 later"],
        &["x+1 unknown", "x<1 later", "x=1 later"],
        &["y<1; x+1; x=1 unknown", "x<1; y+2", "x<1 y=2 later"],
        &["x<1; x+1; x=1 aborted", "x<1; x+2", "x=2 later"],
        // The order of the appends is unknown, so the last read may have seen either.
        &["x+1; y+1", "x+2", "x<2 y=1"],
    ];
    for texts in histories {
        for level in LEVELS {
            check(&parse(texts), level).unwrap();
        }
    }
}

#[test]
fn a_counterexample_has_only_the_transactions_of_the_shortest_cycle() {
    let history = parse(&["x+1; y+1", "x+2", "x+3", "z+4", "x=123 y<1 z=4"]);
    let expected = "\
a statement that sees part of a transaction: T4 -rw(2)-> T0 -wr(1)-> T4, in the statement at 0

```text
T0: began at 0, acknowledged at 1
    at 0, test: 1+=1
    at 0, test: 2+=1
T4: began at 0, acknowledged at 1
    at 0, test: 1=[1, 2, 3] 2=absent 3=[4]
```";
    assert_eq!(check(&history, ReadCommitted).unwrap_err().to_string(), expected);
}

#[test]
fn random_histories_of_a_level_pass_its_check_and_some_fail_the_next() {
    for (rank, level) in LEVELS.into_iter().enumerate() {
        let histories: Vec<_> = (0..200).map(|seed| Model::run(level, seed)).collect();
        for history in &histories {
            check(history, level).unwrap_or_else(|anomaly| panic!("{level:?}: {anomaly}"));
        }
        if let Some(next) = LEVELS.get(rank + 1) {
            assert!(histories.iter().any(|history| check(history, *next).is_err()));
        }
    }
}

type Lists = BTreeMap<Key, Vec<Item>>;

/// A database that buffers writes, and validates them at the commit.
struct Model {
    level: Isolation,
    lists: Lists,
    seed: u64,
}

struct Open {
    attempt: Attempt,
    snapshot: Lists,
    /// The keys that must be unchanged at the commit.
    guarded: BTreeSet<Key>,
}

impl Model {
    const KEYS: Key = 4;

    fn run(level: Isolation, seed: u64) -> Vec<Attempt> {
        let lists = (0..Self::KEYS).map(|key| (key, Vec::new())).collect();
        let mut model = Self { level, lists, seed };
        let mut clients = BTreeMap::new();
        let mut history = Vec::new();
        for tick in 0..70 {
            let client = model.below(3);
            let mut open = clients.remove(&client).unwrap_or_else(|| Open {
                attempt: Attempt { began: tick, steps: Vec::new(), ending: Ending::Aborted },
                snapshot: model.lists.clone(),
                guarded: BTreeSet::new(),
            });
            if model.below(4) == 0 {
                history.push(model.commit(open, tick));
            } else {
                model.step(&mut open, tick);
                clients.insert(client, open);
            }
        }
        history
    }

    fn step(&mut self, open: &mut Open, sent: u64) {
        let mut step = Step { name: "model", sent, ..Step::default() };
        let first = Key::try_from(self.below(4)).unwrap();
        if self.below(2) == 0 {
            step.appends.insert(first, sent.cast_signed());
            if self.level != ReadCommitted {
                open.guarded.insert(first);
            }
        } else {
            let length = 1 + self.below(3);
            for key in first..Self::KEYS {
                let own = appended(&open.attempt.steps, key);
                if self.level == ReadCommitted && !open.guarded.contains(&key) {
                    open.snapshot.insert(key, self.lists[&key].clone());
                }
                if self.level == Serializable || !own.is_empty() {
                    open.guarded.insert(key);
                }
                let items = [open.snapshot[&key].clone(), own].concat();
                let is_match = items.len() >= length;
                let seen = if is_match { Seen::List(items) } else { Seen::ShorterThan(length) };
                step.reads.insert(key, seen);
            }
        }
        open.attempt.steps.push(step);
    }

    fn commit(&mut self, open: Open, tick: u64) -> Attempt {
        let Open { mut attempt, snapshot, guarded } = open;
        let is_read_only = attempt.steps.iter().all(|step| step.appends.is_empty());
        if is_read_only || guarded.iter().all(|key| snapshot[key] == self.lists[key]) {
            for (key, items) in &mut self.lists {
                items.extend(appended(&attempt.steps, *key));
            }
            attempt.ending = Ending::Acknowledged(tick);
        }
        if self.below(5) == 0 {
            attempt.ending = Ending::Unknown;
        }
        attempt
    }

    /// Draws a number from a linear congruential generator.
    fn below(&mut self, end: usize) -> usize {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.seed >> 33).unwrap() % end
    }
}
