//! A sequential model, against which all rows, reads and reported outcomes are checked.
//!
//! The model executes a whole transaction at the instant at which its home commits it. That instant
//! lies between the call and its response. If all guards and reads agree with the model, its order
//! therefore proves that the history is strictly serializable.

use std::collections::{BTreeMap, BTreeSet};

use breccia_transactions::is_unknown;
use breccia_types::edit::Changed;
use breccia_types::transaction::Committed;
use breccia_types::{RequestError, Timestamp};

use crate::rows::{Action, Operation, Row, Table};
use crate::statements::is_unreported;

pub(crate) type Values = BTreeMap<Row, i64>;
pub(crate) type Report = Result<Committed, RequestError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Property {
    Atomicity,
    Serializability,
    TrueOutcome,
    ExactlyOnce,
    Snapshot,
    Restore,
    NothingRemains,
}

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) property: Property,
    pub(crate) detail: String,
}

/// A transaction or a plain write. With a request id, it can have several calls.
pub(crate) struct Order {
    pub(crate) operations: Vec<Operation>,
    /// The checks that are validated for the timestamp of the commit, instead of being locked.
    pub(crate) reads: Vec<Operation>,
    pub(crate) has_id: bool,
    /// The guards that did not hold at some instant during a call.
    false_guards: BTreeSet<usize>,
}

pub(crate) struct Call {
    pub(crate) order: usize,
    pub(crate) report: Option<Report>,
}

/// A value that a feed has recorded.
pub(crate) struct Change {
    pub(crate) row: Row,
    pub(crate) value: Option<i64>,
    pub(crate) decided_at: Timestamp,
}

pub(crate) struct Commit {
    call: usize,
    order: usize,
    at: Timestamp,
    changed: Vec<Changed>,
}

#[derive(Default)]
pub(crate) struct Judge {
    pub(crate) orders: Vec<Order>,
    pub(crate) calls: Vec<Call>,
    pub(crate) commits: Vec<Commit>,
    /// The first violation. Any later one may be its consequence.
    pub(crate) violation: Option<Violation>,
    values: Values,
}

impl Judge {
    pub(crate) fn fail(&mut self, property: Property, detail: String) {
        self.violation.get_or_insert(Violation { property, detail });
    }

    pub(crate) fn new_order(&mut self, operations: Vec<Operation>, has_id: bool) -> usize {
        self.orders.push(Order {
            operations,
            reads: Vec::new(),
            has_id,
            false_guards: BTreeSet::new(),
        });
        self.orders.len() - 1
    }

    pub(crate) fn new_call(&mut self, order: usize) -> usize {
        self.calls.push(Call { order, report: None });
        self.calls.len() - 1
    }

    pub(crate) fn on_commit(&mut self, call: usize, at: Timestamp) {
        let order = self.calls[call].order;
        if self.commit_of(order).is_some() {
            self.fail(Property::ExactlyOnce, format!("order {order} committed twice"));
        }
        let changed = if is_unreported(order) {
            Vec::new()
        } else {
            changed_rows(self.values.clone(), &self.orders[order].operations)
        };
        if !execute(&mut self.values, &self.orders[order].operations) {
            self.fail(Property::Serializability, format!("order {order} has a false guard"));
        }
        self.commits.push(Commit { call, order, at, changed });
    }

    pub(crate) fn on_failed_guard(&mut self, call: usize, index: usize) {
        let order = &mut self.orders[self.calls[call].order];
        if !holds(&self.values, &order.operations[index]) {
            order.false_guards.insert(index);
        }
    }

    pub(crate) fn check_value(&mut self, property: Property, row: Row, found: Option<i64>) {
        let expected = self.values.get(&row).copied();
        if found != expected {
            self.fail(property, format!("{row:?} is {found:?} instead of {expected:?}"));
        }
    }

    pub(crate) fn check_changed(&mut self, order: usize, changed: &[Changed]) {
        if self.commit_of(order).is_some_and(|commit| commit.changed != changed) {
            self.fail(Property::TrueOutcome, format!("order {order} returned {changed:?}"));
        }
    }

    /// Checks that a call's report is true, which it must be when it is made and ever after.
    pub(crate) fn check_report(&mut self, call: usize) {
        let Call { order, report: Some(report) } = &self.calls[call] else { return };
        let commit = self.commit_of(*order);
        let is_true = match report {
            Ok(committed) => commit.is_some_and(|commit| commit.at == committed.at),
            Err(RequestError::GuardFailed { index }) => {
                commit.is_none() && self.orders[*order].false_guards.contains(index)
            }
            Err(RequestError::Violation(_)) => {
                commit.is_none() && !self.orders[*order].false_guards.is_empty()
            }
            Err(RequestError::Internal { .. } | RequestError::RequestIdReused) => false,
            Err(error) => is_unknown(error) || commit.is_none_or(|commit| commit.call != call),
        };
        if !is_true {
            self.fail(Property::TrueOutcome, format!("call {call} reported {report:?}"));
        }
    }

    /// Restores the feeds to the moment of each commit. The result must be that of the commits up
    /// to then, none of which may depend on a later one.
    pub(crate) fn check_restores(&mut self, changes: &[Change]) {
        let is_wrong = |moment: &Timestamp| {
            let mut expected = Values::new();
            let mut commits = self.commits.iter().filter(|commit| commit.at <= *moment);
            let is_closed =
                commits.all(|it| execute(&mut expected, &self.orders[it.order].operations));
            expected.retain(|row, _| Table::WITH_FEED.contains(&row.table));
            let mut restored = Values::new();
            for change in changes.iter().filter(|change| change.decided_at <= *moment) {
                execute(&mut restored, &[change.row.set(change.value)]);
            }
            !is_closed || restored != expected
        };
        if let Some(moment) = self.commits.iter().map(|commit| commit.at).find(is_wrong) {
            self.fail(Property::Restore, format!("a restore to {moment} is inconsistent"));
        }
    }

    /// Checks that each validated read has the result of the commits before its own.
    pub(crate) fn check_reads(&mut self) {
        let is_wrong = |commit: &&Commit| {
            let mut values = Values::new();
            for earlier in self.commits.iter().filter(|it| it.at < commit.at) {
                execute(&mut values, &self.orders[earlier.order].operations);
            }
            !execute(&mut values, &self.orders[commit.order].reads)
        };
        if let Some(order) = self.commits.iter().find(is_wrong).map(|commit| commit.order) {
            self.fail(Property::Serializability, format!("order {order} has an outdated read"));
        }
    }

    /// Whether one of the commits after the first `known` has written a row, and counts.
    pub(crate) fn is_overwritten(
        &self,
        row: Row,
        known: usize,
        counts: impl Fn(usize) -> bool,
    ) -> bool {
        let writes = |it: &Operation| it.row == row && !matches!(it.action, Action::Check(_));
        let mut orders = self.commits[known..].iter().map(|commit| commit.order);
        orders.any(|order| self.orders[order].operations.iter().any(writes) && counts(order))
    }

    /// Checks that a snapshot has exactly those of the first `known` commits that precede `until`,
    /// and that these include the `acknowledged` one.
    pub(crate) fn check_snapshot(
        &mut self,
        values: &Values,
        (until, known): (Timestamp, usize),
        acknowledged: Option<Timestamp>,
    ) {
        let mut expected = Values::new();
        let mut commits = self.commits[..known].iter().filter(|commit| commit.at < until);
        let is_closed = commits.all(|it| execute(&mut expected, &self.orders[it.order].operations));
        if !is_closed || *values != expected || acknowledged >= Some(until) {
            self.fail(Property::Snapshot, format!("{values:?} instead of {expected:?} at {until}"));
        }
    }

    /// The timestamp of the latest commit that a client knows of.
    pub(crate) fn acknowledged(&self) -> Option<Timestamp> {
        self.calls.iter().filter_map(|call| Some(call.report.as_ref()?.as_ref().ok()?.at)).max()
    }

    /// The latest timestamp of any commit.
    pub(crate) fn latest(&self) -> Timestamp {
        self.commits.iter().map(|commit| commit.at).max().unwrap_or(Timestamp::MIN)
    }

    fn commit_of(&self, order: usize) -> Option<&Commit> {
        self.commits.iter().find(|commit| commit.order == order)
    }
}

/// Returns the rows that the edits among the operations store or delete.
fn changed_rows(mut values: Values, operations: &[Operation]) -> Vec<Changed> {
    let mut changed = Vec::new();
    for (operation, index) in operations.iter().zip(0..) {
        let old = values.get(&operation.row).copied();
        execute(&mut values, &[*operation]);
        if operation.row.table == Table::Stock
            && let Some(n) = values.get(&operation.row).copied().or(old)
        {
            let row = format!(r#"{{"n":{n}}}"#).into();
            changed.push(Changed { index, key: operation.row.name().clone(), row });
        }
    }
    changed
}

/// Applies the writes, and returns whether all guards held before.
fn execute(values: &mut Values, operations: &[Operation]) -> bool {
    let guards_hold = operations.iter().all(|operation| holds(values, operation));
    for &Operation { row, action } in operations {
        match action {
            Action::Check(_) => {}
            Action::Set(None) => _ = values.remove(&row),
            Action::Set(Some(new)) | Action::Swap { new, .. } | Action::Insert(new) => {
                _ = values.insert(row, new)
            }
            Action::Add(amount) => *values.entry(row).or_default() += amount,
        }
    }
    guards_hold
}

fn holds(values: &Values, operation: &Operation) -> bool {
    match operation.action {
        Action::Check(expected) | Action::Swap { expected, .. } => {
            values.get(&operation.row).copied() == expected
        }
        Action::Insert(_) => !values.contains_key(&operation.row),
        Action::Set(_) | Action::Add(_) => true,
    }
}
