//! Clusters of nodes in one process, which speak over loopback.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests fail by panicking"
)]

mod backups;
mod changes;
mod checking;
mod clocks;
mod corruption;
mod counting;
mod damage;
mod deadlines;
mod flood;
mod histories;
mod indexes;
mod joining;
mod keys;
mod leases;
mod leaving;
mod load;
mod maintenance;
mod passes;
mod planning;
mod preferences;
mod recovery;
mod reducing;
mod repair;
mod replacing;
mod restoring;
mod routing;
mod serving;
mod single_node;
mod split_races;
mod splitting;
mod support;
mod switching;
mod tables;
mod tasks;
mod transactions;
mod traps;
mod typed_catalog;
mod unique;
mod upgrading;
mod watching;

use std::time::Duration;

use breccia_node::{Consistency, Node, OpenError};
use breccia_store::StoreError;
use breccia_testkit::cluster::{Cluster, SHARDS, config, free_address, open_again};
use breccia_testkit::waiting::wait_until;
use breccia_types::strings::StringWrite;
use breccia_types::{NodeId, TableOptions};
use bytes::Bytes;

use support::{assert_rows, key, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_join_make_three_copies_and_every_node_answers_for_every_key() {
    let mut cluster = Cluster::start(1).await;
    let first = cluster.nodes.first().expect("a node").clone();
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..100 {
        put(&first, &table, row).await;
    }
    cluster.join().await;
    cluster.settled(1, 1).await;
    cluster.join().await;
    cluster.settled(3, 0).await;
    for (at, node) in (0_u32..).zip(&cluster.nodes) {
        let table = node.table("t").await.expect("every node knows it");
        put(node, &table, 100 + at).await;
    }
    for node in &cluster.nodes {
        assert_rows(node, &table, 0..103).await;
    }
    wait_until("leaders are spread", async || {
        let overview = first.reports().overview().await.expect("an overview");
        let leads = |node: NodeId| {
            overview.shards.iter().filter(|s| s.leader == Some(node) && s.shard < SHARDS).count()
        };
        overview.nodes.iter().all(|node| (1..=2).contains(&leads(node.member.node)))
    })
    .await;
    for node in &cluster.nodes {
        assert_rows(node, &table, 0..103).await;
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_made_through_one_node_is_known_to_the_others_at_once() {
    let cluster = Cluster::start(3).await;
    for round in 0..10 {
        for (at, maker) in cluster.nodes.iter().enumerate() {
            let name = format!("t-{round}-{at}");
            maker.create_table(&name, TableOptions::default()).await.expect("creates");
            for node in &cluster.nodes {
                let table = node.table(&name).await.expect("known");
                put(node, &table, 1).await;
            }
        }
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_ends_is_missed_by_nobody_and_catches_up_when_it_is_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let first = cluster.nodes.first().expect("a node").clone();
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..50 {
        put(&first, &table, row).await;
    }
    let ended = cluster.nodes.remove(0);
    let directory = cluster.directories.remove(0);
    ended.shutdown().await;
    drop((first, ended));
    let second = cluster.nodes.first().expect("a node").clone();
    for row in 50..100 {
        put(&second, &table, row).await;
    }
    assert_rows(&second, &table, 0..100).await;
    let back = Node::open(config(directory.path(), &[&second])).await.expect("opens again");
    cluster.nodes.push(back.clone());
    cluster.settled(3, 0).await;
    assert_rows(&back, &table, 0..100).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_directory_comes_back_as_a_new_one_at_its_address() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let first = cluster.nodes.first().expect("a node").clone();
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..50 {
        put(&first, &table, row).await;
    }
    let lost = cluster.nodes.pop().expect("a node");
    let address = lost.cluster().peer_address();
    let old = lost.id();
    lost.shutdown().await;
    drop(lost);
    cluster.directories.pop();

    let directory = tempfile::tempdir().expect("a directory");
    let mut config = config(directory.path(), &[&first]);
    if let Some(peering) = &mut config.peering {
        peering.listen = address;
    }
    let back = Node::open(config).await.expect("joins as a new node");
    assert_ne!(back.id(), old);
    cluster.nodes.push(back.clone());
    cluster.directories.push(directory);
    cluster.settled(3, 0).await;
    wait_until("the old node is forgotten", async || {
        first.members().iter().all(|member| member.node != old)
    })
    .await;
    assert_rows(&back, &table, 0..50).await;
    cluster.shut_down().await;
}

/// What it acknowledged the others would never see.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_directory_founds_no_cluster_where_the_others_call_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let lost = cluster.nodes.pop().expect("a node");
    let (address, old) = (lost.cluster().peer_address(), lost.id());
    lost.shutdown().await;
    drop(lost);
    cluster.directories.pop();

    let directory = tempfile::tempdir().expect("a directory");
    let mut config = config(directory.path(), &[]);
    config.peering.as_mut().expect("it has peers").listen = address;
    let refused = Node::open(config).await.err().expect("refused").to_string();
    let expected = format!("expects its node {old}");
    assert!(refused.contains(&expected) && refused.contains("--join"), "{refused}");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_cluster_is_refused_by_the_names_of_both() {
    let one = Cluster::start(1).await;
    let other = Cluster::start(1).await;
    let stranger = other.nodes.first().expect("a node").clone();
    let directory = other.directories.first().expect("a directory");
    stranger.shutdown().await;
    let ours = stranger.reports().overview().await.expect("an overview").cluster;
    drop((stranger, other.nodes));
    let target = one.nodes.first().expect("a node");
    let theirs = target.reports().overview().await.expect("an overview").cluster;
    let mut joining = config(directory.path(), &[target]);
    let address = free_address(&[]);
    joining.peering.as_mut().expect("it has peers").listen.clone_from(&address);
    let error = Node::open(joining).await.err().expect("refused");
    let text = error.to_string();
    assert!(text.contains(&ours) && text.contains(&theirs), "{text}");
    wait_until("what was opened for it is closed", async || {
        std::net::TcpListener::bind(&address).is_ok()
    })
    .await;
    one.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_to_join_and_did_not_founds_no_cluster_of_its_own() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut joining = config(directory.path(), &[]);
    let peering = joining.peering.as_mut().expect("it has peers");
    peering.join = vec![free_address(&[])];
    let mut opening = Node::open(joining);
    let is_recorded = async || {
        let identity = std::fs::read_to_string(directory.path().join("node.json"));
        identity.is_ok_and(|identity| identity.contains(r#""joining":true"#))
    };
    tokio::select! {
        ended = &mut opening => panic!("the node did not wait: {:?}", ended.err()),
        () = wait_until("the node has begun to join", is_recorded) => {}
    }
    let patience = Duration::from_secs(2);
    assert!(tokio::time::timeout(patience, opening).await.is_err(), "nobody is there");
    let alone = || Node::open(config(directory.path(), &[]));
    let refused = loop {
        match alone().await.err().expect("refused") {
            // Until the first attempt has let go.
            OpenError::Store(StoreError::InUse { .. }) => tokio::task::yield_now().await,
            refused => break refused.to_string(),
        }
    };
    assert!(refused.contains("--join"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strings_in_flight_together_keep_their_order_through_a_node_that_leads_nothing() {
    let cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    for node in &cluster.nodes {
        let key = Bytes::from_static(b"order");
        let append = |value: String| StringWrite::Append { key: key.clone(), value: value.into() };
        let reset = StringWrite::Delete { keys: vec![key.clone()] };
        for reply in node.redis().write_strings(vec![reset]).await {
            reply.expect("deletes");
        }
        for batch in 0..20 {
            let writes = (0..5).map(|at| append(format!("{},", batch * 5 + at))).collect();
            let replies: Vec<_> = node.redis().write_strings(writes).await;
            assert!(replies.iter().all(Result::is_ok));
        }
        let row = node.get(node.redis_table(), &key).await.expect("reads").expect("a row");
        let expected: String = (0..100).map(|at| format!("{at},")).collect();
        assert_eq!(row.value, expected);
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_may_be_stale_is_answered_by_a_follower_within_its_bound() {
    let cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let first = cluster.nodes.first().expect("a node");
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    put(first, &table, 1).await;
    for node in &cluster.nodes {
        let max = Duration::from_secs(5);
        let reading = node.reading(Consistency::Stale { max });
        wait_until("the row has come", async || {
            reading.get(&table, &key(1)).await.expect("reads").is_some()
        })
        .await;
    }
    cluster.shut_down().await;
}

/// It took itself for a copy of itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_get_another_name_while_it_still_hears_its_old_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let listen = free_address(&[]);
    let port = listen.rsplit(':').next().expect("a port").to_owned();
    let named = |name: &str| {
        let mut config = config(directory.path(), &[]);
        let peering = config.peering.as_mut().expect("it has peers");
        peering.listen = format!("0.0.0.0:{port}");
        peering.advertise = Some(name.to_owned());
        config
    };
    for name in ["127.0.0.1", "localhost"] {
        let node = open_again(|| named(name)).await;
        let address = format!("{name}:{port}");
        assert_eq!(node.cluster().peer_address(), address);
        // Who asks for a copy of itself asks where it was known to be.
        wait_until("the name is known", async || {
            node.member(node.id()).is_some_and(|member| member.peer == address)
        })
        .await;
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_come_back_at_other_addresses_find_each_other_by_gossip() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let first = cluster.nodes.first().expect("a node").clone();
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    put(&first, &table, 0).await;
    drop(first);
    let before: Vec<String> =
        cluster.nodes.iter().map(|node| node.cluster().peer_address()).collect();
    for node in std::mem::take(&mut cluster.nodes) {
        node.shutdown().await;
    }
    // Ports are free ones again; the second and third are told of the first alone.
    let mut openings = Vec::new();
    for (at, directory) in cluster.directories.iter().enumerate() {
        let mut config = config(directory.path(), &[]);
        config.shards = None;
        if let Some(peering) = &mut config.peering {
            peering.listen = free_address(&before);
            if at > 0 {
                peering.join =
                    vec![openings.first().map(|(listen, _)| String::clone(listen)).expect("one")];
            }
            openings.push((peering.listen.clone(), tokio::spawn(Node::open(config))));
        }
    }
    for (_, opening) in openings {
        cluster.nodes.push(opening.await.expect("runs").expect("opens"));
    }
    cluster.settled(3, 0).await;
    let last = cluster.nodes.last().expect("a node");
    assert_rows(last, &table, 0..1).await;
    cluster.shut_down().await;
}
