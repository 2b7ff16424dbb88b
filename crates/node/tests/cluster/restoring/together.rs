//! Restores in which each node fetches its own shards.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use breccia_backup::Progress;
use breccia_node::restore::{ClusterRestore, RestoreError};
use breccia_node::{DirectoryError, Node, NodeConfig, OpenError};
use breccia_store::{Engine, IfMissing, RocksEngine, RocksOptions};
use breccia_testkit::cluster::{Cluster, config, open_again};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::ShardId;

use super::{Store, contents, entries, fill, temporary};

/// The bytes that encryption adds to a piece.
const OVERHEAD_BYTES: u64 = 28;

fn restoring(store: &Store, data: &Path) -> NodeConfig {
    NodeConfig { restore: Some(ClusterRestore::new(store.newest(), 1)), ..config(data, &[]) }
}

/// Opens the database of a node that has just been stopped.
async fn database(data: &Path) -> RocksEngine {
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Create };
    let mut engine = None;
    wait_until("the node releases its database", async || {
        engine = RocksEngine::open(&data.join("db"), &options, Arc::default()).ok();
        engine.is_some()
    })
    .await;
    engine.expect("is open")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_rejects_a_cluster_that_was_not_restored_without_joining_it() {
    let (store, existing, data) = (Store::new(), Cluster::start(1).await, temporary());
    let with_peer = || {
        let mut config = restoring(&store, data.path());
        config.discovery.peers = vec![existing.nodes[0].cluster().peer_address()];
        config
    };
    let error = Node::open(with_peer()).await.err().expect("is rejected");
    assert!(matches!(error, OpenError::Restore(RestoreError::ClusterExists)), "{error}");
    assert_eq!(existing.nodes[0].members().len(), 1);

    let node = open_again(|| NodeConfig { restore: None, ..with_peer() }).await;
    assert_eq!(existing.nodes[0].members().len(), 2);
    node.shutdown().await;
    existing.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_continues_after_interruptions_of_its_bootstrap_a_fetch_and_an_import() {
    let (store, original, directory) = (Store::new(), Cluster::start(1).await, temporary());
    let (node, data, fetched) = (&original.nodes[0], directory.path(), ShardId::new(0));
    fill(node).await;
    let expected = contents(node).await;
    store.back_up(&original.nodes).await;
    original.shut_down().await;

    // The bootstrap stops while it writes its record.
    assert!(Node::open(restoring(&Store::new(), data)).await.is_err(), "the store is empty");
    fs::write(data.join("restored.json"), "{").expect("writes");
    let error = Node::open(config(data, &[])).await.err().expect("bootstraps no empty cluster");
    assert!(matches!(error, OpenError::Directory(DirectoryError::Restoring { .. })), "{error}");
    open_again(|| restoring(&store, data)).await.shutdown().await;

    let (repository, progress) = (store.newest().repository, Progress::default());
    let cluster = repository.only_cluster().await.expect("a cluster");
    let backup = repository.open(cluster, None).await.expect("opens");
    let files_of = |shard: ShardId| data.join("restore").join(shard.to_string());
    for shard in backup.summary().shards.iter().map(|it| it.id).filter(|it| *it != ShardId::META) {
        backup.fetch(shard, &files_of(shard), &progress).await.expect("fetches");
    }
    // One shard is imported, but still has the position that it had in the original cluster.
    let imported = ShardId::new(1);
    database(data).await.import_shard(imported, &files_of(imported)).expect("imports");
    // Another lacks a file. The store keeps only pieces of that size, so the rest must be reused.
    let length = |path: &Path| fs::metadata(path).expect("exists").len();
    let missing = entries(&files_of(fetched)).into_iter().max_by_key(|file| length(file));
    let missing = missing.expect("a file");
    for piece in store.pieces().iter().filter(|it| length(it) != length(&missing) + OVERHEAD_BYTES)
    {
        fs::remove_file(piece).expect("removes");
    }
    fs::remove_file(&missing).expect("removes");
    fs::write(missing.with_file_name(".fetching.7"), "partial").expect("writes");

    let node = open_again(|| restoring(&store, data)).await;
    let formed = tokio::time::timeout(PATIENCE, node.wait_until_formed()).await;
    formed.expect("finishes").expect("restores");
    assert_eq!(contents(&node).await, expected);
    assert!(!data.join("restore").exists());
    node.shutdown().await;
}
