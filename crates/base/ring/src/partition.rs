//! The partition key of a call, which determines its shard and the rows that it may access.

use breccia_types::id::SLOT_COUNT;
use breccia_types::{Partition as Rule, Slot};
use bytes::Bytes;
use thiserror::Error;

use crate::key::AsFirst;
use crate::slot::slot_of;

/// The partition rule of services' tables: the partition key is the first component of the key.
pub const RULE: Rule = Rule::Before(0);

/// The number of candidates tried for a bucket's name, which is far more than any bucket needs.
const NUMBERS_TRIED: usize = 1 << 20;

/// The partition key of a call, which is the first component of all keys that the call accesses.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Partition(Bytes);

/// The reason why a request has no partition key.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PartitionError {
    /// A field of the key is empty.
    #[error("{field} must not be empty, because it is part of the partition key")]
    Empty {
        /// The name of the field.
        field: String,
    },
    /// There are more buckets than slots can distinguish.
    #[error("too many buckets: {buckets}")]
    TooManyBuckets {
        /// The requested number of buckets.
        buckets: u16,
    },
}

impl Partition {
    /// Creates a partition key from the value of a request's field.
    ///
    /// # Errors
    /// [`PartitionError::Empty`] if the value is empty.
    pub fn of<F>(field: &str, value: impl AsFirst<F>) -> Result<Self, PartitionError> {
        let mut component = Vec::new();
        value.put_first(&mut component);
        if component.is_empty() {
            return Err(Self::missing(field));
        }
        Ok(Self(component.into()))
    }

    /// Returns the partition key of the bucket that the value of a request's field hashes to. Each
    /// bucket is one partition with many keys, and the buckets cover equal shares of the slots.
    ///
    /// # Errors
    /// As [`Partition::of`], or [`PartitionError::TooManyBuckets`].
    pub fn bucket_of<F>(
        field: &str,
        value: impl AsFirst<F>,
        buckets: u16,
    ) -> Result<Self, PartitionError> {
        let part =
            |of: &Self| u32::from(of.slot().get()) * u32::from(buckets) / u32::from(SLOT_COUNT);
        let wanted = part(&Self::of(field, value)?);
        // A bucket is named after the smallest number that hashes into it.
        let numbers = (0_u64..).map(|number| {
            let mut component = Vec::new();
            AsFirst::<u64>::put_first(number, &mut component);
            Self(component.into())
        });
        let found = numbers.take(NUMBERS_TRIED).find(|bucket| part(bucket) == wanted);
        found.ok_or(PartitionError::TooManyBuckets { buckets })
    }

    /// Returns the error for a request in which a field of the partition key is missing.
    #[must_use]
    pub fn missing(field: &str) -> PartitionError {
        PartitionError::Empty { field: field.to_owned() }
    }

    /// Returns the partition key as it is encoded in keys.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the slot of the partition key, which determines the shard.
    #[must_use]
    pub fn slot(&self) -> Slot {
        slot_of(RULE, &self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn buckets_take_equal_parts_of_the_slots_and_of_the_keys() -> Result<(), PartitionError> {
        const BUCKETS: u16 = 16;
        let mut found = BTreeMap::new();
        for key in 0..8_000 {
            let bucket = Partition::bucket_of::<String>("id", format!("doc-{key}"), BUCKETS)?;
            *found.entry(bucket.slot().get() / (SLOT_COUNT / BUCKETS)).or_insert(0) += 1;
        }
        assert_eq!(found.keys().copied().collect::<Vec<_>>(), (0..BUCKETS).collect::<Vec<_>>());
        assert!(found.values().all(|keys| (400..600).contains(keys)), "{found:?}");
        Ok(())
    }
}
