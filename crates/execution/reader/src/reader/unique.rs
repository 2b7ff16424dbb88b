//! Finds rows through the entries of unique constraints.
//!
//! If a row has a value, the value's entry names that row. A missing or stale entry therefore proves
//! that there is no row, but only for as long as the entry stays the same. The reader checks that
//! after it has read rows, and otherwise uses the index of every shard.

use std::sync::Arc;

use breccia_lookup::{Filter, Row, Selection, Shape};
use breccia_node::Moment;
use breccia_postgres_dialect::reading::Retreat;
use breccia_shard::unique::ENTRIES;
use breccia_types::ShardId;
use bytes::Bytes;

use super::NodeReader;
use crate::plan::{Plan, by_key};
use crate::route::distinct;

/// The entries for the values of one read.
#[derive(Clone)]
pub(super) struct Entries {
    /// The position of the read's plan in its round.
    pub(super) plan: usize,
    shape: Arc<Shape>,
    keys: Vec<Bytes>,
    shards: Vec<ShardId>,
    /// The key of each entry that exists, and the key of its row, in ascending order.
    found: Vec<(Bytes, Bytes)>,
}

impl NodeReader {
    /// Reads the entries of some plans, and makes each plan get the rows that its entries name.
    pub(super) async fn follow_entries(
        &mut self,
        plans: &mut [Plan],
    ) -> Result<Vec<Entries>, Retreat> {
        let mut all = Vec::new();
        for (at, plan) in plans.iter().enumerate().filter(|(_, plan)| !plan.entries.is_empty()) {
            let shape = plan.prepared.entries.clone().ok_or(Retreat::Unsupported)?;
            let keys = plan.entries.clone();
            all.push(Entries { plan: at, shape, keys, shards: Vec::new(), found: Vec::new() });
        }
        self.read_entries(&mut all).await?;
        for entries in &all {
            let plan = plans.get_mut(entries.plan).ok_or(Retreat::Unsupported)?;
            plan.shards.clone_from(&entries.shards);
            plan.get(distinct(entries.found.iter().map(|(_, row)| row.clone())), &self.node);
        }
        Ok(all)
    }

    /// Whether the entries of the values that have no row are unchanged.
    pub(super) async fn confirm_absences(&mut self) -> Result<bool, Retreat> {
        let mut current = self.absences.clone();
        self.read_entries(&mut current).await?;
        Ok(current
            .iter()
            .zip(&self.absences)
            .all(|(current, earlier)| current.found == earlier.found))
    }

    async fn read_entries(&mut self, all: &mut [Entries]) -> Result<(), Retreat> {
        let mut selections = Vec::with_capacity(all.len());
        for (id, entries) in all.iter_mut().enumerate() {
            let search = by_key(entries.keys.clone(), ENTRIES.partition, &self.node);
            entries.shards = search.shards().collect();
            entries.found.clear();
            let shape = Arc::clone(&entries.shape);
            let filter = Filter::NONE;
            selections.push(Selection { id, shape, search, filter, limit: None, skipper: None });
        }
        for answer in self.select(selections, Moment::Present).await?.answers {
            let entries = all.get_mut(answer.id).ok_or(Retreat::Unsupported)?;
            for Row { key, values } in answer.rows {
                let named =
                    values.first().and_then(|it| it.bytes().ok()).ok_or(Retreat::Unsupported)?;
                entries.found.push((key, Bytes::copy_from_slice(named)));
            }
        }
        all.iter_mut().for_each(|entries| entries.found.sort_unstable());
        Ok(())
    }
}
