//! Turns the answer to a translated query into rows and warnings.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use breccia_postgres_dialect::Translation;
use breccia_postgres_dialect::translate::Projection;
use breccia_postgres_values::cast::apply_modifier;
use breccia_postgres_values::{Error, Result, SqlState, Type, Value};
use breccia_types::reduce::Coverage;
use datafusion::arrow::array::RecordBatch;
use futures::TryStreamExt;

use super::{Event, Mode, arrays, documents, error_of};
use crate::limits::{FUNCTION_BYTES_MAX, RESULT_BATCH_BYTES};
use crate::overlay::Overlay;
use crate::query::Answer;
use crate::short::ShortAnswer;

/// How long the outputs of a lookup are computed before other tasks get the thread.
const COMPUTING_TIME_MAX: Duration = Duration::from_millis(2);

/// The output of a query that has not been delivered yet.
pub(crate) struct Results {
    translation: Translation,
    mode: Mode,
    /// The rest of the current batch.
    batch: Option<RecordBatch>,
    /// The source of further batches.
    answer: Option<Answer>,
    warnings: VecDeque<Error>,
    /// The omissions for which there have been warnings.
    reported: Coverage,
    must_yield: bool,
    /// The transaction that must guard the locked rows.
    locker: Option<Overlay>,
}

impl Results {
    pub(crate) fn short(translation: Translation, answer: ShortAnswer) -> Result<Self> {
        let mut results = Self::empty(translation, Mode::Rows);
        results.accept(answer.batch)?;
        results.warn(answer.coverage);
        Ok(results)
    }

    pub(crate) fn streamed(translation: Translation, mode: Mode, answer: Answer) -> Self {
        Self { answer: Some(answer), ..Self::empty(translation, mode) }
    }

    pub(crate) fn locked_by(self, locker: Option<Overlay>) -> Self {
        Self { locker, ..self }
    }

    fn empty(translation: Translation, mode: Mode) -> Self {
        let warnings = VecDeque::new();
        Self {
            translation,
            mode,
            batch: None,
            answer: None,
            warnings,
            reported: Coverage::default(),
            must_yield: false,
            locker: None,
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Event>> {
        if std::mem::take(&mut self.must_yield) {
            tokio::task::yield_now().await;
        }
        loop {
            if let Some(warning) = self.warnings.pop_front() {
                return Ok(Some(Event::Warning(warning)));
            }
            if let Some(batch) = self.batch.take().filter(|batch| batch.num_rows() > 0) {
                let rows = if self.mode == Mode::Rows { self.rows(&batch)? } else { plan(&batch)? };
                return Ok(Some(Event::Rows(rows)));
            }
            let Some(answer) = &mut self.answer else { return Ok(None) };
            let batch = answer.batches.try_next().await.map_err(error_of)?;
            let coverage = answer.report.coverage();
            match batch {
                Some(batch) => self.accept(batch)?,
                None => self.answer = None,
            }
            self.warn(coverage);
        }
    }

    fn accept(&mut self, batch: RecordBatch) -> Result<()> {
        let Translation { tables, types, .. } = &self.translation;
        let is_typed = tables.iter().all(|table| table.schema.is_some());
        let batch = if is_typed { Ok(batch) } else { documents::recover_all(batch, types) };
        self.batch = Some(batch.map_err(Error::internal)?);
        Ok(())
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
        let Translation { types, modifiers, projection, locked_tables, .. } = &self.translation;
        let began = projection.as_ref().map(|_| Instant::now());
        let mut rows = Vec::new();
        let mut bytes = 0;
        for at in 0..batch.num_rows() {
            if bytes >= RESULT_BATCH_BYTES || self.must_yield {
                self.batch = Some(batch.slice(at, batch.num_rows() - at));
                break;
            }
            let mut row = Vec::with_capacity(types.len());
            arrays::read_row(batch.columns(), types, at, &mut row)?;
            for ((value, ty), modifier) in row.iter_mut().zip(types.iter()).zip(modifiers.iter()) {
                if let Some(modifier) = modifier {
                    *value = apply_modifier(std::mem::take(value), *ty, *modifier, false)?;
                }
            }
            if !locked_tables.is_empty() {
                let locked = row.split_off(row.len().saturating_sub(2 * locked_tables.len()));
                if let Some(overlay) = &self.locker {
                    overlay.lock(locked_tables, &locked)?;
                }
            }
            if let Some(projection) = projection {
                row = project(projection, &row)?;
            }
            bytes += size_of_val(&row) + row.iter().map(Value::size_bytes).sum::<usize>();
            rows.push(row);
            self.must_yield = began.is_some_and(|began| began.elapsed() > COMPUTING_TIME_MAX);
        }
        Ok(rows)
    }
}

fn project(projection: &Projection, inputs: &[Value]) -> Result<Vec<Value>> {
    let mut row = Vec::new();
    let mut bytes = 0;
    for output in projection.apply(inputs) {
        let output = output?;
        bytes += output.size_bytes();
        if bytes > FUNCTION_BYTES_MAX {
            let message = format!("a row exceeds the limit of {FUNCTION_BYTES_MAX} bytes");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        row.push(output);
    }
    Ok(row)
}

/// Lists each place where a part of the query runs, followed by the operators of that part.
fn plan(batch: &RecordBatch) -> Result<Vec<Vec<Value>>> {
    let mut lines = Vec::new();
    let mut part = Vec::new();
    for at in 0..batch.num_rows() {
        arrays::read_row(batch.columns(), &[Type::TEXT; 2], at, &mut part)?;
        for (text, indent) in part.iter().zip(["", "  "]) {
            lines.extend(
                text.text()?.lines().map(|line| vec![Value::from(format!("{indent}{line}"))]),
            );
        }
    }
    Ok(lines)
}
