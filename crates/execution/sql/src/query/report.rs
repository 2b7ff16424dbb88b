//! The statistics and notes that accompany the result of a query.

use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_dialect::explain::Node;
use breccia_types::reduce::Coverage;

use crate::gather::StageReports;

/// Statistics on the data that the stages of a query have read and returned so far, and the notes
/// about the query.
#[derive(Clone)]
pub struct Report {
    pub(super) stages: Arc<parking_lot::Mutex<Arc<StageReports>>>,
    pub(super) notes: Vec<String>,
    pub(super) is_short: bool,
    /// The plan of a translated query that is explained.
    pub(crate) plan: Option<Box<Node>>,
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
    /// Advice about parts of the query that are valid but often mistaken. Each note is one line
    /// for people to read. The notes are complete before the first row.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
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
