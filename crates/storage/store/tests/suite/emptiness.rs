//! The proof that a range has no rows.

use std::sync::Arc;

use breccia_store::{
    Bounds, Durability, Engine, IfMissing, RetentionRules, RocksEngine, RocksOptions, ShardBatch,
    Transaction, key,
};
use breccia_types::{ShardId, TableId};

const SHARD: ShardId = ShardId::new(3);

#[test]
fn a_proof_of_emptiness_gives_up_among_many_tombstones() {
    let directory = tempfile::tempdir().unwrap();
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Create };
    let rules = Arc::new(RetentionRules::default());
    let engine = RocksEngine::open(directory.path(), &options, rules).unwrap();
    let shard = engine.open_shard(SHARD).unwrap();
    let raw = |number: u32| key::row(TableId::new(215), &number.to_be_bytes());
    let mut batch = ShardBatch::default();
    batch.put(raw(0), b"v".to_vec());
    for number in 1..3_000 {
        batch.delete(raw(number));
    }
    engine.write(&[(SHARD, batch)], Durability::Buffered).unwrap();
    let transaction = Transaction::new(shard.as_ref());
    assert!(transaction.is_surely_empty(Bounds { lower: raw(1), upper: raw(100) }));
    assert!(!transaction.is_surely_empty(Bounds { lower: raw(0), upper: raw(100) }));
    assert!(!transaction.is_surely_empty(Bounds { lower: raw(1), upper: raw(3_000) }));
}
