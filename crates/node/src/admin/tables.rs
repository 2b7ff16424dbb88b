//! Coordinates the statistics and the compaction of tables across their shards.

use std::cmp::Reverse;
use std::sync::Arc;

use breccia_store::RangeStats;
use breccia_types::table::PREVIOUS_SUFFIX;
use breccia_types::{RequestError, Right, ShardId, Table};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt};

use crate::base::context;
use crate::handles::StatisticsHandle;
use crate::inspect::protocol::{InspectRequest, InspectResponse};
use crate::inspect::{CompactedReplica, Gathered, Missing, TableStats};
use crate::node::Node;

/// The number of shards that are counted at a time.
const SHARDS_AT_ONCE: usize = 8;

impl StatisticsHandle {
    /// Counts the rows and bytes of the named table, or of all tables that the caller may see,
    /// largest first. Large tables are sampled unless `is_exact` is set; reading all their rows may
    /// need a [`RequestContext`](crate::RequestContext) with a long deadline.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `observe`, or as [`Node::table`].
    pub fn table_stats<'a>(
        &'a self,
        name: Option<&'a str>,
        is_exact: bool,
    ) -> BoxFuture<'a, Result<Gathered<TableStats>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let mut tables = tables_to_count(&self.node, name).await?;
            tables.retain(|table| self.node.access().sees(&table.name));
            let ids: Vec<_> = tables.iter().map(|table| table.id).collect();
            let collector = self.node.wiring().collector();
            let count =
                |shard| collector.count_shard(shard, &ids, is_exact).map(move |it| (shard, it));
            let counting: Vec<_> =
                self.node.all_shards().into_iter().map(|it| count(it).boxed()).collect();
            let counted: Vec<_> = stream::iter(counting).buffered(SHARDS_AT_ONCE).collect().await;

            let empty =
                |table| TableStats { table, total: RangeStats::default(), shards: Vec::new() };
            let (mut items, mut missing): (Vec<_>, _) =
                (tables.into_iter().map(empty).collect(), Vec::new());
            for (shard, result) in counted {
                match result {
                    Ok(all) => {
                        items.iter_mut().zip(all).for_each(|(to, it)| self.add(to, shard, it))
                    }
                    Err(reason) => missing.push(Missing { part: shard.to_string(), reason }),
                }
            }
            items.sort_by_key(|stats| Reverse(stats.total.bytes));
            Ok(Gathered { items, missing })
        })
    }

    fn add(&self, to: &mut TableStats, shard: ShardId, mut stats: RangeStats) {
        to.shards.push((shard, RangeStats { largest: Vec::new(), ..stats }));
        stats.largest.retain(|(_, key)| self.node.access().sees_key(&to.table.name, key));
        for (_, key) in &mut stats.largest {
            *key = self.node.row_formats().show_key(&to.table, std::mem::take(key).into()).into();
        }
        to.total.add(stats);
    }

    /// Rewrites the files that hold the keys with a prefix, to free the space of deleted, expired
    /// and overwritten rows. The replicas of `shard`, or of all shards, are compacted one at a
    /// time, so a large table needs a [`RequestContext`](crate::RequestContext) with a long deadline.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `operate`,
    /// [`RequestError::InvalidArgument`] if there is no such shard, or as [`Node::table`].
    pub fn compact_table<'a>(
        &'a self,
        name: &'a str,
        prefix: &'a [u8],
        shard: Option<ShardId>,
    ) -> BoxFuture<'a, Result<Gathered<CompactedReplica>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            let table = self.node.table(name).await?.id;
            let mut shards = self.node.all_shards();
            shards.retain(|it| shard.is_none_or(|shard| shard == *it));
            if let (Some(shard), []) = (shard, shards.as_slice()) {
                let reason = format!("the cluster has no shard {shard}; it may have been split");
                return Err(RequestError::InvalidArgument { argument: "shard", reason });
            }
            let scope = shard.map(|shard| format!(" in shard {shard}")).unwrap_or_default();
            self.node.access().audit(format!("start to compact table {name}{scope}")).await;
            let (mut items, mut missing) = (Vec::new(), Vec::new());
            for shard in shards {
                let after_micros = self.node.clock().now().as_micros();
                let request =
                    InspectRequest::Compact { shard, table, prefix: prefix.to_vec(), after_micros };
                for holder in self.node.wiring().collector().holders(shard) {
                    let node =
                        self.node.member(holder).map(|member| member.peer).unwrap_or_default();
                    let part = format!("{shard} on {node}");
                    let within = context::time_left().mul_f32(0.9);
                    match self
                        .node
                        .wiring()
                        .collector()
                        .inspect(holder, request.clone(), within)
                        .await
                    {
                        Ok(InspectResponse::Compacted { before_bytes, after_bytes }) => {
                            items.push(CompactedReplica { shard, node, before_bytes, after_bytes });
                        }
                        Ok(_) => {}
                        Err(reason) => missing.push(Missing { part, reason }),
                    }
                }
            }
            Ok(Gathered { items, missing })
        })
    }
}

/// Returns the named table, or all tables. Previous copies are included, because they take space.
async fn tables_to_count(node: &Node, name: Option<&str>) -> Result<Vec<Arc<Table>>, RequestError> {
    if let Some(name) = name.filter(|name| !name.ends_with(PREVIOUS_SUFFIX)) {
        return Ok(vec![node.table(name).await?]);
    }
    let mut tables = node.tables().await?;
    tables
        .extend(node.replacements().previous_copies().into_iter().map(|(copy, _)| Arc::new(copy)));
    if let Some(name) = name {
        tables.retain(|table| table.name == name);
        if tables.is_empty() {
            return Err(RequestError::UnknownTable { name: name.to_owned() });
        }
    }
    Ok(tables)
}
