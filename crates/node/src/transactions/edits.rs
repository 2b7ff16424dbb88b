//! Commits the edits of SQL statements.

use breccia_activity::trace;
use breccia_ring::slot_of;
use breccia_service::edits::LastAction;
use breccia_service::transactions::Identity;
use breccia_transactions::{Transaction, recall};
use breccia_types::edit::{Edited, RETURNED_BYTES_MAX, Report};
use breccia_types::transaction::Step;
use breccia_types::{Level, Partition, RequestError, RequestId};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{TableStep, Transactions, validation};
use crate::base::context;

/// The memory that is charged for a returned row, whose size is not known in advance.
const RETURNED_ROW_BYTES: usize = 1 << 10;

/// Identifies a statement across its retries, each of which may have other edits, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatementId {
    request_id: RequestId,
    identity: Identity,
}

impl StatementId {
    /// Combines a request id with the text and parameters that the client has sent under it.
    #[must_use]
    pub fn new(request_id: RequestId, statement: &[u8]) -> Self {
        Self { request_id, identity: Identity::default().including(statement) }
    }
}

#[doc(hidden)]
impl<'a> Transactions<'a> {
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
        Box::pin(async move {
            if steps.is_empty() && id.is_none() {
                return Ok(Edited { at: self.handle.cluster.clock.now(), changed: Vec::new() });
            }
            let mut outcome = self.handle.coordinators.outcomes.begin();
            outcome.end(self.edit_once(steps, id).await)
        })
    }

    /// Returns the result of a statement that has committed, once all its rows are readable. This
    /// costs a replicated write. After `None`, a call that is under way can still commit.
    ///
    /// # Errors
    /// The statement's [`RequestError::Violation`], [`RequestError::RequestIdReused`], or any error
    /// of a write.
    pub fn recall(self, id: StatementId) -> BoxFuture<'a, Result<Option<Edited>, RequestError>> {
        Box::pin(async move {
            self.check_edit_level().await?;
            recall(self.handle.cluster.as_ref(), self.statement(Vec::new(), Some(id))).await
        })
    }

    async fn edit_once(
        self,
        steps: Vec<TableStep>,
        id: Option<StatementId>,
    ) -> Result<Edited, RequestError> {
        let view = &self.handle.cluster.view;
        let mut last_action = LastAction::default();
        let mut action_bytes = 0;
        let mut returned_rows = 0;
        for TableStep { step, .. } in &steps {
            if let Step::Edit(edit) = step {
                action_bytes += last_action.advance(edit).map_or(0, |action| action.bytes());
                returned_rows += usize::from(edit.action.report == Report::Row);
            }
        }
        validation::check_edits(self.caller, view, &steps, action_bytes)?;
        self.check_edit_level().await?;
        if let Some(TableStep { table, step }) = steps.first() {
            trace::name(&table.name, step.key().map(Bytes::as_ref), true);
        }
        // The command of each shard has its own copy of the actions.
        let shards = view.placement().shards().take(steps.len()).count();
        let returned_bytes = (returned_rows * RETURNED_ROW_BYTES).min(RETURNED_BYTES_MAX);
        let extra_bytes = action_bytes * shards + returned_bytes;
        self.handle.coordinators.coordinate(self.statement(steps, id), extra_bytes).await
    }

    fn statement(self, steps: Vec<TableStep>, id: Option<StatementId>) -> Transaction {
        // A stored result has rows, which another user must not get by repeating the request.
        let user = self.caller.user().unwrap_or_default().as_bytes();
        Transaction {
            steps: self.handle.coordinators.place(steps),
            home: id.map(|id| slot_of(Partition::WholeKey, id.request_id.as_bytes())),
            request_id: id.map(|id| id.request_id),
            identity: id.map(|id| id.identity.including(user)).unwrap_or_default(),
            former_homes: Vec::new(),
            timeout: context::write_deadline().saturating_duration_since(Instant::now()),
        }
    }

    async fn check_edit_level(self) -> Result<(), RequestError> {
        let view = &self.handle.cluster.view;
        let has_level =
            || view.present().as_ref().is_some_and(|it| it.level >= Level::TYPED_TABLES);
        if has_level() {
            return Ok(());
        }
        // The upgrade may just have been finished through another node.
        self.caller.refresh().await?;
        let reason = "SQL writes are not available until you run `breccia upgrade finish`";
        if has_level() { Ok(()) } else { Err(RequestError::rejected(reason)) }
    }
}
