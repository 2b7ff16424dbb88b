//! Turns the answer to a translated query into rows and warnings.

use std::collections::VecDeque;
use std::sync::Arc;

use breccia_postgres_dialect::Translation;
use breccia_postgres_values::{Error, Result, SqlState, Type, Value};
use breccia_types::reduce::Coverage;
use datafusion::arrow::array::RecordBatch;
use futures::TryStreamExt;

use super::{Event, arrays, error_of};
use crate::limits::RESULT_BATCH_BYTES;
use crate::query::{Answer, Report};

/// The output of a query that has not been delivered yet.
pub(crate) struct Results {
    types: Arc<[Type]>,
    /// The rest of the current batch.
    batch: Option<RecordBatch>,
    /// The source of further batches.
    answer: Option<Answer>,
    report: Report,
    warnings: VecDeque<Error>,
    /// The omissions for which there have been warnings.
    reported: Coverage,
}

impl Results {
    pub(crate) fn new(translation: &Translation, answer: Answer, report: Report) -> Self {
        Self {
            types: Arc::clone(&translation.types),
            batch: None,
            answer: Some(answer),
            report,
            warnings: VecDeque::new(),
            reported: Coverage::default(),
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Event>> {
        loop {
            if let Some(warning) = self.warnings.pop_front() {
                return Ok(Some(Event::Warning(warning)));
            }
            if let Some(batch) = self.batch.take().filter(|batch| batch.num_rows() > 0) {
                return Ok(Some(Event::Rows(self.rows(&batch)?)));
            }
            let Some(answer) = &mut self.answer else { return Ok(None) };
            if let Some(plan) = answer.plan.take() {
                return Ok(Some(Event::Plan(plan)));
            }
            let batch = answer.batches.try_next().await.map_err(error_of)?;
            let coverage = self.report.coverage();
            match batch {
                Some(batch) => self.batch = Some(batch),
                None => self.answer = None,
            }
            self.warn(coverage);
        }
    }

    /// Reports the first omission at once, because a client may never fetch the last row, and any
    /// further ones at the end.
    fn warn(&mut self, coverage: Coverage) {
        let is_complete = self.answer.is_none();
        let skipped = coverage.read.skipped.saturating_sub(self.reported.read.skipped);
        let is_first = self.reported.read.skipped == 0;
        if skipped > 0 && (is_first || is_complete) {
            let more = if is_first { "" } else { " more" };
            let rows = if skipped == 1 { "row that does" } else { "rows that do" };
            let message = format!("skipped {skipped}{more} {rows} not fit the table's columns");
            let hint = "To get an error that names such a row, run: reset breccia.skip_unfit_rows";
            let detail = "A value has another type than its column, or text is not valid UTF-8.";
            let warning = Error::new(SqlState::WARNING, message);
            self.warnings.push_back(warning.with_detail(detail).with_hint(hint));
            self.reported.read = coverage.read;
        }
        for missing in coverage.missing {
            if self.reported.missing.iter().all(|known| known.shard != missing.shard) {
                let message =
                    format!("the result omits shard {}: {}", missing.shard, missing.reason);
                self.warnings.push_back(Error::new(SqlState::WARNING, message));
                self.reported.missing.push(missing);
            }
        }
    }

    /// Converts the first rows of a batch, and keeps the rest.
    fn rows(&mut self, batch: &RecordBatch) -> Result<Vec<Vec<Value>>> {
        let types = &self.types;
        let mut rows = Vec::new();
        let mut bytes = 0;
        for at in 0..batch.num_rows() {
            if bytes >= RESULT_BATCH_BYTES {
                self.batch = Some(batch.slice(at, batch.num_rows() - at));
                break;
            }
            let mut row = Vec::with_capacity(types.len());
            arrays::read_row(batch.columns(), types, at, &mut row)?;
            bytes += size_of_val(&row) + row.iter().map(Value::size_bytes).sum::<usize>();
            rows.push(row);
        }
        Ok(rows)
    }
}
