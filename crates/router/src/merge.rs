//! Pages of rows of many shards, merged in key order into one; or of versions of rows.
//!
//! Every shard that may have more holds its next row at the ready; the first of these in key
//! order is the page's next row. A shard that runs out is asked for more before the merge
//! goes on, because its next row may be the first of all. The cursor is the place of the last
//! row returned and nothing else, so every shard goes on after that, whatever it had sent
//! beyond it.
//!
//! Rows that cannot be part of the page are dropped as soon as that is known: those that come
//! after enough other rows to fill it. So the page and the buffered rows together never exceed
//! the byte limit by more than one row, however many shards there are.

use std::collections::{BTreeMap, VecDeque};

use breccia_types::kv::{Cursor, Direction, Page, Row, Scan, Scanned, page_rows};
use breccia_types::limits::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use breccia_types::{RequestError, ShardId};
use futures::future::{BoxFuture, FutureExt, TryFutureExt};

use crate::scatter::Scatter;

/// Bytes that a shard may send at once when the page is nearly full, unless its share of a whole
/// page is smaller.
const CHUNK_BYTES_MIN: usize = 64 << 10;

/// Where the rows of a shard come from.
pub trait PageSource<R = Row>: Send + Sync {
    /// The next rows of a shard: in the scan's order, after its cursor, at most `scan.limit`.
    /// A page ends after about `bytes_max` bytes of keys and values, with at least one row if
    /// there is any. A page without a cursor is the last; one with a cursor may be, too.
    fn page(
        &self,
        shard: ShardId,
        scan: Scan,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Page<R>, RequestError>>;
}

/// What bounds a merged page, beside the scan's own limit of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MergeLimits {
    /// Bytes of keys and values after which the page ends.
    pub bytes_max: usize,
    /// How many shards are asked at once, and until when.
    pub scatter: Scatter,
}

impl MergeLimits {
    /// A page as long as pages may be.
    #[must_use]
    pub const fn new(scatter: Scatter) -> Self {
        Self { bytes_max: PAGE_BYTES_MAX, scatter }
    }
}

/// A page of the rows of all `shards` in key order. It has a cursor exactly if there are more
/// rows. Each page of each shard is of one moment; they are not all of the same one.
///
/// At most about twice `limits.bytes_max` bytes of keys and values are held at a time, plus one
/// row for each call in flight.
///
/// # Errors
/// The first error of any shard: a page is never silently incomplete.
/// [`RequestError::Internal`] if a source sends rows out of order or twice.
pub async fn merged_page<R: Scanned + Send + Sync>(
    source: &dyn PageSource<R>,
    shards: &[ShardId],
    scan: Scan,
    limits: MergeLimits,
) -> Result<Page<R>, RequestError> {
    let limit = page_rows(scan.limit);
    let mut merge = Merge {
        source,
        limits,
        heads: shards.iter().map(|shard| Head::new(*shard, scan.cursor.clone())).collect(),
        run_out: (0..shards.len()).collect(),
        next: BTreeMap::new(),
        last: BTreeMap::new(),
        buffered_bytes: 0,
        scan,
    };
    let mut page = Page::default();
    let mut bytes = 0;
    while page.rows.len() < limit && bytes < limits.bytes_max {
        // One more than is missing: so the last answer also says whether there is more.
        let room = Room { rows: limit - page.rows.len() + 1, bytes: limits.bytes_max - bytes };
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

/// What the page still has room for.
#[derive(Debug, Clone, Copy)]
struct Room {
    rows: usize,
    bytes: usize,
}

struct Merge<'s, R> {
    source: &'s dyn PageSource<R>,
    limits: MergeLimits,
    scan: Scan,
    heads: Vec<Head<R>>,
    /// The positions of the heads that hold no rows and may have more.
    run_out: Vec<usize>,
    /// The place of the next row of every shard that holds some, and the position of its head.
    next: BTreeMap<Cursor, usize>,
    /// The same for the last row that each holds.
    last: BTreeMap<Cursor, usize>,
    /// Bytes of the rows of all heads.
    buffered_bytes: usize,
}

/// One shard: the rows that it has sent and that are not returned yet.
struct Head<R> {
    shard: ShardId,
    rows: VecDeque<R>,
    rest: Rest,
}

/// What a shard has beyond the rows that it has sent.
enum Rest {
    /// Perhaps more, after this.
    After(Option<Cursor>),
    /// More, but nothing that belongs in this page.
    Dropped,
    /// Nothing.
    Nothing,
}

impl<R> Head<R> {
    const fn new(shard: ShardId, cursor: Option<Cursor>) -> Self {
        Self { shard, rows: VecDeque::new(), rest: Rest::After(cursor) }
    }
}

impl<R: Scanned + Send + Sync> Merge<'_, R> {
    /// Asks the shards that have run out for more, together, until each holds a row or is at
    /// its end.
    async fn refill(&mut self, room: Room) -> Result<(), RequestError> {
        while !self.run_out.is_empty() {
            self.ask(room).await??;
        }
        Ok(())
    }

    /// Asks the shards that have run out for their next rows, and takes each page in as it
    /// arrives. The outer error is a shard's, the inner one is about what it sent.
    fn ask(&mut self, room: Room) -> BoxFuture<'_, Result<Result<(), RequestError>, RequestError>> {
        let share = self.share_of(room);
        let mut calls = Vec::new();
        for at in std::mem::take(&mut self.run_out) {
            if let Some(Head { shard, rest: Rest::After(cursor), .. }) = self.heads.get(at) {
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

    /// What one shard is asked for: its even share and a little more, because the even share
    /// would leave every other shard one row short.
    fn share_of(&self, room: Room) -> Room {
        let shards = (self.next.len() + self.run_out.len()).max(1);
        let even = room.rows.div_ceil(shards);
        let rows = (even + 2 * even.isqrt() + 1).min(room.rows).min(PAGE_ROWS_MAX);
        let share = |bytes: usize| {
            let even = bytes.div_ceil(shards);
            even.saturating_add(even / 2).min(bytes)
        };
        let bytes = share(room.bytes).max(share(self.limits.bytes_max).min(CHUNK_BYTES_MIN));
        Room { rows, bytes }
    }

    fn receive(&mut self, at: usize, page: Page<R>) -> Result<(), RequestError> {
        let direction = self.scan.direction;
        let Some(head) = self.heads.get_mut(at) else {
            return Ok(());
        };
        let mut last = match &head.rest {
            Rest::After(cursor) => cursor.clone(),
            Rest::Dropped | Rest::Nothing => None,
        };
        for row in &page.rows {
            let place = row.place();
            if last.is_some_and(|last| !is_ahead(direction, &place, &last)) {
                return Err(out_of_order(head.shard));
            }
            last = Some(place);
            self.buffered_bytes += row.bytes();
        }
        // A page without rows must at least have come further.
        if let (true, Some(cursor), Some(last)) = (page.rows.is_empty(), &page.cursor, &last)
            && !is_ahead(direction, cursor, last)
        {
            return Err(out_of_order(head.shard));
        }
        head.rest = page.cursor.map_or(Rest::Nothing, |cursor| Rest::After(Some(cursor)));
        head.rows = page.rows.into();
        enter(&mut self.last, head.rows.back(), at, head.shard)?;
        self.put_in_line(at)
    }

    /// Drops the farthest buffered rows for as long as the others fill the rest of the page.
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
            head.rest = Rest::Dropped;
            self.buffered_bytes = others;
            if head.rows.is_empty() {
                self.next.remove(&place);
            }
            enter(&mut self.last, head.rows.back(), at, head.shard)?;
        }
        Ok(())
    }

    /// Lines up the next row of a head, or notes that its shard must be asked for more.
    fn put_in_line(&mut self, at: usize) -> Result<(), RequestError> {
        let Some(head) = self.heads.get(at) else {
            return Ok(());
        };
        if head.rows.is_empty() && matches!(head.rest, Rest::After(_)) {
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
        self.buffered_bytes -= row.as_ref().map_or(0, Scanned::bytes);
        if head.rows.is_empty() {
            self.last.remove(&place);
        }
        self.put_in_line(at)?;
        Ok(row)
    }

    /// Whether there is a row that is not returned yet.
    async fn has_more(&mut self) -> Result<bool, RequestError> {
        if self.heads.iter().any(|head| matches!(head.rest, Rest::Dropped)) {
            return Ok(true);
        }
        if self.next.is_empty() {
            self.refill(Room { rows: 1, bytes: 1 }).await?;
        }
        Ok(!self.next.is_empty())
    }
}

/// Notes the place of a row of the head at `at`, if there is one.
fn enter<R: Scanned>(
    places: &mut BTreeMap<Cursor, usize>,
    row: Option<&R>,
    at: usize,
    shard: ShardId,
) -> Result<(), RequestError> {
    match row {
        // A key lies in one shard only.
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
    RequestError::Internal { reason: format!("{shard} sent rows out of order or twice") }
}

#[cfg(test)]
mod tests;
