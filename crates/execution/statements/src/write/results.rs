//! Reads stored rows, and computes formulas over them, such as the result of `returning`.

use std::sync::Arc;

use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::write::{Formula, Outcome, Written};
use breccia_postgres_values::{Error, Result, SqlState, Value, meter};
use breccia_schema::{PackedRow, error_of};
use breccia_shard::typed::RowCodec;
use breccia_types::Table;
use breccia_types::edit::{Changed, Edited};
use breccia_types::kv::Row;
use bytes::Bytes;
use futures::TryStreamExt;

use super::Execution;
use crate::queries::row_bytes;

/// The memory of the values that one statement returns.
pub const RESULT_BYTES_MAX: usize = 96 << 20;
/// The size of the reported rows that are decoded before other tasks get the thread.
const YIELD_BYTES: usize = 64 << 10;

/// Decodes the rows of one table. A row of an untyped table has only its key.
#[derive(Clone)]
pub(crate) struct RowDecoder(Option<RowCodec>);

impl RowDecoder {
    pub(crate) fn new(table: &UserTable) -> Self {
        Self(table.schema.clone().map(|schema| RowCodec::named(&table.name, schema)))
    }

    pub(super) fn into_codec(self) -> Option<RowCodec> {
        self.0
    }

    /// Returns the values of the schema's columns, followed by the key.
    pub(super) fn row(&mut self, key: &[u8], value: &[u8]) -> Result<Vec<Value>> {
        let mut row = match &mut self.0 {
            Some(codec) => codec.decode(key, value).map_err(|violation| error_of(&violation))?,
            None => Vec::new(),
        };
        row.push(Value::from(&*String::from_utf8_lossy(key)));
        meter::retain(row_bytes(&row))?;
        Ok(row)
    }

    /// Returns a stored form of the row for which a query has shown this `_value`.
    pub(crate) fn stored_form(&mut self, shown: Bytes) -> Bytes {
        let packed = self.0.as_mut().map(|codec| codec.pack_sent(&shown));
        // A row that does not fit its table is shown as it is stored.
        packed.filter(|it| it != PackedRow::INVALID).unwrap_or(shown)
    }

    /// Whether a row has the value that [`RowDecoder::stored_form`] has returned.
    pub(crate) fn has_value(&mut self, table: &Table, row: &Row, value: &[u8]) -> bool {
        if row.value == value {
            return true;
        }
        let Some(codec) = &mut self.0 else {
            let presented = table.options.kind.presented(&row.value).unwrap_or_default();
            return presented.is_some_and(|json| json.to_string().as_bytes() == value);
        };
        let rewritten = codec.rewrite(&row.key, &row.value).unwrap_or_default();
        codec.is_same(rewritten.as_deref().unwrap_or(&row.value), value)
    }
}

impl Execution<'_> {
    pub(super) fn decoder(&self) -> RowDecoder {
        self.prepared.decoder.get_or_init(|| RowDecoder::new(&self.write.table)).clone()
    }

    /// Under a request id, the rows that have committed may be those of an earlier call.
    pub(super) fn needs_reported_rows(&self) -> bool {
        let write = self.write;
        write.returning.is_some()
            && (write.is_reported() || (self.request.id.is_some() && write.is_repeatable()))
    }

    /// Builds the result of a commit. `computed` is `None` if an earlier call has made the commit.
    pub(super) async fn outcome(
        &self,
        edited: Edited,
        computed: Option<Vec<Vec<Value>>>,
    ) -> Result<Outcome> {
        let summarized = edited.summarized_count();
        let count = summarized.unwrap_or(edited.changed.len() as u64);
        let result = match summarized {
            None => self.result(edited.changed, computed).await,
            Some(1..) if self.write.returning.is_some() => {
                Err(Error::unsupported("repeating the result of a large statement"))
            }
            Some(_) => Ok(Outcome::Done(Written { count, rows: Vec::new() })),
        };
        // Any other SQLSTATE would say that nothing has changed.
        result.map_err(|error| {
            let tag = self.write.tag(count);
            let message = format!("{tag} has committed, but its rows cannot be returned: {error}");
            Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message)
        })
    }

    pub(super) async fn result(
        &self,
        changed: Vec<Changed>,
        computed: Option<Vec<Vec<Value>>>,
    ) -> Result<Outcome> {
        let count = changed.len() as u64;
        let rows = match &self.write.returning {
            Some(formula) if self.write.is_reported() => {
                self.copy_reported(formula, &changed).await
            }
            Some(formula) if self.needs_reported_rows() => {
                let formula = Arc::clone(formula);
                let mut decoder = self.decoder();
                self.compute(move |parameters, scope| {
                    let mut rows = Vec::with_capacity(changed.len());
                    for Changed { key, row, .. } in &changed {
                        rows.extend(formula.apply(&decoder.row(key, row)?, parameters, scope)?);
                    }
                    Ok(rows)
                })
                .await
            }
            Some(_) if count > 0 => {
                computed.filter(|it| it.len() == changed.len()).ok_or_else(|| {
                    Error::unsupported("repeating a result that reads more than the written rows")
                })
            }
            _ => Ok(Vec::new()),
        }?;
        Ok(Outcome::Done(Written { count, rows }))
    }

    /// Needs no worker, which could be unavailable or canceled after the commit.
    async fn copy_reported(
        &self,
        formula: &Formula,
        changed: &[Changed],
    ) -> Result<Vec<Vec<Value>>> {
        let mut decoder = self.decoder();
        let mut rows = Vec::with_capacity(changed.len());
        let mut bytes = 0;
        for report in changed {
            let row = decoder.row(&report.key, &report.row)?;
            rows.extend(formula.apply(&row, &[], &self.request.host.scope())?);
            bytes += report.bytes();
            if bytes > YIELD_BYTES {
                bytes = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(rows)
    }

    /// Computes a formula for each input, and gives `None` where its filter does not hold.
    pub(super) async fn apply(
        &self,
        formula: &Arc<Formula>,
        inputs: Vec<Vec<Value>>,
    ) -> Result<Vec<Option<Vec<Value>>>> {
        let formula = Arc::clone(formula);
        if inputs.is_empty() {
            return Ok(Vec::new());
        }
        if !formula.has_subqueries() {
            let applying = self.compute(move |parameters, scope| {
                inputs.iter().map(|input| formula.apply(input, parameters, scope)).collect()
            });
            return applying.await;
        }
        let mut results = vec![None; inputs.len()];
        let query = self.compute(move |_, _| formula.query(&inputs).map(Arc::new)).await?;
        let mut batches = self.rows(&query).await?;
        let mut bytes = 0;
        while let Some(rows) = batches.try_next().await? {
            for mut row in rows {
                bytes += row_bytes(&row);
                let position = usize::try_from(row.pop().unwrap_or_default().int()?).ok();
                let result = position.and_then(|position| results.get_mut(position));
                *result.ok_or_else(|| Error::internal("a result has no input"))? = Some(row);
            }
            check_result(bytes)?;
        }
        Ok(results)
    }
}

pub(crate) fn check_result(bytes: usize) -> Result<()> {
    if bytes <= RESULT_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("the values of a write or a locking query may use {} MiB", RESULT_BYTES_MAX >> 20);
    Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
        .with_hint("Return fewer columns, or change fewer rows."))
}
