//! Each headline feature at work on three node processes. Other modules test the details.

use std::path::Path;
use std::process::Command;

use breccia_client::Client;
use breccia_testkit::process::{
    self, Cluster, Node, Signal, in_folder, program, serve, start_again,
};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use serde_json::{Value, json};

use crate::lines::{run, run_all};

/// Enough rows that every shard has some.
const ORDERS: usize = 100;

#[tokio::test(flavor = "multi_thread")]
async fn redis_rest_and_grpc_clients_read_each_others_writes_through_different_nodes() {
    let cluster = Cluster::start();
    let mut redis = Connection::open(&cluster.nodes[0].resp);
    let rest = |args: &[&str]| curl(&cluster.nodes[1], "/v1/tables/redis/rows/greeting", args);
    let client = Client::connect([&cluster.nodes[2].http]).await.expect("connects");
    let grpc = client.table("redis").await.expect("exists");

    assert_eq!(redis.ask(&["SET", "greeting", "from Redis"]), "+OK");
    assert_eq!(parse(&rest(&[])), json!({"key": "greeting", "value": "from Redis"}));
    rest(&["--request", "PUT", "--data", "from REST"]);
    assert_eq!(grpc.get("greeting").await.expect("gets").expect("a row").value, "from REST");
    grpc.put("greeting", "from gRPC").await.expect("puts");
    assert_eq!(redis.ask(&["GET", "greeting"]), "from gRPC");
}

#[test]
fn sql_joins_and_aggregates_imported_tables_on_every_node() {
    let cluster = Cluster::start();
    import_orders(&cluster.nodes[0]);
    import(&cluster.nodes[1], "shops", "id,city\n0,Berlin\n1,Bonn\n");
    let query = "select city, count(*) as orders, sum(cents) as cents \
                 from orders join shops on shop = shops.id group by city order by city";
    for node in &cluster.nodes {
        let result = node.run(&["sql", "--format", "csv", query]).ok();
        assert_eq!(result, "city,orders,cents\nBerlin,50,2550\nBonn,50,2500\n");
    }
}

#[test]
fn a_service_writes_reads_and_reduces_through_different_nodes() {
    let cluster = start_cluster(&program("stock"), &["--shards", "4"], &[]);
    let call = |node: usize, method: &str, request: Value| {
        let args = ["--header", "content-type: application/json", "--data", &request.to_string()];
        parse(&curl(&cluster.nodes[node], &format!("/shop.v1.Stock/{method}"), &args))
    };
    call(0, "Receive", json!({"article": "shoe", "pieces": 10}));
    call(0, "Receive", json!({"article": "sock", "pieces": 10}));
    call(1, "Reserve", json!({"article": "shoe", "order": "first", "pieces": 8}));
    assert_eq!(call(2, "Get", json!({"article": "shoe"})), json!({"free": "2"}));
    assert_eq!(call(2, "Scarce", json!({"below": 5})), json!({"articles": ["shoe"]}));
}

#[test]
fn two_nodes_take_over_from_a_killed_leader_which_catches_up_after_its_restart() {
    let mut cluster = Cluster::start();
    let orders = import_orders(&cluster.nodes[0]);
    let leader = node_with_most_leaders(&cluster);
    cluster.nodes.remove(leader).end_by(Signal::KILL);

    for survivor in &cluster.nodes {
        wait_for("every shard serves again", || {
            run(survivor, "export orders --rows-only").code == 0
        });
        assert_eq!(run(survivor, "export orders --rows-only").ok(), orders);
    }
    cluster.nodes[1].run_with(&["import", "copy", "-"], orders.as_bytes()).ok();

    let restarted = start_again(cluster.folders[leader].path());
    cluster.wait_until_whole();
    assert_eq!(run(&restarted, "export copy --rows-only").ok(), orders);
}

#[test]
fn a_destroyed_cluster_is_restored_from_its_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().to_str().expect("text");
    let backups = ["--backup-url", store, "--backup-key", "none"];
    let original = start_cluster(&program("breccia"), &["--shards", "2"], &backups);
    let orders = import_orders(&original.nodes[0]);
    run_all(&original.nodes[1], &["backup now", "del orders 1"]);
    drop(original);

    let restored = start_cluster(&program("breccia"), &["--restore", store], &[]);
    assert_eq!(run(&restored.nodes[2], "export orders --rows-only").ok(), orders);
    run(&restored.nodes[1], "del orders 1").ok();
    assert_eq!(
        run(&restored.nodes[0], "export orders --rows-only").ok().lines().count(),
        ORDERS - 1
    );
}

#[test]
fn a_change_feed_continues_from_its_cursor_on_any_node() {
    let cluster = Cluster::start();
    let file = cluster.folders[0].path().join("cursor");
    let cursor = file.to_str().expect("text");
    let follow = [
        "changes",
        "prices",
        "--initial",
        "--until-current",
        "--cursor-file",
        cursor,
        "--exec",
        "cat",
    ];
    let only_change = |node: usize| parse(&cluster.nodes[node].run(&follow).ok());

    run_all(&cluster.nodes[0], &["table create prices --changes 1h", "put prices shoe 80"]);
    assert_eq!(only_change(0)["value"], "80");
    run(&cluster.nodes[0], "put prices shoe 75").ok();
    assert_eq!(only_change(1)["value"], "75");
    run(&cluster.nodes[0], "del prices shoe").ok();
    assert_eq!(only_change(2)["deleted"], true);
}

#[test]
fn a_publish_replaces_a_table_on_every_node_and_a_rollback_brings_it_back() {
    let cluster = Cluster::start();
    let rows_on_each_node = || -> Vec<String> {
        cluster.nodes.iter().map(|node| run(node, "scan prices").ok()).collect()
    };
    run_all(&cluster.nodes[0], &["table create prices", "put prices shoe 80"]);
    run_all(&cluster.nodes[0], &["table stage prices", "put prices:next sock 5"]);
    assert_eq!(rows_on_each_node(), ["shoe\t80\n"; 3]);
    run(&cluster.nodes[1], "table publish prices").ok();
    assert_eq!(rows_on_each_node(), ["sock\t5\n"; 3]);
    run(&cluster.nodes[0], "put prices hat 9").ok();
    let unasked = run(&cluster.nodes[2], "table rollback prices");
    assert!(unasked.code == 4 && unasked.err.contains("--discard-writes"), "{unasked:?}");
    run(&cluster.nodes[2], "table rollback prices --discard-writes").ok();
    assert_eq!(rows_on_each_node(), ["shoe\t80\n"; 3]);
}

/// Sends an HTTP request that must succeed, and returns the body of the response.
#[track_caller]
fn curl(node: &Node, path: &str, args: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*"]);
    process::run(curl.args(args).arg(format!("http://{}{path}", node.http)), b"").ok()
}

/// Creates the table `orders`, and returns its export.
fn import_orders(node: &Node) -> String {
    let rows: Vec<_> = (1..=ORDERS).map(|id| format!("{id},{},{id}", id % 2)).collect();
    import(node, "orders", &format!("id,shop,cents\n{}\n", rows.join("\n")));
    let export = run(node, "export orders --rows-only").ok();
    assert_eq!(export.lines().count(), ORDERS);
    export
}

#[track_caller]
fn import(node: &Node, table: &str, csv: &str) {
    node.run_with(&["import", table, "-", "--format", "csv", "--key", "{id}"], csv.as_bytes()).ok();
}

/// Starts three nodes of a program, and waits until each has a replica of every shard.
fn start_cluster(binary: &Path, args_of_first: &[&str], args_of_all: &[&str]) -> Cluster {
    let mut cluster = Cluster { nodes: Vec::new(), folders: Vec::new() };
    for _ in 0..3 {
        let folder = tempfile::tempdir().expect("a folder");
        let mut command = serve(in_folder(Command::new(binary), folder.path()), args_of_all);
        command.args(["--memory", "64MiB", "--log", "warn"]);
        match cluster.nodes.first() {
            Some(first) => command.args(["--join", &first.peer]),
            None => command.args(args_of_first),
        };
        cluster.nodes.push(Node::launch(folder.path(), command));
        cluster.folders.push(folder);
    }
    cluster.wait_until_whole();
    cluster
}

/// The index of the node that leads the most shards.
fn node_with_most_leaders(cluster: &Cluster) -> usize {
    let listed = parse(&run(&cluster.nodes[0], "nodes --json").ok());
    let nodes = listed.as_array().expect("nodes").iter();
    let busiest = nodes.max_by_key(|node| node["leaders"].as_u64()).expect("a node");
    cluster.nodes.iter().position(|node| busiest["peer"] == node.peer).expect("a member")
}

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}
