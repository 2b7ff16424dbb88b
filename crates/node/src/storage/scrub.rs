//! The scrub, which verifies the files of all replicas in the background, so that damage is found
//! while the other replicas are still intact.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Engine, StoreError};
use breccia_types::{ShardId, Timestamp};

use crate::storage::replica::ShardData;

/// The pause before the first pass, which leaves the disk to the node's recovery, and between passes.
pub(super) const PAUSE: Duration = Duration::from_secs(5 * 60);
/// The time after which a replica is due again. A pass takes at most as long, apart from the reads
/// themselves, so every file is read within a week.
const INTERVAL: Duration = Duration::from_secs(3 * 24 * 60 * 60);
/// The rate of a node that has too little data to need a higher one.
pub(super) const BYTES_PER_SECOND_MIN: u64 = 16 << 20;
/// The node's record of when each replica was last found intact.
const RECORD: &str = "scrubbed";

/// Verifies the replicas that are due, starting with the one that has waited longest. `wait` pauses
/// for the given time, and returns whether the node is stopping.
pub(super) fn run_pass(
    engine: &dyn Engine,
    replicas: &dyn Fn() -> BTreeMap<ShardId, Arc<ShardData>>,
    now: Timestamp,
    wait: &dyn Fn(Duration) -> bool,
) -> Result<(), StoreError> {
    let stored = engine.get_node_record(RECORD)?.unwrap_or_default();
    let mut scrubbed: BTreeMap<ShardId, Timestamp> =
        serde_json::from_slice(&stored).unwrap_or_default();
    let sizes: BTreeMap<_, _> = replicas().iter().map(|(id, it)| (*id, it.disk_bytes())).collect();
    let rate = BYTES_PER_SECOND_MIN.max(sizes.values().sum::<u64>() / INTERVAL.as_secs());
    let mut pace = paced(rate, wait);
    scrubbed.retain(|shard, _| sizes.contains_key(shard));
    let mut shards: Vec<_> = sizes.into_keys().collect();
    shards.sort_by_key(|shard| scrubbed.get(shard).copied());
    for shard in shards {
        // Holding all replicas for the whole pass would keep the files of removed ones.
        let Some(data) = replicas().remove(&shard) else { continue };
        let last = scrubbed.get(&shard).copied();
        if data.health.damage().is_some() || data.health.quarantined().is_some() {
            // The replica that replaces this one is due at once.
            scrubbed.remove(&shard);
        } else if is_due(last, now) {
            match data.engine().verify_files(&mut pace) {
                Ok(ControlFlow::Break(())) => break,
                Ok(ControlFlow::Continue(())) => {
                    tracing::info!(%shard, "the scrub found the replica intact");
                    scrubbed.insert(shard, now);
                }
                Err(error) => tracing::warn!(%shard, %error, "the scrub of a replica failed"),
            }
        }
        if scrubbed.get(&shard).copied() != last {
            engine.put_node_record(RECORD, &serde_json::to_vec(&scrubbed).unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Whether files that were last found intact at this time must be read again.
pub(super) fn is_due(last: Option<Timestamp>, now: Timestamp) -> bool {
    !last.is_some_and(|at| (at..at.saturating_add(INTERVAL)).contains(&now))
}

/// Returns a function that waits for as long as reading a number of bytes may take.
pub(super) fn paced(
    bytes_per_second: u64,
    wait: &dyn Fn(Duration) -> bool,
) -> impl FnMut(u64) -> ControlFlow<()> {
    move |bytes| match wait(Duration::from_micros(bytes * 1_000_000 / bytes_per_second)) {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use breccia_store::{Durability, IfMissing, RocksEngine, RocksOptions, ShardBatch, key};

    use super::*;

    #[test]
    fn passes_resume_after_a_stop_repeat_every_three_days_and_find_damage() {
        let directory = tempfile::tempdir().expect("a directory");
        let options =
            RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Create };
        let engine = RocksEngine::open(directory.path(), &options, Arc::default()).expect("opens");
        let replicas = BTreeMap::from([0, 1, 2].map(ShardId::new).map(|id| {
            let (shard, mut batch) = (engine.open_shard(id).expect("opens"), ShardBatch::default());
            batch.put(key::own(b"record"), vec![1]);
            engine.write(&[(id, batch)], Durability::Volatile).expect("writes");
            shard.flush().expect("flushes");
            (id, Arc::new(ShardData::new(id, shard, Arc::default())))
        }));
        let intact_files_read = |day: i64, stop_after: u32| {
            let (files, now) = (Cell::new(0), Timestamp::from_micros(day * 86_400_000_000));
            let wait = |pause: Duration| {
                assert!(pause > Duration::ZERO);
                files.replace(files.get() + 1) + 1 == stop_after
            };
            run_pass(&engine, &|| replicas.clone(), now, &wait).expect("scrubs");
            files.get()
        };
        assert_eq!(intact_files_read(1, 2), 2);
        assert_eq!(intact_files_read(1, u32::MAX), 2, "the first replica is not read again");
        let record = engine.get_node_record(RECORD).expect("reads").expect("the record");
        assert_eq!(record, r#"{"0":86400000000,"1":86400000000,"2":86400000000}"#);
        assert_eq!(intact_files_read(3, u32::MAX), 0);
        assert_eq!(intact_files_read(4, u32::MAX), 3);
        assert_eq!(intact_files_read(2, u32::MAX), 3, "the clock went back");

        let files = std::fs::read_dir(directory.path()).expect("lists").flatten();
        let tables = files.map(|it| it.path()).filter(|it| it.extension() == Some("sst".as_ref()));
        std::fs::write(tables.min().expect("a file"), "damaged").expect("writes");
        assert_eq!(intact_files_read(9, u32::MAX), 2);
        let damaged: Vec<_> = replicas.values().map(|it| it.health.damage().is_some()).collect();
        assert_eq!(damaged, [true, false, false]);
    }
}
