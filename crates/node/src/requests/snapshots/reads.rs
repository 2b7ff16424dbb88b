//! The rows on which a serializable transaction depends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_lookup::{Request, Search, Selection};
use breccia_types::reduce::KeyRange;
use breccia_types::{ShardId, TableId};
use bytes::Bytes;

/// The size from which further reads count as reads of their whole tables.
const BYTES_MAX: usize = 16 << 20;
/// The same limit for the ranges of one shard, and for its searches. Each costs a test of every write.
const SEARCHES_MAX: usize = 256;
/// The memory of a key or a range besides its bytes.
const ENTRY_BYTES: usize = 2 * size_of::<KeyRange>();

/// The reads of all shards.
#[derive(Debug, Default)]
pub(super) struct ReadSet {
    pub(super) shards: BTreeMap<ShardId, ShardReads>,
    pub(super) bytes: usize,
}

/// The reads of one shard.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct ShardReads {
    pub(super) keys: BTreeSet<(TableId, Bytes)>,
    pub(super) ranges: Vec<(TableId, KeyRange)>,
    /// Encoded requests for selections, which depend only on the rows that pass their filters.
    pub(super) searches: Vec<Bytes>,
}

impl ReadSet {
    pub(super) fn add_key(&mut self, shard: ShardId, table: TableId, key: &[u8]) {
        let own = self.shards.entry(shard).or_default();
        if self.bytes > BYTES_MAX {
            own.add_table(table);
        } else if own.keys.insert((table, Bytes::copy_from_slice(key))) {
            self.bytes += ENTRY_BYTES + key.len();
        }
    }

    pub(super) fn add_range(&mut self, shard: ShardId, table: TableId, keys: &KeyRange) {
        if let Some(key) = keys.only_key() {
            return self.add_key(shard, table, key);
        }
        let own = self.shards.entry(shard).or_default();
        if self.bytes > BYTES_MAX || own.ranges.len() >= SEARCHES_MAX {
            own.add_table(table);
        } else if !own.ranges.iter().any(|(of, own)| *of == table && own == keys) {
            own.ranges.push((table, keys.clone()));
            let bounds = keys.from.iter().chain(&keys.to).map(Bytes::len);
            self.bytes += ENTRY_BYTES + keys.prefix.len() + bounds.sum::<usize>();
        }
    }

    pub(super) fn add_request(&mut self, request: &Request) {
        let mut searched = BTreeSet::new();
        for Selection { shape, search, .. } in request.selections.iter() {
            let table = shape.table.id;
            match search {
                Search::Keys(keys) => {
                    keys.iter().for_each(|(shard, key)| self.add_key(*shard, table, key));
                }
                search => searched.extend(search.shards()),
            }
        }
        searched.into_iter().for_each(|shard| self.add_searches(shard, &request.selections));
    }

    fn add_searches(&mut self, shard: ShardId, selections: &Arc<[Selection]>) {
        let own = self.shards.entry(shard).or_default();
        if self.bytes > BYTES_MAX || own.searches.len() >= SEARCHES_MAX {
            return selections.iter().for_each(|it| own.add_table(it.shape.table.id));
        }
        let encoded =
            Request { shards: vec![(shard, None)], selections: Arc::clone(selections) }.encode();
        if !own.searches.contains(&encoded) {
            self.bytes += ENTRY_BYTES + encoded.len();
            own.searches.push(encoded);
        }
    }
}

impl ShardReads {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty() && self.searches.is_empty()
    }

    fn add_table(&mut self, table: TableId) {
        let whole = (table, KeyRange::default());
        if !self.ranges.contains(&whole) {
            self.ranges.retain(|(of, _)| *of != table);
            self.ranges.push(whole);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_beyond_the_limits_count_as_reads_of_their_tables() {
        let shard = ShardId::new(1);
        let [ranged, keyed] = [20, 21].map(TableId::new);
        let mut reads = ReadSet::default();
        for number in 0..=SEARCHES_MAX {
            let keys = KeyRange { from: Some(number.to_string().into()), ..KeyRange::default() };
            reads.add_range(shard, ranged, &keys);
        }
        reads.add_key(shard, keyed, &vec![0; BYTES_MAX]);
        reads.add_key(shard, keyed, b"next");
        let whole = [ranged, keyed].map(|table| (table, KeyRange::default()));
        assert_eq!(reads.shards[&shard].ranges, whole);
        assert_eq!(reads.shards[&shard].keys.len(), 1);
    }
}
