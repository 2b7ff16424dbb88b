//! SQL statements that change rows or tables.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use breccia_api::v1;
use breccia_api::v1::execute_response::Event;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status, Streaming};

use crate::call::Attempts;
use crate::client::Client;
use crate::error::Error;
use crate::failure::Failure;
use crate::node::Node;
use crate::parameter::Parameter;
use crate::request::{Caller, Operation, Request, WriteOperation};
use crate::retry::{READ_DEADLINE_MAX, Repetition};

type Responses = Streaming<v1::ExecuteResponse>;
type NoticeHandler = dyn Fn(&str) + Send + Sync;

/// Runs an SQL statement that changes rows or tables.
#[derive(Clone)]
pub struct Execute {
    statement: v1::Statement,
    on_notice: Option<Arc<NoticeHandler>>,
    cancel: Option<Shared<BoxFuture<'static, ()>>>,
}

/// The result of [`Client::execute`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Executed {
    /// PostgreSQL's command tag, such as `UPDATE 3`.
    pub tag: String,
    /// The number of rows that were inserted, updated or deleted.
    pub count: u64,
    /// The columns of `returning`, with PostgreSQL's type names.
    pub columns: Vec<v1::QueryColumn>,
    /// The rows of `returning`, each as a JSON object.
    pub json_rows: Vec<String>,
}

impl Client {
    /// Runs one statement in PostgreSQL's dialect: `insert`, `update`, `delete`, or a change to
    /// tables. It has no time limit, unless the request or the client sets a deadline.
    ///
    /// Several statements, separated by `;`, form one transaction and share the parameters. The
    /// result is that of the last one.
    ///
    /// A single atomic write of rows gets a request id, so its retries apply it only once. Any
    /// other statement is not retried once its outcome is unknown.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
    /// let sale = client.execute("update stock set n = n - 1 where sku = $1 returning n");
    /// let left: Vec<serde_json::Value> = sale.param(42).await?.rows()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Statement`], with PostgreSQL's SQLSTATE, or any error of a write.
    pub fn execute(&self, sql: impl Into<String>) -> Request<Execute> {
        let statement = v1::Statement { sql: sql.into(), ..v1::Statement::default() };
        self.request(Execute { statement, on_notice: None, cancel: None })
    }
}

impl Request<Execute> {
    /// Sets the value of the next placeholder: `$1`, `$2` and so on. A list is an array.
    pub fn param(mut self, value: impl Into<Parameter>) -> Self {
        self.operation.statement.parameters.push(value.into().0);
        self
    }

    /// Lets a write of any size commit in parts. A failure then leaves the earlier parts in place.
    pub const fn non_atomic(mut self) -> Self {
        self.operation.statement.non_atomic = true;
        self
    }

    /// Passes warnings and reports of progress to `handler`.
    pub fn on_notice(mut self, handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.operation.on_notice = Some(Arc::new(handler));
        self
    }

    /// Asks the statement to stop when `signal` resolves. Unlike dropping the request, this still
    /// yields the outcome: SQLSTATE 57014, or the result if it was too late.
    pub fn cancel_on(mut self, signal: impl Future<Output = ()> + Send + 'static) -> Self {
        self.operation.cancel = Some(signal.boxed().shared());
        self
    }
}

impl Executed {
    /// Deserializes the rows of `returning`.
    ///
    /// # Errors
    /// [`Error::UnfitRow`].
    pub fn rows<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        let rows = self.json_rows.iter().map(|row| {
            serde_json::from_str(row).map_err(|source| Error::UnfitRow { row: row.clone(), source })
        });
        rows.collect()
    }
}

impl fmt::Debug for Execute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Execute").field("statement", &self.statement).finish_non_exhaustive()
    }
}

impl WriteOperation for Execute {}

impl Operation for Execute {
    type Answer = Executed;

    async fn run(mut self, caller: Caller) -> Result<Executed, Error> {
        let call = if caller.request_id.is_some() || self.is_atomic_write() {
            let (id, call) = caller.writing(None);
            self.statement.request_id = Bytes::copy_from_slice(id.as_bytes());
            call
        } else {
            caller.asking(None, Repetition::Harmful)
        };
        // The shorter limit of a write applies only to starting attempts.
        let has_deadline =
            caller.given_deadline().is_some() || call.deadline != REQUEST_DEADLINE_DEFAULT;
        let deadline =
            has_deadline.then_some(Instant::now() + call.deadline.min(READ_DEADLINE_MAX));
        let mut attempts = Attempts::new(&caller.cluster, &call);
        loop {
            let node = attempts.node()?;
            let mut request = call.request(self.messages());
            if let Some(deadline) = deadline {
                request.set_timeout(deadline.saturating_duration_since(Instant::now()));
            }
            let result = match (attempts.within(&node, open(&node, request)).await, deadline) {
                (Err(failure), _) => Err(failure),
                (Ok(responses), None) => self.receive(responses).await,
                (Ok(responses), Some(at)) => {
                    timeout_at(at, self.receive(responses)).await.unwrap_or(Err(Failure::TimedOut))
                }
            };
            match result {
                Ok(executed) => return Ok(executed),
                Err(failure) => attempts.failed(&node, failure).await?,
            }
        }
    }
}

impl Execute {
    /// A false negative, as after a leading comment, only costs retries.
    fn is_atomic_write(&self) -> bool {
        let first = self.statement.sql.split_whitespace().next().unwrap_or_default();
        let verbs = ["insert", "update", "delete", "with"];
        !self.statement.non_atomic
            && !may_be_several(&self.statement.sql)
            && verbs.iter().any(|verb| first.eq_ignore_ascii_case(verb))
    }

    fn messages(&self) -> Messages {
        let first = v1::ExecuteRequest { statement: Some(self.statement.clone()), cancel: false };
        let first = stream::iter([first]);
        let Some(signal) = self.cancel.clone() else { return Messages(first.boxed()) };
        let cancel = signal.map(|()| v1::ExecuteRequest { statement: None, cancel: true });
        Messages(first.chain(stream::once(cancel)).boxed())
    }

    async fn receive(&self, mut responses: Responses) -> Result<Executed, Failure> {
        while let Some(response) = responses.message().await.map_err(Failure::of)? {
            match (response.event, &self.on_notice) {
                (Some(Event::Result(v1::StatementResult { tag, count, columns, rows })), _) => {
                    return Ok(Executed { tag, count, columns, json_rows: rows });
                }
                (Some(Event::Notice(notice)), Some(handler)) => handler(&notice),
                _ => {}
            }
        }
        Err(Failure::Broken(Status::unavailable("the response is incomplete")))
    }
}

/// Whether a semicolon precedes a comment or a statement. A literal can cause a false positive.
fn may_be_several(sql: &str) -> bool {
    const STARTS: &str = "-- /* alter analyse analyze comment create delete drop explain \
        insert truncate update vacuum with";
    sql.split(';').skip(1).map(str::trim_start).any(|rest| {
        STARTS
            .split(' ')
            .any(|start| rest.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start)))
    })
}

async fn open(node: &Node, request: tonic::Request<Messages>) -> Result<Responses, Status> {
    node.sql().execute(request).await.map(Response::into_inner)
}

/// The client's side of a call. With a bare trait object, the compiler cannot prove that the call's
/// future is `Send`.
struct Messages(BoxStream<'static, v1::ExecuteRequest>);

impl Stream for Messages {
    type Item = v1::ExecuteRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}
