//! The passes over tables, as the messages that gRPC sends and REST writes as JSON.

use std::time::Duration;

use breccia_api::v1;
use breccia_node::passes::{PassId, PassStatus};
use breccia_types::RequestError;

use super::app::App;

/// How long a cancellation waits for the pass to end.
const CANCEL_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn list(app: &App) -> Result<v1::ListPassesResponse, RequestError> {
    let listed = app.node.passes().list().await?;
    Ok(v1::ListPassesResponse { passes: listed.into_iter().map(message).collect() })
}

pub(super) async fn cancel(app: &App, id: u64) -> Result<v1::TablePass, RequestError> {
    let passes = app.node.passes();
    passes.cancel(PassId(id)).await?;
    passes.wait(PassId(id), CANCEL_WAIT).await.map(message)
}

fn message(status: PassStatus) -> v1::TablePass {
    v1::TablePass {
        reason: status.reason(),
        id: status.id.0,
        table: status.table,
        kind: status.kind.name().to_owned(),
        state: status.end.as_ref().map_or("running", |end| end.name()).to_owned(),
        started_at_micros: status.started_at.as_micros(),
        shards: status.shards,
        shards_done: status.shards_done,
        rows_read: status.rows_read,
        rows_changed: status.rows_changed,
    }
}
