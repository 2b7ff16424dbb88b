//! Attempts that are repeated, late, incomplete or wrongly configured.

use std::fs;

use breccia_backup::{Error, Location, Repository};
use breccia_types::ShardId;

use crate::cluster::{Cluster, HIGH, ID, LOW, completion, key};

#[tokio::test]
async fn only_one_attempt_under_a_number_completes_and_it_keeps_its_own_files() {
    let cluster = Cluster::new(key('1'));
    let (first, second) = (cluster.begin(1).await, cluster.begin(1).await);
    let (winner, contents) = (cluster.upload_all(&first).await.unwrap(), cluster.contents());
    cluster.write(LOW, "1.sst", b"later rows");
    let loser = cluster.upload_all(&second).await.unwrap();
    // A duplicated request must not replace the list that the first receipt names.
    cluster.upload_all(&first).await.unwrap();

    let summary = cluster.repository.complete(winner.clone()).await.unwrap();
    assert_eq!(cluster.repository.complete(loser).await, Err(Error::Superseded { number: 1 }));
    assert_eq!(cluster.repository.begin(ID, 1).await, Err(Error::Superseded { number: 1 }));
    cluster.begin(2).await;
    assert_eq!(cluster.repository.complete(winner).await, Ok(summary));
    assert_eq!(cluster.restore(1).await.unwrap(), contents);
}

#[tokio::test]
async fn a_backup_cannot_continue_once_a_later_one_has_begun() {
    let cluster = Cluster::new(None);
    let attempt = cluster.begin(1).await;
    let late = cluster.upload_all(&attempt).await.unwrap();
    cluster.begin(3).await;
    let superseded = Error::Superseded { number: 1 };
    assert_eq!(cluster.upload(cluster.request(&attempt, LOW)).await, Err(superseded.clone()));
    assert_eq!(cluster.repository.complete(late).await, Err(superseded));
    assert_eq!(cluster.repository.begin(ID, 2).await, Err(Error::Superseded { number: 2 }));
    assert_eq!(cluster.repository.latest_number(ID).await, Ok(3));
    let listing = cluster.repository.list(ID).await.unwrap();
    assert!(listing.backups.is_empty() && listing.unusable.is_empty(), "{listing:?}");
}

#[tokio::test]
async fn a_backup_needs_the_meta_shard_every_slot_once_and_its_own_receipts() {
    let cluster = Cluster::new(None);
    let (attempt, other) = (cluster.begin(1).await, cluster.begin(1).await);
    let (all, meta) = (Some(0..=16_383), (&attempt, ShardId::META, None));
    for (reason, shards) in [
        ("meta shard", vec![(&attempt, LOW, all.clone())]),
        ("every slot", vec![meta.clone()]),
        ("every slot", vec![meta.clone(), (&attempt, LOW, Some(0..=16_382))]),
        ("every slot", vec![meta.clone(), (&attempt, LOW, all.clone()), (&attempt, HIGH, None)]),
        (
            "every slot",
            vec![meta.clone(), (&attempt, LOW, all.clone()), (&attempt, HIGH, Some(5..=5))],
        ),
        ("twice", vec![meta.clone(), meta.clone(), (&attempt, LOW, all.clone())]),
        ("another attempt", vec![meta.clone(), (&other, LOW, all.clone())]),
    ] {
        let mut completion = completion(&attempt);
        for (attempt, shard, slots) in shards {
            completion.add(cluster.upload(cluster.request(attempt, shard)).await.unwrap(), slots);
        }
        let error = cluster.repository.complete(completion).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{reason}: {error}");
    }
    assert!(cluster.listed().await.is_empty());
}

#[tokio::test]
async fn a_backup_that_lacks_a_piece_does_not_complete() {
    let cluster = Cluster::new(key('1'));
    let attempt = cluster.begin(1).await;
    cluster.upload(cluster.request(&attempt, HIGH)).await.unwrap();
    let piece = cluster.objects("data/1").remove(0);
    let completion = cluster.upload_all(&attempt).await.unwrap();
    fs::remove_file(cluster.store().join(&piece)).unwrap();
    let error = cluster.repository.complete(completion).await.unwrap_err();
    assert_eq!((error.damaged_object(), error.shard()), (Some(piece.as_str()), Some(HIGH)));
    assert!(cluster.listed().await.is_empty());
}

#[tokio::test]
async fn a_node_with_another_key_or_directory_refuses_its_part() {
    let mut cluster = Cluster::new(key('1'));
    let request = cluster.request(&cluster.begin(1).await, LOW);
    for key in [None, key('2')] {
        cluster.set_key(key);
        assert!(matches!(cluster.upload(request.clone()).await, Err(Error::KeysDiffer { .. })));
    }
    let private = cluster.directory.path().join("private");
    cluster.configure(Location::directory(&private), key('1'));
    assert!(matches!(cluster.upload(request).await, Err(Error::NotShared { .. })));
    assert!(!private.exists() && cluster.objects("data/1").is_empty());
}

#[tokio::test]
async fn a_directory_that_disappears_is_not_created_again() {
    let parent = tempfile::tempdir().expect("a directory");
    let root = parent.path().join("backups");
    let repository = Repository::new(Location::directory(&root), None);
    repository.begin(ID, 1).await.expect("creates the directory");
    fs::remove_dir_all(&root).expect("removes");
    let error = repository.begin(ID, 2).await.expect_err("the volume may be unmounted");
    assert!(error.to_string().contains("has disappeared") && !root.exists(), "{error}");
    fs::create_dir(&root).expect("creates");
    repository.begin(ID, 2).await.expect("begins");
}

#[tokio::test]
async fn a_backup_is_either_canceled_or_complete() {
    let cluster = Cluster::new(None);
    let store = &cluster.repository;
    assert_eq!(store.cancel(ID, 1).await, Ok(true));
    assert_eq!(store.begin(ID, 1).await, Err(Error::Superseded { number: 1 }));

    let uploaded = cluster.upload_all(&cluster.begin(2).await).await.unwrap();
    assert_eq!((store.cancel(ID, 2).await, store.is_canceled(ID, 2).await), (Ok(true), Ok(true)));
    assert_eq!(store.complete(uploaded).await, Err(Error::Superseded { number: 2 }));

    cluster.back_up(3).await.unwrap();
    assert_eq!((store.cancel(ID, 3).await, store.is_canceled(ID, 3).await), (Ok(false), Ok(false)));
    assert_eq!(cluster.listed().await, [3]);
}
