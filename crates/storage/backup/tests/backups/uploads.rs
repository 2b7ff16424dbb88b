//! Uploading and fetching files, reusing pieces, and finding stores and clusters.

use std::fs::{self, File};
use std::time::{Duration, Instant, SystemTime};

use breccia_backup::{Error, Location, PIECE_BYTES_MAX, Progress, Retention, Uploader};
use breccia_types::{ClusterId, ShardId};

use crate::cluster::{Cluster, HIGH, ID, LOW, hour, key, read_files};

#[tokio::test]
async fn files_of_any_size_come_back_and_are_readable_in_the_store_only_without_a_key() {
    let piece = usize::try_from(PIECE_BYTES_MAX).unwrap();
    // The period does not divide a piece, so pieces in the wrong order would be noticed.
    let large = b"0123456".repeat(piece / 3);
    // With a limit on the bandwidth, pieces are read and written in slices.
    for (key, bandwidth) in [(None, None), (key('1'), None), (key('1'), Some(50_000_000))] {
        let mut cluster = Cluster::new(key.clone());
        cluster.uploader = Uploader::new(cluster.repository.clone(), bandwidth);
        cluster.write(LOW, "large", &large);
        cluster.write(HIGH, "exact", &large[1..=piece]);
        cluster.write(HIGH, "empty", b"");
        let summary = cluster.back_up(1).await.unwrap();
        assert!(cluster.restore(1).await.unwrap() == cluster.contents());
        let size: usize = cluster.contents().values().flat_map(|f| f.values()).map(Vec::len).sum();
        assert_eq!((summary.size_bytes, summary.new_bytes), (size as u64, size as u64));
        assert_eq!(cluster.repository.list(ID).await.unwrap().backups, [summary]);

        let pieces = read_files(&cluster.store().join(format!("{ID}/data/1")));
        assert_eq!(pieces.len(), 7);
        assert_eq!(pieces.values().any(|piece| piece.starts_with(b"the rows")), key.is_none());
        let records = read_files(&cluster.store().join(format!("{ID}/backups/1")));
        let names_a_file = |record: &Vec<u8>| String::from_utf8_lossy(record).contains("1.sst");
        assert_eq!(records.values().any(names_a_file), key.is_none());
    }
}

#[tokio::test]
async fn chosen_files_are_fetched_and_replace_links_without_writing_through_them() {
    let (cluster, progress) = (Cluster::new(key('1')), Progress::default());
    cluster.write(LOW, "2.sst", b"two");
    cluster.back_up(1).await.unwrap();
    let backup = cluster.repository.open(ID, None).await.unwrap();
    let files = backup.files(LOW).await.unwrap();
    let files: Vec<_> = files.iter().map(|file| (file.name.as_str(), file.size_bytes)).collect();
    assert_eq!(files, [("1.sst", 14), ("2.sst", 3)]);

    let (target, other) = (tempfile::tempdir().unwrap(), cluster.directory.path().join("other"));
    fs::write(&other, b"untouched").unwrap();
    fs::hard_link(&other, target.path().join("2.sst")).unwrap();
    std::os::unix::fs::symlink(&other, target.path().join(".fetching.0")).unwrap();
    backup.fetch_files(LOW, &["2.sst".into()], target.path(), &progress).await.unwrap();
    assert_eq!(read_files(target.path()), [("2.sst".to_owned(), b"two".to_vec())].into());
    assert_eq!(fs::read(other).unwrap(), b"untouched");
    assert_eq!((progress.total_bytes(), progress.done_bytes()), (3, 3));

    let absent = backup.fetch_files(LOW, &["3.sst".into()], target.path(), &progress).await;
    assert!(matches!(absent, Err(Error::NotInBackup { .. })));
    assert!(matches!(backup.files(ShardId::new(9)).await, Err(Error::NotInBackup { .. })));
}

#[tokio::test]
async fn only_changed_missing_and_truncated_pieces_are_sent_again() {
    let mut cluster = Cluster::new(key('1'));
    cluster.back_up(1).await.unwrap();
    cluster.set_key(key('1'));
    assert_eq!(cluster.back_up(2).await.unwrap().new_bytes, 0);
    assert_eq!(cluster.objects("data/2").len(), 0);

    cluster.write(LOW, "1.sst", b"the ROWS of s7");
    assert_eq!(cluster.back_up(3).await.unwrap().new_bytes, 14);
    assert_eq!(cluster.restore(3).await.unwrap(), cluster.contents());

    fs::remove_file(cluster.store().join(&cluster.objects("data/3")[0])).unwrap();
    assert_eq!(cluster.back_up(4).await.unwrap().new_bytes, 14);
    fs::write(cluster.store().join(&cluster.objects("data/4")[0]), b"short").unwrap();
    assert_eq!(cluster.back_up(5).await.unwrap().new_bytes, 14);
    assert_eq!(cluster.restore(5).await.unwrap(), cluster.contents());
}

#[tokio::test]
async fn a_new_key_begins_with_a_full_backup() {
    let mut cluster = Cluster::new(None);
    for (number, key) in (1..).zip([None, key('1'), key('2'), None]) {
        cluster.set_key(key);
        let summary = cluster.back_up(number).await.unwrap();
        assert_eq!(summary.new_bytes, summary.size_bytes);
        assert_eq!(cluster.restore(number).await.unwrap(), cluster.contents());
    }
}

#[tokio::test]
async fn pieces_of_an_interrupted_backup_are_reused_unless_the_shard_is_excluded() {
    let cluster = Cluster::new(key('1'));
    cluster.back_up(1).await.unwrap();
    cluster.write(LOW, "2.sst", b"two");
    for (number, reuse, sent) in [(2, true, 3), (3, true, 0), (4, false, 17)] {
        let (attempt, progress) = (cluster.begin(number).await, Progress::default());
        let upload = cluster.request(&attempt, LOW).reuse(reuse);
        cluster.uploader.upload(upload, &progress).await.unwrap();
        let counted = (progress.total_bytes(), progress.done_bytes(), progress.transferred_bytes());
        assert_eq!(counted, (17, 17, sent), "backup {number}");
    }
    cluster.back_up(5).await.unwrap();
    cluster
        .repository
        .prune(ID, Retention::new(Duration::ZERO, Duration::ZERO), hour(9))
        .await
        .unwrap();
    assert_eq!(cluster.restore(5).await.unwrap(), cluster.contents());
}

#[tokio::test]
async fn a_restarted_uploader_resumes_with_the_pieces_that_have_the_same_contents_and_key() {
    let table = [(None, None, 3), (key('1'), key('1'), 3), (key('1'), key('2'), 17)];
    for (before, after, sent) in table {
        let mut cluster = Cluster::new(before);
        cluster.write(LOW, "2.sst", b"old");
        cluster.upload(cluster.request(&cluster.begin(1).await, LOW)).await.unwrap();
        cluster.set_key(after);
        cluster.write(LOW, "2.sst", b"new");
        let attempt = cluster.begin(1).await;
        let progress = Progress::default();
        let upload = cluster.request(&attempt, LOW).resume(true);
        cluster.uploader.upload(upload, &progress).await.unwrap();
        assert_eq!((progress.done_bytes(), progress.transferred_bytes()), (17, sent));

        cluster.repository.complete(cluster.upload_all(&attempt).await.unwrap()).await.unwrap();
        let retention = Retention::new(Duration::ZERO, Duration::ZERO);
        cluster.repository.prune(ID, retention, hour(9)).await.unwrap();
        assert_eq!(cluster.objects("data/1").len(), 4);
        assert_eq!(cluster.restore(1).await.unwrap(), cluster.contents());
    }
}

#[tokio::test]
async fn a_file_is_read_again_only_if_its_identity_changes() {
    let cluster = Cluster::new(None);
    let rewrite = |bytes: &[u8], seconds| {
        cluster.write(LOW, "1.sst", bytes);
        let file = File::open(cluster.source(LOW).join("1.sst")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
    };
    rewrite(b"old", 1);
    cluster.back_up(1).await.unwrap();
    // Only a read could reveal this change.
    rewrite(b"new", 1);
    assert_eq!(cluster.back_up(2).await.unwrap().new_bytes, 0);
    let again = cluster.request(&cluster.begin(3).await, LOW).reuse(false);
    let error = cluster.upload(again).await.unwrap_err().to_string();
    assert!(error.contains("so it is damaged"), "{error}");
    rewrite(b"new", 2);
    assert_eq!(cluster.back_up(4).await.unwrap().new_bytes, 3);
}

#[tokio::test]
async fn sent_files_are_removed_on_request_and_invalid_directories_are_rejected() {
    let cluster = Cluster::new(None);
    let request = cluster.request(&cluster.begin(1).await, LOW);
    cluster.upload(request.clone().remove_sent_files(true)).await.unwrap();
    assert!(read_files(&cluster.source(LOW)).is_empty());
    assert!(matches!(cluster.upload(request.clone()).await, Err(Error::Invalid { .. })));
    fs::create_dir(cluster.source(LOW).join("nested")).unwrap();
    assert!(matches!(cluster.upload(request.clone()).await, Err(Error::Invalid { .. })));
    fs::remove_dir_all(cluster.source(LOW)).unwrap();
    assert!(matches!(cluster.upload(request).await, Err(Error::Local { .. })));
}

#[tokio::test]
async fn concurrent_uploads_share_the_bandwidth_and_reused_pieces_take_none() {
    let mut cluster = Cluster::new(None);
    cluster.write(LOW, "1.sst", &vec![1; 1_000_000]);
    cluster.write(HIGH, "1.sst", &vec![2; 1_000_000]);
    cluster.uploader = Uploader::new(cluster.repository.clone(), Some(4_000_000));
    let (attempt, started) = (cluster.begin(1).await, Instant::now());
    let [low, high] = [LOW, HIGH].map(|shard| cluster.upload(cluster.request(&attempt, shard)));
    tokio::try_join!(low, high).unwrap();
    assert!(started.elapsed() >= Duration::from_millis(500));
    cluster.back_up(2).await.unwrap();

    // At this rate, sending the files would take 200 s.
    cluster.uploader = Uploader::new(cluster.repository.clone(), Some(10_000));
    tokio::time::timeout(Duration::from_secs(60), cluster.back_up(3)).await.unwrap().unwrap();
}

#[tokio::test]
async fn reading_does_not_create_the_directory() {
    let cluster = Cluster::new(None);
    let repository = &cluster.repository;
    assert!(matches!(repository.only_cluster().await, Err(Error::NoBackups { .. })));
    assert!(matches!(repository.open(ID, None).await, Err(Error::NoBackups { .. })));
    assert!(matches!(repository.open(ID, Some(4)).await, Err(Error::NoSuchBackup { .. })));
    assert!(cluster.listed().await.is_empty());
    repository.prune(ID, Retention::new(Duration::ZERO, Duration::ZERO), hour(1)).await.unwrap();
    assert!(!cluster.store().exists());

    fs::write(cluster.store(), b"not a directory").unwrap();
    assert!(matches!(cluster.back_up(1).await, Err(Error::Unreachable { .. })));
}

#[tokio::test]
async fn a_store_with_several_clusters_needs_an_id_in_the_url() {
    let (mut cluster, other) = (Cluster::new(None), ClusterId::new([0xcd; 16]));
    cluster.back_up(1).await.unwrap();
    cluster.id = other;
    cluster.begin(1).await;
    assert_eq!(cluster.repository.only_cluster().await, Ok(ID));
    cluster.back_up(2).await.unwrap();
    let message = cluster.repository.only_cluster().await.unwrap_err().to_string();
    assert!(message.contains(&format!("({ID}, {other}); add the id")), "{message}");

    let url = format!("{}/{ID}", cluster.store().display());
    cluster.configure(Location::parse(&url).unwrap(), None);
    assert_eq!(cluster.repository.only_cluster().await, Ok(ID));
    assert!(matches!(cluster.back_up(3).await, Err(Error::OtherCluster { .. })));
    cluster.id = ID;
    assert_eq!(cluster.restore(1).await.unwrap(), cluster.contents());
}
