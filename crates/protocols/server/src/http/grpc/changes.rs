//! The gRPC service `Changes`.

use std::time::Duration;

use breccia_api::v1::change::{self, Event as WireEvent};
use breccia_api::v1::changes_server::Changes;
use breccia_api::v1::follow_request::Start as WireStart;
use breccia_api::{millis, v1};
use breccia_shard::RowFormats;
use breccia_types::changes::{Change, ChangePage, Event, Part, Start};
use breccia_types::{RequestError, Table, Timestamp};
use futures::stream::{StreamExt, TryStreamExt};
use tonic::Request;

use super::key_value::row_formats;
use super::{Messages, status_of, wire};
use crate::http::admission::RequestMemory;
use crate::http::app::App;
use crate::http::changes;
use crate::http::deadline::Deadline;

type Result<T> = std::result::Result<T, RequestError>;

impl Changes for App {
    type FollowStream = Messages<v1::ChangePage>;

    methods! {
        follow [Read]: v1::FollowRequest => Messages<v1::ChangePage>,
        set_feed [Manage]: v1::SetFeedRequest => v1::SetFeedResponse,
        list_feeds []: v1::ListFeedsRequest => v1::ListFeedsResponse,
    }
}

async fn follow(app: App, request: Request<v1::FollowRequest>) -> Result<Messages<v1::ChangePage>> {
    let (metadata, extensions, message) = request.into_parts();
    let v1::FollowRequest { table, prefix, part, start, whole_transactions } = message;
    let part = if part.is_empty() { Part::ALL } else { part.parse()? };
    let start = match start {
        None => Start::Now,
        Some(WireStart::Cursor(cursor)) => Start::After(cursor),
        Some(WireStart::SinceMicros(micros)) => Start::Since(Timestamp::from_micros(micros)),
        Some(WireStart::Initial(true)) => Start::Initial,
        Some(WireStart::Initial(false)) => {
            return Err(wire::invalid("initial", "it must be true if it is set"));
        }
    };
    let mut reader = app.node.feeds().open(&table, prefix, part, start).await?;
    if whole_transactions {
        reader.whole_transactions()?;
    }
    let formats = row_formats(&app, reader.table(), &metadata).await?;
    let bounds = (Deadline::of(&extensions), RequestMemory::account_of(&extensions, &app));
    let pages = changes::stream(&app, reader, bounds, move |table, it| {
        page((&formats, table), it, whole_transactions)
    });
    Ok(pages.map_err(|error| status_of(&error)).boxed())
}

fn page(
    on: (&RowFormats, &Table),
    page: ChangePage,
    whole_transactions: bool,
) -> Result<v1::ChangePage> {
    Ok(v1::ChangePage {
        changes: page.changes.into_iter().map(|it| change(on, it)).collect::<Result<_>>()?,
        cursor: page.cursor,
        caught_up: page.is_caught_up,
        complete_until_micros: page.complete_until.map(Timestamp::as_micros),
        whole_transactions,
    })
}

fn change((formats, table): (&RowFormats, &Table), change: Change) -> Result<v1::Change> {
    let event = match change.event {
        Event::Put { slot, row } => WireEvent::Put(change::Put {
            slot: slot.get().into(),
            row: Some(wire::row((formats, table), row)?),
        }),
        Event::Delete { slot, key, version } => WireEvent::Delete(change::Delete {
            slot: slot.get().into(),
            key: formats.show_key(table, key),
            version_micros: version.map(Timestamp::as_micros),
        }),
        Event::DeleteRange { slots, from, to } => WireEvent::DeleteRange(change::DeleteRange {
            first_slot: (*slots.start()).into(),
            last_slot: (*slots.end()).into(),
            from_key: from,
            to_key: to,
        }),
    };
    Ok(v1::Change { at_micros: change.at.as_micros(), event: Some(event) })
}

async fn set_feed(app: App, request: Request<v1::SetFeedRequest>) -> Result<v1::SetFeedResponse> {
    let v1::SetFeedRequest { table, retention_ms } = request.into_inner();
    app.node.feeds().set_retention(&table, retention_ms.map(Duration::from_millis)).await?;
    Ok(v1::SetFeedResponse {})
}

async fn list_feeds(app: App, _: Request<v1::ListFeedsRequest>) -> Result<v1::ListFeedsResponse> {
    let feeds = app.node.tables().await?.into_iter().filter_map(|table| {
        let retention_ms = millis(app.node.feeds().retention(&table)?);
        Some(v1::Feed { table: table.name.clone(), retention_ms })
    });
    Ok(v1::ListFeedsResponse { feeds: feeds.collect() })
}
