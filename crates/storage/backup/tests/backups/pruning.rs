//! Applying retention to a store.

use std::fs;
use std::time::Duration;

use breccia_backup::{Error, Pruned, Retention};
use breccia_types::{NodeId, Timestamp};

use crate::cluster::{Cluster, ID, LOW, hour, key};

async fn prune(cluster: &Cluster, keep_hours: u64, now: Timestamp) -> Result<Pruned, Error> {
    let retention = Retention::new(Duration::from_hours(keep_hours), Duration::ZERO);
    cluster.repository.prune(ID, retention, now).await
}

/// Makes a backup in which one piece is new and two are those of the first backup.
async fn change_and_back_up(cluster: &Cluster, number: u64) {
    cluster.write(LOW, "1.sst", format!("rows {number}").as_bytes());
    cluster.back_up(number).await.unwrap();
}

#[tokio::test]
async fn expired_and_failed_backups_go_but_pieces_that_are_still_needed_stay() {
    let cluster = Cluster::new(key('1'));
    change_and_back_up(&cluster, 1).await;
    cluster.write(LOW, "1.sst", b"failed");
    let late = cluster.upload_all(&cluster.begin(2).await).await.unwrap();
    fs::write(cluster.store().join(format!("{ID}/data/2/interrupted#1")), b"x").unwrap();
    change_and_back_up(&cluster, 3).await;
    let third = cluster.contents();
    change_and_back_up(&cluster, 4).await;
    let forever = cluster.repository.prune(ID, Retention::FOREVER, hour(99)).await;
    assert_eq!((forever, cluster.objects("data/2").len()), (Ok(Pruned::default()), 2));

    let pruned = prune(&cluster, 1, hour(4)).await.unwrap();
    assert_eq!((pruned.backups, pruned.pieces, pruned.bytes), (vec![1], 2, 2 * (6 + 28)));
    for folder in ["backups/1", "backups/2", "data/2"] {
        assert!(!cluster.store().join(format!("{ID}/{folder}")).exists(), "{folder}");
    }
    assert_eq!(cluster.restore(3).await.unwrap(), third);
    assert_eq!(cluster.repository.complete(late).await, Err(Error::Superseded { number: 2 }));

    assert_eq!(prune(&cluster, 1, hour(99)).await.unwrap().backups, [3]);
    assert_eq!(prune(&cluster, 1, hour(99)).await, Ok(Pruned::default()));
    assert_eq!(cluster.listed().await, [4]);
    assert_eq!(cluster.restore(4).await.unwrap(), cluster.contents());
}

#[tokio::test]
async fn a_backup_in_progress_survives_and_a_deleted_one_does_not_return() {
    let cluster = Cluster::new(None);
    let first = cluster.upload_all(&cluster.begin(1).await).await.unwrap();
    cluster.repository.complete(first.clone()).await.unwrap();
    change_and_back_up(&cluster, 2).await;
    // This piece is in the store, but only for backup 1, so it must not be reused.
    cluster.write(LOW, "1.sst", b"the rows of s7");
    let third = cluster.upload_all(&cluster.begin(3).await).await.unwrap();
    assert_eq!(prune(&cluster, 0, hour(99)).await.unwrap().backups, [1]);
    cluster.repository.complete(third).await.unwrap();
    assert_eq!(cluster.restore(3).await.unwrap(), cluster.contents());
    assert_eq!(cluster.repository.complete(first).await, Err(Error::Superseded { number: 1 }));
    assert_eq!(cluster.listed().await, [2, 3]);
}

#[tokio::test]
async fn nothing_is_deleted_while_the_last_backup_lacks_a_piece() {
    let cluster = Cluster::new(None);
    change_and_back_up(&cluster, 1).await;
    change_and_back_up(&cluster, 2).await;
    fs::remove_file(cluster.store().join(&cluster.objects("data/2")[0])).unwrap();
    assert!(matches!(prune(&cluster, 0, hour(99)).await, Err(Error::Damaged { .. })));
    cluster.restore(1).await.unwrap();
}

#[tokio::test]
async fn backups_with_an_earlier_key_stay_whole_until_they_expire() {
    let mut cluster = Cluster::new(key('1'));
    change_and_back_up(&cluster, 1).await;
    change_and_back_up(&cluster, 2).await;
    cluster.set_key(key('2'));
    cluster.back_up(3).await.unwrap();
    assert_eq!(prune(&cluster, 1, hour(3)).await.unwrap().backups, [1]);
    cluster.set_key(key('1'));
    assert_eq!(cluster.restore(2).await.unwrap(), cluster.contents());
    assert!(matches!(prune(&cluster, 0, hour(99)).await, Err(Error::WrongKey { .. })));
    cluster.set_key(key('2'));
    let pruned = prune(&cluster, 1, hour(99)).await.unwrap();
    assert_eq!((pruned.backups, pruned.pieces), (vec![2], 4));
}

#[tokio::test]
async fn a_damaged_backup_expires_by_the_time_of_its_objects_and_a_newer_format_never() {
    let cluster = Cluster::new(None);
    for number in 1..=3 {
        change_and_back_up(&cluster, number).await;
    }
    fs::write(cluster.store().join(format!("{ID}/backups/1/done")), b"{\"format\":2}").unwrap();
    fs::write(cluster.store().join(format!("{ID}/backups/2/done")), b"damaged").unwrap();
    assert_eq!(prune(&cluster, 1, hour(99)).await, Ok(Pruned::default()));
    let pruned = prune(&cluster, 1, Timestamp::MAX).await.unwrap();
    assert_eq!((pruned.backups, pruned.pieces), (vec![2], 1));
    assert_eq!(cluster.objects("data/1").len(), 3);
}

#[tokio::test]
async fn a_pinned_backup_stays_whole_until_it_is_unpinned() {
    let cluster = Cluster::new(None);
    change_and_back_up(&cluster, 1).await;
    let first = cluster.contents();
    cluster.repository.pin(ID, 1).await.unwrap();
    change_and_back_up(&cluster, 2).await;
    change_and_back_up(&cluster, 3).await;
    assert_eq!(prune(&cluster, 1, hour(99)).await.unwrap().backups, [2]);
    assert_eq!(cluster.restore(1).await.unwrap(), first);
    assert!(matches!(cluster.repository.pin(ID, 2).await, Err(Error::NoSuchBackup { .. })));
    cluster.repository.unpin(ID, 1).await.unwrap();
    assert_eq!(prune(&cluster, 1, hour(99)).await.unwrap().backups, [1]);
}

#[tokio::test]
async fn a_ban_pins_the_last_backup_once_and_excludes_nodes_that_do_not_know_it() {
    let cluster = Cluster::new(None);
    let fence = |bans: &[u64]| {
        cluster.repository.fence(ID, bans.iter().copied().map(NodeId::new).collect())
    };
    change_and_back_up(&cluster, 1).await;
    cluster.begin(2).await;
    fence(&[1, 2]).await.unwrap();
    change_and_back_up(&cluster, 3).await;
    for other_side in [&[][..], &[3], &[1]] {
        assert!(matches!(fence(other_side).await, Err(Error::Fenced { .. })));
    }
    fence(&[1, 2]).await.unwrap();
    assert_eq!(cluster.repository.list(ID).await.unwrap().pinned, [1].into());
}
