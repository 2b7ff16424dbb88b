//! The leaf operators of plans.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties,
    ReplaceChildrenOptions, SendableRecordBatchStream,
};

/// Where the rows of a leaf come from.
pub(crate) trait Origin: fmt::Debug + fmt::Display + Send + Sync + 'static {
    /// The operator's name in plans.
    const NAME: &'static str;

    /// The rows of a partition, which must exist.
    fn rows(
        &self,
        schema: &SchemaRef,
        partition: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream>;
}

/// A leaf of which DataFusion knows nothing but its columns, and perhaps its order.
#[derive(Debug)]
pub(crate) struct Leaf<O> {
    pub(crate) origin: O,
    schema: SchemaRef,
    properties: Arc<PlanProperties>,
}

impl<O: Origin> Leaf<O> {
    pub(crate) fn of(origin: O, schema: SchemaRef, partitions: usize) -> Arc<dyn ExecutionPlan> {
        Self::sorted(origin, schema, partitions, None)
    }

    /// A leaf whose partitions are known to have this order.
    pub(crate) fn sorted(
        origin: O,
        schema: SchemaRef,
        partitions: usize,
        order: Option<&LexOrdering>,
    ) -> Arc<dyn ExecutionPlan> {
        Self::knowing(
            origin,
            EquivalenceProperties::new_with_orderings(schema, order.cloned()),
            partitions,
        )
    }

    /// A leaf that returns the rows of `plan`. The operators above may rely on the columns that are
    /// constant or equal there.
    pub(crate) fn replacing(
        origin: O,
        plan: &dyn ExecutionPlan,
        partitions: usize,
    ) -> Arc<dyn ExecutionPlan> {
        let mut known = plan.properties().eq_properties.clone();
        known.clear_orderings();
        Self::knowing(origin, known, partitions)
    }

    fn knowing(
        origin: O,
        known: EquivalenceProperties,
        partitions: usize,
    ) -> Arc<dyn ExecutionPlan> {
        let schema = Arc::clone(known.schema());
        let properties = Arc::new(PlanProperties::new(
            known,
            Partitioning::UnknownPartitioning(partitions),
            EmissionType::Incremental,
            Boundedness::Bounded,
        ));
        Arc::new(Self { origin, schema, properties })
    }
}

impl<O: Origin> DisplayAs for Leaf<O> {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", O::NAME, self.origin)
    }
}

impl<O: Origin> ExecutionPlan for Leaf<O> {
    fn name(&self) -> &'static str {
        O::NAME
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn with_new_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        self.origin.rows(&self.schema, partition, &context)
    }
}
