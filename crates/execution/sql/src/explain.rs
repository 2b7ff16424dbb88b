//! `explain` and `explain analyze`, which show where each part of a query runs.

use std::future::ready;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::physical_plan::display::DisplayableExecutionPlan;
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::error::SqlError;
use crate::query::{Answer, Planned, Report, StageReport};
use crate::running::Workers;

/// The kind of `explain` statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Explain {
    /// Shows the plan.
    Plan,
    /// Runs the query, discards its result, and shows the plan with its measurements.
    Analyze,
}

/// Returns the plan as rows: where each part runs, and its operators.
pub(crate) async fn answer(
    planned: Planned,
    how: Explain,
    workers: &Workers,
) -> Result<Answer, SqlError> {
    let (rest, stages, report) =
        (Arc::clone(&planned.job.plan), planned.stages.clone(), planned.report());
    let short_route = planned.short_route.clone();
    let gatherer = Arc::clone(&planned.gatherer);
    let rest = match how {
        Explain::Plan => DisplayableExecutionPlan::new(rest.as_ref()).indent(false).to_string(),
        Explain::Analyze => {
            let batches = planned.answer(workers)?.batches;
            let count = batches.try_fold(0, |sum, batch| ready(Ok(sum + batch.num_rows()))).await?;
            let plan = DisplayableExecutionPlan::with_metrics(rest.as_ref());
            format!("{}the result has {count} rows", plan.indent(false))
        }
    };
    let mut parts = vec![("this node".to_owned(), rest)];
    let reports = report.stages();
    for stage in stages {
        let mut text = stage.to_string();
        if let Some(accesses) = gatherer.accesses.lock().get(&stage.number()) {
            text.push_str(&format!("{accesses}\n"));
        }
        if let Some(report) = reports.iter().find(|report| report.stage == stage.number()) {
            text.push_str(&took(report));
        }
        parts.push((format!("stage {}, at the shards", stage.number()), text));
    }
    let must_scan = gatherer.accesses.lock().values().any(|it| it.rule_out_short_path());
    let short_route = short_route.map(|route| match how {
        Explain::Plan => route,
        Explain::Analyze if must_scan => "abandoned, because a shard must scan".to_owned(),
        Explain::Analyze => format!("{route}, unless that exceeds a limit; not measured here"),
    });
    parts.extend(short_route.map(|route| ("short path".to_owned(), route)));
    rows(&parts, report)
}

fn took(report: &StageReport) -> String {
    let StageReport { coverage, rows_gathered, bytes_gathered, took, .. } = report;
    format!(
        "read {} rows, {} bytes in {} shards; {} rows, {} bytes returned; {:.1} ms",
        coverage.read.rows,
        coverage.read.bytes,
        coverage.shards_answered(),
        rows_gathered,
        bytes_gathered,
        took.as_secs_f64() * 1e3,
    )
}

fn rows(parts: &[(String, String)], report: Report) -> Result<Answer, SqlError> {
    let text = |name| Field::new(name, DataType::Utf8, false);
    let schema = Arc::new(Schema::new(vec![text("runs"), text("plan")]));
    let wheres = parts.iter().map(|(runs, _)| runs.as_str());
    let plans = parts.iter().map(|(_, plan)| plan.trim_end());
    let columns: Vec<Arc<dyn datafusion::arrow::array::Array>> = vec![
        Arc::new(StringArray::from_iter_values(wheres)),
        Arc::new(StringArray::from_iter_values(plans)),
    ];
    let batch = RecordBatch::try_new(Arc::clone(&schema), columns);
    let batch = batch.map_err(|error| SqlError::Failed { reason: error.to_string() })?;
    Ok(Answer { schema, batches: stream::iter([Ok(batch)]).boxed(), report })
}
