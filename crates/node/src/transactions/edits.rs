//! Commits the edits of SQL statements.

use std::sync::Arc;

use breccia_activity::trace;
use breccia_ring::slot_of;
use breccia_shard::edits::LastAction;
use breccia_shard::transactions::Identity;
use breccia_transactions::{Spilled, Transaction, Validator, is_unknown, recall};
use breccia_types::edit::{Action, Changed, Edit, Edited, Guard, RETURNED_BYTES_MAX, Report};
use breccia_types::transaction::Step;
use breccia_types::{Partition, RequestError, RequestId, Slot, Table, TableId};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::row_locks::RowLocks;
use super::{Sender, TableStep, Transactions, validation};
use crate::base::context;

/// The memory that is charged for a returned row, whose size is not known in advance.
const RETURNED_ROW_BYTES: usize = 1 << 10;
/// The size up to which the reports of an insert are taken from its steps.
const KNOWN_BYTES_MAX: usize = 1 << 20;
/// Larger transactions, such as loads, say little about which rows are hot.
const COUNTED_STEPS_MAX: usize = 64;

/// Identifies a statement across its retries, each of which may have other edits, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatementId {
    request_id: RequestId,
    identity: Identity,
    /// The slot whose shard stores the result.
    home: Slot,
}

impl StatementId {
    /// Combines a request id with the text and parameters that the client has sent under it.
    #[must_use]
    pub fn new(request_id: RequestId, statement: &[u8]) -> Self {
        let home = slot_of(Partition::WholeKey, request_id.as_bytes());
        Self { request_id, identity: Identity::default().including(statement), home }
    }

    /// Stores the result with a row, so that writing that row takes one command. Every retry must
    /// name the same key, and first recall its [former ids](Transactions::former_ids).
    #[must_use]
    pub fn beside(self, table: &Table, key: &[u8]) -> Self {
        Self { home: slot_of(table.options.partition, key), ..self }
    }
}

#[doc(hidden)]
impl<'a> Transactions<'a> {
    /// Returns an empty set of row locks, for one transaction.
    #[must_use]
    pub fn row_locks(self) -> RowLocks {
        RowLocks::new(Arc::clone(&self.handle.locks))
    }

    /// Makes edits fail like a guard if an open transaction has locked one of their rows.
    #[must_use]
    pub const fn impatient(self) -> Self {
        Self { sender: Sender::Impatient, ..self }
    }

    /// Lets edits pass these locks, and makes them fail like a guard if the locks are lost. With
    /// `releases`, the shards that take part in the commit release their locks.
    #[must_use]
    pub const fn holding(self, locks: &'a RowLocks, releases: bool) -> Self {
        Self { sender: Sender::Holder { locks, releases }, ..self }
    }

    /// Lets edits change these tables without any permission, as the actions of foreign keys do.
    #[must_use]
    pub const fn trusting(self, trusted: &'a [TableId]) -> Self {
        Self { trusted, ..self }
    }

    /// Makes edits commit together with spills.
    #[must_use]
    pub const fn including(self, spilled: &'a Spilled) -> Self {
        Self { spilled: Some(spilled), ..self }
    }

    /// Applies all edits or none. The steps may include checks, but no other writes. If `id` has a
    /// result or a violation, that is returned whatever the steps are. Without an id, nothing is
    /// retried once it may have been applied.
    ///
    /// # Errors
    /// [`RequestError::Violation`], or as [`Transactions::commit`]. If the guard of an edit fails,
    /// or its table or schema has changed, the statement can be planned again under the same id.
    pub fn edit(
        self,
        steps: Vec<TableStep>,
        id: Option<StatementId>,
    ) -> BoxFuture<'a, Result<Edited, RequestError>> {
        self.edit_with_arbiters(steps, id, &[])
    }

    /// Like [`Transactions::edit`], for a statement on one table that resolves conflicts in the
    /// unique constraints with these ids.
    ///
    /// # Errors
    /// [`RequestError::GuardFailed`] instead of a violation if another stored row has such a value,
    /// or as [`Transactions::edit`].
    pub fn edit_with_arbiters(
        self,
        steps: Vec<TableStep>,
        id: Option<StatementId>,
        arbiters: &'a [u32],
    ) -> BoxFuture<'a, Result<Edited, RequestError>> {
        Box::pin(async move {
            if steps.is_empty()
                && id.is_none()
                && self.spilled.is_none_or(|it| it.spills.is_empty())
            {
                return Ok(Edited { at: self.handle.cluster.clock.now(), changed: Vec::new() });
            }
            let mut outcome = self.handle.coordinators.outcomes.begin();
            outcome.end(self.edit_once(steps, id, arbiters, None).await)
        })
    }

    /// Like [`Transactions::edit`], for steps that must also pass a validation.
    pub(crate) async fn edit_validated(
        self,
        steps: Vec<TableStep>,
        validator: Arc<dyn Validator>,
    ) -> Result<Edited, RequestError> {
        let mut outcome = self.handle.coordinators.outcomes.begin();
        outcome.end(self.edit_once(steps, None, &[], Some(validator)).await)
    }

    /// Checks the permissions, the table and the keys of edits that will be committed later.
    ///
    /// # Errors
    /// What [`Transactions::edit`] would report before it sends them.
    pub async fn admit(self, table: &Table, edits: &[Edit]) -> Result<(), RequestError> {
        for edit in edits {
            let step = Step::Edit(edit.clone());
            self.caller.check_permission(table, &step)?;
            self.caller.check_row(table, &step)?;
        }
        self.check_table(table)
    }

    /// Checks that transactions can use a table.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for the table of a service, of Redis or of the system.
    pub fn check_table(self, table: &Table) -> Result<(), RequestError> {
        validation::check_table(&self.handle.cluster.view, table)
    }

    /// Returns the result of a statement that has committed, once all its rows are readable. This
    /// costs a replicated write. After `None`, a call that is under way can still commit.
    ///
    /// # Errors
    /// The statement's [`RequestError::Violation`], [`RequestError::RequestIdReused`], or any error
    /// of a write.
    pub fn recall(self, id: StatementId) -> BoxFuture<'a, Result<Option<Edited>, RequestError>> {
        Box::pin(async move {
            recall(self.handle.cluster.as_ref(), self.statement(Vec::new(), Some(id))).await
        })
    }

    /// Returns the other homes that may have the result of a statement on one key, if its table
    /// has recently got a primary key or another partition rule. `id` must not be beside a key yet.
    #[must_use]
    pub fn former_ids(self, id: StatementId, table: &Table, key: &[u8]) -> Vec<StatementId> {
        let cluster = &self.handle.cluster;
        let state = cluster.view.present();
        let Some(state) = state.as_ref().filter(|it| !it.rules.former_partitions.is_empty()) else {
            return Vec::new();
        };
        let rules = state.rules.former_partitions.of(&table.name, cluster.clock.now());
        let mut ids =
            Vec::from_iter(rules.map(|rule| StatementId { home: slot_of(rule, key), ..id }));
        if !ids.is_empty() {
            ids.push(id);
        }
        ids.retain(|former| *former != id.beside(table, key));
        ids
    }

    /// Whether many of this node's recent SQL transactions have written a table's rows in a slot.
    #[must_use]
    pub fn is_hot(self, table: &Table, slot: Slot) -> bool {
        self.handle.coordinators.popularity.lock().is_hot(table.id, slot)
    }

    async fn edit_once(
        self,
        mut steps: Vec<TableStep>,
        id: Option<StatementId>,
        arbiters: &[u32],
        validator: Option<Arc<dyn Validator>>,
    ) -> Result<Edited, RequestError> {
        let view = &self.handle.cluster.view;
        let mut last_action = LastAction::default();
        let mut action_bytes = 0;
        let mut returned_rows = 0;
        let mut has_reports = false;
        for TableStep { step, .. } in &steps {
            if let Step::Edit(edit) = step {
                action_bytes += last_action.advance(edit).map_or(0, |action| action.bytes());
                returned_rows += usize::from(edit.action.report == Report::Row);
                has_reports |= edit.action.report != Report::Nothing;
            }
        }
        validation::check_edits(self.caller, view, &steps, action_bytes, self.trusted)?;
        if let Some(TableStep { table, step }) = steps.first() {
            trace::name(&table.name, step.key().map(Bytes::as_ref), true);
        }
        let known = if id.is_none() && has_reports { take_known_reports(&mut steps) } else { None };
        let mut fence = None;
        if let Some(generation) = context::lock_generation() {
            let found = self.handle.locks.advisory.fence(self.handle.cluster.node, generation);
            let (check, pending) = found.ok_or(RequestError::GuardFailed { index: steps.len() })?;
            steps.push(check);
            fence = Some(pending);
        }
        steps.extend(self.verdict.map(super::Verdict::step));
        // The command of each shard has its own copy of the actions.
        let shards = view.placement().shards().take(steps.len()).count();
        let returned_bytes = (returned_rows * RETURNED_ROW_BYTES).min(RETURNED_BYTES_MAX);
        let extra_bytes = action_bytes * shards + returned_bytes;
        let spilled = self.spilled.cloned().unwrap_or_default();
        let mut transaction = Transaction { validator, spilled, ..self.statement(steps, id) };
        if transaction.steps.is_empty() {
            transaction.home = transaction.home.or(Some(Slot::default()));
        }
        if !has_reports && (2..=COUNTED_STEPS_MAX).contains(&transaction.steps.len()) {
            // The home writes its rows without locking them, so they cause no conflicts.
            let hottest = self.handle.coordinators.popularity.lock().record(&transaction.steps);
            transaction.home = transaction.home.or(hottest);
        }
        let sender = self.sender.to_shared();
        let edited =
            self.handle.coordinators.coordinate(transaction, sender, extra_bytes, arbiters).await;
        if let Some(fence) = fence
            && !edited.as_ref().is_err_and(is_unknown)
        {
            fence.on_outcome_known();
        }
        let edited = edited.map_err(|error| self.caller.reasons().of(error))?;
        Ok(Edited { changed: known.unwrap_or(edited.changed), ..edited })
    }

    pub(super) fn statement(self, steps: Vec<TableStep>, id: Option<StatementId>) -> Transaction {
        // A stored result has rows, which another user must not get by repeating the request.
        let user = self.caller.user().unwrap_or_default().as_bytes();
        let timeout = context::write_deadline().saturating_duration_since(Instant::now());
        Transaction {
            steps: self.handle.coordinators.place(steps),
            home: id.map(|id| id.home),
            request_id: id.map(|id| id.request_id),
            identity: id.map(|id| id.identity.including(user)).unwrap_or_default(),
            former_homes: Vec::new(),
            timeout,
            lock_timeout: context::lock_timeout().filter(|limit| *limit < timeout),
            validator: None,
            spilled: Spilled::default(),
        }
    }
}

/// Returns the reports of a small insert, which are certain if it commits, and removes the requests
/// for them. Its home then need not prepare.
fn take_known_reports(steps: &mut [TableStep]) -> Option<Vec<Changed>> {
    let Step::Edit(first) = &steps.first()?.step else { return None };
    let asking = Arc::clone(&first.action);
    let is_same = |it: &TableStep| matches!(&it.step, Step::Edit(edit) if edit.action == asking);
    let bytes: usize = steps.iter().map(|it| it.step.bytes()).sum();
    // The guards of foreign keys come last.
    let is_row =
        |it: &TableStep| !matches!(&it.step, Step::Edit(edit) if edit.guard == Guard::Exists);
    let steps = steps.get_mut(..=steps.iter().rposition(is_row)?)?;
    if !asking.only_inserts() || bytes > KNOWN_BYTES_MAX || !steps.iter().all(is_same) {
        return None;
    }
    let silent = Arc::new(Action { report: Report::Nothing, ..Action::clone(&asking) });
    let report = |(index, TableStep { step, .. }): (u32, &mut TableStep)| {
        let Step::Edit(edit) = step else { return None };
        edit.action = Arc::clone(&silent);
        let shown =
            |bytes: &Bytes| if asking.report == Report::Row { bytes.clone() } else { Bytes::new() };
        Some(Changed { index, key: shown(&edit.key), row: shown(&edit.row) })
    };
    (0..).zip(steps).map(report).collect()
}
