//! Change feeds, which continue on another node if their node fails.

use std::time::Duration;

use breccia_api::v1::change::Event as WireEvent;
use breccia_api::v1::follow_request::Start;
use breccia_api::{EXACT_METADATA, millis, v1};
use breccia_types::changes::{self, Event, Part};
use breccia_types::{Actor, Slot, Timestamp};
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, try_unfold};
use tokio::time::{sleep, timeout};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::call::Attempts;
use crate::client::Client;
use crate::error::Error;
use crate::failure::Failure;
use crate::node::{Node, WatchPlace};
use crate::request::{Caller, Operation, Request};
use crate::retry::{Repetition, broken_off};
use crate::row::Row;
use crate::table::Table;

const FOLLOW: &str = "/breccia.v1.Changes/Follow";
/// How long a stream may be silent before it is opened again. A node sends a page every few
/// seconds.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// The longest delay before a stream is opened again.
const RECONNECT_DELAY_MAX: Duration = Duration::from_millis(250);

/// A committed change to a table, or a row of the initial copy.
pub type Change = changes::Change<Row>;
/// Consecutive changes, and the cursor that follows them.
pub type ChangePage = changes::ChangePage<Row>;

/// Follows the change feed of a table.
#[derive(Debug, Clone)]
pub struct Changes {
    message: v1::FollowRequest,
    is_exact: bool,
}

impl Table {
    /// Follows the table's change feed, which [`Client::set_feed`] turns on. Every change is
    /// delivered once, and in order within each slot. By default, the stream starts after the
    /// changes that are committed when its first page is requested.
    ///
    /// ```no_run
    /// # async fn example(table: breccia_client::Table) -> Result<(), breccia_client::Error> {
    /// use breccia_client::Event;
    /// use futures::TryStreamExt;
    ///
    /// let mut pages = table.changes().initial().pages();
    /// while let Some(page) = pages.try_next().await? {
    ///     for change in page.changes {
    ///         if let Event::Put { row, .. } = change.event {
    ///             println!("{:?} is now {:?}", row.key, row.value);
    ///         }
    ///     }
    ///     // Store `page.cursor` with the effects, and pass it to `after` in the next run.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self) -> Request<Changes> {
        let table = self.description().name.clone();
        let message = v1::FollowRequest { table, ..Default::default() };
        self.request(Changes { message, is_exact: false })
    }
}

impl Request<Changes> {
    /// Restricts the feed to keys with this prefix.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.operation.message.prefix = Bytes::copy_from_slice(prefix.as_ref());
        self
    }

    /// Restricts the feed to one of several equal shares of the slots.
    pub fn part(mut self, part: Part) -> Self {
        self.operation.message.part = part.to_string();
        self
    }

    /// Starts with a copy of all rows. The first page has only a cursor: store it before applying
    /// any row, unless cursors and effects are stored in one transaction.
    pub fn initial(self) -> Self {
        self.starting(Start::Initial(true))
    }

    /// Starts with the first change that has this timestamp or a later one.
    pub fn since(self, instant: Timestamp) -> Self {
        self.starting(Start::SinceMicros(instant.as_micros()))
    }

    /// Continues after the page that had this cursor. The prefix must be the same as then, and the
    /// part must be the same or lie within the earlier one.
    pub fn after(self, cursor: impl Into<String>) -> Self {
        self.starting(Start::Cursor(cursor.into()))
    }

    /// Gives each change the timestamp of its commit, which all changes of a transaction share.
    /// Hold changes back until a page's `complete_until` is later, and then apply them together, in
    /// the order of their delivery. Pages have that timestamp only while they are caught up.
    pub const fn whole_transactions(mut self) -> Self {
        self.operation.message.whole_transactions = true;
        self
    }

    /// Returns the rows of a service's table in the form that an exact scan has.
    pub const fn exact(mut self) -> Self {
        self.operation.is_exact = true;
        self
    }

    /// Streams the pages. One comes every few seconds even without changes, because its cursor must
    /// replace an older one before that expires. The stream ends only after an error. The deadline
    /// of the request limits how long no node may be reachable.
    ///
    /// # Errors
    /// After [`Code::CursorTooOld`](crate::Code::CursorTooOld) and
    /// [`Code::FeedChanged`](crate::Code::FeedChanged), the consumer must discard its copy and
    /// start again with [`initial`](Self::initial). After any other [`Error`], it can resume.
    pub fn pages(self) -> BoxStream<'static, Result<ChangePage, Error>> {
        let follower = Follower { caller: self.caller, changes: self.operation, open: None };
        let pages = try_unfold(follower, |mut follower| async move {
            let page = follower.next().await?;
            if follower.changes.message.whole_transactions && !page.whole_transactions {
                return Err(Error::Unreadable { what: "the timestamps of commits" });
            }
            let page = read_page(page)?;
            follower.changes.message.start = Some(Start::Cursor(page.cursor.clone()));
            Ok(Some((page, follower)))
        });
        pages.boxed()
    }

    fn starting(mut self, start: Start) -> Self {
        self.operation.message.start = Some(start);
        self
    }
}

/// A feed that is being followed.
struct Follower {
    caller: Caller,
    /// The request that continues after the last page.
    changes: Changes,
    open: Option<(Node, Streaming<v1::ChangePage>, WatchPlace)>,
}

impl Follower {
    async fn next(&mut self) -> Result<v1::ChangePage, Error> {
        if let Some((node, pages, _)) = &mut self.open {
            let status = match timeout(SILENCE_MAX, pages.message()).await {
                Ok(Ok(Some(page))) => return Ok(page),
                Ok(Err(status)) => status,
                Ok(Ok(None)) | Err(_) => ended(),
            };
            let failure = Failure::of(status.clone());
            if matches!(failure, Failure::Refused { actor, .. } if actor != Actor::Retry) {
                return Err(broken_off(status));
            }
            self.caller.cluster.note(node, &failure);
            self.open = None;
            sleep(RECONNECT_DELAY_MAX.mul_f64(rand::random())).await;
        }
        let call = self.caller.reading(None);
        let mut attempts = Attempts::new(&self.caller.cluster, &call);
        loop {
            let node = attempts.node()?;
            // No deadline is sent, because a node would apply it to the whole stream.
            let mut request = call.request(self.changes.message.clone());
            if self.changes.is_exact {
                request
                    .metadata_mut()
                    .insert(EXACT_METADATA, AsciiMetadataValue::from_static("rows"));
            }
            let opening = async {
                let (mut grpc, place) = node.watching().await?;
                let (path, codec) = (PathAndQuery::from_static(FOLLOW), ProstCodec::default());
                let mut pages = grpc.server_streaming(request, path, codec).await?.into_inner();
                Ok((pages.message().await?.ok_or_else(ended)?, pages, place))
            };
            match attempts.within(&node, opening).await {
                Ok((first, pages, place)) => {
                    self.open = Some((node, pages, place));
                    return Ok(first);
                }
                Err(failure) => attempts.failed(&node, failure).await?,
            }
        }
    }
}

fn ended() -> Status {
    Status::unavailable("the node has stopped sending the feed")
}

/// A change of an unknown kind is an error, because skipping it would be a silent gap.
fn read_page(page: v1::ChangePage) -> Result<ChangePage, Error> {
    let changes = page.changes.into_iter().map(read_change).collect::<Option<_>>();
    Ok(ChangePage {
        changes: changes.ok_or(Error::Unreadable { what: "a change" })?,
        cursor: page.cursor,
        is_caught_up: page.caught_up,
        complete_until: page.complete_until_micros.map(Timestamp::from_micros),
    })
}

fn read_change(change: v1::Change) -> Option<Change> {
    let slot = |number: u32| Slot::new(number.try_into().ok()?);
    let event = match change.event? {
        WireEvent::Put(put) => Event::Put { slot: slot(put.slot)?, row: put.row?.into() },
        WireEvent::Delete(delete) => Event::Delete {
            slot: slot(delete.slot)?,
            key: delete.key,
            version: delete.version_micros.map(Timestamp::from_micros),
        },
        WireEvent::DeleteRange(range) => Event::DeleteRange {
            slots: slot(range.first_slot)?.get()..=slot(range.last_slot)?.get(),
            from: range.from_key,
            to: range.to_key,
        },
    };
    Some(Change { at: Timestamp::from_micros(change.at_micros), event })
}

/// The change feed of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Feed {
    /// The table's name.
    pub table: String,
    /// How long changes are kept.
    pub retention: Duration,
}

/// Turns the change feed of a table on or off.
#[derive(Debug, Clone)]
pub struct SetFeed(v1::SetFeedRequest);

/// Lists the change feeds.
#[derive(Debug, Clone)]
pub struct ListFeeds;

impl Client {
    /// Turns on the change feed of a table, or changes how long it keeps changes. `None` turns the
    /// feed off, deletes its changes and invalidates its cursors.
    pub fn set_feed(&self, table: &str, retention: Option<Duration>) -> Request<SetFeed> {
        let (table, retention_ms) = (table.to_owned(), retention.map(millis));
        self.request(SetFeed(v1::SetFeedRequest { table, retention_ms }))
    }

    /// Lists the change feeds of the tables that the caller may see, sorted by table.
    pub fn feeds(&self) -> Request<ListFeeds> {
        self.request(ListFeeds)
    }
}

impl Operation for SetFeed {
    type Answer = ();

    async fn run(self, caller: Caller) -> Result<(), Error> {
        let repetition = Repetition::Recognised { request_id: None };
        let set = caller.ask(repetition, self.0, |node, request| async move {
            node.unary::<_, v1::SetFeedResponse>("/breccia.v1.Changes/SetFeed", request).await
        });
        set.await.map(drop)
    }
}

impl Operation for ListFeeds {
    type Answer = Vec<Feed>;

    async fn run(self, caller: Caller) -> Result<Vec<Feed>, Error> {
        let message = v1::ListFeedsRequest {};
        let listed = caller.ask(Repetition::Harmless, message, |node, request| async move {
            node.unary::<_, v1::ListFeedsResponse>("/breccia.v1.Changes/ListFeeds", request).await
        });
        let feeds = listed.await?.feeds.into_iter().map(|v1::Feed { table, retention_ms }| Feed {
            table,
            retention: Duration::from_millis(retention_ms),
        });
        Ok(feeds.collect())
    }
}
