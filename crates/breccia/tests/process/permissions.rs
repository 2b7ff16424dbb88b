//! Permissions hold in every mode, end when they should, and hide the conditions of nodes.

use std::process::Command;

use breccia_testkit::process::{self, Cluster, Node, Said, Signal, breccia, start};
use breccia_testkit::waiting::wait_for;
use tempfile::TempDir;

use crate::lines::{assert_fails, run, run_all};

const HIDDEN: &str = "the `observe` permission is required";

/// Creates the user `ann` with these grants, and returns a token.
fn ann(node: &Node, grants: &[&str]) -> String {
    run(node, "user create ann").ok();
    for grant in grants {
        run(node, &format!("grant ann {grant}")).ok();
    }
    run(node, "token ann").ok().trim().to_owned()
}

fn run_as(node: &Node, token: &str, line: &str) -> Said {
    let folder = TempDir::new().expect("a folder");
    let mut command = breccia(folder.path());
    command.env("BRECCIA_TOKEN", token).env("BRECCIA_SERVER", &node.http);
    process::run(command.args(line.split(' ')), b"")
}

/// Returns the head and the body of a response.
fn curl(node: &Node, method: &str, path: &str, headers: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args(["-si", "-X", method, &format!("http://{}{path}", node.http)]);
    process::run(command.args(headers.iter().flat_map(|header| ["-H", header])), b"").ok()
}

#[test]
fn an_open_cluster_applies_the_permissions_of_a_signed_in_user() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create t", "table create secret", "put t k v"]);
    run_as(&node, "ignored-without-users", "get t k").ok();
    let token = ann(&node, &["read t"]);
    run_as(&node, &token, "get t k").ok();
    assert_fails(&run_as(&node, &token, "put t k w"), 4, &["ann may not write"]);
    assert!(!run_as(&node, &token, "table list").ok().contains("secret"));
    assert_fails(&run_as(&node, "wrong", "get t k"), 4, &["wrong or no longer valid"]);
    let bearer = format!("authorization: Bearer {token}");
    assert!(curl(&node, "GET", "/v1/tables/secret/rows", &[&bearer]).contains("403 Forbidden"));
    run(&node, "put t k w").ok();
}

#[test]
fn a_drop_ends_the_grants_that_name_the_table_and_a_replacement_does_not() {
    let (_folder, node) = Node::alone();
    let token = ann(&node, &["read t --prefix k", "manage t", "write", "read other"]);
    let create = ["table create t", "put t k v"];
    run_all(&node, &create);
    run_all(&node, &["table stage t", "table drop t:next", "table stage t", "put t:next k w"]);
    run_all(&node, &["table publish t", "table rollback t"]);
    run_as(&node, &token, "table drop t --keep-grants").ok();
    run_all(&node, &create);
    run_as(&node, &token, "get t k").ok();
    run_as(&node, &token, "table drop t").ok();
    run_all(&node, &create);
    assert_fails(&run_as(&node, &token, "get t k"), 4, &["ann may not read"]);
    let users = run(&node, "user list").ok();
    assert!(users.contains(" write everything, read other "), "{users}");
    assert!(!users.contains("manage"), "{users}");
}

#[test]
fn signing_out_ends_only_that_session_and_outlasts_a_restart() {
    let (folder, node) = Node::alone();
    let token = ann(&node, &["admin"]);
    run(&node, "secure required").ok();
    let bearer = format!("authorization: Bearer {token}");
    let [ended, other] = [(); 2].map(|()| {
        let response = curl(&node, "POST", "/v1/session", &[&bearer]);
        let cookie = response.lines().find_map(|line| line.strip_prefix("set-"));
        cookie.and_then(|it| it.split(';').next()).expect("a cookie").to_owned()
    });
    let send = |node: &Node, method, cookie: &str| {
        curl(node, method, "/v1/session", &[cookie, "breccia-session: 1"])
    };
    let check = |node: &Node| {
        wait_for("the other session works", || send(node, "GET", &other).contains("\"ann\""));
        assert!(send(node, "GET", &ended).contains("401 Unauthorized"));
    };
    assert!(send(&node, "DELETE", &ended).contains("200 OK"));
    check(&node);
    assert!(node.end_by(Signal::TERM).success());
    check(&Node::start(folder.path()));
}

#[test]
fn only_a_user_with_observe_learns_why_a_node_fails() {
    let folder = TempDir::new().expect("a folder");
    let node = start(folder.path(), None);
    let token = ann(&node, &["read,write,manage"]);
    // A build is paused only after its first page.
    let rows = String::from_iter((0..3_000).map(|n| format!("{n}\n")));
    let import = ["import", "t", "-", "--format", "csv", "--key", "{n}"];
    node.run_with(&import, format!("n\n{rows}").as_bytes()).ok();
    assert!(node.end_by(Signal::TERM).success());
    let node = Node::start_with(folder.path(), &["--disk-reserve", "1000000GiB"]);
    wait_for("the disk is full", || run(&node, "put t k {\"n\":1}").err.contains("bytes left"));
    assert_fails(&run_as(&node, &token, "put t k {}"), 6, &["read-only", HIDDEN]);
    run(&node, "index create t n --no-wait").ok();
    wait_for("the build is paused", || run(&node, "index list --json").ok().contains("disk"));
    let list = run_as(&node, &token, "index list --json").ok();
    assert!(list.contains(HIDDEN) && !list.contains("disk"), "{list}");
}

#[test]
fn a_node_rejects_a_request_that_is_meant_for_another_cluster() {
    let (_folder, node) = Node::alone();
    let response = curl(&node, "GET", "/v1/nodes", &[]);
    let body = response.lines().last().expect("a body");
    let nodes: serde_json::Value = serde_json::from_str(body).expect("JSON");
    let put = |cluster: &str| {
        curl(&node, "PUT", "/v1/tables/redis/rows/k", &[&format!("breccia-cluster: {cluster}")])
    };
    let rejected = put("0123");
    assert!(rejected.contains("another cluster") && rejected.contains("breccia-cluster: 0123"));
    assert_eq!(run(&node, "get redis k").code, 1);
    assert!(put(nodes["cluster"].as_str().expect("an id")).contains("200 OK"));
}

#[test]
fn a_query_without_a_majority_says_what_it_waits_for() {
    let mut cluster = Cluster::start();
    process::kill_together(cluster.nodes.split_off(1));
    let count = |timeout| {
        cluster.nodes[0].run(&["sql", "--timeout", timeout, "select count(*) from redis"])
    };
    wait_for("the survivor's leases have ended", || count("1s").code != 0);
    assert_fails(&count("10s"), 5, &["shards without a leader", "is unavailable"]);
}

#[test]
fn an_open_cluster_asks_a_postgres_client_with_the_name_of_a_user_for_its_password() {
    let folder = TempDir::new().expect("a folder");
    let node = Node::start_with(folder.path(), &["--postgres", "127.0.0.1:0"]);
    run(&node, "table create t").ok();
    let token = ann(&node, &["read t"]);
    let delete = |user: &str| {
        let address = node.postgres.as_ref().expect("an address");
        let url = format!("postgresql://{user}@{address}/breccia");
        process::run(Command::new("psql").args(["-Xw", &url, "-c", "delete from t"]), b"")
    };
    assert_fails(&delete("ann"), 2, &["no password supplied"]);
    assert_fails(&delete(&format!("ann:{token}")), 1, &["write"]);
    delete("stranger").ok();
}
