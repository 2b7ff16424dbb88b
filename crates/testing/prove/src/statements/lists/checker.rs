//! Infers the dependencies in a history of list appends, and finds what its level forbids.
//!
//! The method is Elle's (Kingsbury and Alvaro, 2020), and the names of anomalies are Adya's. A list
//! shows the order of all its appends, so no order has to be guessed. An edge leads to every later
//! writer of a list, not only to the next, which adds no cycle and keeps counterexamples short.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::cycles::{Cycles, Dependency, Edge, Id};
use super::history::{Attempt, Ending, Isolation, Item, Key, Seen, Step, appended};

/// A violation, with the transactions that prove it.
#[derive(Debug)]
pub(super) struct Anomaly {
    pub(super) name: &'static str,
    evidence: String,
    attempts: BTreeMap<Id, Attempt>,
}

struct Checker<'a> {
    history: &'a [Attempt],
    isolation: Isolation,
    writers: BTreeMap<Key, BTreeMap<Item, Id>>,
    /// The transactions that were acknowledged, or whose items another one has read.
    committed: BTreeSet<Id>,
    /// The longest version of each list.
    orders: BTreeMap<Key, &'a [Item]>,
}

/// What one statement has seen of one list.
struct Observation<'a> {
    reader: Id,
    /// The position of the statement in its transaction.
    position: usize,
    step: &'a Step,
    key: Key,
    seen: &'a Seen,
    /// The items that the reader has appended to the list before.
    own: Vec<Item>,
}

/// Checks a history that begins with empty lists. The reads of a transaction that has not
/// committed count as a read-only transaction, because its client has seen them.
pub(super) fn check(history: &[Attempt], isolation: Isolation) -> Result<(), Anomaly> {
    let mut checker = Checker::new(history, isolation);
    let observations = observations(history);
    for observation in &observations {
        checker.check_items(observation)?;
    }
    for observation in &observations {
        checker.extend_order(observation, &observations)?;
    }
    let mut edges = checker.write_edges();
    checker.forbid(Cycles::Any, &edges)?;
    let reads: Vec<Edge> = observations.iter().flat_map(|it| checker.read_edges(it)).collect();
    edges.extend(reads.iter().filter(|edge| !edge.is_miss()));
    checker.forbid(Cycles::Any, &edges)?;
    for statement in observations.chunk_by(|a, b| (a.reader, a.position) == (b.reader, b.position))
    {
        checker.check_statement(statement, &edges)?;
    }
    edges.extend(reads.iter().filter(|edge| edge.is_miss()));
    if isolation != Isolation::ReadCommitted {
        checker.forbid(Cycles::WithoutAdjacentMisses, &edges)?;
    }
    if isolation == Isolation::Serializable {
        checker.forbid(Cycles::Any, &edges)?;
    }
    observations.iter().try_for_each(|observation| checker.check_freshness(observation))
}

fn observations(history: &[Attempt]) -> Vec<Observation<'_>> {
    let mut observations = Vec::new();
    for (reader, attempt) in history.iter().enumerate() {
        for (position, step) in attempt.steps.iter().enumerate() {
            for (&key, seen) in &step.reads {
                let own = appended(attempt.steps.split_at(position).0, key);
                observations.push(Observation { reader, position, step, key, seen, own });
            }
        }
    }
    observations
}

impl<'a> Checker<'a> {
    fn new(history: &'a [Attempt], isolation: Isolation) -> Self {
        let mut writers: BTreeMap<Key, BTreeMap<Item, Id>> = BTreeMap::new();
        let mut committed = BTreeSet::new();
        for (id, attempt) in history.iter().enumerate() {
            for (key, item) in attempt.steps.iter().flat_map(|step| &step.appends) {
                writers.entry(*key).or_default().insert(*item, id);
            }
            if matches!(attempt.ending, Ending::Acknowledged(_)) {
                committed.insert(id);
            }
        }
        Self { history, isolation, writers, committed, orders: BTreeMap::new() }
    }

    /// Requires that a list consists of whole, committed writes, followed by the reader's own.
    fn check_items(&mut self, observation: &Observation<'_>) -> Result<(), Anomaly> {
        let Observation { reader, key, seen, ref own, .. } = *observation;
        let shows_own = match seen {
            Seen::List(items) => items.ends_with(own),
            Seen::ShorterThan(length) => own.len() < *length,
        };
        if !shows_own {
            return Err(self.misread(
                "a read without the transaction's own writes",
                observation,
                [],
            ));
        }
        let stored = observation.stored();
        for item in stored {
            let writer = self.writer(key, *item).filter(|writer| *writer != reader);
            let Some((writer, attempt)) = writer.and_then(|id| Some((id, self.history.get(id)?)))
            else {
                return Err(self.misread("an item that nobody has appended", observation, []));
            };
            if attempt.ending == Ending::Aborted {
                return Err(self.misread("G1a, an aborted read", observation, [writer]));
            }
            let written = appended(&attempt.steps, key);
            let found: Vec<_> = stored.iter().copied().filter(|it| written.contains(it)).collect();
            if found.len() < written.len() {
                return Err(self.misread("G1b, an intermediate read", observation, [writer]));
            }
            if found != written {
                return Err(self.misread("repeated or reordered items", observation, [writer]));
            }
            self.committed.insert(writer);
        }
        Ok(())
    }

    /// Requires that of two versions of a list, one begins with the other.
    fn extend_order(
        &mut self,
        observation: &Observation<'a>,
        all: &[Observation<'a>],
    ) -> Result<(), Anomaly> {
        let version = self.version(observation);
        let order = self.order(observation.key);
        if version.starts_with(order) {
            self.orders.insert(observation.key, version);
        } else if !order.starts_with(version) {
            let other =
                all.iter().find(|it| it.key == observation.key && self.version(it) == order);
            let other = other.map(|it| it.reader);
            return Err(self.misread("incompatible versions of a list", observation, other));
        }
        Ok(())
    }

    /// The items of a read that are known to be committed.
    fn version(&self, observation: &Observation<'a>) -> &'a [Item] {
        match observation.seen {
            Seen::List(items) if self.committed.contains(&observation.reader) => items,
            _ => observation.stored(),
        }
    }

    fn write_edges(&self) -> Vec<Edge> {
        let mut edges = BTreeSet::new();
        for (&key, order) in &self.orders {
            for (length, from) in (1..).zip(order.iter().filter_map(|it| self.writer(key, *it))) {
                for to in self.writers_beyond(key, length).filter(|to| *to != from) {
                    edges.insert(Edge { from, to, dependency: Dependency::WriteWrite, key });
                }
            }
        }
        edges.into_iter().collect()
    }

    fn read_edges(&self, observation: &Observation<'_>) -> BTreeSet<Edge> {
        let Observation { reader, key, seen, ref own, .. } = *observation;
        // At read committed, a written row keeps the stored value from which it was computed. If
        // that is outdated, the commit fails.
        let may_be_outdated = self.isolation == Isolation::ReadCommitted
            && !own.is_empty()
            && !self.committed.contains(&reader);
        let mut edges = BTreeSet::new();
        if may_be_outdated {
            return edges;
        }
        for from in observation.stored().iter().filter_map(|item| self.writer(key, *item)) {
            edges.insert(Edge { from, to: reader, dependency: Dependency::WriteRead, key });
        }
        let length_max = match seen {
            Seen::List(_) => observation.stored().len(),
            Seen::ShorterThan(length) => length - own.len() - 1,
        };
        for to in self.writers_beyond(key, length_max).filter(|to| *to != reader) {
            edges.insert(Edge { from: reader, to, dependency: Dependency::ReadWrite, key });
        }
        edges
    }

    /// The committed writers whose items are certainly not among the first `length` of a list. An
    /// item that no read has returned follows all those that one has.
    fn writers_beyond(&self, key: Key, length: usize) -> impl Iterator<Item = Id> {
        let first = self.order(key).get(..length);
        let writers = self.writers.get(&key).into_iter().flatten();
        writers
            .filter(move |(item, _)| first.is_some_and(|first| !first.contains(item)))
            .map(|(_, writer)| *writer)
            .filter(|writer| self.committed.contains(writer))
    }

    /// Requires that a statement misses no write of a transaction that it sees, or on which that
    /// one depends. For this, the statement becomes a transaction of its own.
    fn check_statement(&self, statement: &[Observation<'_>], flow: &[Edge]) -> Result<(), Anomaly> {
        let Some(first) = statement.first() else { return Ok(()) };
        let alone = self.history.len();
        let rename = |edge: Edge, old: Id, new: Id| Edge {
            from: if edge.from == old { new } else { edge.from },
            to: if edge.to == old { new } else { edge.to },
            ..edge
        };
        let reads = statement.iter().flat_map(|observation| self.read_edges(observation));
        let mut edges: Vec<_> = reads.map(|edge| rename(edge, first.reader, alone)).collect();
        edges.extend(flow);
        let Some(cycle) = Cycles::Any.through(alone, &edges) else { return Ok(()) };
        let name = if cycle.len() == 2 {
            "a statement that sees part of a transaction"
        } else {
            "a statement that sees a write without its cause"
        };
        let cycle: Vec<_> = cycle.into_iter().map(|it| rename(it, alone, first.reader)).collect();
        let evidence = format!("{}, in the statement at {}", describe(&cycle), first.step.sent);
        Err(self.anomaly(name, evidence, cycle.iter().map(|edge| edge.from)))
    }

    /// Requires that a snapshot has every commit that was acknowledged before it was requested.
    fn check_freshness(&self, observation: &Observation<'_>) -> Result<(), Anomaly> {
        let requested = match self.history.get(observation.reader) {
            Some(attempt) if self.isolation != Isolation::ReadCommitted => attempt.began,
            _ => observation.step.sent,
        };
        for edge in self.read_edges(observation).iter().filter(|edge| edge.is_miss()) {
            let ending = self.history.get(edge.to).map(|attempt| attempt.ending);
            if matches!(ending, Some(Ending::Acknowledged(tick)) if tick < requested) {
                return Err(self.misread(
                    "a read without an earlier commit",
                    observation,
                    [edge.to],
                ));
            }
        }
        Ok(())
    }

    fn forbid(&self, cycles: Cycles, edges: &[Edge]) -> Result<(), Anomaly> {
        let Some(cycle) = cycles.shortest(edges) else { return Ok(()) };
        let count = |dependency| cycle.iter().filter(|it| it.dependency == dependency).count();
        let is_one_list = cycle.iter().map(|edge| edge.key).collect::<BTreeSet<_>>().len() == 1;
        let name = match (count(Dependency::ReadWrite), count(Dependency::WriteRead)) {
            (0, 0) => "G0, a cycle of writes",
            (0, _) => "G1c, circular information flow",
            (1, 0) if is_one_list => "P4, a lost update",
            (1, _) if is_one_list => "a read that is not repeatable",
            (1, _) => "G-single, read skew",
            _ if cycles == Cycles::WithoutAdjacentMisses => "G-nonadjacent, a long fork",
            _ => "G2, write skew",
        };
        Err(self.anomaly(name, describe(&cycle), cycle.iter().map(|edge| edge.from)))
    }

    fn writer(&self, key: Key, item: Item) -> Option<Id> {
        self.writers.get(&key)?.get(&item).copied()
    }

    fn order(&self, key: Key) -> &'a [Item] {
        self.orders.get(&key).copied().unwrap_or_default()
    }

    fn misread(
        &self,
        name: &'static str,
        observation: &Observation<'_>,
        others: impl IntoIterator<Item = Id>,
    ) -> Anomaly {
        let Observation { reader, key, step, .. } = *observation;
        let evidence = format!("T{reader} reads {key} in the statement at {}", step.sent);
        self.anomaly(name, evidence, others.into_iter().chain([reader]))
    }

    fn anomaly(
        &self,
        name: &'static str,
        evidence: String,
        ids: impl Iterator<Item = Id>,
    ) -> Anomaly {
        let attempts = ids.filter_map(|id| Some((id, self.history.get(id)?.clone()))).collect();
        Anomaly { name, evidence, attempts }
    }
}

impl<'a> Observation<'a> {
    /// The returned items without the reader's own.
    fn stored(&self) -> &'a [Item] {
        match self.seen {
            Seen::List(items) => items.strip_suffix(self.own.as_slice()).unwrap_or(items),
            Seen::ShorterThan(_) => &[],
        }
    }
}

fn describe(cycle: &[Edge]) -> String {
    let start = cycle.first().map(|edge| format!("T{}", edge.from));
    let arrows =
        cycle.iter().map(|it| format!(" -{}({})-> T{}", it.dependency.name(), it.key, it.to));
    start.into_iter().chain(arrows).collect()
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n\n```text", self.name, self.evidence)?;
        for (id, attempt) in &self.attempts {
            write!(f, "\nT{id}: {attempt}")?;
        }
        write!(f, "\n```")
    }
}

impl std::error::Error for Anomaly {}
