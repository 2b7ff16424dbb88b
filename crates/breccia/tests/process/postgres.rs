//! The PostgreSQL port of real nodes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use breccia_testkit::process::{self, Node, Signal, breccia, serve};
use breccia_testkit::waiting::PATIENCE;

/// Runs a query on a new connection, and returns all bytes that the node has sent, as text.
pub(crate) fn response_to(node: &Node, query: &str) -> String {
    let mut response = Vec::new();
    send(node, query).read_to_end(&mut response).expect("reads");
    String::from_utf8_lossy(&response).into_owned()
}

fn send(node: &Node, query: &str) -> TcpStream {
    let address = node.postgres.as_ref().expect("an address");
    let mut client = TcpStream::connect(address).expect("connects");
    client.set_read_timeout(Some(PATIENCE)).expect("sets the timeout");
    let query = format!("{query}\0");
    for (tag, body) in [("", "\0\x03\0\0user\0breccia\0\0"), ("Q", query.as_str()), ("X", "")] {
        let length = u32::try_from(body.len() + 4).expect("fits").to_be_bytes();
        let message = [tag.as_bytes(), length.as_slice(), body.as_bytes()].concat();
        client.write_all(&message).expect("writes");
    }
    client
}

#[test]
fn a_transaction_is_whole_or_absent_if_its_client_fails_or_leaves() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--postgres", "127.0.0.1:0"]);
    response_to(&node, "create table t (id int primary key)");
    let batch = String::from_iter((0..500).map(|id| format!("insert into t values ({id});")));
    let query = "set breccia.consistency = snapshot; select '<' || count(*) || '>' from t";
    let count = || response_to(&node, query);
    assert!(response_to(&node, &format!("{batch} insert into t values (0)")).contains("C23505"));
    assert!(response_to(&node, &format!("begin; {batch}")).contains("INSERT 0 1"));
    assert!(count().contains("<0>"));

    // The client leaves without the response to its commit, and then tries again.
    let mut client = send(&node, &format!("begin; {batch} commit"));
    client.read_exact(&mut [0]).expect("reads");
    drop(client);
    response_to(&node, &batch);
    assert!(count().contains("<500>"));
}

#[test]
fn python_drivers_query_three_secured_nodes_and_survive_the_loss_of_one() {
    run_script("postgres_drivers.py");
}

#[test]
fn advisory_locks_exclude_wait_and_end_with_their_nodes() {
    run_script("postgres_locks.py");
}

#[test]
fn row_locks_exclude_queue_and_end_with_deadlocks_timeouts_and_their_clients() {
    run_script("postgres_row_locks.py");
}

#[test]
fn generated_schedules_wait_and_end_as_in_postgresql() {
    compare_with_postgresql("postgres_schedules.py --seed 1 --schedules 40 --limit 3");
}

#[test]
fn generated_migrations_commit_and_roll_back_as_in_postgresql() {
    compare_with_postgresql("postgres_migrations.py --seed 1 --rounds 6");
}

fn compare_with_postgresql(script: &str) {
    const COMPARE: &str = r#"
        set -e
        . tools/servers/postgres.sh
        need_postgres "$1"
        tools/interop.sh "${@:2}"
    "#;
    let programs = tempfile::tempdir().expect("a folder");
    let mut command = Command::new("bash");
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    command.args(["-c", COMPARE, "compare"]).arg(programs.path()).args(script.split(' '));
    let ended = command.env("BRECCIA", env!("CARGO_BIN_EXE_breccia")).output().expect("starts");
    let report = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{report}{}", String::from_utf8_lossy(&ended.stderr));
}

fn run_script(name: &str) {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/interop.sh"));
    command.arg(name).env("BRECCIA", env!("CARGO_BIN_EXE_breccia"));
    let ended = command.output().expect("starts");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn the_offers_example_counts_each_price_once_although_its_node_is_killed() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/clients/example-offers.sh");
    let mut command = Command::new(script);
    command.arg("test").env("BRECCIA", env!("CARGO_BIN_EXE_breccia"));
    let ended = command.output().expect("starts");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn a_node_without_a_certificate_declines_tls_and_stops_despite_a_silent_client() {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--postgres", "127.0.0.1:0"]);
    let address = node.postgres.as_ref().expect("an address");
    let mut client = TcpStream::connect(address).expect("connects");
    let mut response = [0];
    client.write_all(&SSL_REQUEST).expect("writes");
    client.read_exact(&mut response).expect("reads");
    assert_eq!(&response, b"N");
    assert_eq!(node.metric("breccia_postgres_connections"), 1);
    assert!(node.end_by(Signal::TERM).success());
}

#[test]
fn a_postgres_port_that_is_in_use_is_named() {
    let folder = tempfile::tempdir().expect("a folder");
    let other = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = other.local_addr().expect("an address").to_string();
    let said = process::run(&mut serve(breccia(folder.path()), &["--postgres", &address]), b"");
    assert!(said.code != 0 && said.err.contains("another address with --postgres"), "{said:?}");
}

#[test]
fn the_setting_and_the_flag_for_snapshots_name_the_default() {
    const LOOKUP: &str = "select _value from t where _key = 'a'";
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--postgres", "127.0.0.1:0"]);
    node.run(&["table", "create", "t"]).ok();
    node.run(&["put", "t", "a", "apple"]).ok();
    for (statements, expected) in [
        (LOOKUP.to_owned(), "apple"),
        (format!("set breccia.allow_partial = on; {LOOKUP}"), "apple"),
        (
            format!(
                "set breccia.max_staleness = '5s'; begin; declare c cursor for {LOOKUP}; fetch c"
            ),
            "apple",
        ),
    ] {
        let query = format!("set breccia.consistency = snapshot; {statements}");
        let response = response_to(&node, &query);
        assert!(response.contains(expected), "{statements}: {response}");
    }

    assert!(node.run(&["sql", "--consistent", LOOKUP]).ok().contains("apple"));
    let explain = format!("explain {LOOKUP}");
    assert!(node.run(&["sql", &explain]).ok().contains("Executor: rows"));
    assert!(node.run(&["sql", "--consistent", &explain]).ok().contains("Executor: rows"));
}
