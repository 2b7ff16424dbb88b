//! The non-atomic mode: an `update` or `delete` runs as a pass, and `insert … select` as a load.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::passes::{BulkEdit, PassEnd, PassId, PassRange, PassStatus, Started};
use breccia_postgres_dialect::write::{
    Insert, Modify, Operation, Outcome, Pass, PassWork, TableWrite, Written,
};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_schema::Key;
use breccia_types::RequestError;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use tokio::time::Instant;

use super::{Execution, revision};
use crate::errors::{error_of, unknown_outcome};
use crate::load::Load;
use crate::{Request, Statements};

/// The time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

impl Execution<'_> {
    pub(super) async fn non_atomic(&self) -> Result<Outcome> {
        let count = match &self.write.operation {
            // The query of a retry could fail, or have outgrown a transaction.
            Operation::Insert(insert) => match self.recall().await? {
                Some(outcome) => return Ok(outcome),
                None => self.load(insert).await?,
            },
            Operation::Modify(modify) => match self.start_pass(modify).await? {
                Started::Running(id) => self.statements.await_pass(id, self.request).await?,
                Started::Outdated => return Ok(Outcome::Outdated),
            },
            Operation::Merge(_) => return Err(Error::internal("MERGE needs a transaction")),
        };
        Ok(Outcome::Done(Written { count, rows: Vec::new() }))
    }

    async fn start_pass(&self, modify: &Arc<Modify>) -> Result<Started> {
        let Pass { range, work } = bind(self.write, modify, self.request).await?;
        let range = PassRange { from: range.from.into(), to: range.to.map(Bytes::from) };
        let edit = match work {
            PassWork::Programs { filter, assignments, arguments } => {
                BulkEdit::Programs { filter, assignments, arguments }
            }
            PassWork::Computed { source, inputs, targets } => {
                BulkEdit::Computed { source: source.into(), inputs, targets }
            }
        };
        let passes = self.statements.node.passes();
        let revision = revision(self.write);
        let started =
            passes.start_edit(&self.table, revision, range, edit, self.request.pass).await;
        started.map_err(error_of)
    }

    async fn load(&self, insert: &Arc<Insert>) -> Result<u64> {
        let schema = &insert.layout.schema;
        let width = schema.columns.len() + usize::from(schema.key == Key::Opaque);
        let columns = Vec::from_iter(0..width);
        let inputs = self.inputs(insert).await?;
        let rows = inputs.and_then(move |inputs| self.whole_rows(insert, inputs, width)).boxed();
        let table = &self.table;
        let load = Load { name: &table.name, table, schema, columns: &columns, rows };
        self.statements.load(load, self.request).await
    }

    fn whole_rows(
        &self,
        insert: &Arc<Insert>,
        inputs: Vec<Vec<Value>>,
        width: usize,
    ) -> BoxFuture<'_, Result<Vec<Vec<Value>>>> {
        let insert = Arc::clone(insert);
        Box::pin(async move {
            let mut identities = self.identities(&insert, inputs.len()).await?;
            self.compute(move |parameters, scope| {
                insert.reserve(inputs.len(), parameters, scope)?;
                let mut rows = insert.propose(&inputs, &mut identities, parameters, scope)?;
                for row in &mut rows {
                    row.truncate(width);
                }
                Ok(rows)
            })
            .await
        })
    }
}

pub(super) async fn bind(
    write: &TableWrite,
    modify: &Arc<Modify>,
    request: Request<'_>,
) -> Result<Pass> {
    let modify = Arc::clone(modify);
    let table = Arc::clone(&write.table);
    let parameters = Arc::clone(request.parameters);
    let options = request.options;
    request.compute(move |scope, _| Pass::new(&modify, &table, options, &parameters, scope)).await
}

impl Statements {
    /// Reports the progress of a pass until it ends, and returns the number of changed rows. If the
    /// statement is canceled or exceeds its lock timeout, the pass is canceled.
    pub(crate) async fn await_pass(&self, id: PassId, request: Request<'_>) -> Result<u64> {
        let passes = self.node.passes();
        let lost = |error: RequestError| {
            let hint = format!("`breccia sql --passes` shows whether pass {id} is still running.");
            unknown_outcome(error).with_hint(hint)
        };
        let limit = request.options.lock_timeout.unwrap_or(Duration::MAX);
        let interval = limit.clamp(PROGRESS_INTERVAL / 3, PROGRESS_INTERVAL);
        let mut unblocked_at = Instant::now();
        let mut has_timed_out = false;
        let mut is_stopping = false;
        loop {
            let status = tokio::select! {
                status = passes.wait(id, interval) => Some(status.map_err(lost)?),
                () = request.cancel.cancelled(), if !is_stopping => None,
            };
            if let Some(status) = status {
                if status.end.is_some() {
                    return result_of(&status, has_timed_out);
                }
                request.host.notice(progress(&status));
                if !status.waits_for_lock() {
                    unblocked_at = Instant::now();
                    continue;
                }
                if is_stopping || unblocked_at.elapsed() < limit {
                    continue;
                }
                has_timed_out = true;
            }
            passes.cancel(id).await.map_err(lost)?;
            is_stopping = true;
        }
    }
}

fn result_of(status: &PassStatus, has_timed_out: bool) -> Result<u64> {
    let Some(error) = status.error() else { return Ok(status.rows_changed) };
    if !has_timed_out || status.end != Some(PassEnd::Canceled) {
        return Err(error);
    }
    let timeout = breccia_reader::lock_timeout();
    // Tools repeat a statement after 55P03, which would change rows twice.
    let state = if status.rows_changed == 0 { timeout.state() } else { error.state() };
    Err(Error::new(state, timeout.message()).with_detail(error.detail().unwrap_or_default()))
}

fn progress(status: &PassStatus) -> Error {
    let PassStatus { id, shards, shards_done, rows_read, rows_changed, problem, .. } = status;
    let message = format!(
        "pass {id} ({}) has read {rows_read} rows and changed {rows_changed}; {shards_done} of \
         {shards} shards are done",
        status.kind.name()
    );
    problem.iter().fold(Error::new(SqlState::SUCCESSFUL_COMPLETION, message), Error::with_detail)
}
