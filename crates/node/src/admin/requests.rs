//! The slow requests, busy keys and traffic of all nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use breccia_activity::{BusyKey, Period, Span, Stages};
use breccia_types::{RequestError, Right};
use futures::future::BoxFuture;

use crate::handles::StatisticsHandle;
use crate::inspect::protocol::{InspectRequest, InspectResponse, ReplicaIndexes};
use crate::inspect::{Gathered, SlowEntry};
use crate::storage::space::Disk;

/// The number of busy keys that each node reports.
const BUSY_KEYS_MAX: usize = 200;

impl StatisticsHandle {
    /// Returns up to `limit` of the latest slow requests of all nodes, newest first. Tables that the
    /// caller may not see, and keys that it may not read, are removed from them.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `observe`.
    pub fn slow_requests(
        &self,
        limit: usize,
    ) -> BoxFuture<'_, Result<Gathered<SlowEntry>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let Gathered { items, missing } =
                self.node.wiring().collector().inspect_all(InspectRequest::Slow { limit }).await;
            let (mut entries, mut remote) = (Vec::new(), HashMap::<u64, Vec<Stages>>::new());
            for (member, response) in items {
                let InspectResponse::Slow { requests, forwarded } = response else { continue };
                let entry = |request| SlowEntry { node: member.http.clone(), request };
                entries.extend(requests.into_iter().map(entry));
                for (fingerprint, stages) in forwarded.into_iter().rev() {
                    remote.entry(fingerprint).or_default().push(stages);
                }
            }
            entries.sort_by_key(|it| Reverse(it.request.began_at_micros + it.request.micros));
            entries.truncate(limit);
            for SlowEntry { request, .. } in &mut entries {
                // Identical requests have the same fingerprint, and are matched newest first.
                if let Some(stages) = request.forward.and_then(|it| remote.get_mut(&it)?.pop()) {
                    request.stages = request.stages.with_remote(stages);
                }
                request.subject.take_if(|subject| !self.node.access().sees(&subject.table));
                if let Some(subject) = &mut request.subject {
                    subject.key.take_if(|key| !self.node.access().sees_key(&subject.table, key));
                }
            }
            Ok(Gathered { items: entries, missing })
        })
    }

    /// Returns up to `limit` keys with the most requests in this minute and the previous one,
    /// busiest first, among the keys that the caller may read. `table` names a table or a service.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `observe`.
    pub fn busy_keys(
        &self,
        table: Option<String>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Gathered<BusyKey>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let Gathered { items, missing } =
                self.node.wiring().collector().inspect_all(InspectRequest::Busy { table }).await;
            let mut sums = BTreeMap::<_, (u64, u64)>::new();
            for (_, response) in items {
                let InspectResponse::Busy(keys) = response else { continue };
                for BusyKey { table, key, reads, writes } in keys {
                    let sum = sums.entry((table, key)).or_default();
                    *sum = (sum.0 + reads, sum.1 + writes);
                }
            }
            let visible = sums
                .into_iter()
                .filter(|((table, key), _)| self.node.access().sees_key(table, key));
            let mut keys: Vec<_> = visible
                .map(|((table, key), (reads, writes))| BusyKey { table, key, reads, writes })
                .collect();
            keys.sort_by_key(|key| Reverse(key.reads + key.writes));
            keys.truncate(limit);
            Ok(Gathered { items: keys, missing })
        })
    }

    /// Returns the periods of a span in which all nodes, or the node with the id `node`, received
    /// requests for rows, oldest first.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `observe`.
    pub fn traffic(
        &self,
        span: Span,
        node: Option<String>,
    ) -> BoxFuture<'_, Result<Gathered<Period>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let mut members = self.node.members();
            members.retain(|it| node.as_ref().is_none_or(|id| *id == it.node.to_cluster_name()));
            let Gathered { items, missing } = self
                .node
                .wiring()
                .collector()
                .inspect_members(members, InspectRequest::Traffic { span })
                .await;
            let periods = items.into_iter().flat_map(|(_, response)| match response {
                InspectResponse::Traffic(periods) => periods,
                _ => Vec::new(),
            });
            Ok(Gathered { items: Period::combine(periods), missing })
        })
    }

    pub(crate) async fn serve_inspection(
        &self,
        request: InspectRequest,
    ) -> Result<InspectResponse, String> {
        let activity = self.node.activity();
        Ok(match request {
            InspectRequest::Slow { limit } => {
                let mut requests = activity.slow.requests();
                requests.truncate(limit);
                InspectResponse::Slow { requests, forwarded: activity.slow.forwarded() }
            }
            InspectRequest::Busy { table } => {
                let mut keys = activity.sampler.busy_keys();
                keys.retain(|key| table.as_ref().is_none_or(|table| *table == key.table));
                keys.sort_unstable_by_key(|key| Reverse(key.reads + key.writes));
                keys.truncate(BUSY_KEYS_MAX);
                InspectResponse::Busy(keys)
            }
            InspectRequest::Traffic { span } => {
                InspectResponse::Traffic(activity.sampler.traffic(span))
            }
            InspectRequest::TokenUses => {
                InspectResponse::TokenUses(self.node.inner.cluster.token_uses.list())
            }
            InspectRequest::Audit { limit } => {
                InspectResponse::Audit(self.node.access().audit_tail(limit).await?)
            }
            InspectRequest::Stats { shard, tables, is_exact } => InspectResponse::Stats(
                self.node.wiring().inspector().count_replica(shard, &tables, is_exact).await?,
            ),
            InspectRequest::Indexes { shard, indexes } => {
                let indexes =
                    self.node.wiring().inspector().measure_indexes(shard, indexes).await?;
                let obstacle = self.node.inner.index_builds.obstacle(shard);
                InspectResponse::Indexes(ReplicaIndexes { indexes, obstacle })
            }
            InspectRequest::Skew { shard, tables } => InspectResponse::Skew(
                self.node.wiring().inspector().measure_skew(shard, &tables).await?,
            ),
            InspectRequest::PausedPasses => {
                InspectResponse::PausedPasses(self.node.inner.passes.paused())
            }
            InspectRequest::DiskReserve => {
                let options = &self.node.inner.storage.options;
                let disk = Disk::new(options.data_dir.clone(), options.disk_reserve_bytes);
                let is_near = options.data_dir.is_some() && disk.spare_bytes().await? == 0;
                InspectResponse::DiskReserve { is_near }
            }
            InspectRequest::Compact { shard, table, prefix, after_micros } => {
                self.node
                    .wiring()
                    .inspector()
                    .compact_replica(shard, table, &prefix, after_micros)
                    .await?
            }
        })
    }
}
