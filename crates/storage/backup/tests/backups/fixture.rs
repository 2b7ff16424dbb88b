//! The committed sample of format 1, which every later build must be able to read.

use std::path::Path;
use std::time::Duration;

use breccia_backup::{FORMAT, Location};
use breccia_types::{Level, ShardId};

use crate::cluster::{Cluster, HIGH, ID, LOW, hour, key};

#[tokio::test]
async fn the_finishes_of_a_shard_are_stored_in_hexadecimal() {
    let (mut cluster, store) = (Cluster::new(None), tempfile::tempdir().unwrap());
    cluster.configure(Location::directory(store.path()), None);
    let attempt = cluster.repository.begin(ID, 1).await.unwrap();
    let mut completion = cluster.upload_all(&attempt).await.unwrap();
    completion.add_finishes(LOW, vec![1, 0xab]);
    cluster.repository.complete(completion).await.unwrap();
    let backups = std::fs::read_dir(store.path().join(format!("{ID}/backups"))).unwrap();
    let done = backups.last().unwrap().unwrap().path().join("done");
    let done = std::fs::read_to_string(done).unwrap();
    assert_eq!(Vec::from_iter(done.matches("finishes")).len(), 1);
    assert!(done.contains(r#""finishes":"01ab""#), "{done}");
    let listing = cluster.repository.list(ID).await.unwrap();
    let finishes = listing.backups[0].shards.iter().map(|shard| shard.finishes.as_slice());
    assert_eq!(Vec::from_iter(finishes), [&[][..], &[1, 0xab], &[]]);
}

#[tokio::test]
async fn backups_of_format_1_are_readable() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/format-1");
    let update = FORMAT == 1 && std::env::var_os("UPDATE_FIXTURES").is_some();
    for (name, key) in [("plain", None), ("encrypted", key('1'))] {
        let (mut cluster, store) = (Cluster::new(None), root.join(name));
        cluster.configure(Location::directory(&store), key);
        if update {
            let _ = std::fs::remove_dir_all(&store);
            cluster.back_up(1).await.unwrap();
        }
        assert_eq!(cluster.repository.only_cluster().await, Ok(ID));
        assert_eq!(cluster.restore(1).await.unwrap(), cluster.contents());

        cluster.write(LOW, "2.sst", b"more rows");
        cluster.write(LOW, "empty", b"");
        if update {
            cluster.begin(2).await;
            cluster.back_up(3).await.unwrap();
        }
        assert_eq!(cluster.restore(3).await.unwrap(), cluster.contents());
        let listing = cluster.repository.list(ID).await.unwrap();
        assert_eq!((listing.backups.len(), listing.unusable.len()), (2, 0));
        let last = &listing.backups[1];
        assert_eq!((last.number, last.taken_at, last.level), (3, hour(3), Level::new(7)));
        assert_eq!((last.size_bytes, last.new_bytes), (53, 9));
        assert_eq!(last.writes_held, Duration::from_millis(18));
        let shards: Vec<_> = last.shards.iter().map(|s| (s.id, s.slots.clone())).collect();
        assert_eq!(
            shards,
            [(HIGH, Some(100..=16_383)), (LOW, Some(0..=99)), (ShardId::META, None)]
        );
    }
}
