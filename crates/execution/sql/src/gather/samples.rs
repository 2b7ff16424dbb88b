//! Asks a few shards for samples of a stage.

use std::sync::Arc;

use breccia_types::Partition;
use breccia_types::reduce::{Gaps, Misfits, Scope};
use datafusion::execution::TaskContext;
use futures::future::join_all;

use super::{Gather, Gatherer, Target};
use crate::estimate::{Sample, Sampling, Size};
use crate::limits::SAMPLE_WAIT_MAX;
use crate::pushdown::sieves_of;
use crate::stage::Stage;

/// More shards are sampled if the first has fewer rows than this.
const SAMPLED_ROWS_MIN: u64 = 1_000;
const SAMPLED_SHARDS_MAX: usize = 16;

impl Gatherer {
    /// Returns the samples of a few shards, and the number of shards that the stage reads. Returns
    /// `None` if the first shard fails or does not respond in time.
    pub(crate) async fn samples(
        self: &Arc<Self>,
        stage: &Stage,
        sampling: Sampling,
    ) -> Option<(Vec<Sample>, usize)> {
        let sampling = Arc::clone(self).sample(stage.clone().sampled(sampling));
        self.spawn(async move { Ok(sampling.await) }).await.ok()?
    }

    async fn sample(self: Arc<Self>, stage: Stage) -> Option<(Vec<Sample>, usize)> {
        let (targets, _) = self.targets(&stage).ok()?;
        let of_target = async |Target { keys, shard }| {
            let within = SAMPLE_WAIT_MAX.min(self.scope.within);
            let scope = Scope { keys, shard, within, gaps: Gaps::Allow, misfits: Misfits::Count };
            let (sample, _) = self.read(&stage, &scope, &Arc::default()).await.ok()?;
            serde_json::from_slice::<Sample>(&sample?).ok()
        };
        let (first, others) = targets.split_first()?;
        let mut samples = vec![of_target(first.clone()).await?];
        // The rows of a table with a shard key can all be in one shard.
        let is_even = stage.plan().ok()?.scan.table.options.partition == Partition::WholeKey;
        let mut wanted = SAMPLED_ROWS_MIN;
        for group in others.chunks(SAMPLED_SHARDS_MAX - 1) {
            if samples.iter().any(|sample| sample.counted >= wanted) {
                break;
            }
            let group: Vec<_> = group.iter().cloned().map(of_target).collect();
            samples.extend(join_all(group).await.into_iter().flatten());
            wanted = u64::from(!is_even);
        }
        Some((samples, targets.len()))
    }
}

impl Gather {
    /// Estimates how many rows pass the filters of the stage, including those that joins have added
    /// to the context.
    pub(crate) async fn size(&self, context: &TaskContext) -> Option<Size> {
        let plan = self.stage.plan().ok()?;
        if plan.gets_keys() {
            return Some(Size::of_keys(plan.keys.ranges().len()));
        }
        let sieves = sieves_of(context, self.stage.number());
        let key = (self.stage.number(), sieves.len());
        if let Some(known) = self.gatherer.samples.lock().get(&key) {
            return *known;
        }
        let stage = self.stage.clone().with_sieves(sieves);
        let samples = self.gatherer.samples(&stage, Sampling::Filters).await;
        let size = samples.map(|(samples, shards)| Size::of(&samples, shards));
        self.gatherer.samples.lock().insert(key, size);
        size
    }
}
