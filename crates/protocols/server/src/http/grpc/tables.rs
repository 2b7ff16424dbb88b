//! The gRPC services `Tables` and `InferredColumns`.

use breccia_api::v1;
use breccia_api::v1::inferred_columns_server::InferredColumns;
use breccia_api::v1::tables_server::Tables;
use breccia_node::typed::RestoredSchema;
use breccia_types::{Column, RequestError};
use tonic::Request;

use crate::http::app::App;
use crate::http::{consistency, indexes, table_schema};

type Result<T> = std::result::Result<T, RequestError>;

impl Tables for App {
    methods! {
        create [Manage]: v1::CreateTableRequest => v1::Table,
        list []: v1::ListTablesRequest => v1::ListTablesResponse,
        describe []: v1::DescribeTableRequest => v1::Table,
        describe_schema []: v1::DescribeTableRequest => v1::DescribeSchemaResponse,
        export_schema []: v1::DescribeTableRequest => v1::ExportSchemaResponse,
        create_from_schema [Manage]: v1::CreateFromSchemaRequest => v1::Table,
        drop [Manage]: v1::DropTableRequest => v1::DropTableResponse,
        set_columns [Manage]: v1::SetColumnsRequest => v1::Table,
        create_index [Manage]: v1::CreateIndexRequest => v1::CreateIndexResponse,
        list_indexes []: v1::ListIndexesRequest => v1::ListIndexesResponse,
        drop_index [Manage]: v1::DropIndexRequest => v1::DropIndexResponse,
    }
}

impl InferredColumns for App {
    methods! {
        get_inferred []: v1::DescribeTableRequest => v1::GetInferredResponse,
        set_inferred [Manage]: v1::SetInferredRequest => v1::Table,
    }
}

async fn create(app: App, request: Request<v1::CreateTableRequest>) -> Result<v1::Table> {
    let v1::CreateTableRequest { name, options } = request.into_inner();
    let table = app.node.create_table(&name, options.unwrap_or_default().try_into()?).await?;
    Ok(v1::Table::from(&*table))
}

async fn list(app: App, request: Request<v1::ListTablesRequest>) -> Result<v1::ListTablesResponse> {
    let app = reading(&app, &request)?;
    let tables = app.listed_tables().await?.iter().map(|table| v1::Table::from(&**table)).collect();
    Ok(v1::ListTablesResponse { tables })
}

async fn describe(app: App, request: Request<v1::DescribeTableRequest>) -> Result<v1::Table> {
    let app = reading(&app, &request)?;
    Ok(v1::Table::from(&*app.node.catalog().table_now(&request.get_ref().name).await?))
}

async fn describe_schema(
    app: App,
    request: Request<v1::DescribeTableRequest>,
) -> Result<v1::DescribeSchemaResponse> {
    let app = reading(&app, &request)?;
    let table = app.node.catalog().table_now(&request.get_ref().name).await?;
    let stored = app.node.catalog().schema_of(table.id).map(|it| serde_json::to_string(&*it));
    let stored_json = stored.transpose().map_err(RequestError::internal)?.unwrap_or_default();
    Ok(v1::DescribeSchemaResponse {
        schema: table_schema::describe(&app.node, &table),
        stored_json,
    })
}

async fn export_schema(
    app: App,
    request: Request<v1::DescribeTableRequest>,
) -> Result<v1::ExportSchemaResponse> {
    let exported = app.node.catalog().exported_schema(&request.get_ref().name).await?;
    let schema = serde_json::to_string(&exported).map_err(RequestError::internal)?;
    Ok(v1::ExportSchemaResponse { schema })
}

async fn create_from_schema(
    app: App,
    request: Request<v1::CreateFromSchemaRequest>,
) -> Result<v1::Table> {
    let v1::CreateFromSchemaRequest { name, options, schema } = request.into_inner();
    let options = options.unwrap_or_default().try_into()?;
    let exported = RestoredSchema::from_json(&schema)?;
    Ok(v1::Table::from(&*app.node.typed_tables().create_exported(&name, options, exported).await?))
}

/// Applies the requested consistency. Table descriptions can be read stale like rows, although
/// reading them needs no permission.
fn reading<T>(app: &App, request: &Request<T>) -> Result<App> {
    app.reading(request.metadata().get(consistency::HEADER).map(|value| value.as_bytes()))
}

async fn drop(app: App, request: Request<v1::DropTableRequest>) -> Result<v1::DropTableResponse> {
    let v1::DropTableRequest { name, keep_grants } = request.into_inner();
    app.node.catalog().drop_table_of(None, &name, keep_grants).await?;
    Ok(v1::DropTableResponse {})
}

async fn set_columns(app: App, request: Request<v1::SetColumnsRequest>) -> Result<v1::Table> {
    let v1::SetColumnsRequest { name, columns, key_template } = request.into_inner();
    let columns = columns.into_iter().map(Column::try_from).collect::<Result<_>>()?;
    Ok(v1::Table::from(&*app.node.catalog().describe_columns(&name, columns, key_template).await?))
}

async fn create_index(
    app: App,
    request: Request<v1::CreateIndexRequest>,
) -> Result<v1::CreateIndexResponse> {
    indexes::create(&app, request.into_inner()).await
}

async fn list_indexes(
    app: App,
    request: Request<v1::ListIndexesRequest>,
) -> Result<v1::ListIndexesResponse> {
    let app = reading(&app, &request)?;
    indexes::list(&app, request.into_inner()).await
}

async fn drop_index(
    app: App,
    request: Request<v1::DropIndexRequest>,
) -> Result<v1::DropIndexResponse> {
    indexes::drop_index(&app, request.into_inner()).await
}

async fn get_inferred(
    app: App,
    request: Request<v1::DescribeTableRequest>,
) -> Result<v1::GetInferredResponse> {
    let names = app.node.catalog().inferred_columns(&request.get_ref().name).await?;
    Ok(v1::GetInferredResponse { recorded: names.is_some(), names: names.unwrap_or_default() })
}

async fn set_inferred(app: App, request: Request<v1::SetInferredRequest>) -> Result<v1::Table> {
    let v1::SetInferredRequest { table, names, expected } = request.into_inner();
    let v1::SetColumnsRequest { name, columns, key_template } = table.unwrap_or_default();
    let columns = columns.into_iter().map(Column::try_from).collect::<Result<_>>()?;
    let expected: Option<Result<Vec<Column>>> =
        expected.map(|it| it.columns.into_iter().map(Column::try_from).collect());
    let expected = expected.transpose()?;
    let table = app
        .node
        .catalog()
        .describe_inferred_columns(&name, columns, key_template, names, expected)
        .await?;
    Ok(v1::Table::from(&*table))
}
