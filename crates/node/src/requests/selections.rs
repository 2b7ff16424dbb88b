//! Sends the selections of a small SQL statement to the shards, with one message for each node.
//!
//! A message is routed like a read of its first shard. Its receiver omits any other shard that it
//! cannot serve, and the router then finds the leader of each such shard.

mod followers;
mod local;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_lookup::{Refusal, Reply, Request, SERVICE_ID, Selected, decode_reply};
use breccia_ring::slot_of;
use breccia_router::ShardRead;
use breccia_types::{NodeId, Partition, RequestError, ShardId, TableId};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

pub(super) use self::followers::FollowerReads;
use crate::base::context;
use crate::handles::ScansHandle;
use crate::transactions::unique::has_all_entries;

/// How long a node remembers that a table is not small.
const LARGE_FOR: Duration = Duration::from_secs(5);

/// A set of tables, each of which leaves it at a given time.
#[derive(Default)]
pub(super) struct RecentTables(Mutex<BTreeMap<TableId, Instant>>);

/// The state that a request needs of a shard for which it has a stamp.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The present state, or the one that the stamp names.
    Stamped,
    /// The present state.
    Present,
}

/// Where a message goes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    Leader(NodeId),
    /// The leader of this shard, which is not known.
    LeaderOf(ShardId),
    /// Sorts last, so that the other messages are on their way while this node reads.
    Here,
}

#[doc(hidden)]
impl ScansHandle {
    /// Runs a request on the nodes that serve its shards, and appends an error to `unavailable` for
    /// each shard that does not respond in time. No permission is checked.
    ///
    /// # Errors
    /// [`Refusal::Unsupported`] also stands for a split, and for any other failure.
    pub async fn select(
        &self,
        request: Request,
        moment: Moment,
        within: Option<Duration>,
        unavailable: &mut Vec<(ShardId, RequestError)>,
    ) -> Reply {
        let deadline = context::deadline();
        let deadline = within.map_or(deadline, |within| deadline.min(Instant::now() + within));
        let mut messages = self.divide(request);
        if self.may_use_followers(&messages, moment)
            && let Some(selected) = self.select_on_followers(&messages, deadline).await
        {
            return Ok(selected);
        }
        let mut all = Selected::default();
        while !messages.is_empty() {
            let mut calls = Vec::with_capacity(messages.len());
            for (destination, request) in &messages {
                calls.push(self.send(*destination, request, deadline));
            }
            let replies = join_all(calls).await;
            for ((destination, request), reply) in
                std::mem::take(&mut messages).into_iter().zip(replies)
            {
                let selected = match reply {
                    Ok(reply) => reply.inspect_err(|refusal| self.remember(*refusal))?,
                    Err(error) => {
                        let error = self.unavailability(&request, error)?;
                        unavailable.extend(request.shards.iter().map(|it| (it.0, error.clone())));
                        continue;
                    }
                };
                for &(shard, stamp) in &request.shards {
                    if selected.stamps.binary_search_by_key(&shard, |it| it.0).is_ok() {
                        continue;
                    }
                    if destination == Destination::LeaderOf(shard) {
                        return Err(Refusal::Unsupported);
                    }
                    let selections = Arc::clone(&request.selections);
                    let alone = Request { shards: vec![(shard, stamp)], selections };
                    messages.push((Destination::LeaderOf(shard), alone));
                }
                all.append(selected);
            }
        }
        Ok(all)
    }

    /// Returns the shard of a key that is about to be read, and counts the read toward its load.
    pub fn shard_of_read(&self, partition: Partition, key: &[u8]) -> ShardId {
        let slot = slot_of(partition, key);
        self.node.count_read(slot);
        self.node.shard_of(slot)
    }

    /// Whether every unique value of a table has its entry.
    pub fn has_unique_entries(&self, table: TableId) -> bool {
        has_all_entries(&self.node.inner.shared.view, table)
    }

    /// Returns `false` if a recent request has found too many rows in the whole table.
    pub fn may_be_small(&self, table: TableId) -> bool {
        !self.node.inner.requests.large_tables.contains(table)
    }

    fn remember(&self, refusal: Refusal) {
        if let Refusal::NotSmall(table) = refusal {
            self.node.inner.requests.large_tables.extend([table], LARGE_FOR);
        }
    }

    fn divide(&self, request: Request) -> Vec<(Destination, Request)> {
        let router = &self.node.inner.requests.router;
        let destination = |shard| {
            if router.serves(shard, self.node.consistency) {
                return Destination::Here;
            }
            router.leader(shard).map_or(Destination::LeaderOf(shard), Destination::Leader)
        };
        if let [(shard, _)] = *request.shards.as_slice() {
            return vec![(destination(shard), request)];
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (shard, stamp) in request.shards {
            groups.entry(destination(shard)).or_default().push((shard, stamp));
        }
        let part = |shards| Request { shards, selections: Arc::clone(&request.selections) };
        groups.into_iter().map(|(destination, shards)| (destination, part(shards))).collect()
    }

    async fn send(
        &self,
        destination: Destination,
        request: &Request,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        let requests = &self.node.inner.requests;
        let consistency = self.node.consistency;
        let shard = first_shard(request);
        if destination == Destination::Here {
            let reading = timeout_at(deadline, requests.local.select(None, request, consistency));
            let reply = reading.await.or(Err(RequestError::DeadlineExceeded))?;
            // After any failure, the router tries each shard.
            return Ok(reply.unwrap_or_else(|_| Ok(Selected::default())));
        }
        if destination == Destination::LeaderOf(shard) {
            self.node.check_in_service(shard)?;
        }
        let read = ShardRead { service: SERVICE_ID, request: request.encode(), consistency };
        let reply = requests.router.read(shard, read, deadline).await?;
        decode_reply(reply).map_err(RequestError::internal)
    }

    /// Returns the error for the client, unless the analytical engine can do better.
    fn unavailability(
        &self,
        request: &Request,
        error: RequestError,
    ) -> Result<RequestError, Refusal> {
        let shard = first_shard(request);
        match error {
            _ if self.node.placement().has_ended(shard) => Err(Refusal::Unsupported),
            RequestError::ShardUnavailable { .. } => Ok(self.node.access().reasons().of(error)),
            RequestError::DeadlineExceeded => {
                let reason = "it did not respond in time".to_owned();
                Ok(RequestError::ShardUnavailable { shard, reason })
            }
            _ => Err(Refusal::Unsupported),
        }
    }
}

impl RecentTables {
    fn contains(&self, table: TableId) -> bool {
        self.0.lock().get(&table).is_some_and(|until| *until > Instant::now())
    }

    fn extend(&self, tables: impl IntoIterator<Item = TableId>, duration: Duration) {
        let now = Instant::now();
        let mut recent = self.0.lock();
        recent.retain(|_, until| *until > now);
        recent.extend(tables.into_iter().map(|table| (table, now + duration)));
    }
}

fn first_shard(request: &Request) -> ShardId {
    request.shards.first().map(|(shard, _)| *shard).unwrap_or_default()
}
