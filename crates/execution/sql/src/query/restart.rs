//! Starts a query again if it loses a snapshot, a table or a column before it has returned rows.

use std::sync::Arc;

use breccia_node::{RequestContext, Snapshots};
use breccia_types::RequestError;
use breccia_types::limits::SWITCHES_MAX;
use datafusion::arrow::array::RecordBatch;
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{Answer, Request, Sql};
use crate::error::SqlError;
use crate::limits::RESTARTS_MAX;
use crate::memory::Role;

/// A query that has not returned any rows yet.
struct Restartable {
    sql: Sql,
    request: Request,
    context: RequestContext,
    began: Instant,
}

impl Sql {
    pub(super) async fn start_restartable(self, request: Request) -> Result<Answer, SqlError> {
        let (context, began) = (RequestContext::current(), Instant::now());
        let mut answer = self.start_on_live_tables(request.clone()).await?;
        let schema = Arc::clone(&answer.schema);
        let plan = answer.plan.take();
        let query = Restartable { sql: self, request, context, began };
        let batches = stream::once(async move {
            let first = query.first_rows(&mut answer).await?;
            let rest = first.map(|first| stream::iter([Ok(first)]).chain(answer.batches));
            Ok::<_, SqlError>(stream::iter(rest).flatten())
        });
        Ok(Answer { schema, batches: batches.try_flatten().boxed(), plan })
    }

    /// Starts a query, and plans it again if one of its tables is replaced meanwhile.
    async fn start_on_live_tables(&self, mut request: Request) -> Result<Answer, SqlError> {
        for _ in 0..SWITCHES_MAX {
            match self.clone().start(request.clone()).await {
                Err(SqlError::Request(RequestError::TableDropped { .. })) => {}
                started => return started,
            }
            request.account = self.memory.account(Role::Query, request.asked.within);
        }
        self.clone().start(request).await
    }
}

impl Restartable {
    /// Returns the first batch. After a restart, `answer` continues with the new attempt.
    async fn first_rows(self, answer: &mut Answer) -> Result<Option<RecordBatch>, SqlError> {
        // A transaction cannot take another snapshot.
        let is_shared = self.sql.overlay.as_ref().is_some_and(|it| it.snapshot().is_some());
        let mut losses = 0..if is_shared { 0 } else { RESTARTS_MAX };
        for _ in 0..SWITCHES_MAX {
            let lost = match answer.batches.try_next().await {
                Err(SqlError::Request(
                    error
                    @ (RequestError::TableDropped { .. } | RequestError::SchemaChanged { .. }),
                )) => error,
                Err(SqlError::Request(error))
                    if Snapshots::is_lost(&error) && losses.next().is_some() =>
                {
                    error
                }
                first => return first,
            };
            tracing::debug!(error = %lost, "restarting a query");
            // The client may already have the columns, and a table may have been altered since.
            let again = match self.restart().await? {
                Some(again) if again.schema == answer.schema => again,
                // With more time, the query would have read the table that replaced this one.
                None if matches!(lost, RequestError::TableDropped { .. }) => {
                    return Err(RequestError::DeadlineExceeded.into());
                }
                _ => return Err(lost.into()),
            };
            answer.batches = again.batches;
        }
        answer.batches.try_next().await
    }

    /// Returns `None` if the deadline has passed.
    async fn restart(&self) -> Result<Option<Answer>, SqlError> {
        let mut request = self.request.clone();
        if self.sql.has_deadline {
            let Some(left) = request.asked.within.checked_sub(self.began.elapsed()) else {
                return Ok(None);
            };
            request.asked.within = left;
        }
        request.account = self.sql.memory.account(Role::Query, request.asked.within);
        // In a task, because this future is polled at the pace of a client.
        let sql = self.sql.clone();
        let starting = async move { sql.start_on_live_tables(request).await };
        let starting = tokio::spawn(self.context.scope(starting));
        AbortOnDropHandle::new(starting).await.map_err(|error| SqlError::failed(&error))?.map(Some)
    }
}
