//! The gRPC service `Replacement`.

use std::time::Duration;

use breccia_api::v1::replacement_server::Replacement;
use breccia_api::{millis, v1};
use breccia_node::typed::RestoredSchema;
use breccia_node::{LoadStep, PublishOptions, Switched};
use breccia_types::{RequestError, TableId, TableOptions, Timestamp};
use tonic::Request;

use crate::http::app::App;

type Result<T> = std::result::Result<T, RequestError>;

impl Replacement for App {
    methods! {
        stage [Manage]: v1::StageRequest => v1::Table,
        publish [Manage]: v1::PublishRequest => v1::SwitchResponse,
        publish_if [Manage]: v1::PublishIfRequest => v1::SwitchResponse,
        record_load [Manage]: v1::RecordLoadRequest => v1::RecordLoadResponse,
        restore_schema [Manage]: v1::RestoreSchemaRequest => v1::RestoreSchemaResponse,
        rollback [Manage]: v1::RollbackRequest => v1::SwitchResponse,
        list_previous []: v1::ListPreviousRequest => v1::ListPreviousResponse,
    }
}

async fn stage(app: App, request: Request<v1::StageRequest>) -> Result<v1::Table> {
    let v1::StageRequest { table, options, discard } = request.into_inner();
    let options = options.map(TableOptions::try_from).transpose()?;
    Ok(v1::Table::from(&*app.node.replacements().stage(&table, options, discard).await?))
}

async fn publish(app: App, request: Request<v1::PublishRequest>) -> Result<v1::SwitchResponse> {
    let publish = request.into_inner();
    let replacer = app.node.replacements().discard_writes(publish.discard_writes);
    Ok(response(&replacer.publish(&publish.table, options_of(&publish)).await?))
}

async fn publish_if(
    app: App,
    request: Request<v1::PublishIfRequest>,
) -> Result<v1::SwitchResponse> {
    let v1::PublishIfRequest { publish, if_absent } = request.into_inner();
    let publish = publish.unwrap_or_default();
    let mut options = options_of(&publish);
    options.if_absent = if_absent;
    let replacer = app.node.replacements().discard_writes(publish.discard_writes);
    Ok(response(&replacer.publish(&publish.table, options).await?))
}

fn options_of(publish: &v1::PublishRequest) -> PublishOptions {
    let mut options = PublishOptions::default();
    options.keep_previous =
        publish.keep_previous_ms.map_or(options.keep_previous, Duration::from_millis);
    options.allow_empty = publish.allow_empty;
    options.allow_unfinished = publish.allow_unfinished;
    options.staged = publish.staged_id.map(TableId::new);
    options
}

async fn record_load(
    app: App,
    request: Request<v1::RecordLoadRequest>,
) -> Result<v1::RecordLoadResponse> {
    let v1::RecordLoadRequest { table, staged_id, load, finished } = request.into_inner();
    let step = if finished { LoadStep::Finish } else { LoadStep::BeginPart };
    let staged = TableId::new(staged_id);
    app.node.replacements().record_load(&table, staged, load, step).await?;
    Ok(v1::RecordLoadResponse { recorded: true })
}

async fn restore_schema(
    app: App,
    request: Request<v1::RestoreSchemaRequest>,
) -> Result<v1::RestoreSchemaResponse> {
    let v1::RestoreSchemaRequest { table, staged_id, schema } = request.into_inner();
    let restored = schema.as_deref().map(RestoredSchema::from_json).transpose()?;
    app.node.typed_tables().restore_schema(&table, TableId::new(staged_id), restored).await?;
    Ok(v1::RestoreSchemaResponse {})
}

async fn rollback(app: App, request: Request<v1::RollbackRequest>) -> Result<v1::SwitchResponse> {
    let v1::RollbackRequest { table, previous_id, discard_writes } = request.into_inner();
    let replacer = app.node.replacements().discard_writes(discard_writes);
    Ok(response(&replacer.roll_back(&table, previous_id.map(TableId::new)).await?))
}

fn response(switched: &Switched) -> v1::SwitchResponse {
    v1::SwitchResponse {
        table: Some(v1::Table::from(&*switched.table)),
        pause_ms: millis(switched.pause),
        previous_kept_until_micros: switched.kept_until.map(Timestamp::as_micros),
        unfinished_loads: switched.unfinished_loads.clone(),
    }
}

async fn list_previous(
    app: App,
    _: Request<v1::ListPreviousRequest>,
) -> Result<v1::ListPreviousResponse> {
    // This brings the node's catalog up to date.
    app.node.tables().await?;
    let copies =
        app.node.replacements().previous_copies().into_iter().map(|(table, kept_until)| {
            let table = Some(v1::Table::from(&table));
            v1::PreviousCopy { table, kept_until_micros: kept_until.as_micros() }
        });
    Ok(v1::ListPreviousResponse { copies: copies.collect(), available: true })
}
