//! Serves the rounds of watches, on the leader of their key.

use std::sync::Arc;

use breccia_node::{Consistency, Lead};
use breccia_shard::Route;
use breccia_types::id::digest;
use breccia_types::{RequestError, Slot};
use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::round::{Outcome, Position, Round, Seen};
use crate::limits::{READ_TIME_MAX, WATCH_ROUND_MAX};
use crate::reads;
use crate::registry::{Place, Registry};
use crate::wire::{Answer, Call};

/// The watches of a shard that this node leads.
pub(crate) struct Watches {
    lead: Lead,
    registry: Arc<Registry>,
}

impl Route for Watches {
    const NAME: &'static str = "service-watches";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        let round = Round::decode(request).map_err(RequestError::internal)?;
        Ok(self.serve(round).await?.encode())
    }

    fn may_repeat(_: &[u8]) -> bool {
        true
    }
}

impl Watches {
    pub(crate) const fn new(lead: Lead, registry: Arc<Registry>) -> Self {
        Self { lead, registry }
    }

    async fn serve(&self, Round { call, mut seen }: Round) -> Result<Outcome, RequestError> {
        let known = self.registry.services.get(call.service.as_str());
        let placed = known.and_then(|known| known.place(&call.method, &call.request));
        let Some(Ok(Place::Read(partition))) = placed else {
            let Call { service, method, .. } = &call;
            let reason = format!("the leader has another version of the method {service}/{method}");
            return Err(RequestError::ShardUnavailable { shard: self.lead.shard(), reason });
        };
        let mut commits = self.registry.watchers.subscribe(partition.as_bytes());
        // The length varies, so that watches that were opened together do not read together.
        let end = Instant::now() + WATCH_ROUND_MAX.mul_f64(rand::random_range(0.5..=1.0));
        loop {
            // The count is taken before the read, so that no commit in between is missed.
            let position = self.position(*commits.borrow_and_update());
            let is_current = seen.is_some_and(|seen| seen.position == position);
            if is_current && matches!(timeout_at(end, commits.changed()).await, Ok(Ok(()))) {
                continue;
            }
            // Each round ends with a read, because rows also expire without a commit.
            let answer = self.read(partition.slot(), &call).await?;
            let now = Seen { digest: self.digest_of(&call, &answer), position };
            let has_changed = seen.is_none_or(|seen| seen.digest != now.digest);
            if has_changed || is_current || Instant::now() >= end {
                return Ok(Outcome { seen: now, answer: has_changed.then_some(answer) });
            }
            seen = Some(now);
        }
    }

    fn position(&self, count: u64) -> Position {
        Position { shard: self.lead.shard().get().into(), term: self.lead.term(), count }
    }

    /// Calls the read method, and returns its encoded answer.
    async fn read(&self, slot: Slot, call: &Call) -> Result<Bytes, RequestError> {
        let _turn = match self.registry.isolation.compartment((&call.service, &call.method)) {
            Some(compartment) => compartment.watch_reads.acquire().await.ok(),
            None => None,
        };
        let node = self.lead.node()?.reading(Consistency::Linearizable);
        let deadline = Instant::now() + READ_TIME_MAX;
        Box::pin(node.ask_until(slot, reads::SERVICE_ID, call.encode(), deadline)).await
    }

    /// The digest of an encoded answer, which does not depend on the order of map entries.
    fn digest_of(&self, call: &Call, answer: &Bytes) -> [u8; 16] {
        let sorted = self.registry.maps(&call.service).and_then(|maps| {
            let Ok(Answer::Reply(reply)) = Answer::decode(answer.clone()) else { return None };
            Some(Answer::Reply(maps.sorted_reply(&call.method, &reply)?).encode())
        });
        digest(sorted.as_ref().unwrap_or(answer))
    }
}
