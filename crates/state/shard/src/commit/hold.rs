//! The record that makes a shard hold its effects, which are its calls to other systems.
//!
//! A restore writes the record into every shard, because the original cluster may have run the same
//! effects already, or may still be running. An operator removes it with `breccia calls resume`.
//!
//! ```text
//! hold -> version u8 = 1
//! ```

use breccia_store::{ShardBatch, StoreError, Transaction, key};

const VERSION: u8 = 1;
const RECORD: &[u8] = b"hold";

/// Adds the record to a batch for a shard that has no running replica.
pub fn put(batch: &mut ShardBatch) {
    batch.put(key::own(RECORD), vec![VERSION]);
}

/// Whether the shard holds its effects.
///
/// # Errors
/// Any error from reading the shard.
pub fn is_held(transaction: &Transaction<'_>) -> Result<bool, StoreError> {
    Ok(transaction.get_own(RECORD)?.is_some())
}

/// Lets the shard run its effects.
pub(super) fn release(transaction: &mut Transaction<'_>) {
    transaction.delete_own(RECORD);
}
