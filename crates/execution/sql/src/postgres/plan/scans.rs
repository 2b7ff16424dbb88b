//! Describes a stage as one step: a scan, with everything that the shards do to its rows.

use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::Arc;

use breccia_postgres_dialect::explain::{Actual, Node, Target, conjunction};
use breccia_postgres_values::quote_identifier;
use breccia_types::Index;
use breccia_types::reduce::KeyRange;
use datafusion::common::Result;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use futures::future::join_all;

use super::{Describer, Step};
use crate::cut::StagePlan;
use crate::error::SqlError;
use crate::estimate::estimate;
use crate::gather::Gather;
use crate::leaf::Leaf;
use crate::postgres::Mode;
use crate::query::Planned;
use crate::ranges::KeySet;
use crate::stage::Stage;
use crate::view::View;

/// Samples the stages, as a join would. Fails if the client may not read one of them.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(super) async fn estimates(planned: &Planned) -> Result<BTreeMap<usize, u64>, SqlError> {
    let failed = |error| SqlError::of_running(&error, &planned.job.account);
    let mut samples = Vec::new();
    for stage in &planned.stages {
        planned.gatherer.shard_count(stage).map_err(failed)?;
        let gather = Gather { stage: stage.clone(), gatherer: Arc::clone(&planned.gatherer) };
        let leaf = Leaf::of(gather, stage.plan().map_err(failed)?.plan.schema(), 1);
        samples.push(async move {
            let rows = estimate(&leaf, &planned.job.context).await.ok()?.rows;
            Some((stage.number(), rows.round() as u64))
        });
    }
    Ok(join_all(samples).await.into_iter().flatten().collect())
}

impl Describer<'_> {
    pub(super) fn scan(&mut self, Gather { stage, gatherer }: &Gather) -> Result<Step> {
        let plan = stage.plan()?;
        let target = Target::table(&plan.scan.table.name, plan.scan.alias.as_deref());
        let mut qualifier = String::new();
        if self.is_qualified {
            qualifier = format!("{}.", quote_identifier(target.visible_name()));
        }
        let names = plan.scan.sources.iter().map(|source| quote_identifier(source.name()));
        let labels = names.map(|name| format!("{qualifier}{name}")).collect();
        let mut node = Node { target: Some(target), ..self.access(stage, plan) };
        let labels = self.work_on_shards(plan, labels, &mut node)?;
        if let Some(Err(reason)) = stage.index_choice()
            && node.index.is_none()
            && node.details.iter().any(|(name, _)| *name == "Filter")
        {
            node.add_text("No Index", reason.to_string().replace(Index::IMPLIED_PREFIX, ""));
        }
        if self.mode == Mode::Explain {
            node.estimated_rows = self.estimates.get(&stage.number()).copied();
            node.shards = Some(gatherer.shard_count(stage)?);
            return Ok(Step { node, labels });
        }
        let report = gatherer.reports.lock().get(&stage.number()).cloned();
        let loops = report.is_some().into();
        let report = report.unwrap_or_default();
        let rows_read = Some(report.coverage.read.rows);
        node.actual = Some(Actual { rows: report.rows_gathered as u64, loops, rows_read });
        node.shards = Some(report.coverage.shards_asked);
        let accesses = gatherer.accesses.lock().get(&stage.number()).map(ToString::to_string);
        node.add_text("Index Use", accesses);
        Ok(Step { node, labels })
    }

    /// Creates a scan that shows how the shards find their rows.
    fn access(&self, stage: &Stage, StagePlan { scan, keys, key_limit, .. }: &StagePlan) -> Node {
        let mut node = Node::new("Seq Scan", Vec::new());
        let has_keys = **keys != KeySet::of(&KeyRange::default())
            && (scan.has_plain_keys() || scan.keys.only_key().is_some());
        if has_keys || key_limit.is_some() {
            let table = self.tables.iter().find(|table| table.id == scan.table.id.get());
            node.index = table.map(|table| table.primary_key_name());
        }
        node.add_number("Key Ranges", has_keys.then(|| keys.ranges().len()));
        node.add_text("Keys", (has_keys && scan.typed.is_none()).then(|| keys.to_string()));
        if let Some(Ok(choice)) = stage.index_choice() {
            node.index = Some(choice.name().replace(Index::IMPLIED_PREFIX, ""));
            node.add_text("Index Search", choice.to_string().replace(Index::IMPLIED_PREFIX, ""));
        }
        if node.index.is_some() {
            node.kind = "Index Scan";
        }
        let view = match scan.view {
            View::Present => None,
            View::States => Some("states"),
            View::AsOf(_) => Some("as_of"),
            View::Versions => Some("versions"),
            View::Members(_) => Some("members"),
        };
        node.add_text("View", view.map(str::to_owned));
        node
    }

    /// Adds the operators of a stage to its scan, and returns the labels of the stage's columns.
    fn work_on_shards(
        &mut self,
        stage: &StagePlan,
        mut labels: Vec<String>,
        node: &mut Node,
    ) -> Result<Vec<String>> {
        let operators = Vec::from_iter(successors(Some(&stage.plan), |it| it.children().pop()));
        let mut conditions = Vec::new();
        let mut work = Vec::new();
        for operator in operators.into_iter().rev() {
            if let Some(filter) = operator.downcast_ref::<FilterExec>() {
                conditions.push(self.label(filter.predicate(), &labels));
            } else if let Some(sort) = operator.downcast_ref::<SortExec>() {
                work.push(format!("sort by {}", self.sort_keys(sort.expr(), &labels).join(", ")));
            } else if operator.is::<AggregateExec>() {
                work.push("partial aggregate".to_owned());
            }
            labels = self.outputs(operator, &labels)?;
        }
        if !conditions.is_empty() {
            work.insert(0, "filter".to_owned());
        }
        work.extend(stage.plan.fetch().or(stage.scan.limit).map(|rows| format!("limit {rows}")));
        node.add_text("Filter", conjunction(conditions));
        node.add_list("On Shards", work);
        Ok(labels)
    }
}
