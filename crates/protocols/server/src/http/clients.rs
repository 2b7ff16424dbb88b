//! The PostgreSQL connections of the cluster, as the messages that gRPC sends and REST writes as JSON.

use breccia_api::v1;
use breccia_types::connection::{Connection, Connections, Signal};
use breccia_types::{NodeId, RequestError};

use super::app::App;

pub(super) async fn list(app: &App) -> Result<v1::ConnectionsResponse, RequestError> {
    let Connections { mut open, locks, unreachable } = app.node.cluster().connections().await?;
    open.sort_by_key(|it| (it.transaction_started_at.is_none(), it.transaction_started_at));
    let mut blockers = locks.blocking_holders();
    let describe = |connection: Connection| v1::ClientConnection {
        process_id: connection.process_id,
        user: connection.user,
        application: connection.application,
        client: connection.client.to_string(),
        state: connection.state.name().to_owned(),
        since_micros: connection.state_changed_at.as_micros(),
        statement: connection.statement,
        blocked_by: blockers.remove(&connection.process_id).into_iter().flatten().collect(),
    };
    let members = app.node.members();
    let missing = |node: NodeId| v1::MissingPart {
        part: members
            .iter()
            .find(|it| it.node == node)
            .map_or(node.to_string(), |it| it.peer.clone()),
        reason: "it does not respond".to_owned(),
    };
    Ok(v1::ConnectionsResponse {
        connections: open.into_iter().map(describe).collect(),
        missing: unreachable.into_iter().map(missing).collect(),
    })
}

pub(super) async fn interrupt(
    app: &App,
    request: v1::InterruptRequest,
) -> Result<v1::InterruptResponse, RequestError> {
    let signal = if request.terminate { Signal::Terminate } else { Signal::Cancel };
    let found = app.node.cluster().signal_connection(request.process_id, signal).await?;
    Ok(v1::InterruptResponse { found })
}
