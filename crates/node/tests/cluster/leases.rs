//! The leases on the catalog.

use breccia_node::Node;
use breccia_testkit::cluster::Cluster;
use breccia_testkit::waiting::wait_until;
use breccia_types::{ShardId, TableOptions};

async fn await_leases(nodes: &[Node]) {
    wait_until("every node has a lease", async || nodes.iter().all(|it| it.catalog().has_lease()))
        .await;
}

/// Creates a table, and checks that no node could then miss it.
async fn create(through: &Node, name: &str, all: &[Node]) {
    through.create_table(name, TableOptions::default()).await.expect("creates");
    for node in all.iter().filter(|node| node.catalog().has_lease()) {
        let tables = node.catalog().known_tables();
        assert!(tables.iter().any(|table| table.name == name), "{} lacks {name}", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_learners_and_new_nodes_with_a_lease_have_every_acknowledged_table() {
    let mut cluster = Cluster::start(1).await;
    for size in 2..=4 {
        cluster.join().await;
        await_leases(&cluster.nodes).await;
        for (round, node) in cluster.nodes.iter().cycle().take(10).enumerate() {
            create(node, &format!("t-{size}-{round}"), &cluster.nodes).await;
        }
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_outwaits_the_lease_of_a_silent_follower_or_former_leader() {
    for stops_leader in [false, true] {
        let mut cluster = Cluster::start(3).await;
        cluster.settled(3, 0).await;
        await_leases(&cluster.nodes).await;
        let all = cluster.nodes.clone();
        let position = all.iter().position(|node| node.leads(ShardId::META) == stops_leader);
        // A node that has stopped still reports its lease, like one that is cut off.
        cluster.nodes.remove(position.expect("such a node")).shutdown().await;
        create(&cluster.nodes[0], "t", &all).await;
        await_leases(&cluster.nodes).await;
        cluster.shut_down().await;
    }
}
