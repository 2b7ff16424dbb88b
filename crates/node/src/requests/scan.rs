//! Reads that visit every shard: scans merged in key order, and counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::Placement;
use breccia_router::{MergeLimits, PageSource, Scatter, merged_page, without_margin};
use breccia_shard::changes::cursor::overlap;
use breccia_shard::reduce::Count;
use breccia_types::access::Keys;
use breccia_types::changes::Part;
use breccia_types::kv::{Direction, Page, RowVersion, Scan, ScanPart, Scanned};
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::reduce::{KeyRange, Scope};
use breccia_types::table::RowKind;
use breccia_types::{RequestError, Right, ShardId, Slot, Table, TableView};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, try_join_all};
use rand::seq::SliceRandom;

use crate::base::context;
use crate::handles::ScansHandle;
use crate::node::Node;
use crate::requests::check::{check_key, needs};
use crate::requests::read::unexpected;
use crate::requests::snapshots::rows::RowView;

/// The maximum number of shards that one request reads concurrently.
pub(super) const SHARDS_AT_ONCE: usize = 16;

impl Node {
    /// Returns a page of rows from all shards, in key order. Each shard is read at one point in
    /// time, but different shards may be read at different times.
    ///
    /// # Errors
    /// [`RequestError::WrongKind`] for `as_of` unless the table is versioned;
    /// [`RequestError::TableDropped`] if the previous page came from a dropped table of the same
    /// name; [`RequestError::ShardUnavailable`] if a shard cannot be read, because a page is never
    /// silently incomplete.
    pub fn scan<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
    ) -> BoxFuture<'a, Result<Page, RequestError>> {
        Box::pin(
            async move { Ok(self.scans().scan_part(table, scan, Some(ScanPart::ALL)).await?.1) },
        )
    }

    /// Returns a page of row versions from all shards, including deletions, in key order. The
    /// versions of a key are listed newest first. The scan's direction and `as_of` are ignored.
    ///
    /// # Errors
    /// [`RequestError::WrongKind`] unless the table is versioned, or as [`Node::scan`].
    pub fn scan_versions<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
    ) -> BoxFuture<'a, Result<Page<RowVersion>, RequestError>> {
        let all = Some(ScanPart::ALL);
        Box::pin(async move { Ok(self.scans().scan_versions_part(table, scan, all).await?.1) })
    }

    /// Counts the rows of a table. Every row is visited, on the node that holds it.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if one shard cannot be read in time.
    pub fn count<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(async move {
            self.scans().count_within(table, without_margin(context::time_left())).await
        })
    }
}

impl ScansHandle {
    /// Returns a page of an unordered scan, which reads a few shards at a time and then moves on to
    /// the next ones. The cost of a page therefore does not grow with the number of shards.
    ///
    /// Begin with no `part`, and continue with the part and the cursor of the previous page.
    ///
    /// # Errors
    /// [`RequestError::InvalidCursor`] if the part does not consist of whole shards, or as
    /// [`Node::scan`].
    pub fn scan_part<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
        part: Option<ScanPart>,
    ) -> BoxFuture<'a, Result<(ScanPart, Page), RequestError>> {
        self.scan_slots(table, scan, part, Part::ALL)
    }

    /// Like [`ScansHandle::scan_part`], but returns only the rows in a share of the slots.
    ///
    /// # Errors
    /// As [`ScansHandle::scan_part`].
    pub fn scan_slots<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
        part: Option<ScanPart>,
        share: Part,
    ) -> BoxFuture<'a, Result<(ScanPart, Page), RequestError>> {
        Box::pin(async move {
            let scan = self.node.inner.shared.view.spelling(table.id).scan(scan);
            self.check_row_scan(table, &scan)?;
            self.merge_parts(table, scan, part, share).await
        })
    }

    /// Like [`Node::scan`], but reads only the given shards, or those that have replaced them.
    ///
    /// # Errors
    /// As [`Node::scan`].
    pub fn scan_in<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
        shards: &'a [ShardId],
    ) -> BoxFuture<'a, Result<Page, RequestError>> {
        Box::pin(async move {
            let scan = self.node.inner.shared.view.spelling(table.id).scan(scan);
            self.check_row_scan(table, &scan)?;
            self.merge_pages(table, &scan, shards).await
        })
    }

    fn check_row_scan(&self, table: &Table, scan: &Scan) -> Result<(), RequestError> {
        if scan.as_of.is_some() {
            needs(table, RowKind::Versioned, "a scan as of a timestamp")?;
        }
        check_scan(table, scan)?;
        breccia_activity::trace::name(&table.name, None, false);
        self.node.access().check_keys(Right::Read, table, range_of(scan))?;
        if let Some(slot) = breccia_ring::slot_of_prefix(table.options.partition, &scan.prefix) {
            self.node.count_read(slot);
        }
        Ok(())
    }

    /// Like [`ScansHandle::scan_part`], for [`Node::scan_versions`].
    ///
    /// # Errors
    /// As these two.
    pub fn scan_versions_part<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
        part: Option<ScanPart>,
    ) -> BoxFuture<'a, Result<(ScanPart, Page<RowVersion>), RequestError>> {
        self.scan_versions_slots(table, scan, part, Part::ALL)
    }

    /// Like [`ScansHandle::scan_slots`], for [`Node::scan_versions`].
    ///
    /// # Errors
    /// As these two.
    pub fn scan_versions_slots<'a>(
        &'a self,
        table: &'a Table,
        scan: Scan,
        part: Option<ScanPart>,
        share: Part,
    ) -> BoxFuture<'a, Result<(ScanPart, Page<RowVersion>), RequestError>> {
        Box::pin(async move {
            needs(table, RowKind::Versioned, "a scan of versions")?;
            let scan = self.node.inner.shared.view.spelling(table.id).scan(scan);
            check_scan(table, &scan)?;
            self.node.access().check_keys(Right::Read, table, range_of(&scan))?;
            let scan = Scan { direction: Direction::Forward, as_of: None, ..scan };
            self.merge_parts(table, scan, part, share).await
        })
    }

    /// Reads a page from a part or, if that has no more rows, from the next part that has any.
    async fn merge_parts<R: Scanned + Send + Sync>(
        &self,
        table: &Table,
        mut scan: Scan,
        part: Option<ScanPart>,
        share: Part,
    ) -> Result<(ScanPart, Page<R>), RequestError>
    where
        TablePages: PageSource<R>,
    {
        // The cursor may come from a node that has heard of a split sooner.
        if part.is_some_and(|part| !is_whole_shards(&self.node.placement(), part)) {
            self.node.refresh().await?;
        }
        let shards = self.shards_to_scan(table, &scan);
        let placement = self.node.placement();
        let wanted = share.slots();
        let slots = |shard| {
            let slots = placement.slots_ever(shard)?;
            overlap(&slots, &wanted).map(|_| (*slots.start(), shard))
        };
        let shards = shards.into_iter().flat_map(|shard| placement.successors(shard));
        let shards: BTreeMap<_, _> = shards.filter_map(slots).collect();
        let part_from = |first| {
            let beyond = shards.range(first..).nth(SHARDS_AT_ONCE);
            ScanPart { first, last: beyond.map_or(ScanPart::ALL.last, |(start, _)| start - 1) }
        };
        let mut part = part.unwrap_or_else(|| part_from(0));
        if !is_whole_shards(&placement, part) {
            return Err(RequestError::InvalidCursor);
        }
        loop {
            let in_part: Vec<_> = shards.range(part.first..=part.last).map(|it| *it.1).collect();
            let mut page = self.merge_pages(table, &scan, &in_part).await?;
            if page.cursor.is_none() && part.last < ScanPart::ALL.last {
                page.cursor = page.rows.last().map(Scanned::place);
                if page.cursor.is_none() {
                    (part, scan.cursor) = (part_from(part.last + 1), None);
                    continue;
                }
            }
            if share != Part::ALL {
                page.rows.retain(|row| {
                    wanted.contains(&self.node.slot(table, &row.place().after).get())
                });
                if page.rows.is_empty() && page.cursor.is_some() {
                    scan.cursor = page.cursor;
                    continue;
                }
            }
            return Ok((part, page));
        }
    }

    /// The shards that can have the keys of a scan.
    fn shards_to_scan(&self, table: &Table, scan: &Scan) -> Vec<ShardId> {
        // The indexes of a service have their true partition rule only once its schema is recorded.
        let is_recorded = self.node.inner.shared.view.present().as_ref().is_some_and(|state| {
            state.owners.get(&table.id).is_none_or(|service| state.schemas.contains_key(service))
        });
        if !is_recorded {
            return self.node.all_shards();
        }
        let keys =
            KeyRange { prefix: scan.prefix.clone(), from: scan.from.clone(), to: scan.to.clone() };
        match self.node.view.as_deref() {
            Some(RowView::Pinned { snapshots, .. }) => snapshots.shards_of(table, &keys),
            _ => self.node.reductions().shards_of(table, &keys),
        }
    }

    /// The shards that now have the slots of these.
    fn successors(&self, shards: &[ShardId]) -> Vec<ShardId> {
        let placement = self.node.placement();
        shards.iter().flat_map(|shard| placement.successors(*shard)).collect()
    }

    async fn merge_pages<R: Scanned + Send + Sync>(
        &self,
        table: &Table,
        scan: &Scan,
        shards: &[ShardId],
    ) -> Result<Page<R>, RequestError>
    where
        TablePages: PageSource<R>,
    {
        let source = TablePages { node: self.node.clone(), table: table.view() };
        self.node
            .splits()
            .across_splits(|| async {
                let limits = MergeLimits::new(scatter());
                merged_page(&source, &self.successors(shards), scan.clone(), limits).await
            })
            .await
    }

    /// Like [`Node::count`], with an explicit time limit. Dropping the future cancels the count.
    ///
    /// # Errors
    /// As [`Node::count`].
    pub fn count_within<'a>(
        &'a self,
        table: &'a Table,
        within: Duration,
    ) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(async move {
            let scope = Scope { within, ..Scope::default() };
            let (rows, _) = self.node.reduce_with(table, &Count, &scope, &Arc::default()).await?;
            Ok(rows.unwrap_or_default())
        })
    }

    /// Counts the rows of a table in the given shards. Every row is visited, on the node that holds
    /// it.
    ///
    /// # Errors
    /// As [`Node::count`].
    pub fn count_in<'a>(
        &'a self,
        table: &'a Table,
        shards: &'a [ShardId],
    ) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(async move {
            self.node.access().check_keys(Right::Read, table, Keys::ALL)?;
            let read = &KvRead::new(table.view(), ReadOperation::Count);
            let count = |shard| async move {
                match self.node.read_shard(shard, read).await? {
                    KvReadReply::Count(count) => Ok(count),
                    other => Err(unexpected(&other)),
                }
            };
            let counts = || try_join_all(self.successors(shards).into_iter().map(count));
            Ok(self.node.splits().across_splits(counts).await?.into_iter().sum())
        })
    }

    /// Counts the rows of a table in one slot. Every row of the slot's shard is visited.
    ///
    /// # Errors
    /// As [`Node::get`].
    pub fn count_slot<'a>(
        &'a self,
        table: &'a Table,
        slot: Slot,
    ) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(async move {
            self.node.access().check_keys(Right::Read, table, Keys::ALL)?;
            let partition = table.options.partition;
            match self.node.read(table, slot, ReadOperation::CountSlot { partition, slot }).await? {
                KvReadReply::Count(count) => Ok(count),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns a random key of a table, or `None` if the table is empty. Any key can be returned,
    /// but the distribution is not uniform.
    ///
    /// # Errors
    /// As [`Node::get`].
    pub fn random_key<'a>(
        &'a self,
        table: &'a Table,
    ) -> BoxFuture<'a, Result<Option<Bytes>, RequestError>> {
        Box::pin(self.node.splits().across_splits(move || async move {
            self.node.access().check_keys(Right::Read, table, Keys::ALL)?;
            let mut shards = self.shards_to_scan(table, &Scan::default());
            shards.shuffle(&mut rand::rng());
            for shard in shards {
                let operation = ReadOperation::RandomKey { seed: rand::random() };
                let read = KvRead::new(table.view(), operation);
                match self.node.read_shard(shard, &read).await? {
                    KvReadReply::Key(None) => {}
                    KvReadReply::Key(found) => return Ok(found),
                    other => return Err(unexpected(&other)),
                }
            }
            Ok(None)
        }))
    }
}

fn is_whole_shards(placement: &Placement, ScanPart { first, last }: ScanPart) -> bool {
    let around = |slot| placement.slot_range(placement.shard_of(Slot::new(slot)?));
    first <= last
        && around(first).is_some_and(|slots| *slots.start() == first)
        && around(last).is_some_and(|slots| *slots.end() == last)
}

fn range_of(scan: &Scan) -> Keys<'_> {
    Keys::Range { prefix: &scan.prefix, from: scan.from.as_deref(), to: scan.to.as_deref() }
}

fn check_scan(table: &Table, scan: &Scan) -> Result<(), RequestError> {
    check_key(&scan.prefix)?;
    match scan.goes_on_in {
        Some(id) if id != table.id => Err(RequestError::TableDropped { id }),
        _ => Ok(()),
    }
}

fn scatter() -> Scatter {
    Scatter { concurrency: SHARDS_AT_ONCE, deadline: context::deadline() }
}

/// Reads pages of one table from individual shards.
struct TablePages {
    node: Node,
    table: TableView,
}

impl TablePages {
    async fn read(
        &self,
        shard: ShardId,
        operation: ReadOperation,
    ) -> Result<KvReadReply, RequestError> {
        self.node.read_shard(shard, &self.node.read_of(self.table, operation)).await
    }
}

impl PageSource for TablePages {
    fn page(
        &self,
        shard: ShardId,
        scan: Scan,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Page, RequestError>> {
        let operation = ReadOperation::Scan { scan, bytes_max: saturated(bytes_max) };
        async move {
            match self.read(shard, operation).await? {
                KvReadReply::Page(mut page) => {
                    for row in before_oversized(&mut page.rows, bytes_max) {
                        [&mut row.key, &mut row.value].into_iter().for_each(unshare);
                    }
                    Ok(page)
                }
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }
}

impl PageSource<RowVersion> for TablePages {
    fn page(
        &self,
        shard: ShardId,
        scan: Scan,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Page<RowVersion>, RequestError>> {
        let operation = ReadOperation::ScanVersions { scan, bytes_max: saturated(bytes_max) };
        async move {
            match self.read(shard, operation).await? {
                KvReadReply::VersionPage(mut page) => {
                    for row in before_oversized(&mut page.rows, bytes_max) {
                        row.value.iter_mut().chain([&mut row.key]).for_each(unshare);
                    }
                    Ok(page)
                }
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }
}

fn saturated(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// Returns the rows before the last one, if the last row alone exceeds `bytes_max`. The rows in a
/// response from another node share one buffer, so these rows would keep the large row in memory
/// after the merge has dropped it.
fn before_oversized<R: Scanned>(rows: &mut [R], bytes_max: usize) -> &mut [R] {
    match rows.split_last_mut() {
        Some((last, before)) if last.bytes() > bytes_max => before,
        _ => &mut [],
    }
}

fn unshare(bytes: &mut Bytes) {
    *bytes = Bytes::copy_from_slice(bytes);
}
