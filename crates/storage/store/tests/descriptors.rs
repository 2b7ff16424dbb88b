//! The store under a low limit on open files. The limit belongs to the process, so this suite has
//! a single test.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]

#[path = "suite/bed/mod.rs"]
mod bed;

use breccia_store::Durability;
use breccia_types::ShardId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use bed::{Bed, SHARD, raw, stored};

const LIMIT: u64 = 384;

fn set_limit(limit: u64) {
    let limit = Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).expect("sets the limit");
}

#[test]
fn databases_share_the_limit_and_recover_when_it_is_exhausted() {
    set_limit(LIMIT);
    three_nodes_keep_no_more_files_open_than_one_may();
    a_write_ahead_file_that_cannot_be_created_stops_writes_until_it_can();
}

fn three_nodes_keep_no_more_files_open_than_one_may() {
    let beds = [(); 3].map(|()| Bed::rocks());
    for bed in &beds {
        for shard in (0..20).map(ShardId::new) {
            let opened = bed.shard(shard);
            for key in ["a", "b", "c"] {
                bed.write(shard, Durability::Volatile, |batch| batch.put(raw(key), stored(key)));
                opened.flush().expect("flushes");
            }
        }
    }
    let open = std::fs::read_dir("/proc/self/fd").expect("lists").count() as u64;
    // RocksDB also holds the directory open for each column family that it has created.
    assert!(open <= LIMIT * 3 / 8 + 3 * 20, "{open} files are open");
}

fn a_write_ahead_file_that_cannot_be_created_stops_writes_until_it_can() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    // The current write-ahead file is replaced at the next flush only if it is not empty.
    bed.engine().put_node_record("name", b"value").expect("writes");
    bed.put(Durability::Volatile, "key", "before");
    set_limit(0);
    let error = shard.flush().expect_err("no file can be created");
    assert!(error.is_transient() && error.to_string().contains(".log"), "{error}");
    assert!(bed.engine().recover().is_err_and(|error| error.is_transient()));
    assert_eq!(bed.get(SHARD, "key").as_deref(), Some("before"));
    set_limit(LIMIT);
    bed.engine().recover().expect("recovers");
    bed.put(Durability::Synced, "other", "after");
    drop(shard);
    let bed = bed.crash();
    assert_eq!(bed.get(SHARD, "key").as_deref(), Some("before"));
    assert_eq!(bed.get(SHARD, "other").as_deref(), Some("after"));
}
