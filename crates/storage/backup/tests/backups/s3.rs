//! Backups in S3, with requests that fail, hang, arrive late or return too little.

use std::time::Duration;

use breccia_backup::{Error, Retention};

use crate::cluster::{Cluster, ID, LOW, hour, key};
use crate::proxy::{Fault, S3};

const ONLY_THE_LAST: Retention = Retention::new(Duration::ZERO, Duration::ZERO);
const ONE_RETRY: (&str, &str) = ("AWS_MAX_ATTEMPTS", "2");

fn connect(s3: &S3, url: &str, options: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new(None);
    cluster.configure(s3.location(url, options), key('1'));
    cluster
}

#[tokio::test]
async fn backups_are_made_restored_and_pruned_with_or_without_conditional_writes() {
    let s3 = S3::start();
    for (url, conditions) in [("s3://backups", "etag"), ("s3://backups/a/b", "disabled")] {
        let cluster = connect(&s3, url, &[("AWS_CONDITIONAL_PUT", conditions)]);
        assert!(matches!(cluster.repository.only_cluster().await, Err(Error::NoBackups { .. })));
        cluster.back_up(1).await.unwrap();
        cluster.begin(2).await;
        cluster.write(LOW, "1.sst", &vec![7; 1 << 20]);
        assert_eq!(cluster.back_up(3).await.unwrap().new_bytes, 1 << 20);
        assert_eq!(cluster.listed().await, [1, 3]);
        let pruned = cluster.repository.prune(ID, ONLY_THE_LAST, hour(9)).await.unwrap();
        assert_eq!((pruned.backups, pruned.pieces), (vec![1], 1));
        assert_eq!(cluster.repository.only_cluster().await, Ok(ID));
        assert_eq!(cluster.listed().await, [3]);
        assert!(cluster.restore(3).await.unwrap() == cluster.contents());
    }
}

#[tokio::test]
async fn passing_faults_are_retried() {
    let s3 = S3::start();
    let cluster = connect(&s3, "s3://backups", &[("AWS_TIMEOUT", "2s")]);
    let faults = [
        ("PUT", "/data/", Fault::Status("503 Service Unavailable")),
        ("PUT", "/data/", Fault::Hang),
        ("PUT", "/done", Fault::LoseResponse),
        ("PUT", "/done", Fault::Hang),
        ("GET", "/data/", Fault::Status("500 Internal Server Error")),
        ("GET", "/data/", Fault::Short),
    ];
    for (number, (method, path, fault)) in (1..).zip(faults) {
        s3.inject(method, path, fault, 1);
        cluster.write(LOW, "1.sst", format!("rows {number}").as_bytes());
        cluster.back_up(number).await.unwrap();
        assert_eq!(cluster.restore(number).await.unwrap(), cluster.contents());
        assert!(s3.is_spent(), "fault {number}");
    }
}

#[tokio::test]
async fn an_outage_is_waited_out_unless_the_endpoint_has_never_responded() {
    let s3 = S3::start();
    let cluster = connect(&s3, "s3://backups", &[]);
    s3.inject("", "", Fault::Disconnect, 6);
    let error = cluster.repository.only_cluster().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }) && s3.is_spent(), "{error}");

    cluster.back_up(1).await.unwrap();
    s3.inject("", "", Fault::Disconnect, 6);
    assert_eq!(cluster.repository.only_cluster().await, Ok(ID));
    assert!(s3.is_spent());
}

#[tokio::test]
async fn servers_may_require_or_reject_checksums_and_need_no_bulk_deletion() {
    let s3 = S3::start();
    let cluster = connect(&s3, "s3://backups", &[ONE_RETRY]);
    for (number, fault) in [(1, Fault::RejectChecksum), (2, Fault::RequireChecksum)] {
        s3.inject("PUT", "", fault, usize::MAX);
        cluster.write(LOW, "1.sst", format!("rows {number}").as_bytes());
        cluster.back_up(number).await.unwrap();
    }
    s3.inject("POST", "", Fault::Status("501 Not Implemented"), usize::MAX);
    cluster.repository.prune(ID, ONLY_THE_LAST, hour(9)).await.unwrap();
    assert_eq!(cluster.listed().await, [2]);
    assert_eq!(cluster.restore(2).await.unwrap(), cluster.contents());
}

#[tokio::test]
async fn a_store_that_keeps_rejecting_writes_is_reported_with_the_cause() {
    let s3 = S3::start();
    let cluster = connect(&s3, "s3://backups", &[ONE_RETRY]);
    let causes = [("403 Forbidden", "is read-only"), ("507 Insufficient Storage", "is full")];
    for (number, (status, cause)) in (1..).zip(causes) {
        s3.inject("PUT", "/data/", Fault::Status(status), usize::MAX);
        let error = cluster.back_up(number).await.unwrap_err();
        assert!(error.to_string().contains(&format!("s3://backups {cause}")), "{error}");
    }
    assert!(cluster.listed().await.is_empty());

    let error = connect(&s3, "s3://absent", &[]).repository.only_cluster().await.unwrap_err();
    assert!(error.to_string().contains("NoSuchBucket"), "{error}");
    let misspelled = connect(&s3, "s3://backups", &[("AWS_TIMEOOT", "1s")]).back_up(3).await;
    assert!(matches!(misspelled, Err(Error::InvalidLocation { .. })));
}

#[tokio::test]
async fn a_store_that_keeps_hanging_or_returning_too_little_is_unreachable_and_not_damaged() {
    let s3 = S3::start();
    let cluster = connect(&s3, "s3://backups", &[ONE_RETRY]);
    cluster.back_up(1).await.unwrap();
    s3.inject("GET", "/data/", Fault::Short, usize::MAX);
    let error = cluster.restore(1).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");

    s3.inject("GET", "", Fault::Hang, usize::MAX);
    let impatient = connect(&s3, "s3://backups", &[("AWS_TIMEOUT", "100ms"), ONE_RETRY]);
    let error = impatient.back_up(2).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn a_late_write_of_done_does_not_complete_a_superseded_or_deleted_backup() {
    let s3 = S3::start();
    for (url, deleted) in [("s3://backups/superseded", false), ("s3://backups/deleted", true)] {
        let cluster = connect(&s3, url, &[]);
        let late = cluster.upload_all(&cluster.begin(1).await).await.unwrap();
        let (report, mut paused) = tokio::sync::mpsc::unbounded_channel();
        s3.inject("PUT", "/done", Fault::Pause(report), 1);
        let successor = async {
            let resume =
                tokio::time::timeout(Duration::from_secs(60), paused.recv()).await.unwrap();
            cluster.back_up(2).await.unwrap();
            if deleted {
                cluster.repository.prune(ID, ONLY_THE_LAST, hour(9)).await.unwrap();
            }
            drop(resume);
        };
        let (completed, ()) = tokio::join!(cluster.repository.complete(late), successor);
        assert_eq!(completed, Err(Error::Superseded { number: 1 }));
        assert_eq!(cluster.listed().await, [2]);
    }
}
