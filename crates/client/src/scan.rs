//! Scans, which stream rows in key order across all shards and survive node failures.
//!
//! A node streams pages, and flow control bounds the bytes in flight while the caller processes the
//! rows that it has. Each page has a cursor. If the stream breaks, the client resumes after the
//! last page on another node, which is possible because nodes keep no state for a scan.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_api::{
    EXACT_METADATA, ORDER_METADATA, PAGE_TIMEOUT_METADATA, PART_METADATA, SNAPSHOT_METADATA, v1,
};
use breccia_types::{Timestamp, changes};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt, try_unfold};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Response, Status, Streaming};

use crate::call::{Attempts, Call};
use crate::cluster::Cluster;
use crate::code::Code;
use crate::error::Error;
use crate::failure::Failure;
use crate::node::Node;
use crate::request::{ReadOperation, Request};
use crate::retry::{READ_DEADLINE_MAX, broken_off};
use crate::row::{Cursor, Page, Row, RowVersion};

/// Reads rows in key order across all shards. Unless the scan asks for a snapshot, a row that is
/// written during the scan appears if the scan has not reached its key yet.
#[derive(Debug, Clone)]
pub struct Scan {
    pub(crate) message: v1::ScanRequest,
    /// The maximum number of rows, or `None` for all rows.
    pub(crate) rows_max: Option<u64>,
    /// The value of [`EXACT_METADATA`], if it is sent.
    pub(crate) exact: Option<&'static str>,
    pub(crate) is_unordered: bool,
    pub(crate) is_snapshot: bool,
    pub(crate) part: Option<changes::Part>,
}

impl ReadOperation for Scan {}

impl Request<Scan> {
    /// Restricts the scan to keys with this prefix.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.operation.message.prefix = Bytes::copy_from_slice(prefix.as_ref());
        self
    }

    /// Sets the start of the key range (inclusive). By default, there is no bound.
    pub fn from(mut self, key: impl AsRef<[u8]>) -> Self {
        self.operation.message.from = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Sets the end of the key range (exclusive). By default, there is no bound.
    pub fn to(mut self, key: impl AsRef<[u8]>) -> Self {
        self.operation.message.to = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Returns the rows in descending key order.
    pub fn reverse(mut self) -> Self {
        self.operation.message.set_direction(v1::Direction::Reverse);
        self
    }

    /// Allows the rows to be returned in any order, which is faster in a cluster with many shards.
    /// The versions of a row still follow one another, newest first.
    pub const fn unordered(mut self) -> Self {
        self.operation.is_unordered = true;
        self
    }

    /// Reads all rows from one snapshot, which has all or nothing of each transaction. The scan
    /// then fails instead of resuming if it loses a node, and after a pause of an hour.
    pub const fn snapshot(mut self) -> Self {
        self.operation.is_snapshot = true;
        self
    }

    /// Restricts the scan to one of several equal shares of the slots, so that several readers can
    /// divide a table among them. Nodes of releases without change feeds ignore this option.
    pub const fn part(mut self, part: changes::Part) -> Self {
        self.operation.part = Some(part);
        self
    }

    /// Reads the rows as they were at this timestamp. Versioned tables only.
    pub const fn as_of(mut self, instant: Timestamp) -> Self {
        self.operation.message.as_of_micros = Some(instant.as_micros());
        self
    }

    /// Sets the maximum total number of rows. By default, the scan returns all rows.
    pub const fn limit(mut self, rows: u64) -> Self {
        self.operation.rows_max = Some(rows);
        self
    }

    /// Sets the maximum number of rows per page, at most 100,000. By default, or if it is 0, the
    /// limit is 1,000. A page also ends before it exceeds 1 MiB, unless it has only one row.
    pub const fn page_rows(mut self, rows: u32) -> Self {
        self.operation.message.page_rows = rows;
        self
    }

    /// Resumes after the cursor of an earlier scan, which must have had the same range and order.
    pub fn after(mut self, cursor: Cursor) -> Self {
        self.operation.message.cursor = cursor.0;
        self
    }

    /// Returns the rows of a service's table in a form that an import restores exactly: a key or
    /// value whose text would be ambiguous or incomplete is returned as its stored bytes. Other
    /// tables are not affected.
    pub const fn exact(mut self) -> Self {
        self.operation.exact = Some("rows");
        self
    }

    /// Like [`exact`](Self::exact), but only for keys. Values are always returned as JSON.
    pub const fn exact_keys(mut self) -> Self {
        self.operation.exact = Some("keys");
        self
    }

    /// Streams the rows one at a time. The stream ends after an error.
    ///
    /// A paused stream holds only a cursor on the node, so it can stay open indefinitely.
    ///
    /// # Errors
    /// Any [`Error`] except [`Error::OutcomeUnknown`].
    pub fn rows(self) -> BoxStream<'static, Result<Row, Error>> {
        let pages = self.pages();
        pages.map_ok(|page| stream::iter(page.rows).map(Ok)).try_flatten().boxed()
    }

    /// Streams the rows one page at a time. Each page has a cursor from which a later scan can
    /// resume. The stream ends after an error.
    ///
    /// # Errors
    /// Any [`Error`] except [`Error::OutcomeUnknown`].
    pub fn pages(self) -> BoxStream<'static, Result<Page, Error>> {
        self.pages_of::<v1::ScanPage>()
    }

    /// Streams all versions of the rows of a versioned table, including deletions, one page at a
    /// time. Keys are always in ascending order, and the versions of each row are newest first. A
    /// limit is checked only after each page.
    ///
    /// # Errors
    /// Any [`Error`] except [`Error::OutcomeUnknown`].
    pub fn version_pages(self) -> BoxStream<'static, Result<Page<RowVersion>, Error>> {
        self.pages_of::<v1::ScanVersionsPage>()
    }

    fn pages_of<P: Part>(self) -> BoxStream<'static, Result<Page<P::Row>, Error>> {
        let Scan { message, rows_max, exact, is_unordered, is_snapshot, part } = self.operation;
        let call = self.caller.reading(None);
        let progress = Progress { message, rows_left: rows_max, is_at_end: false };
        let pages = Pages::<P> {
            cluster: self.caller.cluster,
            call,
            exact,
            is_unordered,
            is_snapshot,
            part,
            progress,
            open: None,
        };
        try_unfold(pages, |mut pages| async move {
            let page = pages.next().await?;
            Ok(page.map(|page| (page, pages)))
        })
        .boxed()
    }
}

/// A message that carries one page of a scan.
trait Part: Sized + Send + 'static {
    type Row: Send + 'static;

    fn open(
        node: Node,
        request: tonic::Request<v1::ScanRequest>,
    ) -> impl Future<Output = Result<Response<Streaming<Self>>, Status>> + Send;

    fn into_page(self) -> Page<Self::Row>;
}

impl Part for v1::ScanPage {
    type Row = Row;

    async fn open(
        node: Node,
        request: tonic::Request<v1::ScanRequest>,
    ) -> Result<Response<Streaming<Self>>, Status> {
        node.key_value().scan(request).await
    }

    fn into_page(self) -> Page {
        Page::new(self.rows, self.cursor)
    }
}

impl Part for v1::ScanVersionsPage {
    type Row = RowVersion;

    async fn open(
        node: Node,
        request: tonic::Request<v1::ScanRequest>,
    ) -> Result<Response<Streaming<Self>>, Status> {
        let request = request.map(|scan| {
            let v1::ScanRequest { table, prefix, from, to, page_rows, cursor, .. } = scan;
            v1::ScanVersionsRequest { table, prefix, from, to, page_rows, cursor }
        });
        node.key_value().scan_versions(request).await
    }

    fn into_page(self) -> Page<RowVersion> {
        Page::new(self.versions, self.cursor)
    }
}

/// A scan in progress.
struct Pages<P> {
    cluster: Arc<Cluster>,
    call: Call,
    exact: Option<&'static str>,
    is_unordered: bool,
    is_snapshot: bool,
    part: Option<changes::Part>,
    progress: Progress,
    /// The current stream of pages, and the node that sends it.
    open: Option<(Node, Streaming<P>)>,
}

impl<P: Part> Pages<P> {
    async fn next(&mut self) -> Result<Option<Page<P::Row>>, Error> {
        let cluster = Arc::clone(&self.cluster);
        let mut attempts = Attempts::new(&cluster, &self.call);
        let mut cause = None;
        while let ControlFlow::Continue(message) = self.progress.next() {
            let (node, mut pages) = match self.open.take() {
                Some(open) => open,
                None => {
                    let node = attempts.node()?;
                    let opened = P::open(node.clone(), self.request(message));
                    match attempts.within(&node, opened).await {
                        Ok(pages) => (node, pages.into_inner()),
                        Err(failure) => {
                            attempts.failed(&node, self.explain(failure, &mut cause)?).await?;
                            continue;
                        }
                    }
                }
            };
            match attempts.within(&node, pages.message()).await {
                Ok(page) => {
                    let page = page.map(P::into_page);
                    self.progress.after(page.as_ref());
                    self.open = Some((node, pages));
                    return Ok(page);
                }
                Err(failure) => attempts.failed(&node, self.explain(failure, &mut cause)?).await?,
            }
        }
        self.open = None;
        Ok(None)
    }

    /// Remembers why a node has interrupted the scan of a snapshot, and fails with that cause when
    /// the attempt to resume is rejected. A table without transactions needs no snapshot, so its
    /// scan does resume.
    fn explain(&self, failure: Failure, cause: &mut Option<Status>) -> Result<Failure, Error> {
        match &failure {
            Failure::Refused { code: Code::ShardUnavailable, status, .. } if self.is_snapshot => {
                cause.get_or_insert_with(|| status.clone());
            }
            Failure::Refused { code: Code::InvalidArgument, .. }
                if !self.progress.message.cursor.is_empty()
                    && let Some(status) = cause.take() =>
            {
                return Err(broken_off(status));
            }
            _ => {}
        }
        Ok(failure)
    }

    /// The deadline is sent as a timeout for each page, because a node would apply a gRPC deadline
    /// to the whole scan. A deadline of a day or more means that the client sets no limit, and is
    /// not sent.
    fn request(&self, message: v1::ScanRequest) -> tonic::Request<v1::ScanRequest> {
        let mut request = self.call.request(message);
        if self.call.deadline < READ_DEADLINE_MAX {
            let millis = u64::try_from(self.call.deadline.as_millis()).unwrap_or(u64::MAX);
            request.metadata_mut().insert(PAGE_TIMEOUT_METADATA, millis.max(1).into());
        }
        if let Some(exact) = self.exact {
            request.metadata_mut().insert(EXACT_METADATA, AsciiMetadataValue::from_static(exact));
        }
        if let Some(part) = self.part.and_then(|part| part.to_string().parse().ok()) {
            request.metadata_mut().insert(PART_METADATA, part);
        }
        if self.is_snapshot {
            request
                .metadata_mut()
                .insert(SNAPSHOT_METADATA, AsciiMetadataValue::from_static("true"));
        }
        if self.is_unordered {
            request.metadata_mut().insert(ORDER_METADATA, AsciiMetadataValue::from_static("none"));
        }
        request
    }
}

/// The position of a scan, and the number of rows that remain.
struct Progress {
    message: v1::ScanRequest,
    rows_left: Option<u64>,
    is_at_end: bool,
}

impl Progress {
    /// The request that resumes the scan, unless the scan has finished.
    fn next(&self) -> ControlFlow<(), v1::ScanRequest> {
        if self.is_at_end || self.rows_left == Some(0) {
            return ControlFlow::Break(());
        }
        let limit = self.rows_left.unwrap_or(0);
        ControlFlow::Continue(v1::ScanRequest { limit, ..self.message.clone() })
    }

    /// Advances past a page. `None` means that there are no more pages.
    fn after<R>(&mut self, page: Option<&Page<R>>) {
        let Some(page) = page else {
            self.is_at_end = true;
            return;
        };
        self.is_at_end = page.cursor.is_none();
        self.message.cursor = page.cursor.clone().map(|cursor| cursor.0).unwrap_or_default();
        let rows = u64::try_from(page.rows.len()).unwrap_or(u64::MAX);
        self.rows_left = self.rows_left.map(|left| left.saturating_sub(rows));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(rows: usize, cursor: &'static str) -> Page {
        Page::new(vec![v1::Row::default(); rows], cursor.into())
    }

    fn progress(rows_left: Option<u64>) -> Progress {
        let message = v1::ScanRequest { prefix: "p".into(), ..Default::default() };
        Progress { message, rows_left, is_at_end: false }
    }

    #[test]
    fn a_scan_goes_on_behind_its_last_page_for_the_rows_that_are_left() {
        let mut progress = progress(Some(5));
        progress.after(Some(&page(3, "c")));
        let ControlFlow::Continue(next) = progress.next() else { panic!("two rows are left") };
        assert_eq!((&next.prefix[..], &next.cursor[..], next.limit), (&b"p"[..], &b"c"[..], 2));
        progress.after(Some(&page(2, "e")));
        assert!(progress.next().is_break());
    }

    #[test]
    fn a_scan_without_a_limit_ends_with_the_range() {
        let mut endless = progress(None);
        endless.after(Some(&page(1_000, "m")));
        assert!(matches!(endless.next(), ControlFlow::Continue(next) if next.limit == 0));
        endless.after(Some(&page(1, "")));
        assert!(endless.next().is_break(), "the last page has no cursor");
        let mut empty = progress(None);
        empty.after::<Row>(None);
        assert!(empty.next().is_break());
        assert!(progress(Some(0)).next().is_break());
    }
}
