//! Carries the client's aliases of tables to the scans, because physical plans have no aliases.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::logical_expr::LogicalPlan;

use crate::relation::Relation;

/// Pairs of a generated alias and the client's. They are an extension of a session that explains.
#[derive(Debug)]
pub(crate) struct Aliases(pub(crate) Vec<(String, String)>);

impl Aliases {
    /// Gives each scan its alias.
    pub(crate) fn attach(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let visit = |mut node: LogicalPlan| {
            if let LogicalPlan::SubqueryAlias(named) = &mut node
                && let Some((_, alias)) = self.0.iter().find(|(own, _)| own == named.alias.table())
                && let LogicalPlan::TableScan(scan) = Arc::make_mut(&mut named.input)
                && let Some(relation) = source_as_provider(&scan.source)?.downcast_ref::<Relation>()
            {
                scan.source = provider_as_source(Arc::new(relation.with_alias(alias)));
                return Ok(Transformed::yes(node));
            }
            Ok(Transformed::no(node))
        };
        plan.transform_up_with_subqueries(visit).data()
    }
}
