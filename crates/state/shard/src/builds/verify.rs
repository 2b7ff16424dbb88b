//! Verifies that every row has its entries.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

use breccia_store::{Reader, StoreError, Transaction, row};
use breccia_types::kv::Direction;
use breccia_types::{IndexId, TableId, Timestamp};
use bytes::Bytes;

use super::is_readable;
use super::rows::{IndexedRows, STEP_ROWS_MAX};
use crate::entries::{StoredEntry, bounds_of_index};
use crate::rules::IndexRule;

/// Counts the entries that the readable indexes of a table lack, or have with a wrong expiry. Uses
/// one cursor of `shard` at a time.
///
/// # Errors
/// Any error from reading the shard.
pub fn count_missing(
    shard: &dyn Reader,
    now: Timestamp,
    table: TableId,
    rule: &IndexRule,
) -> Result<u64, StoreError> {
    let mut transaction = Transaction::new(shard);
    transaction.begin(now);
    let mut missing = 0;
    for index in &rule.indexes {
        if !is_readable(shard, index.id)? {
            continue;
        }
        let mut rows = IndexedRows::new(&transaction, table, rule, index)?;
        // Two sequential reads suffice unless an entry is missing or waits for a sweep.
        let expected =
            sum_expected(&transaction, &mut rows, |it| Ok(hash(&it.raw, it.expires_at)))?;
        if expected == sum_stored(&transaction, index.id)? {
            continue;
        }
        missing += sum_expected(&transaction, &mut rows, |entry| {
            let head = shard.get(&entry.raw)?.map(|it| row::decode_head(&it)).transpose()?;
            Ok(u64::from(head.is_none_or(|head| head.expires_at != entry.expires_at)))
        })?;
    }
    Ok(missing)
}

/// Sums a function over the entries that the rows must have.
fn sum_expected(
    transaction: &Transaction<'_>,
    rows: &mut IndexedRows,
    value_of: impl Fn(&StoredEntry) -> Result<u64, StoreError>,
) -> Result<u64, StoreError> {
    let mut sum = 0_u64;
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let portion = rows.read(transaction, &from, None, STEP_ROWS_MAX)?;
        for entry in &portion.entries {
            sum = sum.wrapping_add(value_of(entry)?);
        }
        next = portion.next;
    }
    Ok(sum)
}

/// Sums the hashes of the stored entries that have not expired.
fn sum_stored(transaction: &Transaction<'_>, index: IndexId) -> Result<u64, StoreError> {
    let mut sum = 0_u64;
    let bounds = bounds_of_index(index);
    transaction.scan_raw::<StoreError>(&bounds, Direction::Forward, |raw, stored| {
        let head = row::decode_head(stored)?;
        if !head.is_expired(transaction.timestamp()) {
            sum = sum.wrapping_add(hash(raw, head.expires_at));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(sum)
}

fn hash(raw: &[u8], expires_at: Option<Timestamp>) -> u64 {
    let mut hasher = DefaultHasher::new();
    raw.hash(&mut hasher);
    expires_at.map(Timestamp::as_micros).hash(&mut hasher);
    hasher.finish()
}
