//! Whether a load balancer should send clients to a node.

use breccia_node::{Node, NodeConfig};
use breccia_testkit::cluster::{Cluster, shut_down, single};
use breccia_testkit::waiting::wait_until;
use breccia_types::ShardId;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_shard_takes_no_node_out_of_service_but_isolation_does() {
    let cluster = Cluster::start(5).await;
    cluster.at_rest().await;
    for node in &cluster.nodes {
        wait_until("it has caught up", async || node.reports().check_serving().is_ok()).await;
    }
    let voters: Vec<_> = cluster.nodes[0].placement().voters(ShardId::new(0)).collect();
    let (stopped, mut left): (Vec<_>, Vec<_>) =
        cluster.nodes.iter().partition(|node| voters[1..].contains(&node.id()));
    shut_down(stopped).await;
    wait_until("all serve, although one is not ready", async || {
        left.iter().all(|node| node.reports().check_serving().is_ok())
            && left.iter().any(|it| !it.is_ready())
    })
    .await;
    let last = left.pop().expect("a node");
    shut_down(left).await;
    wait_until("the last node does not serve", async || last.reports().check_serving().is_err())
        .await;
    last.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_serves_but_is_not_ready() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = NodeConfig { disk_reserve_bytes: Some(u64::MAX), ..single(directory.path()) };
    let node = Node::open(config).await.expect("opens");
    assert_eq!((node.reports().check_serving(), node.is_ready()), (Ok(()), false));
    node.shutdown().await;
}
