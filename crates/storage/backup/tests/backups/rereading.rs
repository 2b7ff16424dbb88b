//! Damage in objects that a new backup would reuse, or that retention would rely on.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use breccia_backup::{Error, Location, REREAD_WITHIN_BACKUPS, Retention};

use crate::cluster::{Cluster, HIGH, ID, LOW, SHARDS, hour, key};
use crate::proxy::S3;

const ONLY_THE_LAST: Retention = Retention::new(Duration::ZERO, Duration::ZERO);

/// Changes one bit of an object, and moves its modification time by `later`.
fn damage(cluster: &Cluster, object: &str, later: Duration) {
    let path = cluster.store().join(object);
    let modified = path.metadata().unwrap().modified().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[0] ^= 1;
    fs::write(&path, bytes).unwrap();
    File::open(path).unwrap().set_modified(modified + later).unwrap();
}

fn damage_all(cluster: &Cluster, folder: &str, later: Duration) {
    cluster.objects(folder).iter().for_each(|object| damage(cluster, object, later));
}

fn copy_tree(from: &Path, to: &Path) {
    if from.is_file() {
        fs::copy(from, to).unwrap();
        return;
    }
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        copy_tree(&entry.path(), &to.join(entry.file_name()));
    }
}

#[tokio::test]
async fn a_changed_object_is_sent_again_and_reported_and_earlier_backups_are_repaired() {
    for key in [None, key('1')] {
        let cluster = Cluster::new(key);
        cluster.back_up(1).await.unwrap();
        damage_all(&cluster, "data/1", Duration::from_secs(1));
        let attempt = cluster.begin(2).await;
        assert!(cluster.upload(cluster.request(&attempt, LOW)).await.unwrap().found_damage);
        let summary = cluster.back_up(3).await.unwrap();
        assert_eq!(cluster.restore(3).await.unwrap(), cluster.contents(), "{summary:?}");
        assert_eq!(cluster.restore(1).await.unwrap(), cluster.contents());
        let attempt = cluster.begin(4).await;
        assert!(!cluster.upload(cluster.request(&attempt, HIGH)).await.unwrap().found_damage);
    }
}

#[tokio::test]
async fn a_changed_object_in_s3_is_not_reused() {
    let s3 = S3::start();
    for (prefix, key) in [("plain", None), ("encrypted", key('1'))] {
        let mut cluster = Cluster::new(None);
        cluster.configure(s3.location(&format!("s3://backups/{prefix}"), &[]), key);
        cluster.back_up(1).await.unwrap();
        assert_eq!(cluster.back_up(2).await.unwrap().new_bytes, 0);
        s3.overwrite_objects(&format!("{prefix}/{ID}/data/")).await;
        assert!(matches!(cluster.restore(2).await, Err(Error::Damaged { .. })));
        cluster.back_up(3).await.unwrap();
        for number in 1..=3 {
            assert_eq!(cluster.restore(number).await.unwrap(), cluster.contents());
        }
    }
}

#[tokio::test]
async fn damage_that_the_store_does_not_show_is_found_within_one_round() {
    let cluster = Cluster::new(key('1'));
    cluster.back_up(1).await.unwrap();
    damage_all(&cluster, "data/1", Duration::ZERO);
    // The turns of the backups in between are made up for.
    let number = 1 + REREAD_WITHIN_BACKUPS;
    cluster.back_up(number).await.unwrap();
    assert_eq!(cluster.restore(number).await.unwrap(), cluster.contents());
}

#[tokio::test]
async fn the_pieces_of_a_list_without_records_are_read_before_they_are_reused() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/format-1");
    for (name, key) in [("plain", None), ("encrypted", key('1'))] {
        let mut cluster = Cluster::new(None);
        copy_tree(&fixtures.join(name), &cluster.store());
        cluster.configure(Location::directory(cluster.store()), key);
        damage(&cluster, &cluster.objects("data/1")[0], Duration::ZERO);
        cluster.back_up(4).await.unwrap();
        assert_eq!(cluster.objects("data/4").len(), 1, "the other pieces are reused");
        assert_eq!(cluster.restore(4).await.unwrap(), cluster.contents());
    }
}

#[tokio::test]
async fn a_resumed_backup_does_not_reuse_what_was_damaged_since_its_first_attempt() {
    let mut cluster = Cluster::new(None);
    cluster.upload_all(&cluster.begin(1).await).await.unwrap();
    damage_all(&cluster, "data/1", Duration::ZERO);
    cluster.set_key(None);
    let attempt = cluster.begin(1).await;
    for shard in SHARDS {
        cluster.upload(cluster.request(&attempt, shard).resume(true)).await.unwrap();
    }
    cluster.repository.complete(cluster.upload_all(&attempt).await.unwrap()).await.unwrap();
    assert_eq!(cluster.restore(1).await.unwrap(), cluster.contents());
}

#[tokio::test]
async fn retention_keeps_the_last_good_backup_until_a_later_one_is_intact() {
    for retention in [ONLY_THE_LAST, ONLY_THE_LAST.reread_all_up_to(0)] {
        let cluster = Cluster::new(key('1'));
        cluster.back_up(1).await.unwrap();
        let first = cluster.contents();
        cluster.write(LOW, "1.sst", b"later rows");
        cluster.back_up(2).await.unwrap();
        damage_all(&cluster, "data/2", Duration::ZERO);
        let pruned = cluster.repository.prune(ID, retention, hour(99)).await;
        assert!(matches!(pruned, Err(Error::Damaged { .. })), "{pruned:?}");
        assert_eq!(cluster.restore(1).await.unwrap(), first);

        // Backup 2 is kept too, and its damage does not stop retention for good.
        cluster.write(LOW, "1.sst", b"the last rows");
        cluster.back_up(3).await.unwrap();
        let pruned = cluster.repository.prune(ID, retention, hour(2)).await;
        assert_eq!(pruned.unwrap().backups, [1]);
        assert_eq!(cluster.restore(3).await.unwrap(), cluster.contents());
    }
}

#[tokio::test]
async fn retention_rereads_the_pieces_that_it_shares_with_expired_backups_only_in_a_small_backup() {
    let cluster = Cluster::new(None);
    cluster.back_up(1).await.unwrap();
    cluster.back_up(2).await.unwrap();
    damage_all(&cluster, "data/1", Duration::ZERO);
    assert!(cluster.repository.prune(ID, ONLY_THE_LAST, hour(99)).await.is_err());
    let pruned = cluster.repository.prune(ID, ONLY_THE_LAST.reread_all_up_to(0), hour(99)).await;
    assert_eq!(pruned.unwrap().backups, [1]);
}
