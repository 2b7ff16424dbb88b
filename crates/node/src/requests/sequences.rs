//! Hands out the values of sequences on the leader of the meta shard, so that they ascend across
//! nodes. The leader reserves blocks in the log, and a later leader continues after them.

use std::collections::HashMap;
use std::sync::Arc;

use breccia_meta::rules::typed::identities;
use breccia_router::{Consistency, LocalError, LocalShards};
use breccia_types::{Command, ShardId};
use bytes::Bytes;
use parking_lot::Mutex;

use super::local::{LocalExecutor, malformed};
use crate::base::draws::{Block, CounterId, Draw, Run};
use crate::base::outcome::applied;
use crate::storage::local::LocalShard;

/// The counters above which the leader forgets those that are not in use, and skips their values.
const COUNTERS_MAX: usize = 65_536;

/// The blocks that this node has reserved as the leader.
#[derive(Default)]
pub(crate) struct Sequences(Mutex<Term>);

#[derive(Default)]
struct Term {
    number: u64,
    blocks: HashMap<CounterId, Arc<tokio::sync::Mutex<Block>>>,
}

impl Sequences {
    fn block(&self, term: u64, id: CounterId) -> Arc<tokio::sync::Mutex<Block>> {
        let mut own = self.0.lock();
        if own.number < term {
            *own = Term { number: term, blocks: HashMap::new() };
        } else if own.blocks.len() > COUNTERS_MAX {
            own.blocks.retain(|_, block| Arc::strong_count(block) > 1);
        }
        Arc::clone(own.blocks.entry(id).or_default())
    }
}

impl LocalExecutor {
    pub(super) async fn serve_draw(&self, request: Bytes) -> Result<Bytes, LocalError> {
        let draw: Draw = serde_json::from_slice(&request).map_err(malformed)?;
        let shard = self.readable(ShardId::META, Consistency::Linearizable).await?;
        let term = shard.group.leads_in().ok_or(LocalError::NotLeader { leader: None })?;
        let block = self.sequences.block(term, draw.id);
        let mut block = block.lock().await;
        let run = if block.serves(&draw) && (block.unused.count > 0 || draw.count == 0) {
            Some(block.unused.take(draw.count, draw.identity.steps.increment))
        } else if draw.count == 0 {
            Some(stored_position(shard, draw).await?)
        } else {
            let payload = breccia_meta::encode_write(&block.reservation(&draw));
            let command = Command { service: breccia_meta::SERVICE_ID, request_id: None, payload };
            // A reservation whose outcome is unknown only skips values.
            let retry = |error: LocalError| LocalError::NotNow { reason: format!("{error:?}") };
            let outcomes = self.write(ShardId::META, vec![command])?.await.map_err(retry)?;
            let reply = applied(ShardId::META, outcomes.into_iter().next())?;
            let reply = breccia_meta::decode_reply(&reply).map_err(malformed)?;
            let is_filled = block.refill(&draw, &reply);
            is_filled.then(|| block.unused.take(draw.count, draw.identity.steps.increment))
        };
        serde_json::to_vec(&run).map(Bytes::from).map_err(malformed)
    }
}

async fn stored_position(shard: LocalShard, draw: Draw) -> Result<Run, LocalError> {
    let reading = move || identities::read(shard.data.engine().snapshot().as_ref(), draw.id.family);
    let counters = tokio::task::spawn_blocking(reading).await.map_err(malformed)?;
    let own = counters.map_err(malformed)?.into_iter().find(|it| it.column == draw.id.column);
    Ok(Run { after: own.map_or(draw.identity.before_start(), |it| it.last), count: 0 })
}
