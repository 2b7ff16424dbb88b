//! Reconciles the tables of the shards with the catalog after a recovery.
//!
//! Each shard continues from its own replica, so the meta shard and a data shard can end at
//! different points of a table's creation or drop.

use std::collections::BTreeSet;

use breccia_store::{Bounds, Reader, StoreError, key};
use breccia_types::redis::Database;
use breccia_types::table::FIRST_USER_TABLE_ID;
use breccia_types::{NodeId, RequestError, ShardId, Table, TableId, TableOptions};
use serde::{Deserialize, Serialize};

use super::protocol::{RecoveryRequest, RecoveryResponse};
use super::{Coordinator, Survivor};

/// The tables on which some shards disagree with the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableSurvey {
    /// Tables that have rows, but are not in the catalog.
    unknown: BTreeSet<TableId>,
    /// Tables that are in the catalog, but that a shard has dropped.
    dropped: BTreeSet<TableId>,
}

impl Coordinator {
    /// Finishes the drops that only some shards know of, and deletes the rows of tables whose
    /// creation was lost. No request can reach those rows, because their table ids were skipped.
    /// Then gives all shards the table rules of the catalog.
    pub(super) async fn reconcile_tables(&self, nodes: Vec<NodeId>) -> Result<(), RequestError> {
        let request = RecoveryRequest::Tables { catalog: self.catalog().await? };
        let requests = nodes.into_iter().map(|node| (node, request.clone())).collect();
        let mut found = TableSurvey::default();
        for response in self.ask_survivors(requests).await? {
            if let RecoveryResponse::Tables(survey) = response {
                found.unknown.extend(survey.unknown);
                found.dropped.extend(survey.dropped);
            }
        }
        // A table may have been created and written to since the catalog was read.
        for id in found.unknown.difference(&self.catalog().await?) {
            tracing::warn!(table = %id, "deleting the rows of a table that is not in the catalog");
            let table = Table::new(*id, id.to_string(), TableOptions::default());
            self.caller.remove_rows(&table).await?;
        }
        let state = self.meta.cluster.known_state()?;
        for table in state.kept_tables().filter(|table| found.dropped.contains(&table.id)) {
            // The drop goes by name, which a user may have given to a new table in the meantime.
            if !self.catalog().await?.contains(&table.id) {
                continue;
            }
            tracing::warn!(table = %table.name, "finishing a drop that the catalog had lost");
            self.caller.begin_drop(table).await?;
            self.caller.remove_rows(table).await?;
        }
        self.caller.install_rules().await
    }

    /// The ids of all tables that exist now.
    async fn catalog(&self) -> Result<BTreeSet<TableId>, RequestError> {
        Ok(self.meta.current_state().await?.kept_tables().map(|table| table.id).collect())
    }
}

impl Survivor {
    /// Compares the shards that this node leads with a catalog. Blocks.
    pub(super) fn survey_tables(
        &self,
        catalog: &BTreeSet<TableId>,
    ) -> Result<TableSurvey, StoreError> {
        let mut survey = TableSurvey::default();
        let shards = self.replicas.shards.load_full();
        for shard in shards.values().filter(|it| it.id() != ShardId::META && it.is_led_here()) {
            let dropped = shard.data.dropped();
            survey.dropped.extend(catalog.iter().filter(|table| dropped.is_gone(**table)));
            survey
                .unknown
                .extend(tables_with_rows(shard.data.engine().as_ref())?.difference(catalog));
        }
        Ok(survey)
    }
}

/// The user tables that have rows in a shard, found with one seek for each.
fn tables_with_rows(shard: &dyn Reader) -> Result<BTreeSet<TableId>, StoreError> {
    let lower = key::row(FIRST_USER_TABLE_ID, &[]);
    let mut cursor = shard.cursor(Bounds { lower, upper: key::row(TableId::new(u32::MAX), &[]) });
    let mut tables = BTreeSet::new();
    cursor.seek_to_first();
    while let Some(table) = cursor.item().and_then(|(raw, _)| key::table_of(raw)) {
        // The tables of Redis databases have the same ids in every catalog.
        tables.extend(Database::of_table(table).is_none().then_some(table));
        cursor.seek(&key::row(TableId::new(table.get().saturating_add(1)), &[]));
    }
    cursor.status().map(|()| tables)
}

#[cfg(test)]
mod tests {
    use breccia_types::kv::KvWrite;
    use bytes::Bytes;

    use super::*;
    use crate::{Node, NodeConfig};

    #[tokio::test]
    async fn shards_and_catalog_agree_on_the_tables_afterward() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let key = || Bytes::from_static(b"k");
        let kept = node.create_table("kept", TableOptions::default()).await.expect("creates");
        let dropped = node.create_table("dropped", TableOptions::default()).await.expect("creates");
        // The meta shard has lost the creation of one table, and the beginning of a drop.
        let unknown = Table { id: TableId::new(900), ..Table::clone(&kept) };
        for table in [kept.as_ref(), &dropped, &unknown] {
            node.write(table, table.put(key(), key()), None).await.expect("writes");
        }
        let drop = KvWrite::DropTable { table: dropped.to_ref() };
        node.write_everywhere(&dropped, &drop, None).await.expect("drops");

        node.wiring()
            .recovery_coordinator()
            .reconcile_tables(vec![node.id()])
            .await
            .expect("reconciles");
        let names: Vec<_> =
            node.catalog().known_tables().iter().map(|table| table.name.clone()).collect();
        assert_eq!(names, ["kept", "redis"]);
        let shards = node.shards();
        let with_rows = shards.iter().map(|it| tables_with_rows(it.data.engine().as_ref()));
        let with_rows: Vec<_> = with_rows.flat_map(|tables| tables.expect("reads")).collect();
        assert_eq!(with_rows, [kept.id]);
    }
}
