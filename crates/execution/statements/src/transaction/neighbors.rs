//! Generates keys in shards that a transaction already writes, so that fewer take part in its commit.

use breccia_node::route::slot_of;
use breccia_schema::generate_key;
use breccia_types::Table;
use bytes::Bytes;

use super::Transaction;

/// The rows of a longer transaction spread over the shards.
const EARLIER_STEPS_MAX: usize = 8;
/// The number of random keys that are tried.
const DRAWS_MAX: usize = 128;

impl Transaction {
    /// Returns a new key for a table without a primary key, in the shard of a buffered row. That row
    /// must not be hot, or its shard would get most of the table.
    pub(crate) fn neighboring_key(&self, table: &Table) -> Option<Bytes> {
        let buffer = self.buffer.lock();
        if buffer.size().steps > EARLIER_STEPS_MAX {
            return None;
        }
        let transactions = self.node.transactions();
        let neighbor = buffer.logs.values().find_map(|log| {
            let slot = slot_of(log.table.options.partition, &log.edits().next()?.key);
            (!transactions.is_hot(&log.table, slot)).then_some(slot)
        })?;
        let placement = self.node.placement();
        let shard = placement.shard_of(neighbor);
        let mut keys = std::iter::repeat_with(generate_key).take(DRAWS_MAX).map(Bytes::from);
        keys.find(|key| placement.shard_of(slot_of(table.options.partition, key)) == shard)
    }
}
