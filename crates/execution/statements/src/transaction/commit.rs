//! Commits the rows that a transaction's statements have left.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::route::slot_of;
use breccia_node::typed::Verdict;
use breccia_node::{Releasing, Spilled, StatementId, TableStep, TransactionSnapshot};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_resources::memory::REQUEST_COPIES;
use breccia_shard::kv::condition::tag_of;
use breccia_types::edit::{Action, Changed, Edit, Edited, Guard, IfAbsent, IfPresent};
use breccia_types::kv::{Expiry, Row};
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::lock::RowMode;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, RequestId, Table, TableId};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use std::collections::HashMap;
use tokio::time::timeout;

use super::log::{Entry, Log};
use super::{Size, Transaction, outgrown};
use crate::errors::{definite, error_of_lock};
use crate::{Request, Statements, error_of};

/// How long a failed commit waits for the current tables, which its retry needs.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// How some steps are committed.
#[derive(Default)]
struct Commit<'a> {
    spilled: Spilled,
    /// The snapshot against which they are validated.
    snapshot: Option<&'a TransactionSnapshot>,
    id: Option<StatementId>,
    /// Whether the commit ends the transaction's locks.
    releases: bool,
    /// The verdict of the transaction's migration, which must be finished before spills are drained.
    verdict: Option<&'a Verdict>,
}

impl Statements {
    /// Commits a transaction, which must not be used again.
    ///
    /// # Errors
    /// After 40003, the transaction may have committed. After any other error, it has not.
    pub fn commit<'a>(
        &'a self,
        transaction: &'a Transaction,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(request.context().scope(async move {
            if let Err(error) = self.check_deferred(transaction, None, request).await {
                transaction.release_all();
                join_all(transaction.take_releases().into_iter().map(Releasing::done)).await;
                return Err(error);
            }
            if transaction.has_defined() {
                return Box::pin(self.commit_definitions(transaction, request)).await;
            }
            let result = transaction.commit(request).await;
            transaction.locks.release_all(result.is_ok()).done().await;
            result
        }))
    }
}

impl Transaction {
    /// Commits the rows of a private copy now, so that no rollback undoes them.
    pub(crate) async fn flush(&self, table: TableId) -> Result<()> {
        self.check_spills()?;
        self.complete_spill(table).await?;
        let steps = self.row_steps(Some(table));
        self.reserve_copies(&steps).await?;
        let mut spills = self.locks.spills();
        spills.retain(|spill| spill.table.id == table);
        let spilled = Spilled { spills, summary: None };
        self.send(steps, Commit { spilled, ..Commit::default() }).await?;
        self.discard(table);
        Ok(())
    }

    async fn commit(&self, request: Request<'_>) -> Result<()> {
        let steps = request.interruptible(self.steps()).await?;
        self.commit_steps(steps).await
    }

    /// Commits a transaction that has run one statement with `count` rows. Returns the result of an
    /// earlier call with the request's id, if that has committed instead.
    pub(crate) async fn commit_alone(
        &self,
        count: u64,
        request: Request<'_>,
    ) -> Result<Option<Edited>> {
        let steps = request.interruptible(self.steps()).await?;
        let summary = request.id.map(|_| Changed::summary(count, rand::random()));
        let spilled = Spilled { spills: self.locks.spills(), summary: summary.clone() };
        let commit = Commit { spilled, id: request.id, releases: true, ..Commit::default() };
        let edited = self.send(steps, commit).await?;
        let is_own = summary.is_none_or(|summary| edited.changed == [summary]);
        self.locks.release_all(is_own).done().await;
        Ok((!is_own).then_some(edited))
    }

    /// Returns the steps of the commit, once there is memory to send them. Locks that no step
    /// proves are confirmed instead.
    pub(super) async fn steps(&self) -> Result<Vec<TableStep>> {
        self.check_spills()?;
        self.follow_rewrites();
        for table in self.written_tables() {
            self.complete_spill(table).await?;
        }
        let locked = Vec::from_iter(self.buffer.lock().locked_tables.keys().copied());
        for table in locked {
            if self.names().is_some_and(|names| names.altered().any(|(id, _)| id == table)) {
                self.install_draft(table).await?;
            }
        }
        let mut steps = self.row_steps(None);
        // A snapshot must also be validated against the rows that were only locked.
        if !self.written_tables().is_empty() || self.has_snapshot() {
            steps.append(&mut self.lock_steps());
        }
        self.locks.confirm(steps.is_empty()).await.map_err(error_of_lock)?;
        self.reserve_copies(&steps).await.map(|()| steps)
    }

    /// Returns the edits of the transaction's only statement as they were planned, so that the
    /// shards report their rows.
    pub(crate) fn statement_steps(&self) -> Vec<TableStep> {
        let mut steps = Vec::new();
        for log in self.buffer.lock().logs.values() {
            steps.extend(log.edits().map(|edit| step_of(&log.table, edit.clone())));
        }
        if !steps.is_empty() {
            steps.append(&mut self.lock_steps());
        }
        steps
    }

    fn row_steps(&self, only: Option<TableId>) -> Vec<TableStep> {
        let buffer = self.buffer.lock();
        let size = buffer.size();
        let logs = buffer.logs.values().filter(|log| only.is_none_or(|only| only == log.table.id));
        logs.flat_map(|log| self.steps_of(log, log.positions(), size)).collect()
    }

    /// Returns the steps for some entries of a log, which are sent as part of a total `size`.
    pub(super) fn steps_of(
        &self,
        log: &Log,
        positions: Range<usize>,
        size: Size,
    ) -> Vec<TableStep> {
        let has_room = 2 * size.bytes <= TRANSACTION_BYTES_MAX;
        let schema = self.schema_of(log.table.id);
        let guard = |entry: &Entry, stored: &Row| match &schema {
            // A rewrite does not wait for locks.
            _ if log.rewritten.is_some() => Guard::Changes(true),
            // The claims of unique values are planned from the old row, which this saves reading.
            Some(schema)
                if has_room
                    && schema.has_uniques()
                    && entry.row.value.is_some()
                    && entry.edit.reads() =>
            {
                Guard::Value(Some(stored.value.clone()))
            }
            _ => tag_of(log.table.to_ref().kind, stored).map_or(Guard::None, Guard::Tag),
        };
        log.steps(positions, guard)
    }

    /// Returns a step for each row that is locked but not written, which makes the commit depend
    /// on that lock.
    fn lock_steps(&self) -> Vec<TableStep> {
        let rows = self.locks.rows();
        let names = self.names().unwrap_or_default();
        let discarded = Vec::from_iter(names.discarded().map(|(table, _)| table));
        let buffer = self.buffer.lock();
        let mut actions = HashMap::new();
        let mut steps = Vec::new();
        for (id, key, mode) in rows {
            let Some(table) = buffer.locked_tables.get(&id) else { continue };
            let is_replaced = discarded.contains(&id);
            if buffer.overlay.get(id, &key).is_some() || is_replaced {
                continue;
            }
            let is_referenced = mode == RowMode::KeyShare && buffer.trusted.contains(&id);
            // The validation would reject an update that this mode allows.
            if mode == RowMode::KeyShare && self.has_snapshot() && !is_referenced {
                continue;
            }
            let action = actions.entry(id).or_insert_with(|| {
                let revision = self.schema_of(id).map(|it| it.revision);
                Arc::new(Action { revision, ..Action::default() })
            });
            // Unlike a plain placeholder, this one does not exclude the commits of other children.
            let is_shared = is_referenced && !buffer.spilled.contains_key(&id);
            let guard = if is_shared { Guard::Exists } else { Guard::None };
            steps.push(step_of(table, Edit { guard, ..placeholder(table, key, action) }));
        }
        steps
    }

    pub(super) async fn reserve_copies(
        &self,
        steps: impl IntoIterator<Item = &TableStep>,
    ) -> Result<()> {
        let bytes: usize = steps.into_iter().map(|it| it.step.bytes()).sum();
        self.reserve((REQUEST_COPIES - 1) * bytes).await
    }

    /// Commits the last steps and all spills, which must be valid for the snapshot if there is one.
    pub(super) async fn commit_steps(&self, steps: Vec<TableStep>) -> Result<()> {
        self.commit_last(steps, None).await.map(drop)
    }

    /// Like [`Transaction::commit_steps`], but keeps the locks, and leaves the spills undrained.
    pub(super) async fn commit_deciding(
        &self,
        steps: Vec<TableStep>,
        verdict: &Verdict,
    ) -> Result<Edited> {
        self.commit_last(steps, Some(verdict)).await
    }

    async fn commit_last(
        &self,
        steps: Vec<TableStep>,
        verdict: Option<&Verdict>,
    ) -> Result<Edited> {
        let spills = self.locks.spills();
        let snapshot = self.snapshot().filter(|_| !(steps.is_empty() && spills.is_empty()));
        let spilled = Spilled { spills, summary: None };
        let releases = verdict.is_none();
        let commit = Commit { spilled, snapshot: snapshot.as_deref(), id: None, releases, verdict };
        self.send(steps, commit).await
    }

    async fn send(&self, steps: Vec<TableStep>, commit: Commit<'_>) -> Result<Edited> {
        let Commit { spilled, snapshot, id, releases, verdict } = commit;
        let writes = !self.written_tables().is_empty() || id.is_some() || verdict.is_some();
        let trusted = self.trusted();
        let transactions = self
            .node
            .transactions()
            .trusting(&trusted)
            .holding(&self.locks, releases)
            .including(&spilled)
            .deciding(verdict);
        let sent = if let Some(snapshot) = snapshot {
            Box::pin(snapshot.commit(transactions, steps)).await
        } else {
            let is_alone = spilled.spills.is_empty() && verdict.is_none();
            let id = id.or_else(|| self.id_for(&steps).filter(|_| is_alone));
            transactions.edit(steps, id).await
        };
        let error = match sent {
            Ok(edited) if spilled.spills.is_empty() || verdict.is_some() => return Ok(edited),
            Ok(edited) => {
                Box::pin(self.locks.drain(&spilled.spills)).await;
                return Ok(edited);
            }
            Err(error) => error,
        };
        Err(match error {
            RequestError::GuardFailed { .. } if self.has_outdated_spill() => {
                conflict("a concurrent change to a table")
            }
            RequestError::GuardFailed { .. } if snapshot.is_some() => {
                conflict("a concurrent update")
            }
            RequestError::GuardFailed { .. } => conflict("a failover or the expiry of a row"),
            RequestError::TableDropped { .. } | RequestError::SchemaChanged { .. } => {
                let _best_effort =
                    timeout(REFRESH_TIMEOUT, Box::pin(self.node.catalog().refresh_tables())).await;
                conflict("a concurrent change to a table")
            }
            RequestError::TransactionTooLarge { .. } => outgrown(),
            // The edits have succeeded on the rows of the snapshot.
            error @ RequestError::Violation(_) if snapshot.is_some() => {
                conflict("a concurrent update").with_detail(error_of(error).message())
            }
            error if writes => self.interpret(error_of(error)),
            error => definite(error),
        })
    }

    /// Lets a commit within one shard be repeated after a failover. Across shards, the coordinator
    /// asks the home for its decision, and an id would only cost a prepare.
    fn id_for(&self, steps: &[TableStep]) -> Option<StatementId> {
        let placement = self.node.placement();
        let shard_of = |it: &TableStep| {
            it.step.key().map(|key| placement.shard_of(slot_of(it.table.options.partition, key)))
        };
        let first = steps.first()?;
        let home = shard_of(first);
        if steps.iter().any(|it| shard_of(it) != home) {
            return None;
        }
        let id = StatementId::new(RequestId::new(rand::random()), &[]);
        Some(id.beside(&first.table, first.step.key()?))
    }

    /// A duplicate is a conflict if the transaction has acted on the absence of the other row.
    fn interpret(&self, error: Error) -> Error {
        if self.buffer.lock().has_arbitrated && error.state() == SqlState::UNIQUE_VIOLATION {
            return conflict("a concurrent insert").with_detail(error.message());
        }
        error
    }
}

impl Log {
    /// Returns the steps that store each row's last value among some entries. They fail if the
    /// committed row has changed despite its lock, as it does by expiring.
    fn steps(
        &self,
        positions: Range<usize>,
        guard_of: impl Fn(&Entry, &Row) -> Guard,
    ) -> Vec<TableStep> {
        let mut steps = Vec::new();
        let table = self.table.to_ref();
        let mut last = Arc::new(Action::default());
        let mut add = |entry: &Entry, (if_absent, if_present), guard| {
            let revision = entry.row.revision;
            let expiry = entry.expiry;
            let action = Action { revision, if_absent, if_present, expiry, ..Action::default() };
            if *last != action {
                last = Arc::new(action);
            }
            let row = entry.row.value.clone().filter(|_| last.stores()).unwrap_or_default();
            let edit = Edit::new(table, entry.edit.key.clone(), Arc::clone(&last));
            steps.push(step_of(&self.table, Edit { row, guard, ..edit }));
        };
        let insert = (IfAbsent::Insert, IfPresent::Fail);
        for (entry, before) in self.changes(positions) {
            let Some(stored) = &before else {
                let nothing = (IfAbsent::Skip, IfPresent::Skip);
                add(entry, if entry.row.value.is_some() { insert } else { nothing }, Guard::None);
                continue;
            };
            let guard = guard_of(entry, stored);
            // A replaced row would keep its expiry.
            let drops_expiry =
                entry.was_deleted && entry.expiry == Expiry::Never && stored.expires_at.is_some();
            if entry.row.value.is_none() || drops_expiry {
                add(entry, (IfAbsent::Skip, IfPresent::Delete), guard);
                if entry.row.value.is_some() {
                    add(entry, insert, Guard::None);
                }
            } else {
                add(entry, (IfAbsent::Skip, IfPresent::Replace), guard);
            }
        }
        steps
    }
}

/// Returns an edit that changes nothing, given an action that does nothing.
pub(super) fn placeholder(table: &Table, key: Bytes, action: &Arc<Action>) -> Edit {
    Edit::new(table.to_ref(), key, Arc::clone(action))
}

fn step_of(table: &Arc<Table>, edit: Edit) -> TableStep {
    TableStep { table: Arc::clone(table), step: Step::Edit(edit) }
}

pub(crate) fn conflict(cause: &str) -> Error {
    let message = format!("could not serialize access due to {cause}");
    Error::new(SqlState::SERIALIZATION_FAILURE, message).with_hint("Run the transaction again.")
}
