//! Runs the SQL writes of gRPC and REST.

mod failure;

use std::future::pending;
use std::net::Ipv4Addr;
use std::sync::Arc;

use breccia_api::v1;
use breccia_api::v1::execute_response::Event;
use breccia_node::Node;
use breccia_postgres::{Call, CallResult, Login, Standalone};
use breccia_postgres_values::{Error, SqlState};
use breccia_resources::memory::Account;
use breccia_types::{RequestError, RequestId, Right};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{BoxStream, StreamExt};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

pub(crate) use self::failure::StatementFailure;
use super::app::App;
use super::deadline::Deadline;
use super::parameters;
use crate::postgres::{Catalogs, NodeDatabase};

/// Further notices are discarded while a client has not read this many.
pub(super) const NOTICES_MAX: usize = 64;
/// A statement is canceled after this share of its time, so that its client learns the outcome.
const RUNNING_SHARE: f64 = 0.9;

/// The state that the queries and writes of a server share.
pub(crate) struct StatementRunner {
    pub(super) standalone: Standalone,
    catalogs: Arc<Catalogs>,
}

/// Notices, and then a result or a failure.
pub(super) type Events = BoxStream<'static, Result<Event, StatementFailure>>;

impl StatementRunner {
    pub(super) fn new(node: &Node) -> Self {
        Self { standalone: Standalone::default(), catalogs: Arc::new(Catalogs::new(node.clone())) }
    }
}

/// Returns the node as the caller's statements see it.
pub(super) fn database(app: &App) -> NodeDatabase {
    let user = app.node.identity().user().unwrap_or("anonymous");
    let login = Login { user, password: None, peer: (Ipv4Addr::UNSPECIFIED, 0).into() };
    NodeDatabase::new(app.node.clone(), login, &app.sql, Arc::clone(&app.statements.catalogs))
}

/// Rejects a caller who can change no table. The node checks the statement's tables later.
pub(super) fn admit(node: &Node) -> Result<(), RequestError> {
    // Trying both permissions would record a denial in the audit log for a valid request.
    let may_manage = node.access().signed_in().is_some_and(|user| user.has(Right::Manage));
    node.access().check_right(if may_manage { Right::Manage } else { Right::Write })
}

/// Starts a statement. It is canceled when `canceled` resolves or the events are dropped.
pub(super) fn start(
    app: &App,
    statement: v1::Statement,
    request_id: Option<RequestId>,
    deadline: Deadline,
    canceled: BoxFuture<'static, ()>,
) -> Result<Events, RequestError> {
    let runner = Arc::clone(&app.statements);
    let mut database = database(app);
    if let Some(request_id) = request_id {
        database.identify(request_id, &statement.encode_to_vec());
    }
    let (events, receiver) = mpsc::channel(NOTICES_MAX);
    let notices = events.clone();
    let watched = events.clone();
    let interruption = async move {
        let cause = tokio::select! {
            () = canceled => "user request",
            () = watched.closed() => "user request",
            () = nearly_expired(deadline) => "statement timeout",
        };
        Error::new(SqlState::QUERY_CANCELED, format!("canceling statement due to {cause}"))
    };
    let is_non_atomic = statement.non_atomic;
    let call = Call {
        database: Arc::new(database),
        // The request's own account counts as stalled while it waits for a cancellation.
        account: Account::new(app.node.request_memory(), 0),
        text: statement.sql,
        arguments: parameters::of_write(statement.parameters)?,
        is_non_atomic,
        interruption: interruption.boxed(),
        notify: Box::new(move |notice| {
            let _ = notices.try_send(Ok(Event::Notice(failure::describe(&notice))));
        }),
    };
    // On a task of its own, the statement stops in an orderly way even if its client disconnects.
    tokio::spawn(async move {
        let last = runner.standalone.run(call).await.map(result);
        let _ =
            events.send(last.map_err(|error| StatementFailure::new(&error, is_non_atomic))).await;
    });
    Ok(ReceiverStream::new(receiver).boxed())
}

async fn nearly_expired(deadline: Deadline) {
    match deadline.time_left() {
        Some(left) => tokio::time::sleep(left.mul_f64(RUNNING_SHARE)).await,
        None => pending().await,
    }
}

fn result(CallResult { tag, count, columns, rows }: CallResult) -> Event {
    let columns = columns
        .into_iter()
        .map(|column| v1::QueryColumn { name: column.name, r#type: column.ty.to_string() });
    Event::Result(v1::StatementResult { tag, count, columns: columns.collect(), rows })
}
