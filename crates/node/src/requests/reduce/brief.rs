//! Runs a brief reduction on several shards per thread.
//!
//! Decoding the request and waking a thread cost about as much as reading a few rows of a shard.

use std::sync::Arc;

use breccia_router::{LocalError, LocalReduce, Work};
use breccia_shard::reduce::AnyReduce;
use breccia_types::reduce::{Meter, Part};
use breccia_types::{RequestError, ShardId};
use futures::future::{FutureExt, try_join_all};

use super::{CancelOnDrop, LocalReducer, internal};

/// Shards per thread while no other brief reduction runs. Small groups overlap their disk reads.
const GROUP_SHARDS_IDLE: usize = 2;
/// Shards per thread under load.
const GROUP_SHARDS_BUSY: usize = 8;

impl LocalReducer {
    /// See [`LocalReduce::reduce_together`].
    pub(super) async fn reduce_in_groups(
        self,
        reduction: Arc<dyn AnyReduce>,
        shards: Vec<ShardId>,
        work: Work,
    ) -> Result<Part, LocalError> {
        let is_idle = self.brief_threads.available_permits() == self.brief_threads_max;
        let size = if is_idle { GROUP_SHARDS_IDLE } else { GROUP_SHARDS_BUSY };
        // The caller's meter must not count any shard unless all of them succeed.
        let attempt = Work { meter: Arc::new(Meter::default()), ..work.clone() };
        let mut groups = Vec::new();
        for group in shards.chunks(size) {
            groups.push(self.reduce_group(Arc::clone(&reduction), group, &attempt).boxed());
        }
        let parts = try_join_all(groups).await?;
        let mut whole = Part::default();
        for part in parts {
            whole.read = whole.read.and(part.read);
            whole.partial = match (whole.partial.take(), part.partial) {
                (Some(left), Some(right)) => Some(self.combine(&work.order, left, right).await?),
                (left, right) => left.or(right),
            };
        }
        work.meter.add(attempt.meter.progress());
        Ok(whole)
    }

    async fn reduce_group(
        &self,
        reduction: Arc<dyn AnyReduce>,
        shards: &[ShardId],
        work: &Work,
    ) -> Result<Part, LocalError> {
        let mut barriers = Vec::with_capacity(shards.len());
        for shard in shards {
            barriers.push(self.local.readable(*shard, work.consistency));
        }
        let replicas = try_join_all(barriers).await?;
        let given_up = CancelOnDrop::default();
        let reader = self.shard_reader(work.clone(), &given_up)?;
        let thread = Arc::clone(&self.brief_threads).acquire_owned().await.map_err(internal)?;
        let reading = move || -> Result<Part, LocalError> {
            let _thread = thread;
            let mut whole = Part::default();
            for found in &replicas {
                let part = reader.read(reduction.as_ref(), found, None)?;
                whole.read = whole.read.and(part.read);
                whole.partial = match (whole.partial.take(), part.partial) {
                    (Some(left), Some(right)) => {
                        Some(reduction.combine_bytes(left, right).map_err(RequestError::from)?)
                    }
                    (left, right) => left.or(right),
                };
            }
            Ok(whole)
        };
        tokio::task::spawn_blocking(reading).await.map_err(internal)?
    }
}
