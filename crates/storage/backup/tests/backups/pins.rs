//! Pins and bans that race with retention, or are interrupted.

use std::time::Duration;

use breccia_backup::{Error, Retention};
use breccia_types::NodeId;

use crate::cluster::{Cluster, Contents, ID, LOW, hour};
use crate::proxy::{Fault, S3};

const DENY: Fault = Fault::Status("403 Forbidden");

/// Makes two backups, and returns the contents of the first.
async fn two_backups(s3: &S3, prefix: &str) -> (Cluster, Contents) {
    let mut cluster = Cluster::new(None);
    cluster.configure(s3.location(&format!("s3://backups/{prefix}"), &[]), None);
    cluster.back_up(1).await.unwrap();
    let first = cluster.contents();
    cluster.write(LOW, "1.sst", b"later rows");
    cluster.back_up(2).await.unwrap();
    (cluster, first)
}

async fn prune(cluster: &Cluster) -> Result<Vec<u64>, Error> {
    let only_the_last = Retention::new(Duration::ZERO, Duration::ZERO);
    Ok(cluster.repository.prune(ID, only_the_last, hour(9)).await?.backups)
}

/// Runs `fast` while `slow` is paused at a request.
async fn overtake<S: Future, F: Future>(
    s3: &S3,
    (method, path): (&'static str, &'static str),
    slow: S,
    fast: F,
) -> (S::Output, F::Output) {
    let (report, mut paused) = tokio::sync::mpsc::unbounded_channel();
    s3.inject(method, path, Fault::Pause(report), 1);
    tokio::join!(slow, async {
        let _resume = tokio::time::timeout(Duration::from_secs(60), paused.recv()).await.unwrap();
        fast.await
    })
}

#[tokio::test]
async fn a_pin_that_races_with_retention_either_keeps_the_backup_or_fails() {
    let s3 = S3::start();
    for object in ["begun", "done"] {
        let (cluster, first) = two_backups(&s3, &object.to_uppercase()).await;
        let pinning = cluster.repository.pin(ID, 1);
        let results = overtake(&s3, ("DELETE", object), prune(&cluster), pinning).await;
        assert_eq!(results, (Ok(vec![]), Ok(())), "{object}");
        assert_eq!(cluster.restore(1).await.unwrap(), first, "{object}");
    }

    let (cluster, _) = two_backups(&s3, "late").await;
    let pinning = cluster.repository.pin(ID, 1);
    let (pinned, pruned) = overtake(&s3, ("PUT", "/pinned/"), pinning, prune(&cluster)).await;
    assert!(matches!(pinned, Err(Error::NoSuchBackup { .. })), "{pinned:?}");
    assert_eq!(pruned, Ok(vec![1]));
    assert!(cluster.repository.list(ID).await.unwrap().pinned.is_empty());
}

#[tokio::test]
async fn interrupted_retention_neither_prevents_a_pin_nor_loses_a_pinned_backup() {
    let s3 = S3::start();
    let (cluster, first) = two_backups(&s3, "a").await;
    s3.inject("DELETE", "/done", DENY, 1);
    prune(&cluster).await.unwrap_err();
    cluster.repository.pin(ID, 1).await.unwrap();
    assert_eq!(prune(&cluster).await, Ok(vec![]));
    cluster.repository.unpin(ID, 1).await.unwrap();

    let pinning = async {
        cluster.repository.pin(ID, 1).await.unwrap();
        s3.inject("GET", "/pinned/", DENY, 1);
    };
    overtake(&s3, ("DELETE", "/done"), prune(&cluster), pinning).await.0.unwrap_err();
    assert_eq!(prune(&cluster).await, Ok(vec![]));
    assert_eq!(cluster.restore(1).await.unwrap(), first);
}

#[tokio::test]
async fn an_interrupted_ban_is_completed_with_its_pin() {
    let s3 = S3::start();
    let (cluster, _) = two_backups(&s3, "a").await;
    let fence = |bans: &[u64]| {
        cluster.repository.fence(ID, bans.iter().copied().map(NodeId::new).collect())
    };
    for object in ["/pinned/", "/banned/7", "/banned/8"] {
        s3.inject("PUT", object, DENY, 1);
        assert!(fence(&[7, 8]).await.is_err() && s3.is_spent(), "{object}");
    }
    fence(&[7, 8]).await.unwrap();
    assert!(matches!(fence(&[7]).await, Err(Error::Fenced { .. })));
    assert_eq!(cluster.repository.list(ID).await.unwrap().pinned, [2].into());
}
