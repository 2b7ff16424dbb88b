//! Runs a stage on the receiving node, over the rows that an open transaction supplies.

use std::fmt;
use std::sync::Arc;

use breccia_shard::reduce::Misfit;
use breccia_store::RowRef;
use breccia_types::kv::Row;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::{Result, exec_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::stream;

use super::Gatherer;
use crate::decode::Decoder;
use crate::guard::guarded;
use crate::leaf::{Leaf, Origin};
use crate::limits::{PAGE_BYTES_MIN, WIDE_BATCH_ROWS};
use crate::memory::{Account, Charge};
use crate::overlay::{Overlay, substitutes};
use crate::postgres::raised;
use crate::relation::Scan;
use crate::stage::Stage;

/// The rows that replace the hidden keys of a stage.
pub(crate) struct Substitutes {
    scan: Scan,
    rows: Vec<Row>,
    /// Covers the keys and the list. The values belong to the transaction.
    _charge: Charge,
}

impl Gatherer {
    /// Collects the substitutes of all stages and records their reads, before the query runs.
    pub(crate) async fn substitute(
        &self,
        overlay: &Overlay,
        stages: &[Stage],
        account: &Arc<Account>,
    ) -> Result<()> {
        for stage in stages {
            // This checks the permissions: a buffered row can reveal the stored one.
            self.targets(stage)?;
            let plan = stage.plan()?;
            let table = &plan.scan.table;
            let revision = plan.scan.typed.as_ref().map(|schema| schema.revision);
            if let Some(snapshot) = overlay.checked_snapshot_of(table, revision).map_err(raised)? {
                snapshot.record(table, &self.stored_ranges(plan)?);
            }
            let rows = substitutes(overlay, plan).map_err(raised)?;
            if stage.hidden().is_empty() {
                continue;
            }
            let bytes = stage.hidden().bytes() + size_of_val(rows.as_slice());
            let charge = account.reserve(bytes).await?;
            let substitutes = Substitutes { scan: plan.scan.clone(), rows, _charge: charge };
            self.substitutes.lock().insert(stage.number(), Arc::new(substitutes));
        }
        Ok(())
    }

    /// The result of a stage over its substitutes, if it has any.
    pub(super) fn substituted(
        &self,
        stage: &Stage,
        context: &Arc<TaskContext>,
    ) -> Result<Option<SendableRecordBatchStream>> {
        let Some(substitutes) = self.substitutes.lock().get(&stage.number()).cloned() else {
            return Ok(None);
        };
        let stage = stage.plan()?;
        let plan = stage.over(&Leaf::of(substitutes, stage.scanned(), 1), batch_rows(context))?;
        guarded(&plan)?.execute(0, Arc::clone(context)).map(Some)
    }
}

fn batch_rows(context: &TaskContext) -> usize {
    context.session_config().batch_size().min(WIDE_BATCH_ROWS)
}

impl Substitutes {
    /// Decodes the batch that starts at `next`, and advances that position.
    fn batch(&self, decoder: &mut Decoder, next: &mut usize) -> Result<Option<RecordBatch>> {
        while !decoder.is_full()
            && let Some(Row { key, value, version, .. }) = self.rows.get(*next)
        {
            *next += 1;
            if let Err(Misfit(reason)) = decoder.push(RowRef { key, value, version: *version }) {
                let key = String::from_utf8_lossy(key);
                return exec_err!("row {key:?} does not fit the table's columns: {reason}");
            }
        }
        decoder.finish()
    }
}

impl Origin for Arc<Substitutes> {
    const NAME: &'static str = "Substitutes";

    fn rows(
        &self,
        schema: &SchemaRef,
        _: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let limits = (batch_rows(context), PAGE_BYTES_MIN);
        let typed = self.scan.typed.clone();
        let mut decoder = Decoder::new(&self.scan, typed, None, Arc::clone(schema), limits);
        let this = Arc::clone(self);
        let mut next = 0;
        let batches = std::iter::from_fn(move || this.batch(&mut decoder, &mut next).transpose());
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(schema), stream::iter(batches))))
    }
}

impl fmt::Debug for Substitutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Substitutes({self})")
    }
}

impl fmt::Display for Substitutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rows={}", self.rows.len())
    }
}
