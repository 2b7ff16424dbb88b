//! Merges pages of rows, or of row versions, from many shards into one page in key order.
//!
//! The merge buffers at least one row from every shard that may have more, and the first buffered
//! row in key order becomes the page's next row. When a shard's buffer runs out, it is refilled
//! before the merge continues, because that shard's next row may come first. The cursor is only the
//! position of the last row returned, so every shard resumes from there, even if it had already
//! sent later rows.
//!
//! A row is dropped as soon as enough earlier rows are buffered to fill the page. The page and the
//! buffered rows together therefore never exceed the byte limit by more than one row, regardless of
//! the number of shards.

use std::collections::{BTreeMap, VecDeque};

use breccia_types::kv::{Cursor, Direction, Page, Row, Scan, Scanned, page_rows};
use breccia_types::limits::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use breccia_types::{RequestError, ShardId};
use futures::future::{BoxFuture, FutureExt, TryFutureExt};

use crate::scatter::Scatter;

/// The bytes that a shard may send in one response when the page is nearly full, unless its share
/// of a whole page is smaller.
const CHUNK_BYTES_MIN: usize = 64 << 10;

/// A shard that has supplied consecutive rows is asked for this many times as much again, because
/// a partition rule may keep many neighboring keys in one shard.
const RUN_FACTOR: usize = 4;

/// A source of pages of rows, by shard.
pub trait PageSource<R = Row>: Send + Sync {
    /// Returns the next rows of a shard: at most `scan.limit` rows after the scan's cursor, in the
    /// scan's order. A page ends after about `bytes_max` bytes of keys and values, and has at least
    /// one row if any exists. A page without a cursor is the last; a page with a cursor may also be
    /// the last.
    fn page(
        &self,
        shard: ShardId,
        scan: Scan,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Page<R>, RequestError>>;
}

/// The limits of a merged page, in addition to the scan's row limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MergeLimits {
    /// Bytes of keys and values after which the page ends.
    pub bytes_max: usize,
    /// The concurrency and deadline of the requests to the shards.
    pub scatter: Scatter,
}

impl MergeLimits {
    /// Creates limits for a page of the maximum size.
    #[must_use]
    pub const fn new(scatter: Scatter) -> Self {
        Self { bytes_max: PAGE_BYTES_MAX, scatter }
    }
}

/// Returns a page of the rows of all `shards` in key order. The page has a cursor if and only if
/// there are more rows. Each page from a shard reflects a single point in time, but different pages
/// may reflect different points.
///
/// At most about twice `limits.bytes_max` bytes of keys and values are held at a time, plus one
/// row for each call in flight.
///
/// # Errors
/// The first error of any shard, so a page is never silently incomplete. [`RequestError::Internal`]
/// if a source sends rows out of order or more than once.
pub async fn merged_page<R: Scanned + Send + Sync>(
    source: &dyn PageSource<R>,
    shards: &[ShardId],
    scan: Scan,
    limits: MergeLimits,
) -> Result<Page<R>, RequestError> {
    let limit = page_rows(scan.limit);
    let mut merge = PageMerge {
        source,
        limits,
        heads: shards.iter().map(|shard| ShardBuffer::new(*shard, scan.cursor.clone())).collect(),
        run_out: (0..shards.len()).collect(),
        next: BTreeMap::new(),
        last: BTreeMap::new(),
        buffered_bytes: 0,
        run: Run::default(),
        scan,
    };
    let mut page = Page::default();
    let mut bytes = 0;
    while page.rows.len() < limit && bytes < limits.bytes_max {
        // Request one extra row, so that the last response also shows whether there are more.
        let room =
            PageBudget { rows: limit - page.rows.len() + 1, bytes: limits.bytes_max - bytes };
        merge.refill(room).await?;
        let Some(row) = merge.take_next()? else {
            return Ok(page);
        };
        bytes += row.bytes();
        page.rows.push(row);
    }
    if merge.has_more().await? {
        page.cursor = page.rows.last().map(Scanned::place);
    }
    Ok(page)
}

/// A number of rows and bytes: the remaining capacity of the page, or one shard's share of it.
#[derive(Debug, Clone, Copy)]
struct PageBudget {
    rows: usize,
    bytes: usize,
}

struct PageMerge<'s, R> {
    source: &'s dyn PageSource<R>,
    limits: MergeLimits,
    scan: Scan,
    heads: Vec<ShardBuffer<R>>,
    /// The indexes in `heads` of the buffers that are empty and whose shards may have more rows.
    run_out: Vec<usize>,
    /// The position of the first row of every non-empty buffer, with the buffer's index.
    next: BTreeMap<Cursor, usize>,
    /// The position of the last row of every non-empty buffer, with the buffer's index.
    last: BTreeMap<Cursor, usize>,
    /// The total bytes of the rows in all buffers.
    buffered_bytes: usize,
    run: Run,
}

/// The last rows of the page that have come from one shard, except the first of them.
#[derive(Default)]
struct Run {
    /// The index of the shard's buffer.
    at: Option<usize>,
    rows: usize,
    bytes: usize,
}

/// The rows that one shard has sent and that have not been returned yet.
struct ShardBuffer<R> {
    shard: ShardId,
    rows: VecDeque<R>,
    rest: ShardRemainder,
}

/// Whether a shard has more rows than it has sent.
enum ShardRemainder {
    /// The shard may have more rows after this cursor.
    After(Option<Cursor>),
    /// The shard has more rows, but none that belongs in this page.
    Dropped,
    /// The shard has no more rows.
    Nothing,
}

impl<R> ShardBuffer<R> {
    const fn new(shard: ShardId, cursor: Option<Cursor>) -> Self {
        Self { shard, rows: VecDeque::new(), rest: ShardRemainder::After(cursor) }
    }
}

impl<R: Scanned + Send + Sync> PageMerge<'_, R> {
    /// Refills all empty buffers concurrently, until each has a row or its shard has no more.
    async fn refill(&mut self, room: PageBudget) -> Result<(), RequestError> {
        while !self.run_out.is_empty() {
            self.ask(room).await??;
        }
        Ok(())
    }

    /// Requests the next rows for all empty buffers, and processes each page as it arrives. The
    /// outer error is returned by a shard; the inner error reports an invalid page.
    fn ask(
        &mut self,
        room: PageBudget,
    ) -> BoxFuture<'_, Result<Result<(), RequestError>, RequestError>> {
        let share = self.share_of(room);
        let mut calls = Vec::new();
        for at in std::mem::take(&mut self.run_out) {
            if let Some(ShardBuffer { shard, rest: ShardRemainder::After(cursor), .. }) =
                self.heads.get(at)
            {
                let scan = Scan { limit: share.rows, cursor: cursor.clone(), ..self.scan.clone() };
                let page = self.source.page(*shard, scan, share.bytes);
                calls.push(page.map_ok(move |page| (at, page)).boxed());
            }
        }
        let scatter = self.limits.scatter;
        let take_in = move |so_far: Result<(), RequestError>, (at, page)| {
            so_far?;
            self.receive(at, page)?;
            self.drop_surplus(room.bytes)
        };
        scatter.fold(calls, Ok(()), take_in).boxed()
    }

    /// The amount to request from one shard: slightly more than an even share, because an exactly
    /// even share would leave about half of the shards one row short.
    fn share_of(&self, room: PageBudget) -> PageBudget {
        let shards = (self.next.len() + self.run_out.len()).max(1);
        let even = room.rows.div_ceil(shards);
        let rows = even + 2 * even.isqrt() + 1;
        let share = |bytes: usize| {
            let even = bytes.div_ceil(shards);
            even.saturating_add(even / 2).min(bytes)
        };
        let bytes = share(room.bytes).max(share(self.limits.bytes_max).min(CHUNK_BYTES_MIN));
        // After the first row, only the buffer of the run can be empty.
        PageBudget {
            rows: rows.max(RUN_FACTOR * self.run.rows).min(room.rows).min(PAGE_ROWS_MAX),
            bytes: bytes.max((RUN_FACTOR * self.run.bytes).min(room.bytes)),
        }
    }

    fn receive(&mut self, at: usize, page: Page<R>) -> Result<(), RequestError> {
        let direction = self.scan.direction;
        let Some(head) = self.heads.get_mut(at) else {
            return Ok(());
        };
        let mut last = match &head.rest {
            ShardRemainder::After(cursor) => cursor.clone(),
            ShardRemainder::Dropped | ShardRemainder::Nothing => None,
        };
        for row in &page.rows {
            let place = row.place();
            if last.is_some_and(|last| !is_ahead(direction, &place, &last)) {
                return Err(out_of_order(head.shard));
            }
            last = Some(place);
            self.buffered_bytes += row.bytes();
        }
        // An empty page must at least advance the cursor.
        if let (true, Some(cursor), Some(last)) = (page.rows.is_empty(), &page.cursor, &last)
            && !is_ahead(direction, cursor, last)
        {
            return Err(out_of_order(head.shard));
        }
        head.rest = page
            .cursor
            .map_or(ShardRemainder::Nothing, |cursor| ShardRemainder::After(Some(cursor)));
        head.rows = page.rows.into();
        enter(&mut self.last, head.rows.back(), at, head.shard)?;
        self.put_in_line(at)
    }

    /// Drops the last buffered rows in scan order, as long as the other rows fill the rest of the
    /// page.
    fn drop_surplus(&mut self, room_bytes: usize) -> Result<(), RequestError> {
        while self.buffered_bytes > room_bytes {
            let farthest = match self.scan.direction {
                Direction::Forward => self.last.last_entry(),
                Direction::Reverse => self.last.first_entry(),
            };
            let Some(farthest) = farthest else { break };
            let Some(head) = self.heads.get_mut(*farthest.get()) else { break };
            let others = self.buffered_bytes - head.rows.back().map_or(0, Scanned::bytes);
            if others < room_bytes {
                break;
            }
            let (place, at) = farthest.remove_entry();
            head.rows.pop_back();
            head.rest = ShardRemainder::Dropped;
            self.buffered_bytes = others;
            if head.rows.is_empty() {
                self.next.remove(&place);
            }
            enter(&mut self.last, head.rows.back(), at, head.shard)?;
        }
        Ok(())
    }

    /// Adds a buffer's first row to `next`, or marks the buffer for refilling if it is empty.
    fn put_in_line(&mut self, at: usize) -> Result<(), RequestError> {
        let Some(head) = self.heads.get(at) else {
            return Ok(());
        };
        if head.rows.is_empty() && matches!(head.rest, ShardRemainder::After(_)) {
            self.run_out.push(at);
        }
        enter(&mut self.next, head.rows.front(), at, head.shard)
    }

    fn take_next(&mut self) -> Result<Option<R>, RequestError> {
        let first = match self.scan.direction {
            Direction::Forward => self.next.pop_first(),
            Direction::Reverse => self.next.pop_last(),
        };
        let Some((place, at)) = first else {
            return Ok(None);
        };
        let Some(head) = self.heads.get_mut(at) else {
            return Ok(None);
        };
        let row = head.rows.pop_front();
        let bytes = row.as_ref().map_or(0, Scanned::bytes);
        self.buffered_bytes -= bytes;
        if self.run.at == Some(at) {
            self.run.rows += 1;
            self.run.bytes += bytes;
        } else {
            self.run = Run { at: Some(at), ..Run::default() };
        }
        if head.rows.is_empty() {
            self.last.remove(&place);
        }
        self.put_in_line(at)?;
        Ok(row)
    }

    /// Whether any row has not been returned yet.
    async fn has_more(&mut self) -> Result<bool, RequestError> {
        if self.heads.iter().any(|head| matches!(head.rest, ShardRemainder::Dropped)) {
            return Ok(true);
        }
        if self.next.is_empty() {
            self.refill(PageBudget { rows: 1, bytes: 1 }).await?;
        }
        Ok(!self.next.is_empty())
    }
}

/// Records the position of `row`, if any, for the buffer with the index `at`.
fn enter<R: Scanned>(
    places: &mut BTreeMap<Cursor, usize>,
    row: Option<&R>,
    at: usize,
    shard: ShardId,
) -> Result<(), RequestError> {
    match row {
        // A key belongs to only one shard.
        Some(row) if places.insert(row.place(), at).is_some() => Err(out_of_order(shard)),
        _ => Ok(()),
    }
}

fn is_ahead(direction: Direction, place: &Cursor, than: &Cursor) -> bool {
    match direction {
        Direction::Forward => place > than,
        Direction::Reverse => place < than,
    }
}

fn out_of_order(shard: ShardId) -> RequestError {
    RequestError::Internal { reason: format!("{shard} sent rows out of order or more than once") }
}

#[cfg(test)]
mod tests;
