//! The gRPC service `KeyValue`.

use breccia_api::v1::key_value_server::KeyValue;
use breccia_api::{
    EXACT_METADATA, ORDER_METADATA, PART_METADATA, SNAPSHOT_METADATA, TABLE_ID_METADATA, v1,
};
use breccia_node::Named;
use breccia_node::handles::ScansHandle;
use breccia_shard::RowFormats;
use breccia_toolkit::Exact;
use breccia_types::changes::Part;
use breccia_types::kv::{KvWrite, Page, ScanPart, Scanned};
use breccia_types::limits::{MULTI_GET_BYTES_MAX, MULTI_GET_KEYS_MAX};
use breccia_types::{RequestError, Table, Timestamp};
use futures::stream::{self, StreamExt, TryStreamExt, try_unfold};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

use super::{CallRejection, Messages, status_of, wire};
use crate::http::admission::RequestMemory;
use crate::http::app::App;
use crate::http::command::{self, RowCommand, write_row};
use crate::http::deadline::Deadline;
use crate::http::reduction;
use crate::http::scanner::{ScanBounds, Scanner};
use crate::http::transactions;
use crate::http::versions::version_page;

type Result<T, E = RequestError> = std::result::Result<T, E>;

impl KeyValue for App {
    type ScanStream = Messages<v1::ScanPage>;
    type ScanVersionsStream = Messages<v1::ScanVersionsPage>;
    type ReduceStream = Messages<v1::ReduceResponse>;

    methods! {
        get [Read]: v1::GetRequest => v1::GetResponse,
        multi_get [Read]: v1::MultiGetRequest => v1::MultiGetResponse,
        put [Write]: v1::PutRequest => v1::PutResponse,
        delete [Write]: v1::DeleteRequest => v1::DeleteResponse,
        compare_and_set [Write]: v1::CompareAndSetRequest => v1::CompareAndSetResponse,
        merge [Write]: v1::MergeRequest => v1::MergeResponse,
        batch [Write]: v1::BatchRequest => v1::BatchResponse,
        transact []: v1::TransactRequest => v1::TransactResponse,
        scan [Read]: v1::ScanRequest => Messages<v1::ScanPage>,
        scan_versions [Read]: v1::ScanVersionsRequest => Messages<v1::ScanVersionsPage>,
        reduce [Read]: v1::ReduceRequest => Messages<v1::ReduceResponse>,
        history [Read]: v1::HistoryRequest => v1::HistoryResponse,
        members [Read]: v1::MembersRequest => v1::MembersResponse,
        delete_range [Write]: v1::DeleteRangeRequest => v1::DeleteRangeResponse,
        count [Read]: v1::CountRequest => v1::CountResponse,
    }
}

async fn get(app: App, request: Request<v1::GetRequest>) -> Result<v1::GetResponse> {
    let (node, asked) = (&app.node, request.get_ref());
    let reading = node.on_table(&asked.table, async |Named { table, .. }| {
        let found = match asked.as_of_micros.map(Timestamp::from_micros) {
            None => node.get(&table, &asked.key).await?,
            Some(as_of) => node.get_as_of(&table, &asked.key, as_of).await?,
        };
        found.map(|row| wire::row((node.row_formats(), &table), row)).transpose()
    });
    Ok(v1::GetResponse { row: reading.await? })
}

async fn multi_get(
    app: App,
    request: Request<v1::MultiGetRequest>,
) -> Result<Response<v1::MultiGetResponse>> {
    let (node, asked) = (&app.node, request.get_ref());
    let reading = node.on_table(&asked.table, async |Named { table, .. }| {
        if asked.keys.len() > MULTI_GET_KEYS_MAX {
            return Err(RequestError::TooManyKeys { keys: asked.keys.len() });
        }
        let found = node.multi_get_all(&table, &asked.keys, MULTI_GET_BYTES_MAX).await?.into_iter();
        let rows = found.map(|row| row.map(|row| wire::row((node.row_formats(), &table), row)));
        let entries = rows.map(|row| Ok(v1::GetResponse { row: row.transpose()? }));
        let entries = entries.collect::<Result<_>>()?;
        let mut response = Response::new(v1::MultiGetResponse { entries });
        response.metadata_mut().insert(TABLE_ID_METADATA, table.id.get().into());
        Ok(response)
    });
    reading.await
}

async fn put(app: App, request: Request<v1::PutRequest>) -> Result<v1::PutResponse> {
    let asked = request.into_inner();
    let (key, version) = (asked.key, asked.version_micros.map(Timestamp::from_micros));
    let put = wire::put_content(asked.content).and_then(|content| {
        Ok(RowCommand::Put { key, content, expiry: wire::expiry(asked.expiry)?, version })
    });
    let id = wire::request_id(&asked.request_id);
    write_row(&app.node, &asked.table, put, id, command::done).await.map(wire::put_response)
}

async fn delete(app: App, request: Request<v1::DeleteRequest>) -> Result<v1::DeleteResponse> {
    let asked = request.into_inner();
    let version = asked.version_micros.map(Timestamp::from_micros);
    let delete = Ok(RowCommand::Delete { key: asked.key, version });
    let id = wire::request_id(&asked.request_id);
    let existed = write_row(&app.node, &asked.table, delete, id, command::deleted).await?;
    Ok(v1::DeleteResponse { existed })
}

async fn compare_and_set(
    app: App,
    request: Request<v1::CompareAndSetRequest>,
) -> Result<v1::CompareAndSetResponse> {
    let v1::CompareAndSetRequest { table, key, expected, new, expiry, request_id } =
        request.into_inner();
    let swap =
        wire::expiry(expiry).map(|expiry| RowCommand::CompareAndSet { key, expected, new, expiry });
    let id = wire::request_id(&request_id);
    write_row(&app.node, &table, swap, id, command::swapped).await.map(wire::swap_response)
}

async fn merge(app: App, request: Request<v1::MergeRequest>) -> Result<v1::MergeResponse> {
    let v1::MergeRequest { table, key, content, request_id } = request.into_inner();
    let merge = wire::merge_content(content).map(|content| RowCommand::Merge { key, content });
    let id = wire::request_id(&request_id);
    write_row(&app.node, &table, merge, id, command::done).await.map(wire::merge_response)
}

async fn batch(app: App, request: Request<v1::BatchRequest>) -> Result<v1::BatchResponse> {
    let (node, asked) = (&app.node, request.get_ref());
    let writing = node.on_table(&asked.table, async |on: Named| {
        let (table, id) = (&on.table, on.request_id(wire::request_id(&asked.request_id)));
        let writes = asked.commands.iter().map(|one| wire::command(one.clone())?.into_write(table));
        let batch = KvWrite::Batch(writes.collect::<Result<_>>()?);
        let reply = node.write(table, batch, id).await?;
        let pairs = asked.commands.iter().zip(command::batch(reply, table, asked.commands.len())?);
        pairs.map(|(command, reply)| wire::command_reply(command, reply, table)).collect()
    });
    Ok(v1::BatchResponse { replies: writing.await? })
}

async fn transact(app: App, request: Request<v1::TransactRequest>) -> Result<v1::TransactResponse> {
    transactions::admit(&app.node)?;
    let v1::TransactRequest { request_id, commands } = request.into_inner();
    let steps = transactions::parse(commands, wire::step)?;
    let committed = transactions::commit(&app.node, &steps, wire::request_id(&request_id)).await?;
    Ok(v1::TransactResponse { committed_at_micros: committed.at.as_micros() })
}

async fn scan(
    app: App,
    request: Request<v1::ScanRequest>,
) -> Result<Messages<v1::ScanPage>, CallRejection> {
    let bounds = bounds(&app, &request, Some(request.get_ref().limit).filter(|limit| *limit > 0));
    let table = app.node.table(&request.get_ref().table).await?;
    let formats = row_formats(&app, &table, request.metadata()).await?;
    let part = scan_part(request.metadata(), &request.get_ref().cursor)?;
    let share = share(request.metadata())?;
    let takes_snapshot = takes_snapshot(request.metadata())?;
    let scan = wire::scan(request.into_inner())?;
    let scanner = Scanner::new(app.node.clone(), ScansHandle::scan_slots, table, scan, bounds);
    Ok(messages_of(
        scanner.with_formats(formats).in_part(part).in_share(share).at_snapshot(takes_snapshot),
        wire::scan_pages,
    ))
}

async fn scan_versions(
    app: App,
    request: Request<v1::ScanVersionsRequest>,
) -> Result<Messages<v1::ScanVersionsPage>, CallRejection> {
    let bounds = bounds(&app, &request, None);
    let table = app.node.table(&request.get_ref().table).await?;
    let formats = row_formats(&app, &table, request.metadata()).await?;
    let part = scan_part(request.metadata(), &request.get_ref().cursor)?;
    let share = share(request.metadata())?;
    let takes_snapshot = takes_snapshot(request.metadata())?;
    let scan = wire::version_scan(request.into_inner())?;
    let scanner =
        Scanner::new(app.node.clone(), ScansHandle::scan_versions_slots, table, scan, bounds);
    Ok(messages_of(
        scanner.with_formats(formats).in_part(part).in_share(share).at_snapshot(takes_snapshot),
        wire::version_pages,
    ))
}

/// The part in which a scan continues, or `None` if an unordered scan begins.
fn scan_part(metadata: &MetadataMap, cursor: &[u8]) -> Result<Option<ScanPart>> {
    match metadata.get(ORDER_METADATA) {
        Some(value) if value != "none" => Err(wire::invalid(ORDER_METADATA, "it must be `none`")),
        Some(_) if cursor.is_empty() => Ok(None),
        _ => Ok(Some(ScanPart::of_cursor(cursor).0)),
    }
}

fn takes_snapshot(metadata: &MetadataMap) -> Result<bool> {
    match metadata.get(SNAPSHOT_METADATA) {
        Some(value) if value != "true" => {
            Err(wire::invalid(SNAPSHOT_METADATA, "it must be `true`"))
        }
        value => Ok(value.is_some()),
    }
}

/// The share of the slots that a scan reads.
fn share(metadata: &MetadataMap) -> Result<Part> {
    let given = metadata.get(PART_METADATA).map(|value| value.to_str().unwrap_or_default());
    given.map_or(Ok(Part::ALL), str::parse)
}

/// The formats in which a scan returns the rows of a service's table.
pub(super) async fn row_formats(
    app: &App,
    table: &Table,
    metadata: &MetadataMap,
) -> Result<RowFormats> {
    let exact = match metadata.get(EXACT_METADATA) {
        None => return Ok(app.node.row_formats().clone()),
        Some(value) if value == "rows" => Exact::Rows,
        Some(value) if value == "keys" => Exact::Keys,
        Some(_) => return Err(wire::invalid(EXACT_METADATA, "it must be `rows` or `keys`")),
    };
    app.services.exact_formats(table, exact).await
}

async fn reduce(
    app: App,
    request: Request<v1::ReduceRequest>,
) -> Result<Messages<v1::ReduceResponse>, CallRejection> {
    let permit = app.admission.start_reduction().map_err(CallRejection::Busy)?;
    let within = reduction::within(Deadline::of(request.extensions()));
    let memory = RequestMemory::account_of(request.extensions(), &app).reservation();
    let asked = wire::reduction(request.into_inner(), within)?;
    let shards = app.node.placement().shards().count();
    let events = reduction::run(app, asked, permit, memory);
    let messages = events.map_ok(move |event| wire::reduce_response(event, shards));
    Ok(messages.map_err(|error| status_of(&error)).boxed())
}

async fn history(app: App, request: Request<v1::HistoryRequest>) -> Result<v1::HistoryResponse> {
    let (node, asked) = (&app.node, request.get_ref());
    let reading = node.on_table(&asked.table, async |on: Named| {
        version_page(node, &on.table, wire::history(asked.clone())).await
    });
    let page = reading.await?;
    Ok(v1::HistoryResponse {
        versions: page.versions.into_iter().map(wire::version).collect(),
        next_to_micros: page.next_to.map(Timestamp::as_micros),
    })
}

async fn members(app: App, request: Request<v1::MembersRequest>) -> Result<v1::MembersResponse> {
    let (node, asked) = (&app.node, request.get_ref());
    let limit = usize::try_from(asked.limit).unwrap_or(usize::MAX);
    let reading = node.on_table(&asked.table, async |on: Named| {
        node.redis().collection_members(&on.table, &asked.key, &asked.cursor, limit).await
    });
    let (part, cursor) = reading.await?.map(|page| (page.part, page.cursor)).unzip();
    Ok(v1::MembersResponse { part, cursor: cursor.flatten().unwrap_or_default() })
}

async fn delete_range(
    app: App,
    request: Request<v1::DeleteRangeRequest>,
) -> Result<v1::DeleteRangeResponse> {
    let (node, asked) = (&app.node, request.get_ref());
    let deleting = node.on_table(&asked.table, async |on: Named| {
        let id = on.request_id(wire::request_id(&asked.request_id));
        command::delete_range(node, &on.table, (asked.from.clone(), asked.to.clone()), id).await
    });
    deleting.await.map(|()| v1::DeleteRangeResponse {})
}

async fn count(app: App, request: Request<v1::CountRequest>) -> Result<v1::CountResponse> {
    let (node, table) = (&app.node, &request.get_ref().table);
    let rows = node.on_table(table, async |on: Named| node.count(&on.table).await).await?;
    Ok(v1::CountResponse { rows })
}

fn bounds<T>(app: &App, request: &Request<T>, rows_max: Option<u64>) -> ScanBounds {
    let account = RequestMemory::account_of(request.extensions(), app);
    ScanBounds { rows_max, deadline: Deadline::of(request.extensions()), account }
}

/// Streams the pages of a scan, converting each to messages with `to_wire`.
fn messages_of<R: Scanned + Send + 'static, W: Send + 'static>(
    scanner: Scanner<R>,
    to_wire: impl Fn((&RowFormats, &Table), ScanPart, Page<R>) -> Result<Vec<W>> + Copy + Send + 'static,
) -> Messages<W> {
    let pages = try_unfold(scanner, move |mut scanner| async move {
        let page = scanner.next_page().await?;
        let on = (scanner.row_formats(), scanner.table().as_ref());
        let page = page.map(|page| to_wire(on, scanner.part(), page));
        Ok::<_, RequestError>(page.transpose()?.map(|pages| (pages, scanner)))
    });
    let messages = pages.map_ok(|pages| stream::iter(pages).map(Ok)).try_flatten();
    messages.map_err(|error| status_of(&error)).boxed()
}
