//! Reads single rows of a reduction, such as those that an index nominates. The rows of a typed table
//! stay packed.

use std::ops::ControlFlow;

use breccia_store::{RowRef, ScanRange};
use breccia_types::kv::Direction;
use breccia_types::reduce::KeyRange;
use breccia_types::table::TableRef;

use super::{Misfit, ReduceError, Rows, ScanMonitor, Sight};

impl Rows<'_> {
    /// The table that is read.
    #[must_use]
    pub const fn table(&self) -> TableRef {
        self.table.to_ref()
    }

    /// The approximate number of rows within [`keys`](Self::keys), or 0 if it is not known.
    #[must_use]
    pub fn estimated_rows(&self) -> u64 {
        self.table.estimated_rows(&self.range)
    }

    /// Like [`Rows::visit_while`], for one range within the original [`keys`](Self::keys).
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn visit_range(
        &mut self,
        keys: &KeyRange,
        on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        if let Some(key) = keys.only_key().filter(|_| self.sight == Sight::Present) {
            return self.visit_key(key, on_row).map(drop);
        }
        self.set_keys(keys);
        self.visit_stored_while(on_row)
    }

    /// Like [`Rows::visit_range`], for the current rows in descending order.
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn visit_range_backward(
        &mut self,
        keys: &KeyRange,
        mut on_row: impl FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<(), ReduceError> {
        let KeyRange { prefix, from, to } = keys.clone();
        let range =
            ScanRange { prefix, from, to, direction: Direction::Reverse, ..ScanRange::default() };
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        for found in self.table.rows(&range) {
            let found = found?;
            let row = RowRef { key: &found.key, value: &found.value, version: found.version };
            if monitor.after_row(&mut self.read, row, on_row(row), self.misfits)?.is_break() {
                break;
            }
        }
        monitor.check(self.read)
    }

    /// Calls `on_row` with the current row of a key, if there is one, and returns its decision. The
    /// key must lie within the original [`keys`](Self::keys).
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn visit_key(
        &mut self,
        key: &[u8],
        on_row: impl FnOnce(RowRef<'_>) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<ControlFlow<()>, ReduceError> {
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        let mut flow = ControlFlow::Continue(());
        if let Some(found) = self.table.get(key)? {
            let row = RowRef { key, value: &found.value, version: found.version };
            flow = monitor.after_row(&mut self.read, row, on_row(row), self.misfits)?;
        }
        monitor.check(self.read)?;
        Ok(flow)
    }

    /// Checks whether the reduction may continue, during work that reads no rows.
    ///
    /// # Errors
    /// [`ReduceError::Stopped`] or [`ReduceError::Late`].
    pub fn check_stop(&mut self) -> Result<(), ReduceError> {
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        monitor.check(self.read).and_then(|()| monitor.beat(self.read))
    }

    /// Runs `work`, and then removes the rows that it has read from the counts and the meter.
    pub fn without_counting<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let read = self.read;
        let told = self.told;
        let result = work(self);
        self.meter.take_back(self.told.since(told));
        self.read = read;
        self.told = told;
        result
    }
}
