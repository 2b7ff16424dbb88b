//! Estimates the sizes of tables for the catalog, and keeps them for a moment.

use std::collections::HashMap;
use std::time::Duration;

use breccia_node::Node;
use breccia_node::inspect::TableStats;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::catalog::TableSize;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// An estimate is used for this many times as long as it took to make.
const REUSE_FACTOR: u32 = 20;
const REUSE_MAX: Duration = Duration::from_secs(60);
/// After this many single tables whose estimates are still in use, all tables are estimated at once.
const SINGLES_MAX: usize = 4;

/// The recent estimates of one node. One request is sent at a time.
#[derive(Default)]
pub(super) struct Sizes(Mutex<HashMap<u32, Estimate>>);

struct Estimate {
    size: Option<TableSize>,
    expires_at: Instant,
}

impl Sizes {
    /// Returns `None` if a shard does not respond, or the table is not committed yet.
    pub(super) async fn of(&self, node: &Node, table: &UserTable) -> Option<TableSize> {
        let mut known = self.0.lock().await;
        let began = Instant::now();
        if let Some(estimate) = known.get(&table.id).filter(|it| it.expires_at > began) {
            return estimate.size;
        }
        known.retain(|_, estimate| estimate.expires_at > began);
        let is_live =
            node.catalog().settled_table(&table.name).is_some_and(|it| it.id.get() == table.id);
        if !is_live {
            return None;
        }

        let name = (known.len() < SINGLES_MAX).then_some(table.name.as_str());
        let counted = node.statistics().table_stats(name, false).await.ok();
        let expires_at = Instant::now() + (began.elapsed() * REUSE_FACTOR).min(REUSE_MAX);
        known.insert(table.id, Estimate { size: None, expires_at });
        let counted = counted?;
        for stats in &counted.items {
            let size = counted.missing.is_empty().then(|| size_of(node, stats));
            known.insert(stats.table.id.get(), Estimate { size, expires_at });
        }
        known.get(&table.id)?.size
    }
}

/// The shards do not measure indexes, so each entry is taken to have a usual size.
fn size_of(node: &Node, stats: &TableStats) -> TableSize {
    const INDEX_ENTRY_BYTES: u64 = 40;
    let rows = stats.total.rows;
    let indexes = node.catalog().listed_indexes(stats.table.id).len() as u64;
    TableSize {
        rows,
        table_bytes: stats.total.bytes,
        index_bytes: rows * indexes * INDEX_ENTRY_BYTES,
    }
}
