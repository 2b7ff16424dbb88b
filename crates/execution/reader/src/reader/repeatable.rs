//! Reads by key above `read committed`, where the transaction records every row and repeats it.

use breccia_lookup::{Row, Search};
use breccia_node::Moment;
use breccia_postgres_dialect::reading::Retreat;
use breccia_store::RowRef;

use super::{NodeReader, selections};
use crate::plan::Plan;

impl NodeReader {
    pub(super) async fn read_repeatably(&mut self, plans: &mut [Plan]) -> Result<(), Retreat> {
        let overlay = self.options.overlay.as_ref().ok_or(Retreat::Unsupported)?;
        for plan in plans.iter_mut() {
            let Some(Search::Keys(placed)) = plan.search.take() else {
                return Err(Retreat::Unsupported);
            };
            plan.shards.extend(placed.iter().map(|(shard, _)| *shard));
            let keys = Vec::from_iter(placed.iter().map(|(_, key)| key.clone()));
            let found = match overlay.reads().read(&self.node, &plan.prepared.table, &keys).await {
                Ok(found) => found,
                Err(error) => {
                    plan.error = Some(error);
                    continue;
                }
            };
            let mut decoder = plan.prepared.decoder();
            for (row, key) in found.into_iter().zip(keys) {
                // A get also accepts the short spelling of a key, but `_key` does not equal that.
                let Some(row) = row.filter(|row| row.key == key) else { continue };
                let values =
                    decoder.decode(RowRef { key: &key, value: &row.value, version: row.version });
                plan.stored.push(Row { key, values: values.or(Err(Retreat::Unsupported))? });
            }
            plan.rows_read = plan.stored.len();
            plan.search = decoder.has_missed_member().then_some(Search::Keys(placed));
        }
        // A get does not check its shard's schema, in which a missing member may have another name.
        self.select(selections(plans), Moment::Present).await.map(drop)
    }
}
