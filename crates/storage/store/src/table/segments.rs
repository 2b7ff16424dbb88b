//! A scan that proceeds segment by segment, and skips segments whose derived data is cached.

use std::any::Any;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use breccia_types::table::RowKind;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::{RowRef, ScanRange, TableReader};
use crate::engine::Bounds;
use crate::error::StoreError;
use crate::key;
use crate::segments::{
    BLOCKS, CachedValue, Codec, NextSegment, SegmentVersion, Segments, Storable,
};
use tally::{Block, SegmentTally};
use walk::SegmentCursor;

mod patch;
mod tally;
mod walk;

pub use patch::{Patch, Piece};

/// The target size of a segment. A segment is split when it has grown to twice this size.
const SEGMENT_ROWS: u64 = 8_192;
const SEGMENT_BYTES: u64 = 2 << 20;
/// A table is divided again if it has more than this many times the segments that its rows need.
const SCATTERED_MAX: u64 = 4;

/// A range of consecutive rows.
#[derive(Debug, Clone)]
pub struct Segment {
    /// The number of rows, which may be zero.
    pub rows: u64,
    /// The total size of the rows' keys and values.
    pub bytes: u64,
    /// An upper bound for the keys of these rows, which is below all keys of later segments.
    pub last_key: Bytes,
    /// The period in which these rows are current: from when they were read until the first expiry.
    valid: Range<Timestamp>,
    /// The segment's version, or `None` if nothing can be cached for it.
    pub(crate) version: Option<SegmentVersion>,
    /// The blocks, or empty if the shard does not track this segment's writes by block.
    pub(crate) blocks: Arc<[Block]>,
}

impl Segment {
    fn new(
        blocks: Vec<Block>,
        last_key: Vec<u8>,
        now: Timestamp,
        version: Option<SegmentVersion>,
    ) -> Self {
        Self {
            rows: blocks.iter().map(|block| u64::from(block.rows)).sum(),
            bytes: blocks.iter().map(|block| u64::from(block.bytes)).sum(),
            last_key: last_key.into(),
            valid: now..blocks.iter().map(|block| block.until).min().unwrap_or(Timestamp::MAX),
            version,
            blocks: blocks.into(),
        }
    }

    /// Returns the first expiry of a row.
    pub(crate) const fn expires_at(&self) -> Timestamp {
        self.valid.end
    }

    /// Appends everything but the version, for a cache file.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut to = Writer::new(out);
        to.put_varint(self.rows);
        to.put_varint(self.bytes);
        to.put_bytes(&self.last_key);
        to.put_zigzag(self.valid.start.as_micros());
        to.put_zigzag(self.valid.end.as_micros());
        to.put_many(&self.blocks, |to, block| {
            to.put_varint(block.rows.into());
            to.put_varint(block.bytes.into());
            let expiry = Some(block.until).filter(|until| *until != Timestamp::MAX);
            to.put_option(expiry, |to, until| to.put_zigzag(until.as_micros()));
        });
    }

    pub(crate) fn decode(bytes: Bytes, version: SegmentVersion) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        let timestamp = |from: &mut Reader| from.take_zigzag().map(Timestamp::from_micros);
        let block = |from: &mut Reader| {
            let (rows, bytes) = (from.take_number()?, from.take_number()?);
            Ok(Block { rows, bytes, until: from.take_option(timestamp)?.unwrap_or(Timestamp::MAX) })
        };
        Ok(Self {
            rows: from.take_varint()?,
            bytes: from.take_varint()?,
            last_key: from.take_bytes()?,
            valid: timestamp(from)?..timestamp(from)?,
            version: Some(version),
            blocks: from.take_many(3, block)?.into(),
        })
    }
}

/// A forward scan over the segments of a range. For each segment, try [`find`](Self::find), then
/// [`patch`](Self::patch), and then [`read`](Self::read).
pub struct SegmentScan<'a> {
    table: TableReader<'a>,
    walk: SegmentCursor<'a>,
    /// The cache, or `None` if this scan cannot use one.
    segments: Option<Segments<'a>>,
    left: Bounds,
    /// The range of the whole table, if the scan covers all of it.
    whole: Option<Bounds>,
    rows_wanted: u64,
    /// The number of segments, rows and bytes passed so far.
    passed: (u64, u64, u64),
}

impl<'a> TableReader<'a> {
    /// Starts a scan over the segments of a range.
    #[must_use]
    pub fn segments(&self, range: &ScanRange) -> SegmentScan<'a> {
        let left = self.scan_bounds(range);
        // Versions with a time-based retention disappear without a write and carry no expiry.
        let ages = self.kind == RowKind::Versioned && self.retention.keep_for.is_some();
        SegmentScan {
            table: TableReader { ..*self },
            walk: SegmentCursor::new(
                self.rows_within(left.clone(), Direction::Forward, range.as_of),
                left.upper.clone(),
            ),
            segments: self.reader.segments().filter(|_| !ages && range.as_of.is_none()),
            whole: Some(self.scan_bounds(&ScanRange::default())).filter(|whole| *whole == left),
            left,
            rows_wanted: SEGMENT_ROWS,
            passed: (0, 0, 0),
        }
    }
}

impl SegmentScan<'_> {
    /// Sets the target number of rows per segment, for tests.
    #[must_use]
    pub fn of_rows(self, rows: u64) -> Self {
        Self { rows_wanted: rows.max(1), ..self }
    }

    /// Whether no segment is left.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.left.lower >= self.left.upper
    }

    /// How often earlier scans have had to [`read`](Self::read) the next segment, up to 255.
    #[must_use]
    pub fn earlier_reads(&self) -> u8 {
        self.ahead().reads
    }

    /// Whether a value for the current rows of the next segment is cached under this name.
    #[must_use]
    pub fn has(&self, name: &Arc<str>) -> bool {
        let current = self.segments.zip(self.ahead().version);
        current.is_some_and(|(segments, version)| segments.contains(version, name))
    }

    /// Skips the next segment if a value for its current rows is cached under each of these names,
    /// and returns the values.
    pub fn find<T: Any + Send + Sync>(
        &mut self,
        names: &[Arc<str>],
    ) -> Option<(Segment, Vec<Arc<T>>)> {
        let NextSegment { upper, version, .. } = self.ahead();
        let (mut segment, mut values) = (None::<Segment>, Vec::with_capacity(names.len()));
        for name in names {
            let kept = self.segments?.find(version?, name)?;
            // If the clock lags, compaction may have dropped rows between two reads.
            if segment.is_some_and(|other| other.rows != kept.segment.rows) {
                return None;
            }
            segment = Some(Some(kept.segment).filter(|it| it.valid.contains(&self.table.now))?);
            values.push(kept.value.downcast().ok()?);
        }
        let segment = segment?;
        self.pass(&segment, upper);
        Some((segment, values))
    }

    /// Skips the next segment if a value for its current rows is cached under each of these names,
    /// and `is_irrelevant` accepts the one under `deciding`. The other values are not loaded.
    pub fn skip_if<T: Any + Send + Sync>(
        &mut self,
        names: &[Arc<str>],
        deciding: &Arc<str>,
        is_irrelevant: impl FnOnce(&T) -> bool,
    ) -> Option<Segment> {
        let NextSegment { upper, version, .. } = self.ahead();
        let (segments, version) = self.segments.zip(version)?;
        let CachedValue { segment, value, .. } = segments.find(version, deciding)?;
        let may_skip = segment.valid.contains(&self.table.now)
            && is_irrelevant(value.downcast_ref()?)
            && names.iter().all(|name| segments.contains(version, name));
        may_skip.then_some(segment).inspect(|segment| self.pass(segment, upper))
    }

    /// Calls `on_row` for each row of the next segment. If `on_row` breaks, the scan does not
    /// advance.
    ///
    /// # Errors
    /// See [`Reader::get`](crate::Reader::get).
    pub fn read<B>(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B, Segment>, StoreError> {
        let NextSegment { upper, is_sized, starts, .. } = self.ahead();
        let was_divided = starts.is_some();
        let blocks = self.segments.map_or(BLOCKS, Segments::blocks_wanted);
        let mut tally = SegmentTally::new(
            (self.table.table, self.table.kind),
            (!was_divided).then_some(self.rows_wanted / blocks),
        );
        let times = if is_sized { 2 } else { 1 };
        let (rows_max, bytes_max) = (times * self.rows_wanted, times * SEGMENT_BYTES);
        let mut range = Bounds { lower: self.left.lower.clone(), upper };
        let mut is_full = false;
        for block in blocks_of(&range.lower, starts.as_deref().unwrap_or_default(), &range.upper) {
            let ended = self.walk.visit(block, |row, expires_at| {
                if tally.rows >= rows_max || tally.bytes >= bytes_max {
                    return ControlFlow::Break(None);
                }
                tally.add(row, expires_at);
                on_row(row).map_break(Some)
            })?;
            tally.end_block();
            is_full = ended.is_some();
            match ended {
                Some(Some(end)) => return Ok(ControlFlow::Break(end)),
                Some(None) => break,
                None => {}
            }
        }
        let SegmentTally { blocks, last_key, .. } = tally;
        let starts = starts.unwrap_or_else(|| tally.starts.into());
        if is_full {
            range.upper = key::after(self.table.table, self.table.kind, &last_key);
        }
        let now = self.segments.and_then(|segments| {
            // Reads of only a few keys do not create boundaries.
            if is_full || self.whole.is_some() {
                segments.cut(&range, !(is_full && is_sized));
            }
            if !was_divided {
                segments.divide(&range, &starts);
            }
            let now = Some(segments.ahead(&range)).filter(|now| now.upper == range.upper);
            now.inspect(|_| segments.count_read(&range.lower))
        });
        let version = now.as_ref().and_then(|now| now.version);
        let mut segment = Segment::new(blocks, last_key, self.table.now, version);
        if now.and_then(|now| now.starts) != Some(starts) {
            segment.blocks = Arc::default();
        }
        self.pass(&segment, range.upper);
        Ok(ControlFlow::Continue(segment))
    }

    /// Caches a value of size `bytes`, which must depend only on the segment's rows and on `name`.
    pub fn keep<T: Any + Send + Sync>(
        &self,
        segment: &Segment,
        name: &Arc<str>,
        value: T,
        bytes: usize,
    ) {
        let (segment, value) = (segment.clone(), Arc::new(value));
        let cached = CachedValue { segment, value, bytes, codec: None };
        self.segments.into_iter().for_each(|segments| segments.keep(name, cached.clone()));
    }

    /// Like [`keep`](Self::keep), for a value that moves to a file when memory is full.
    pub fn keep_storable<T: Storable>(
        &self,
        segment: &Segment,
        name: &Arc<str>,
        value: T,
        bytes: usize,
    ) {
        let (segment, value) = (segment.clone(), Arc::new(value));
        let cached = CachedValue { segment, value, bytes, codec: Some(Codec::of::<T>()) };
        self.segments.into_iter().for_each(|segments| segments.keep(name, cached.clone()));
    }

    fn ahead(&self) -> NextSegment {
        let all = || NextSegment { upper: self.left.upper.clone(), ..NextSegment::default() };
        self.segments.map_or_else(all, |segments| segments.ahead(&self.left))
    }

    fn pass(&mut self, segment: &Segment, upper: Vec<u8>) {
        self.left.lower = upper;
        let (count, rows, bytes) = &mut self.passed;
        (*count, *rows, *bytes) = (*count + 1, *rows + segment.rows, *bytes + segment.bytes);
        let needed = 1 + *rows / self.rows_wanted + *bytes / SEGMENT_BYTES;
        if *count > SCATTERED_MAX * needed
            && self.is_over()
            && let Some((segments, whole)) = self.segments.zip(self.whole.as_ref())
        {
            segments.join(whole);
        }
    }
}

/// The raw keys of each block of a segment.
fn blocks_of<'k>(
    lower: &'k [u8],
    starts: &'k [Vec<u8>],
    upper: &'k [u8],
) -> impl Iterator<Item = Range<&'k [u8]>> {
    let starts = starts.iter().map(Vec::as_slice);
    [lower].into_iter().chain(starts.clone()).zip(starts.chain([upper])).map(|(from, to)| from..to)
}
