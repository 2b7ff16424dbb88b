//! A scan that continues from page to page until its limit or its end.
//!
//! The scanner reads a page and hands it out in small chunks, at the client's pace. If the client is
//! slow, the rest of the page is discarded and read again later. A paused scan therefore holds only
//! a cursor, and can stay open for as long as its client likes, unless it reads a snapshot.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_node::Node;
use breccia_node::handles::ScansHandle;
use breccia_resources::memory::{Account, MemoryPool, RESULT_COPIES, Reservation, charge_reads_to};
use breccia_shard::RowFormats;
use breccia_types::changes::Part;
use breccia_types::kv::{Cursor, Page, Row, Scan, ScanPart, Scanned, page_rows};
use breccia_types::limits::SWITCHES_MAX;
use breccia_types::reduce::KeyRange;
use breccia_types::{RequestError, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::deadline::Deadline;

/// Bytes of keys and values after which a chunk ends.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of rows to which pages grow if the client has not chosen a size. Reading a page has
/// a fixed cost for each shard, which dominates when rows are small.
const PAGE_ROWS_GROWN: usize = 8_000;
/// How long a page is kept for a slow client while other requests wait for memory.
const PAGE_KEPT_MIN: Duration = Duration::from_millis(50);
/// How long a page is kept otherwise.
const PAGE_KEPT_MAX: Duration = Duration::from_secs(2);

/// Reads a page: [`ScansHandle::scan_slots`] or [`ScansHandle::scan_versions_slots`].
type Pager<R> = for<'a> fn(
    &'a ScansHandle,
    &'a Table,
    Scan,
    Option<ScanPart>,
    Part,
) -> BoxFuture<'a, Result<(ScanPart, Page<R>), RequestError>>;

/// Reads one page at a time, and holds no more than one.
pub(crate) struct Scanner<R = Row> {
    pager: Pager<R>,
    node: Node,
    table: Arc<Table>,
    formats: RowFormats,
    /// Continues after the last row that was handed out; `None` at the end.
    next: Option<Scan>,
    /// The part that the last rows came from; `None` at the start of an unordered scan.
    part: Option<ScanPart>,
    /// The share of the slots whose rows are returned.
    share: Part,
    has_begun: bool,
    /// Whether the first page takes a snapshot, which `node` then reads.
    takes_snapshot: bool,
    bounds: ScanBounds,
    page: Option<CurrentPage<R>>,
    /// The number of rows to read next. After a page is discarded, this is the number of its rows
    /// that the client took.
    page_rows: usize,
}

/// The limits of a scan as a whole.
pub(crate) struct ScanBounds {
    /// The maximum number of rows, or `None` for all rows.
    pub(crate) rows_max: Option<u64>,
    /// When the scan must have finished.
    pub(crate) deadline: Deadline,
    /// The account that the scan's pages are charged to.
    pub(crate) account: Account,
}

struct CurrentPage<R> {
    /// `None` once the page has been discarded.
    rest: Arc<Mutex<Option<UnsentRows<R>>>>,
    rows_taken: usize,
    _expiry: AbortOnDropHandle<()>,
}

struct UnsentRows<R> {
    rows: VecDeque<R>,
    /// Where the next page starts.
    cursor: Option<Cursor>,
    /// The maximum number of rows in a chunk.
    chunk_rows_max: usize,
    _memory: Arc<Reservation>,
}

impl<R: Scanned + Send + 'static> Scanner<R> {
    /// Starts a scan with pages of `scan.limit` rows.
    pub(crate) fn new(
        node: Node,
        pager: Pager<R>,
        table: Arc<Table>,
        scan: Scan,
        bounds: ScanBounds,
    ) -> Self {
        let page_rows = page_rows(scan.limit);
        Self {
            pager,
            formats: node.row_formats().clone(),
            node,
            table,
            next: Some(scan),
            part: Some(ScanPart::ALL),
            share: Part::ALL,
            has_begun: false,
            takes_snapshot: false,
            bounds,
            page: None,
            page_rows,
        }
    }

    /// Replaces the node's formats for the rows of services' tables.
    pub(crate) fn with_formats(self, formats: RowFormats) -> Self {
        Self { formats, ..self }
    }

    /// Makes the scan unordered: it continues in this part or, with `None`, begins.
    pub(crate) fn in_part(self, part: Option<ScanPart>) -> Self {
        Self { part, ..self }
    }

    /// Restricts the scan to a share of the slots.
    pub(crate) fn in_share(self, share: Part) -> Self {
        Self { share, ..self }
    }

    /// Makes all pages come from one snapshot.
    pub(crate) fn at_snapshot(self, takes_snapshot: bool) -> Self {
        Self { takes_snapshot, ..self }
    }

    /// The part to which the cursor of the last page refers.
    pub(crate) fn part(&self) -> ScanPart {
        self.part.unwrap_or(ScanPart::ALL)
    }

    /// The table that is read.
    pub(crate) const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// How the rows of services' tables are presented.
    pub(crate) const fn row_formats(&self) -> &RowFormats {
        &self.formats
    }

    /// The next rows, or `None` when there are no more. The last rows have a cursor if the limit
    /// ended the scan. After an error there are no more rows.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Page<R>>, RequestError> {
        let Some(scan) = self.next.take() else {
            return Ok(None);
        };
        let chunk = match self.chunk_of_current_page(scan.limit) {
            Some(chunk) => chunk,
            None => self.chunk_of_new_page(&scan).await?,
        };
        if let Some(left) = &mut self.bounds.rows_max {
            *left = left.saturating_sub(u64::try_from(chunk.rows.len()).unwrap_or(u64::MAX));
        }
        if self.bounds.rows_max != Some(0)
            && let Some(cursor) = &chunk.cursor
        {
            // The key can be a slice of its whole page, which the cursor must not keep alive.
            let cursor = Cursor { after: Bytes::copy_from_slice(&cursor.after), ..*cursor };
            self.next = Some(Scan { cursor: Some(cursor), ..scan });
        }
        Ok((!chunk.rows.is_empty()).then_some(chunk))
    }

    /// Returns `None` if the page is used up or has been discarded, and sizes the next one.
    fn chunk_of_current_page(&mut self, limit: usize) -> Option<Page<R>> {
        let page_rows_max = if limit == 0 { PAGE_ROWS_GROWN } else { page_rows(limit) };
        let page = self.page.as_mut()?;
        let mut rest = page.rest.lock();
        self.page_rows = match rest.as_mut() {
            Some(unsent) if !unsent.rows.is_empty() => {
                let chunk = unsent.take_chunk();
                page.rows_taken += chunk.rows.len();
                return Some(chunk);
            }
            Some(_) => self.page_rows.saturating_mul(2).min(page_rows_max),
            None => page.rows_taken.max(1),
        };
        drop(rest);
        self.page = None;
        None
    }

    /// The page is read in a task of its own. hyper stops polling a response whose client is not
    /// reading, and a read that was suspended halfway would keep its turn at storage.
    async fn chunk_of_new_page(&mut self, scan: &Scan) -> Result<Page<R>, RequestError> {
        let chunk_rows_max = page_rows(scan.limit);
        let left = self.bounds.rows_max.and_then(|left| usize::try_from(left).ok());
        let scan = Scan { limit: self.page_rows.min(left.unwrap_or(usize::MAX)), ..scan.clone() };
        let (node, pager, table) = (self.node.clone(), self.pager, Arc::clone(&self.table));
        let (deadline, part, has_begun) = (self.bounds.deadline, self.part, self.has_begun);
        let (share, memory) = (self.share, Arc::new(self.bounds.account.reservation()));
        let takes_snapshot = std::mem::take(&mut self.takes_snapshot);
        let reading = tokio::spawn(async move {
            let reading =
                read_page(node, pager, table, (scan, part, share), [has_begun, takes_snapshot]);
            let (source, (part, page)) =
                deadline.limit(charge_reads_to(Arc::clone(&memory), reading)).await??;
            Ok::<_, RequestError>((source, part, CurrentPage::start(page, chunk_rows_max, memory)))
        });
        let read = AbortOnDropHandle::new(reading).await.map_err(RequestError::internal)?;
        let ((node, table), part, (page, chunk, _chunk_memory)) = read?;
        self.node = node;
        (self.table, self.part, self.page, self.has_begun) = (table, Some(part), Some(page), true);
        Ok(chunk)
    }
}

/// Reads a page, and returns it with its handle and table. Before the first page a scan can still switch to a
/// new table of the same name, if its table was dropped. After that, it cannot.
async fn read_page<R>(
    node: Node,
    pager: Pager<R>,
    mut table: Arc<Table>,
    (scan, part, share): (Scan, Option<ScanPart>, Part),
    [has_begun, takes_snapshot]: [bool; 2],
) -> Result<((Node, Arc<Table>), (ScanPart, Page<R>)), RequestError> {
    let mut retries = 0..if has_begun { 0 } else { SWITCHES_MAX };
    loop {
        let reader =
            if takes_snapshot { at_snapshot(&node, &table, &scan).await? } else { node.clone() };
        let page = pager(reader.scans(), &table, scan.clone(), part, share).await;
        match page {
            Err(RequestError::TableDropped { .. }) if retries.next().is_some() => {
                table = node.catalog().table_now(&table.name).await?;
            }
            Err(RequestError::TableDropped { id }) => {
                return Err(RequestError::ScanOutdated { id, name: table.name.clone() });
            }
            page => return Ok(((reader, table), page?)),
        }
    }
}

async fn at_snapshot(node: &Node, table: &Table, scan: &Scan) -> Result<Node, RequestError> {
    let Scan { prefix, from, to, .. } = scan.clone();
    match node.scans().at_snapshot(table, KeyRange { prefix, from, to }).await? {
        Some(_) if scan.cursor.is_some() => Err(RequestError::InvalidArgument {
            argument: "cursor",
            reason: "a snapshot ends with its node or connection, so its scan cannot resume"
                .to_owned(),
        }),
        pinned => Ok(pinned.unwrap_or_else(|| node.clone())),
    }
}

impl<R: Scanned + Send + 'static> CurrentPage<R> {
    /// Starts the page's expiry. Its first chunk does not expire, so a scan always advances; that
    /// chunk comes with a reservation of its own.
    fn start(
        page: Page<R>,
        chunk_rows_max: usize,
        memory: Arc<Reservation>,
    ) -> (Self, Page<R>, Reservation) {
        let bytes_of =
            |rows: &[R]| rows.iter().map(|row| row.bytes() + size_of::<R>()).sum::<usize>();
        // The shards may have sent more rows than the page kept.
        memory.set(memory.bytes().min(bytes_of(&page.rows) * RESULT_COPIES));
        let account = memory.account().clone();
        let mut unsent = UnsentRows {
            rows: page.rows.into(),
            cursor: page.cursor,
            chunk_rows_max,
            _memory: memory,
        };
        let (chunk, chunk_memory) = (unsent.take_chunk(), account.reservation());
        chunk_memory.set(bytes_of(&chunk.rows));
        let rest = Arc::new(Mutex::new(Some(unsent)));
        let expiry = tokio::spawn(expire(Arc::downgrade(&rest), account.pool().clone()));
        let page =
            Self { rest, rows_taken: chunk.rows.len(), _expiry: AbortOnDropHandle::new(expiry) };
        (page, chunk, chunk_memory)
    }
}

impl<R: Scanned> UnsentRows<R> {
    fn take_chunk(&mut self) -> Page<R> {
        let mut bytes = 0;
        let is_last = |row: &R| {
            bytes += row.bytes();
            bytes >= CHUNK_BYTES
        };
        let count = self.rows.iter().position(is_last).map_or(self.rows.len(), |last| last + 1);
        let rows: Vec<R> = self.rows.drain(..count.min(self.chunk_rows_max)).collect();
        let cursor =
            if self.rows.is_empty() { self.cursor.take() } else { rows.last().map(Scanned::place) };
        Page { rows, cursor }
    }
}

/// Discards a page that the client is slow to take.
async fn expire<R>(page: Weak<Mutex<Option<UnsentRows<R>>>>, pool: MemoryPool) {
    let read_at = Instant::now();
    sleep(PAGE_KEPT_MIN).await;
    while pool.usage().waiting == 0 && read_at.elapsed() < PAGE_KEPT_MAX {
        sleep(PAGE_KEPT_MIN).await;
    }
    if let Some(page) = page.upgrade() {
        page.lock().take();
    }
}
