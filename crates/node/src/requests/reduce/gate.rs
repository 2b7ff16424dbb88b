//! Serves the rounds of the [gate](crate::cut::gate) for the shards that this node leads.

use std::time::Duration;

use breccia_router::{LocalError, Work};
use breccia_types::ShardId;
use breccia_types::reduce::Part;
use futures::future::{BoxFuture, FutureExt, try_join_all};
use tokio::time::Instant;

use super::{LocalReducer, internal};
use crate::cut::gate::wire::{GateRequest, ShardMark};
use crate::storage::local::LocalShard;
use crate::storage::waits::GateError;

impl LocalReducer {
    pub(super) fn serve_gate(
        &self,
        shards: &[ShardId],
        work: &Work,
    ) -> BoxFuture<'static, Result<Part, LocalError>> {
        self.clone().gate_round(shards.to_vec(), work.clone()).boxed()
    }

    async fn gate_round(self, shards: Vec<ShardId>, work: Work) -> Result<Part, LocalError> {
        let request = GateRequest::decode(work.order.request.clone()).map_err(internal)?;
        let mut barriers = Vec::with_capacity(shards.len());
        for shard in shards {
            barriers.push(self.local.readable(shard, work.consistency));
        }
        let leaders = try_join_all(barriers).await?;
        let marks = match request {
            GateRequest::Probe => Vec::new(),
            GateRequest::Close { token, lease } => {
                let mut closing = Vec::with_capacity(leaders.len());
                for leader in &leaders {
                    closing.push(self.close(leader, token, lease, work.deadline));
                }
                try_join_all(closing).await?
            }
            GateRequest::Open { token } => {
                leaders.iter().for_each(|leader| leader.open_gate(token));
                Vec::new()
            }
        };
        Ok(Part { partial: Some(ShardMark::encode_all(&marks)), ..Part::default() })
    }

    /// Closes the gate of a shard, and returns the mark of a state without open decisions.
    async fn close(
        &self,
        leader: &LocalShard,
        token: u64,
        lease: Duration,
        deadline: Instant,
    ) -> Result<ShardMark, LocalError> {
        let shard = leader.id();
        match leader.close_gate(token, lease).await {
            Ok(()) => {}
            Err(GateError::Busy) => return Ok(ShardMark { shard, mark: None }),
            Err(GateError::NotLeader) => return Err(LocalError::NotLeader { leader: None }),
        }
        if let Some(resolver) = self.resolver.get()
            && let Err(error) = resolver.settle_now(shard, deadline).await
        {
            tracing::debug!(%shard, %error, "cannot finish the open decisions");
        }
        let table = leader.data.locks().read();
        let mark = (table.open_decisions().len() == 0).then(|| table.mark());
        Ok(ShardMark { shard, mark })
    }
}
