//! The rows of one shard as a reduction sees them.

mod keyed;
mod members;

use std::any::Any;
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use breccia_store::{Patch, Reader, RowRef, ScanRange, Segment, SegmentScan, TableReader};
use breccia_types::RequestError;
use breccia_types::Timestamp;
use breccia_types::reduce::{KeyRange, Meter, Misfits, Progress, Read};
use bytes::Bytes;

pub use self::members::Pause;
use super::ReduceError;
use crate::row_format::{RowFormat, shown};
use crate::typed::shown_in;

/// The number of rows between checks of the deadline. Cancellation is checked at every row.
const ROWS_PER_CHECK: u64 = 256;
/// The bytes of keys and values after which the deadline is also checked.
const BYTES_PER_CHECK: u64 = 1 << 20;

/// The cache name under which every segment that was read is kept, for its row count.
static COUNTED: LazyLock<Arc<str>> = LazyLock::new(|| "count".into());

/// The conditions that stop a scan before its last row.
#[derive(Debug, Clone)]
pub struct Stop {
    /// The deadline of the scan.
    pub deadline: Instant,
    /// Set when the caller stops waiting.
    pub is_given_up: Arc<AtomicBool>,
}

/// The reason why a row has no operand for the reduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misfit(pub Cow<'static, str>);

/// Selects the rows of a versioned table that a reduction sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sight {
    /// The current rows.
    #[default]
    Present,
    /// The rows as of a timestamp.
    AsOf(Timestamp),
    /// All versions, newest first within each key.
    Versions,
}

/// The rows of one shard within the bounds of a reduction. Counts the rows that are read, and stops
/// the scan when the caller stops waiting.
pub struct Rows<'a> {
    table: TableReader<'a>,
    range: ScanRange,
    sight: Sight,
    misfits: Misfits,
    stop: Stop,
    meter: &'a Meter,
    read: Read,
    /// The progress that has been reported to the meter.
    told: Progress,
    form: Option<Arc<dyn RowFormat>>,
}

impl<'a> Rows<'a> {
    /// Creates a scan over the rows in `keys`, which periodically reports its progress to the
    /// meter.
    #[must_use]
    pub fn new(
        table: TableReader<'a>,
        keys: &KeyRange,
        misfits: Misfits,
        stop: Stop,
        meter: &'a Meter,
    ) -> Self {
        let KeyRange { prefix, from, to } = keys.clone();
        let range = ScanRange { prefix, from, to, ..ScanRange::default() };
        let (read, told) = (Read::default(), Progress::default());
        let sight = Sight::Present;
        Self { table, range, sight, misfits, stop, meter, read, told, form: None }
    }

    /// Sets the human-readable format of the table's rows.
    #[must_use]
    pub fn with_form(self, form: Option<Arc<dyn RowFormat>>) -> Self {
        Self { form, ..self }
    }

    /// The human-readable format of the rows, if the table has one.
    #[must_use]
    pub const fn form(&self) -> Option<&Arc<dyn RowFormat>> {
        self.form.as_ref()
    }

    /// The range of keys that the scan covers.
    #[must_use]
    pub fn keys(&self) -> KeyRange {
        let ScanRange { prefix, from, to, .. } = self.range.clone();
        KeyRange { prefix, from, to }
    }

    /// Restricts later scans to these keys. They must lie within the original [`keys`](Self::keys),
    /// for which the caller's permissions were checked.
    pub fn set_keys(&mut self, keys: &KeyRange) {
        KeyRange { prefix: self.range.prefix, from: self.range.from, to: self.range.to } =
            keys.clone();
    }

    /// Selects the rows of a versioned table that later scans visit.
    pub fn see(&mut self, sight: Sight) {
        self.sight = sight;
        self.range.as_of = match sight {
            Sight::AsOf(instant) => Some(instant),
            Sight::Present | Sight::Versions => None,
        };
    }

    /// Calls `on_row` once for each row, in key order. A row for which `on_row` returns [`Misfit`]
    /// fails the reduction, unless the caller has asked to skip and count such rows.
    ///
    /// # Errors
    /// [`ReduceError::Unfit`], [`ReduceError::Stopped`], [`ReduceError::Late`] or
    /// [`ReduceError::Store`].
    pub fn visit(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<(), Misfit>,
    ) -> Result<(), ReduceError> {
        self.visit_while(|row| on_row(row).map(ControlFlow::Continue))
    }

    /// Like [`Rows::visit`], but stops when `on_row` returns `Break`.
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn visit_while(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        let Some(shown) = shown_in(self.shard().0, self.table())? else {
            return self.visit_stored_while(on_row);
        };
        if shown.is_undecided {
            return Err(ReduceError::Stated(RequestError::SchemaChanged { id: self.table().id }));
        }
        self.visit_stored_while(|row| {
            let value = shown.value(row.key, row.value).map_err(|it| Misfit(it.message.into()))?;
            on_row(RowRef { value: &value, ..row })
        })
    }

    /// Like [`Rows::visit_while`], but leaves the rows of a typed table packed.
    fn visit_stored_while(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        let (read, misfits) = (&mut self.read, self.misfits);
        monitor.check(*read)?;
        let on_row = |row: RowRef<'_>| match monitor.after_row(read, row, on_row(row), misfits) {
            Ok(flow) => flow.map_break(Ok),
            Err(error) => ControlFlow::Break(Err(error)),
        };
        let ended = match self.sight {
            Sight::Versions => self.table.visit_versions(&self.range, on_row),
            Sight::Present | Sight::AsOf(_) => self.table.visit(&self.range, on_row),
        };
        monitor.tell(*read);
        ended?.unwrap_or(Ok(()))
    }

    /// Calls `on_expiry` with the expiry time of each row that has one.
    pub(super) fn visit_expiries(
        &mut self,
        mut on_expiry: impl FnMut(Timestamp),
    ) -> Result<(), ReduceError> {
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        for row in self.table.rows(&self.range) {
            let row = row?;
            row.expires_at.into_iter().for_each(&mut on_expiry);
            self.read.rows += 1;
            self.read.bytes += (row.key.len() + row.value.len()) as u64;
            monitor.beat(self.read)?;
        }
        monitor.tell(self.read);
        Ok(())
    }

    /// Starts a scan by segments, for which the shard caches the results of reductions. Does not
    /// support [`Sight::Versions`].
    #[must_use]
    pub fn segments(&self) -> SegmentScan<'a> {
        self.table.segments(&self.range)
    }

    /// Calls [`SegmentScan::find`], and counts the segment's rows as read.
    ///
    /// # Errors
    /// [`ReduceError::Stopped`] or [`ReduceError::Late`].
    pub fn find_segment<T: Any + Send + Sync>(
        &mut self,
        scan: &mut SegmentScan<'_>,
        names: &[Arc<str>],
    ) -> Result<Option<Found<T>>, ReduceError> {
        let Some((segment, values)) = scan.find(names) else { return Ok(None) };
        self.pass(&segment)?;
        Ok(Some((segment, values)))
    }

    /// Calls [`SegmentScan::skip_if`], and counts the segment's rows as read.
    ///
    /// # Errors
    /// [`ReduceError::Stopped`] or [`ReduceError::Late`].
    pub fn skip_segment_if<T: Any + Send + Sync>(
        &mut self,
        scan: &mut SegmentScan<'_>,
        names: &[Arc<str>],
        deciding: &Arc<str>,
        is_irrelevant: impl FnOnce(&T) -> bool,
    ) -> Result<Option<Segment>, ReduceError> {
        let skipped = scan.skip_if(names, deciding, is_irrelevant);
        skipped.map(|segment| self.pass(&segment).map(|()| segment)).transpose()
    }

    /// Calls [`SegmentScan::patch`], and counts all of the segment's rows as read.
    ///
    /// # Errors
    /// [`ReduceError::Stopped`], [`ReduceError::Late`] or [`ReduceError::Store`].
    pub fn patch_segment<T: Any + Send + Sync>(
        &mut self,
        scan: &mut SegmentScan<'_>,
        names: &[Arc<str>],
        takes: impl FnMut(RowRef<'_>) -> bool,
    ) -> Result<Option<Patch<T>>, ReduceError> {
        let Some(patch) = scan.patch(names, takes)? else { return Ok(None) };
        scan.keep_storable(&patch.segment, &COUNTED, (), 0);
        self.pass(&patch.segment)?;
        Ok(Some(patch))
    }

    /// Counts the rows of the next segment. Reads only the rows that have changed since the last
    /// scan by segments.
    ///
    /// # Errors
    /// See [`Rows::patch_segment`].
    pub fn count_segment(&mut self, scan: &mut SegmentScan<'_>) -> Result<Segment, ReduceError> {
        let names = std::slice::from_ref(&*COUNTED);
        if let Some((segment, _)) = self.find_segment::<()>(scan, names)? {
            return Ok(segment);
        }
        match self.patch_segment::<()>(scan, names, |_| true)? {
            Some(patch) => Ok(patch.segment),
            None => self.read_segment(scan, |_| Ok(())),
        }
    }

    fn pass(&mut self, segment: &Segment) -> Result<(), ReduceError> {
        self.read.rows += segment.rows;
        self.read.bytes += segment.bytes;
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        monitor.check(self.read).and_then(|()| monitor.beat(self.read))
    }

    /// Like [`Rows::visit`], for the stored rows of the next segment only.
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn read_segment(
        &mut self,
        scan: &mut SegmentScan<'_>,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<(), Misfit>,
    ) -> Result<Segment, ReduceError> {
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        let (read, misfits) = (&mut self.read, self.misfits);
        monitor.check(*read)?;
        let ended = scan.read(|row| {
            let counted =
                monitor.after_row(read, row, on_row(row).map(ControlFlow::Continue), misfits);
            counted.map_or_else(ControlFlow::Break, |_| ControlFlow::Continue(()))
        });
        monitor.tell(*read);
        match ended? {
            ControlFlow::Continue(segment) => {
                scan.keep_storable(&segment, &COUNTED, (), 0);
                Ok(segment)
            }
            ControlFlow::Break(error) => Err(error),
        }
    }

    /// Like [`Rows::visit_while`], with the rows in their human-readable form.
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn visit_shown_while(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        match self.form.clone() {
            None => self.visit_while(on_row),
            Some(form) => self.visit_while(|row| shown(form.as_ref(), row, &mut on_row)),
        }
    }

    /// The whole shard and the timestamp of the read, for reductions that access tables themselves.
    #[must_use]
    pub fn shard(&self) -> (&'a dyn Reader, Timestamp) {
        self.table.state()
    }

    /// The conditions that stop the scan early.
    #[must_use]
    pub const fn stop(&self) -> &Stop {
        &self.stop
    }

    /// The policy for rows that do not fit the reduction.
    #[must_use]
    pub const fn misfits(&self) -> Misfits {
        self.misfits
    }

    /// Counts rows that were visited without a [`Misfit`], but are not part of the result.
    pub const fn count_skipped(&mut self, rows: u64) {
        self.read.skipped += rows;
    }

    /// The amount that has been read so far.
    #[must_use]
    pub const fn read(&self) -> Read {
        self.read
    }

    /// The progress that has been reported to the meter so far.
    #[must_use]
    pub const fn told(&self) -> Progress {
        self.told
    }
}

/// A segment and its cached values.
type Found<T> = (Segment, Vec<Arc<T>>);

/// Periodically reports a scan's progress, and checks its deadline and cancellation.
struct ScanMonitor<'p> {
    stop: &'p Stop,
    meter: &'p Meter,
    told: &'p mut Progress,
}

impl ScanMonitor<'_> {
    /// Counts a row, and decides from the reduction's result for it whether the scan continues.
    #[inline(always)]
    fn after_row(
        &mut self,
        read: &mut Read,
        row: RowRef<'_>,
        taken: Result<ControlFlow<()>, Misfit>,
        misfits: Misfits,
    ) -> Result<ControlFlow<()>, ReduceError> {
        read.rows += 1;
        read.bytes += u64::try_from(row.key.len() + row.value.len()).unwrap_or(u64::MAX);
        match taken {
            Ok(ControlFlow::Continue(())) => {}
            Ok(ControlFlow::Break(())) => return Ok(ControlFlow::Break(())),
            Err(Misfit(reason)) if misfits == Misfits::Refuse => {
                let (key, reason) = (Bytes::copy_from_slice(row.key), reason.into_owned());
                return Err(ReduceError::Unfit { key, reason });
            }
            Err(_) => read.skipped += 1,
        }
        self.beat(*read).map(ControlFlow::Continue)
    }

    #[inline(always)]
    fn beat(&mut self, read: Read) -> Result<(), ReduceError> {
        if self.stop.is_given_up.load(Ordering::Relaxed) {
            return Err(ReduceError::Stopped);
        }
        let is_due = read.rows - self.told.rows >= ROWS_PER_CHECK
            || read.bytes - self.told.bytes >= BYTES_PER_CHECK;
        if is_due { self.check(read) } else { Ok(()) }
    }

    fn check(&mut self, read: Read) -> Result<(), ReduceError> {
        self.tell(read);
        if Instant::now() >= self.stop.deadline {
            return Err(ReduceError::Late);
        }
        Ok(())
    }

    fn tell(&mut self, read: Read) {
        let now = Progress { shards: 0, rows: read.rows, bytes: read.bytes };
        self.meter.add(now.since(*self.told));
        *self.told = now;
    }
}
