//! The findings of `doctor` about shard keys that confine a table to a few slots.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_meta::rules::typed::is_private;
use breccia_schema::{Schema, quote_identifier};
use breccia_types::table::live_name;
use breccia_types::{ShardId, Table, TableId, TableKind};
use futures::{FutureExt, StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use crate::inspect::protocol::TableSkew;
use crate::node::Node;
use crate::report::doctor::{Finding, Severity};

/// A slot with less of a table on disk is harmless, whatever its share is.
const SLOT_BYTES_MIN: u64 = 16 << 20;
/// A slot may always hold less than this fraction of a table, unless that is twice a shard's share.
const SHARE_DIVISOR_MIN: u64 = 16;
/// How long each of the two rounds waits. Other findings report the shards that do not respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const SHARDS_AT_ONCE: usize = 32;

/// The figures of each table in each shard that has responded.
type Measured = BTreeMap<TableId, Vec<(ShardId, TableSkew)>>;

/// The first round only adds up sizes. Rows are read only in shards with enough of a table.
pub(super) async fn shard_key_findings(node: &Node) -> Vec<Finding> {
    let Some(state) = node.inner.shared.view.state() else { return Vec::new() };
    let mut tables = BTreeMap::new();
    for (name, table) in &state.tables {
        if let Some(schema) = state.schema(table.id)
            && schema.partial_shard_key(table.options.partition).is_some()
            && live_name(name).is_none()
            && !is_private(name)
            && node.access().sees(name)
        {
            tables.insert(table.id, (table, schema));
        }
    }
    if tables.is_empty() {
        return Vec::new();
    }
    let shards = node.all_shards();
    let unlimited = Vec::from_iter(tables.keys().map(|id| (*id, u64::MAX)));
    let sizes = measure(node, shards.iter().map(|it| (*it, unlimited.clone())).collect()).await;
    let mut totals = BTreeMap::new();
    let mut suspects: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
    // Without all shards, the share of a slot would be overstated.
    for (id, parts) in sizes.into_iter().filter(|(_, parts)| parts.len() == shards.len()) {
        let total = parts.iter().map(|(_, part)| part.bytes).sum();
        let limit = slot_bytes_limit(total, shards.len());
        for (shard, _) in parts.iter().filter(|(_, part)| part.bytes >= limit) {
            suspects.entry(*shard).or_default().push((id, limit));
        }
        totals.insert(id, (total, limit));
    }
    let findings = measure(node, suspects).await.into_iter().filter_map(|(id, parts)| {
        let (table, schema) = tables.get(&id)?;
        let (total, limit) = totals.get(&id)?;
        let largest = parts.iter().map(|(_, part)| part.slot_bytes).max()?;
        finding(table, schema, (100 * largest).checked_div(*total)?).filter(|_| largest >= *limit)
    });
    findings.collect()
}

/// Asks each shard about some tables, each with the size from which a slot is of interest.
async fn measure(node: &Node, asked: BTreeMap<ShardId, Vec<(TableId, u64)>>) -> Measured {
    let collector = &node.wiring().collector();
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut asking = Vec::new();
    for (&shard, tables) in &asked {
        let measuring =
            timeout_at(deadline, collector.measure_skew(shard, tables, RESPONSE_TIMEOUT / 2));
        asking.push(async move { (shard, measuring.await.ok().flatten()) }.boxed());
    }
    let mut responses = stream::iter(asking).buffer_unordered(SHARDS_AT_ONCE);
    let mut measured = Measured::new();
    while let Some((shard, parts)) = responses.next().await {
        for (id, part) in parts.into_iter().flatten() {
            measured.entry(id).or_default().push((shard, part));
        }
    }
    measured
}

/// The size from which one slot has too much of a table.
fn slot_bytes_limit(table_bytes: u64, shards: usize) -> u64 {
    (table_bytes / SHARE_DIVISOR_MIN.max(shards as u64 / 2)).max(SLOT_BYTES_MIN)
}

fn finding(table: &Table, schema: &Schema, percent: u64) -> Option<Finding> {
    let Table { name, options, .. } = table;
    let (shard_key, primary_key) = schema.partial_shard_key(options.partition)?;
    let advice = if options.kind == TableKind::Versioned {
        format!(
            "run `breccia table stage {name} --partition key`, copy the rows into {name}:next, and \
             publish it"
        )
    } else {
        format!(
            "run `alter table {} set (shard_key = ({primary_key}))`, which copies the table while \
             its writes wait",
            quote_identifier(name)
        )
    };
    Some(Finding {
        severity: Severity::Warning,
        subject: "cluster".to_owned(),
        message: format!(
            "keeps about {} % of table {name} in one slot, which cannot be split, because its shard \
             key ({shard_key}) has few values or a very common one",
            percent.clamp(1, 100)
        ),
        advice,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_reported_only_if_it_is_large_and_has_much_of_its_table() {
        for (table_mib, shards, limit_mib) in
            [(1, 8, 16), (256, 1, 16), (1_024, 1, 64), (1_024, 8, 64), (8_192, 256, 64)]
        {
            assert_eq!(slot_bytes_limit(table_mib << 20, shards), limit_mib << 20);
        }
    }
}
