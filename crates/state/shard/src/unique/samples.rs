//! Samples the entries of a shard. They sort by their digests, so any run of them is a fair sample.

use std::ops::ControlFlow;

use breccia_schema::UniqueValue;
use breccia_store::{Bounds, StoreError, Transaction, key, row};
use breccia_types::kv::{Direction, KvWrite};
use bytes::Bytes;

use super::{Claim, ENTRIES, EntryId};

/// The number of entries, and the size of their rows' keys, after which a sample ends.
const ENTRIES_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;

/// Some entries of one constraint.
#[derive(Debug)]
pub struct Sample {
    /// The constraint's first entry in the shard.
    pub first: EntryId,
    /// The entries.
    pub entries: Vec<Claim>,
}

/// Samples the first constraint that has an entry with the key `from` or a later one. The sample
/// begins at the digest `start`, and wraps around.
///
/// # Errors
/// Any error from reading the shard.
pub fn next_sample(
    snapshot: &Transaction<'_>,
    from: &[u8],
    start: [u8; 16],
) -> Result<Option<Sample>, StoreError> {
    let Some(Claim { entry: first, .. }) = read(snapshot, from, &[u8::MAX], 1)?.pop() else {
        return Ok(None);
    };
    let mut sample = Sample { first, entries: Vec::new() };
    let middle = sample.key_at(start);
    sample.entries = read(snapshot, &middle, &sample.end(), ENTRIES_MAX)?;
    let room = ENTRIES_MAX - sample.entries.len();
    if room > 0 {
        sample.entries.extend(read(snapshot, &first.key(), &middle, room)?);
    }
    Ok(Some(sample))
}

impl Sample {
    /// Returns a key between the entries of this constraint and those of the next.
    #[must_use]
    pub fn end(&self) -> Bytes {
        let mut end = self.key_at([u8::MAX; 16]).to_vec();
        end.push(0);
        end.into()
    }

    /// Returns the write that deletes all entries of the constraint from the shard.
    #[must_use]
    pub fn purge(&self) -> KvWrite {
        let from = self.key_at([0; 16]);
        KvWrite::DeleteRange { table: ENTRIES.table, from, to: Some(self.end()) }
    }

    fn key_at(&self, digest: [u8; 16]) -> Bytes {
        EntryId { value: UniqueValue { digest, ..self.first.value }, ..self.first }.key()
    }
}

fn read(
    snapshot: &Transaction<'_>,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> Result<Vec<Claim>, StoreError> {
    let table = ENTRIES.table.id;
    let bounds = Bounds { lower: key::row(table, from), upper: key::row(table, to) };
    let mut found = Vec::new();
    let mut bytes = 0;
    snapshot.scan_raw::<StoreError>(&bounds, Direction::Forward, |raw, stored| {
        let named = stored.get(row::decode_head(stored)?.bytes..).unwrap_or_default();
        let entry = key::key_of_row(raw).and_then(EntryId::parse);
        found.extend(entry.map(|entry| Claim { entry, key: Bytes::copy_from_slice(named) }));
        bytes += named.len();
        let has_room = found.len() < limit && bytes < BYTES_MAX;
        Ok(if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}
