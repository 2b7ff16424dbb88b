//! The rows of one shard as a reduction sees them.

use std::any::Any;
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use breccia_store::{Patch, Reader, RowRef, ScanRange, Segment, SegmentScan, TableReader};
use breccia_types::Timestamp;
use breccia_types::reduce::{KeyRange, Meter, Misfits, Progress, Read};
use bytes::Bytes;

use super::ReduceError;
use crate::row_format::{RowFormat, shown};

/// Rows between two looks at the clock. Whether anybody still waits is seen at every row.
const ROWS_PER_CHECK: u64 = 256;
/// Bytes of keys and values after which there is one, too.
const BYTES_PER_CHECK: u64 = 1 << 20;

/// The name under which every segment that was read is kept, for the number of its rows.
static COUNTED: LazyLock<Arc<str>> = LazyLock::new(|| "count".into());

/// When a scan is to end before its last row.
#[derive(Debug, Clone)]
pub struct Stop {
    /// When its time is up.
    pub deadline: Instant,
    /// Set when nobody waits for it any more.
    pub is_given_up: Arc<AtomicBool>,
}

/// A row has no operand for the reduction, for this reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misfit(pub Cow<'static, str>);

/// Which rows of a versioned table are seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sight {
    /// The present ones.
    #[default]
    Present,
    /// Those of an instant.
    AsOf(Timestamp),
    /// All versions, those of a key newest first.
    Versions,
}

/// The rows of one shard within the bounds of a reduction. Counts what is read, and ends the
/// scan when nobody waits for it any more.
pub struct Rows<'a> {
    table: TableReader<'a>,
    range: ScanRange,
    sight: Sight,
    misfits: Misfits,
    stop: Stop,
    meter: &'a Meter,
    read: Read,
    /// What the meter has been told.
    told: Progress,
    form: Option<Arc<dyn RowFormat>>,
}

impl<'a> Rows<'a> {
    /// The rows of `keys`; the meter is told from time to time how far it has come.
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

    /// The same of a table whose rows have a form.
    #[must_use]
    pub fn with_form(self, form: Option<Arc<dyn RowFormat>>) -> Self {
        Self { form, ..self }
    }

    /// How people read the rows, if their bytes do not say.
    #[must_use]
    pub const fn form(&self) -> Option<&Arc<dyn RowFormat>> {
        self.form.as_ref()
    }

    /// The keys that are shown.
    #[must_use]
    pub fn keys(&self) -> KeyRange {
        let ScanRange { prefix, from, to, .. } = self.range.clone();
        KeyRange { prefix, from, to }
    }

    /// Shows the rows of these keys from now on. They must lie within the original
    /// [`keys`](Self::keys), for which the caller's permissions were checked.
    pub fn set_keys(&mut self, keys: &KeyRange) {
        KeyRange { prefix: self.range.prefix, from: self.range.from, to: self.range.to } =
            keys.clone();
    }

    /// Shows other rows of a versioned table from now on.
    pub fn see(&mut self, sight: Sight) {
        self.sight = sight;
        self.range.as_of = match sight {
            Sight::AsOf(instant) => Some(instant),
            Sight::Present | Sight::Versions => None,
        };
    }

    /// Shows each row once, in key order. A row that `on_row` says does not fit is left out
    /// and counted, or in a strict reduction ends it.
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

    /// The same, until `on_row` has seen enough.
    ///
    /// # Errors
    /// As [`Rows::visit`].
    pub fn visit_while(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        let mut pulse = Pulse { stop: &self.stop, meter: self.meter, told: &mut self.told };
        let (read, misfits) = (&mut self.read, self.misfits);
        pulse.check(*read)?;
        let on_row = |row: RowRef<'_>| match pulse.after_row(read, row, on_row(row), misfits) {
            Ok(flow) => flow.map_break(Ok),
            Err(error) => ControlFlow::Break(Err(error)),
        };
        let ended = match self.sight {
            Sight::Versions => self.table.visit_versions(&self.range, on_row),
            Sight::Present | Sight::AsOf(_) => self.table.visit(&self.range, on_row),
        };
        pulse.tell(*read);
        ended?.unwrap_or(Ok(()))
    }

    /// The rows in segments, of which the shard keeps what a reduction has made. Not for [`Sight::Versions`].
    #[must_use]
    pub fn segments(&self) -> SegmentScan<'a> {
        self.table.segments(&self.range)
    }

    /// As [`SegmentScan::find`]. The rows count as read.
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

    /// As [`SegmentScan::patch`]. All rows of the segment count as read.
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
        scan.keep(&patch.segment, &COUNTED, (), 0);
        self.pass(&patch.segment)?;
        Ok(Some(patch))
    }

    /// Passes over the next segment, for the number of its rows. Reads only what has changed since any scan by
    /// segments did.
    ///
    /// # Errors
    /// As [`Rows::patch_segment`].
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
        let mut pulse = Pulse { stop: &self.stop, meter: self.meter, told: &mut self.told };
        pulse.check(self.read).and_then(|()| pulse.beat(self.read))
    }

    /// Shows the rows of the next segment, as [`Rows::visit`] shows all.
    ///
    /// # Errors
    /// As [`Rows::visit`].
    pub fn read_segment(
        &mut self,
        scan: &mut SegmentScan<'_>,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<(), Misfit>,
    ) -> Result<Segment, ReduceError> {
        let mut pulse = Pulse { stop: &self.stop, meter: self.meter, told: &mut self.told };
        let (read, misfits) = (&mut self.read, self.misfits);
        pulse.check(*read)?;
        let ended = scan.read(|row| {
            let counted =
                pulse.after_row(read, row, on_row(row).map(ControlFlow::Continue), misfits);
            counted.map_or_else(ControlFlow::Break, |_| ControlFlow::Continue(()))
        });
        pulse.tell(*read);
        match ended? {
            ControlFlow::Continue(segment) => {
                scan.keep(&segment, &COUNTED, (), 0);
                Ok(segment)
            }
            ControlFlow::Break(error) => Err(error),
        }
    }

    /// The same, with rows as people read them.
    ///
    /// # Errors
    /// As [`Rows::visit`].
    pub fn visit_shown_while(
        &mut self,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        match self.form.clone() {
            None => self.visit_while(on_row),
            Some(form) => self.visit_while(|row| shown(form.as_ref(), row, &mut on_row)),
        }
    }

    /// The whole shard and the instant at which it is seen, for reductions that know their tables.
    #[must_use]
    pub fn shard(&self) -> (&'a dyn Reader, Timestamp) {
        self.table.state()
    }

    /// When to end early.
    #[must_use]
    pub const fn stop(&self) -> &Stop {
        &self.stop
    }

    /// What has been read so far.
    #[must_use]
    pub const fn read(&self) -> Read {
        self.read
    }

    /// What the meter has been told so far.
    #[must_use]
    pub const fn told(&self) -> Progress {
        self.told
    }
}

/// A segment, and what is kept of it.
type Found<T> = (Segment, Vec<Arc<T>>);

/// Looks up from the rows from time to time.
struct Pulse<'p> {
    stop: &'p Stop,
    meter: &'p Meter,
    told: &'p mut Progress,
}

impl Pulse<'_> {
    /// Counts a row, and says by what the reduction made of it whether the scan goes on.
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
