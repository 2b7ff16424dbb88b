//! The statistics that accompany the result of a query.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::reduce::{Coverage, Meter, Progress};
use parking_lot::Mutex;

use crate::gather::StageReports;

/// Statistics on the data that the stages of a query have read and returned so far. Clones share
/// them.
#[derive(Clone, Default)]
pub struct Report {
    /// Those of the latest attempt.
    stages: Arc<Mutex<Arc<StageReports>>>,
    pub(super) meter: Arc<Meter>,
}

/// Statistics on the data that one stage has read and returned.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StageReport {
    /// The number of the stage, starting at 0.
    pub stage: usize,
    /// The table.
    pub table: String,
    /// The shards that the stage covers, and the rows and bytes that it read.
    pub coverage: Coverage,
    /// Rows that the shards returned.
    pub rows_gathered: usize,
    /// Bytes that the shards returned.
    pub bytes_gathered: usize,
    /// The time from the start of the query until the stage last returned data.
    pub took: Duration,
}

impl Report {
    pub(super) fn follow(&self, stages: &Arc<StageReports>) {
        *self.stages.lock() = Arc::clone(stages);
    }

    /// The work of all attempts, including that of stages which have not returned any data yet.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.meter.progress()
    }

    /// The stages that have returned data, in order.
    #[must_use]
    pub fn stages(&self) -> Vec<StageReport> {
        self.stages.lock().lock().values().cloned().collect()
    }

    /// All stages together: the shards and rows of a table that is read twice count twice.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        let mut all = Coverage::default();
        for StageReport { coverage, .. } in self.stages() {
            all.shards_asked += coverage.shards_asked;
            all.missing.extend(coverage.missing);
            all.read = all.read.and(coverage.read);
        }
        all
    }

    /// Bytes that all stages returned.
    #[must_use]
    pub fn bytes_gathered(&self) -> usize {
        self.stages().iter().map(|stage| stage.bytes_gathered).sum()
    }
}
