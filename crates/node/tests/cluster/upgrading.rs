//! Raising the feature level of a cluster.

use breccia_node::Node;
use breccia_testkit::cluster::{alone, open_again, single};
use breccia_testkit::stored;
use breccia_types::Level;
use tempfile::TempDir;

async fn open_old_data(holds_upgrade: bool) -> (TempDir, Node) {
    let (directory, node) = alone().await;
    node.shutdown().await;
    drop(node);
    stored::set_level(directory.path(), Level::SINGLE_POSITION_RECORD);
    let config = || {
        let mut config = single(directory.path());
        config.holds_upgrade = holds_upgrade;
        config
    };
    let node = open_again(config).await;
    (directory, node)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_data_has_the_highest_level_once_its_only_node_is_open() {
    let (_directory, node) = open_old_data(false).await;
    assert_eq!(node.cluster().cluster_level(), Level::KNOWN);
    node.cluster().check_sql_available().await.expect("is available");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_is_finished_while_a_restarted_node_registers_its_addresses() {
    let (_directory, node) = open_old_data(true).await;
    assert_eq!(node.cluster().cluster_level(), Level::PREVIOUS_RELEASE);
    node.cluster().check_sql_available().await.expect_err("is held");

    node.cluster().announce("127.0.0.1:7400".to_owned(), "127.0.0.1:7379".to_owned());
    let status = node.cluster().finish_upgrade().await.expect("finishes");

    assert_eq!(status.level, Level::KNOWN);
    assert_eq!(node.cluster().cluster_level(), Level::KNOWN);
    node.shutdown().await;
}
