//! Nodes that are told to leave, and how many copies there are to be.

use std::cell::Cell;

use breccia_node::Node;
use breccia_testkit::cluster::{Cluster, config, open_again};
use breccia_testkit::waiting::wait_until;
use breccia_types::{MemberStatus, RequestError, TableOptions};

use crate::support::{assert_rows, put};

/// Whether a node holds no shard, by what the others say.
async fn is_empty(asked: &Node, of: &Node) -> bool {
    let overview = asked.reports().overview().await.expect("an overview");
    let mut shards = overview.shards.iter().filter(|shard| shard.slot_last > 0);
    shards.all(|shard| shard.replicas.iter().all(|held| held.node != of.id()))
}

async fn is_forgotten(by: &Node, gone: &Node) {
    wait_until("it is forgotten", async || {
        by.members().iter().all(|member| member.node != gone.id())
    })
    .await;
    let watched: Vec<_> = by.cluster().watched().iter().map(|watched| watched.node).collect();
    assert!(!watched.contains(&gone.id()), "a removed node is still in the metrics");
    assert_eq!(watched.len(), by.members().len() - 1);
}

/// Down to a single node, the founder first: each time the one that leads most leaves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_are_told_to_leave_take_nothing_with_them_and_are_forgotten() {
    let mut cluster = Cluster::start(3).await;
    cluster.spread().await;
    let last = cluster.nodes.last().expect("a node").clone();
    let table = last.create_table("t", TableOptions::default()).await.expect("creates");
    let written = Cell::new(0);
    let write = async || {
        put(&last, &table, written.get()).await;
        written.set(written.get() + 1);
    };
    for _ in 0..2 {
        let leaving = cluster.nodes.remove(0);
        leaving
            .cluster()
            .mark(&leaving.cluster().peer_address(), MemberStatus::Draining)
            .await
            .expect("leaves");
        wait_until("its shards are elsewhere", async || {
            write().await;
            is_empty(&last, &leaving).await
        })
        .await;
        // It still answers, and follows what is agreed on.
        assert_rows(&leaving, &table, 0..written.get()).await;
        let name = format!("made{}", written.get());
        last.create_table(&name, TableOptions::default()).await.expect("creates");
        leaving.table(&name).await.expect("knows it");
        leaving.shutdown().await;
        is_forgotten(&last, &leaving).await;
        assert_rows(&last, &table, 0..written.get()).await;
        write().await;
    }
    let refused = last.cluster().mark(&last.id().to_string(), MemberStatus::Draining).await;
    assert!(matches!(refused, Err(RequestError::InvalidArgument { .. })), "{refused:?}");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_ended_for_good_is_let_go_and_the_others_go_on_without_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.spread().await;
    let first = cluster.nodes.first().expect("a node").clone();
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..50 {
        put(&first, &table, row).await;
    }
    let gone = cluster.nodes.pop().expect("a node");
    gone.shutdown().await;
    let marked = first.cluster().mark(&gone.id().to_cluster_name(), MemberStatus::Draining).await;
    assert_eq!(marked.expect("leaves").node, gone.id());
    is_forgotten(&first, &gone).await;
    cluster.settled(1, 1).await;
    assert_rows(&first, &table, 0..50).await;
    // If it comes back all the same, it is a member like any other.
    drop(gone);
    let directory = cluster.directories.last().expect("a directory").path();
    cluster.nodes.push(open_again(|| config(directory, &[])).await);
    cluster.settled(3, 0).await;
    assert_rows(cluster.nodes.last().expect("a node"), &table, 0..50).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_replicas_changes_while_the_cluster_serves() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    let first = cluster.nodes.first().expect("a node");
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..50 {
        put(first, &table, row).await;
    }
    for refused in [0, 10] {
        let refused = first.cluster().set_replicas(refused).await;
        assert!(matches!(refused, Err(RequestError::InvalidArgument { .. })), "{refused:?}");
    }
    for (replicas, voters) in [(1, 1), (3, 3)] {
        first.cluster().set_replicas(replicas).await.expect("sets");
        assert_eq!(first.cluster().replicas_wanted(), Some(replicas));
        wait_until("every shard has as many", async || {
            let overview = first.reports().overview().await.expect("an overview");
            let mut shards = overview.shards.iter().filter(|shard| shard.slot_last > 0);
            shards.all(|shard| {
                let votes = shard.replicas.iter().filter(|held| held.votes).count();
                votes == voters && shard.replicas.len() == voters && shard.leader.is_some()
            })
        })
        .await;
        assert_rows(first, &table, 0..50).await;
    }
    cluster.shut_down().await;
}
