//! Snapshots that use the cache of rows.

use breccia_store::{Durability, Reader};

use crate::bed::{SHARD, beds, raw, text};

#[test]
fn a_brief_snapshot_neither_reads_nor_fills_the_cache_after_a_write() {
    for bed in beds() {
        let shard = bed.shard(SHARD);
        let read = |state: &dyn Reader, key| state.get(&raw(key)).expect("reads").map(text);
        bed.put(Durability::Volatile, "cached", "old");
        bed.put(Durability::Volatile, "other", "old");
        let earlier = shard.brief_snapshot(false);
        assert_eq!(read(earlier.as_ref(), "cached").as_deref(), Some("old"));
        bed.put(Durability::Volatile, "cached", "new");
        bed.put(Durability::Volatile, "other", "new");
        for key in ["cached", "other"] {
            assert_eq!(read(earlier.as_ref(), key).as_deref(), Some("old"));
            assert_eq!(read(shard.brief_snapshot(false).as_ref(), key).as_deref(), Some("new"));
            assert_eq!(read(earlier.as_ref(), key).as_deref(), Some("old"));
        }
    }
}
