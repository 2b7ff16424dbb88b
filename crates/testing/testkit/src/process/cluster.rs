//! A cluster of three node processes.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::node::Node;
use crate::waiting::wait_for;

/// Three nodes that know each other, each with its folder.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// Their folders, in the same order.
    pub folders: Vec<tempfile::TempDir>,
}

impl Cluster {
    /// Starts them, and waits until they are whole.
    #[track_caller]
    pub fn start() -> Self {
        let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("a folder")).collect();
        let mut nodes: Vec<Node> = Vec::new();
        for folder in &folders {
            let peer = nodes.first().map(|node| node.peer.clone());
            nodes.push(start(folder.path(), peer.as_deref()));
        }
        let cluster = Self { nodes, folders };
        cluster.wait_until_whole();
        cluster
    }

    /// Waits until each shard has a leader and two followers that have all of its log.
    #[track_caller]
    pub fn wait_until_whole(&self) {
        wait_until_whole(self.nodes.first().expect("a node"));
    }

    /// Waits until each node leads a shard.
    #[track_caller]
    pub fn wait_until_each_node_leads(&self) {
        wait_for("every node leads a shard", || {
            let said = self.nodes.first().expect("a node").run(&["nodes", "--json"]).ok();
            let nodes: Value = serde_json::from_str(&said).expect("JSON");
            nodes.as_array().expect("nodes").iter().all(|node| node["leaders"].as_u64() > Some(0))
        });
    }
}

/// Starts a node that founds a cluster of four shards, or joins one.
#[track_caller]
pub fn start(folder: &Path, join: Option<&str>) -> Node {
    let mut args = vec!["--memory", "64MiB", "--log", "warn"];
    match join {
        Some(peer) => args.extend(["--join", peer]),
        None => args.extend(["--shards", "4"]),
    }
    Node::start_with(folder, &args)
}

/// Starts a node that was killed.
#[track_caller]
pub fn start_again(folder: &Path) -> Node {
    Node::start_with(folder, &["--memory", "64MiB", "--log", "warn"])
}

/// The shards as a node tells of them.
#[track_caller]
pub fn shards(node: &Node) -> Vec<Value> {
    let said = node.run(&["shards", "--json"]).ok();
    let shards: Value = serde_json::from_str(&said).expect("JSON");
    shards.as_array().expect("shards").clone()
}

/// Waits until each shard has a leader and two followers that have all of its log, as a node
/// sees it.
#[track_caller]
pub fn wait_until_whole(node: &Node) {
    wait_for("every shard has three up-to-date replicas", || {
        shards(node).iter().all(|shard| {
            let replicas = shard["replicas"].as_array().expect("replicas");
            let is_whole = |replica: &&Value| {
                replica["lag"] == 0
                    && matches!(replica["role"].as_str(), Some("leader" | "follower"))
            };
            replicas.iter().filter(is_whole).count() == 3
        })
    });
}

/// Waits until three nodes lead nearly equal numbers of data shards, so that no leader will move.
#[track_caller]
pub fn wait_until_balanced(node: &Node) {
    wait_for("the leaders are spread over three nodes", || {
        let mut led = BTreeMap::<String, usize>::new();
        for shard in shards(node).iter().filter(|shard| shard["name"] != "meta") {
            if shard["leader"].is_null() {
                return false;
            }
            *led.entry(shard["leader"].to_string()).or_default() += 1;
        }
        let (least, most) = (led.values().min(), led.values().max());
        led.len() == 3 && least.zip(most).is_some_and(|(least, most)| most - least <= 1)
    });
}
