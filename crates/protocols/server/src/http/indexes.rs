//! The indexes of tables, as the messages that gRPC sends and REST writes as JSON.

use breccia_api::v1;
use breccia_node::{Index, IndexState, IndexStatus};
use breccia_types::{RequestError, Table};

use super::app::App;

pub(super) async fn create(
    app: &App,
    request: v1::CreateIndexRequest,
) -> Result<v1::CreateIndexResponse, RequestError> {
    let v1::CreateIndexRequest { table, columns, name } = request;
    let created = app.node.indexes().create(&table, &columns, name.as_deref()).await?;
    Ok(v1::CreateIndexResponse { index: Some(status(created.status)), created: created.is_new })
}

pub(super) async fn list(
    app: &App,
    request: v1::ListIndexesRequest,
) -> Result<v1::ListIndexesResponse, RequestError> {
    if !request.definitions_only {
        let listed = app.node.indexes().list(request.table.as_deref()).await?;
        return Ok(v1::ListIndexesResponse { indexes: listed.into_iter().map(status).collect() });
    }
    let tables = match &request.table {
        Some(name) => vec![app.node.catalog().table_now(name).await?],
        None => app.node.tables().await?,
    };
    let mut indexes = Vec::new();
    for table in &tables {
        indexes.extend(
            app.node.catalog().indexes_of(table.id).iter().map(|index| definition(table, index)),
        );
    }
    Ok(v1::ListIndexesResponse { indexes })
}

pub(super) async fn drop_index(
    app: &App,
    request: v1::DropIndexRequest,
) -> Result<v1::DropIndexResponse, RequestError> {
    let dropped = app.node.indexes().drop(&request.table, &request.name).await?;
    Ok(v1::DropIndexResponse { dropped })
}

fn status(status: IndexStatus) -> v1::TableIndex {
    let state = match status.state {
        IndexState::Building => v1::IndexState::Building,
        IndexState::Ready => v1::IndexState::Ready,
        IndexState::Disabled => v1::IndexState::Disabled,
    };
    v1::TableIndex {
        table: status.table,
        id: status.index.id.get(),
        columns: status.index.column_names(),
        name: status.index.name,
        state: state.into(),
        shards: status.shards,
        shards_ready: status.shards_ready,
        rows: status.rows,
        bytes: status.bytes,
        reason: status.problem,
    }
}

fn definition(table: &Table, index: &Index) -> v1::TableIndex {
    let state =
        if index.is_enabled() { v1::IndexState::Unspecified } else { v1::IndexState::Disabled };
    v1::TableIndex {
        table: table.name.clone(),
        id: index.id.get(),
        name: index.name.clone(),
        columns: index.column_names(),
        state: state.into(),
        reason: index.problem(&table.options.columns),
        ..v1::TableIndex::default()
    }
}
