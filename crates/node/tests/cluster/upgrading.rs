//! Raising the feature level of a cluster.

use breccia_testkit::cluster::{alone, open_again, single};
use breccia_testkit::stored;
use breccia_types::Level;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_is_finished_while_a_restarted_node_registers_its_addresses() {
    let (directory, node) = alone().await;
    node.shutdown().await;
    drop(node);
    stored::set_level(directory.path(), Level::RECOVERY);
    let node = open_again(|| single(directory.path())).await;
    assert_eq!(node.cluster_level(), Level::RECOVERY);

    node.announce("127.0.0.1:7400".to_owned(), "127.0.0.1:7379".to_owned());
    let status = node.finish_upgrade().await.expect("finishes");

    assert_eq!(status.level, Level::KNOWN);
    assert_eq!(node.cluster_level(), Level::KNOWN);
    node.shutdown().await;
}
