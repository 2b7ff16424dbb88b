//! Runs joins within the memory of their query.
//!
//! A join may repeat a wide row thousands of times, and takes its batch size when it starts. It is
//! therefore started late: after its build side and the first batch of its probe side have been
//! read and measured. If wider rows follow on the probe side, the memory that they can take is
//! reserved before the join sees them.

mod adaptive;
mod build;
mod pending;

use std::sync::Arc;

use datafusion::common::{Result, internal_err};
use datafusion::error::DataFusionError;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::AcrossPartitions;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::stream::{EmptyRecordBatchStream, RecordBatchStreamAdapter};
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties, SendableRecordBatchStream,
};
use futures::future::FutureExt;
use futures::stream::{self, TryStreamExt};
use tokio::sync::OnceCell;

use super::{Intake, merged};
use adaptive::Adaptive;
use build::{Bounded, Build, noting};

/// One run of a join, shared by its partitions.
#[derive(Debug)]
pub(super) struct Join {
    plan: Arc<dyn ExecutionPlan>,
    /// `None` if the join must run as it was planned, partition by partition.
    adaptive: Option<Arc<Adaptive>>,
    build: OnceCell<Result<Arc<Build>, Arc<DataFusionError>>>,
}

impl Join {
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>) -> Option<Arc<Self>> {
        let is_join = plan.is::<HashJoinExec>()
            || plan.is::<NestedLoopJoinExec>()
            || plan.is::<CrossJoinExec>();
        is_join.then(|| {
            // The planner may have dropped a sort by a column that is constant in each partition.
            let constants = plan.equivalence_properties().constants();
            let may_merge_partitions = plan.output_partitioning().partition_count() == 1
                || constants
                    .iter()
                    .all(|it| it.across_partitions != AcrossPartitions::Heterogeneous);
            let adaptive = may_merge_partitions.then(|| Adaptive::new(plan));
            Arc::new(Self { plan: Arc::clone(plan), adaptive, build: OnceCell::new() })
        })
    }

    pub(super) fn metrics(&self) -> Option<MetricsSet> {
        self.adaptive.as_ref().map(|adaptive| adaptive.metrics())
    }

    pub(super) fn start(
        self: Arc<Self>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> SendableRecordBatchStream {
        let schema = self.plan.schema();
        let starting = match self.adaptive.clone() {
            Some(_) if partition > 0 => return Box::pin(EmptyRecordBatchStream::new(schema)),
            Some(adaptive) => adaptive.start(context).boxed(),
            None => async move { self.start_as_planned(partition, &context).await }.boxed(),
        };
        Box::pin(RecordBatchStreamAdapter::new(schema, stream::once(starting).try_flatten()))
    }

    async fn start_as_planned(
        &self,
        partition: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let [built, probed] = self.plan.children()[..] else {
            return internal_err!("a join must have two inputs");
        };
        let reading = async || self.read(built, context).await.map(Arc::new).map_err(Arc::new);
        let build =
            self.build.get_or_init(reading).await.clone().map_err(DataFusionError::Shared)?;
        let probe = probed.execute(partition, Arc::clone(context))?;
        let Bounded { inputs, batch_rows, has_emitted } = build.bound(probe, context).await?;
        let context = Intake::started(inputs).context(context, batch_rows);
        Ok(noting(self.plan.execute(partition, context)?, has_emitted))
    }

    async fn read(
        &self,
        side: &Arc<dyn ExecutionPlan>,
        context: &Arc<TaskContext>,
    ) -> Result<Build> {
        let pairs = self.plan.downcast_ref::<HashJoinExec>().map(HashJoinExec::on);
        let keys: Vec<_> = pairs.into_iter().flatten().map(|(key, _)| Arc::clone(key)).collect();
        let (build, _) = Build::read(&mut merged(side, context)?, &keys, false, context).await?;
        Ok(build)
    }
}
