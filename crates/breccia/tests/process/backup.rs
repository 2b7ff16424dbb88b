//! Backups from the command line: made by `dev`, read without a cluster, and restored.

mod moments;
mod objects;
mod tables;
mod typed;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use breccia_prove::clients::service::ServiceDriver;
use breccia_prove::clients::{Address, Driver, Targets};
use breccia_prove::history::{Answer, Call, Outcome, Protocol};
use breccia_testkit::process::{self, Node, Signal, breccia, in_folder, program, run_with, serve};
use breccia_testkit::waiting::PATIENCE;
use serde_json::Value;

const PORTS: [&str; 4] = ["--http", "127.0.0.1:0", "--resp", "127.0.0.1:0"];

fn dev(folder: &Path, more: &[&str]) -> Node {
    Node::spawn(folder, &[&["dev", "--memory", "192MiB"], &PORTS[..], more].concat())
}

fn sorted_lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn dev_backs_up_with_one_option_and_restores_the_chosen_backup_into_three_nodes() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let node = dev(folder, &["--shards", "2", "--backup-url", "backups"]);
    node.run(&["table", "create", "prices", "--kind", "versioned"]).ok();
    for (key, value) in [("a/1", "1"), ("a/1", "2"), ("a/2", "3"), ("b/1", "4")] {
        node.run(&["put", "prices", key, value]).ok();
    }
    let selections: [&[&str]; 3] = [&["--latest"], &[], &["--prefix", "a/", "--format", "csv"]];
    let exports = selections.map(|more| node.run(&[&["export", "prices"], more].concat()).ok());
    let first: Value =
        serde_json::from_str(&node.run(&["backup", "now", "--json"]).ok()).expect("JSON");
    assert_eq!((&first["number"], &first["shards"]), (&1.into(), &3.into()), "{first}");
    node.run(&["put", "prices", "c/1", "later"]).ok();
    node.run(&["backup", "now"]).ok();
    node.run(&["backup", "every", "1d"]).ok();
    assert!(node.end_by(Signal::TERM).success());

    let offline = |args: &[&str]| {
        run_with(folder, &[&["backup"], args, &["--backup-url", "backups"]].concat(), b"")
    };
    let list: Value = serde_json::from_str(&offline(&["list", "--json"]).ok()).expect("JSON");
    assert_eq!(list["backups"].as_array().map(Vec::len), Some(2), "{list}");
    for (more, expected) in selections.iter().zip(&exports) {
        let exported = offline(&[&["export", "1", "prices"], *more].concat()).ok();
        assert_eq!(sorted_lines(&exported), sorted_lines(expected), "{more:?}");
    }
    assert!(offline(&["export", "prices"]).ok().contains("later"));
    assert_eq!(offline(&["export", "absent"]).code, 4);
    assert_eq!(offline(&["verify", "9"]).code, 4);

    let in_use = run_with(folder, &[&["dev", "--restore", "backups"], &PORTS[..]].concat(), b"");
    assert!(in_use.code == 4 && in_use.err.contains("not empty"), "{in_use:?}");
    let node =
        dev(folder, &["--data", "new", "--nodes", "3", "--restore", "backups", "--backup", "1"]);
    assert_eq!(node.run(&["export", "prices"]).ok(), exports[1]);
    assert!(node.run(&["backup", "status"]).ok().contains("no schedule"));
    node.run(&["put", "prices", "c/1", "anew"]).ok();
}

#[test]
fn a_wrong_key_and_a_damaged_backup_are_reported_and_nothing_is_overwritten() {
    let folder = tempfile::tempdir().expect("a folder");
    let run = |args: &[&str]| run_with(folder.path(), args, b"");
    run(&["backup", "key", "right.key"]).ok();
    run(&["backup", "key", "wrong.key"]).ok();
    let key = fs::read(folder.path().join("right.key")).expect("a key");
    assert_eq!(run(&["backup", "key", "right.key"]).code, 4);
    assert_eq!(fs::read(folder.path().join("right.key")).expect("a key"), key);

    let store = ["--backup-url", "backups", "--backup-key", "right.key"];
    let node = Node::start_with(folder.path(), &[&store[..], &["--shards", "1"]].concat());
    node.run(&["put", "redis", "k", "v"]).ok();
    node.run(&["backup", "now"]).ok();
    node.run(&["backup", "drill"]).ok();
    let verify = || run(&[&["backup", "verify"], &store[..]].concat());
    verify().ok();

    let restore = ["serve", "--data", "new", "--restore", "backups", "--backup-key", "wrong.key"];
    let said = run(&[&restore[..], &PORTS].concat());
    assert!(said.code == 4 && said.err.contains("key"), "{said:?}");
    assert!(!folder.path().join("new").exists());

    let clusters = fs::read_dir(folder.path().join("backups")).expect("a store");
    let cluster = clusters.flatten().find(|entry| entry.path().is_dir()).expect("a cluster");
    fs::remove_dir_all(cluster.path().join("data")).expect("removes the pieces");
    assert_eq!(verify().code, 6);
    assert_eq!(node.run(&["backup", "drill"]).code, 6);
    node.run(&["backup", "now"]).ok();
    verify().ok();
}

#[test]
fn the_advice_of_verify_keeps_a_damaged_piece_out_of_new_backups() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = ["--backup-url", "backups", "--backup-key", "none"];
    let node = Node::start_with(folder.path(), &[&store[..], &["--shards", "1"]].concat());
    node.run(&["put", "redis", "k", "v"]).ok();
    node.run(&["backup", "now"]).ok();

    let entries = |path: &Path| fs::read_dir(path).expect("lists").flatten().map(|it| it.path());
    let cluster = entries(&folder.path().join("backups")).find(|path| path.is_dir());
    let piece = entries(&cluster.expect("a cluster").join("data/1")).next().expect("a piece");
    let mut bytes = fs::read(&piece).expect("reads");
    bytes[0] ^= 1;
    fs::write(&piece, bytes).expect("writes");
    let verify = || run_with(folder.path(), &[&["backup", "verify"], &store[..]].concat(), b"");
    let said = verify();
    assert!(said.code == 6 && said.err.contains("delete it from the store"), "{said:?}");

    fs::remove_file(&piece).expect("removes");
    node.run(&["backup", "now"]).ok();
    verify().ok();
}

#[test]
fn a_restored_secured_cluster_gets_one_admin_token_even_if_its_first_start_fails() {
    let [old, new, store] = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
    let store = store.path().to_str().expect("text");
    let run_as = |token: &str, node: &Node, args: &[&str]| {
        let mut command = breccia(old.path());
        command.env("BRECCIA_TOKEN", token.trim()).args(args).args(["--server", &node.http]);
        process::run(&mut command, b"")
    };
    let settings = ["--shards", "1", "--backup-url", store, "--backup-key", "none"];
    let node = Node::start_with(old.path(), &settings);
    node.run(&["put", "redis", "k", "kept"]).ok();
    node.run(&["user", "create", "admin"]).ok();
    node.run(&["grant", "admin", "admin"]).ok();
    let lost = node.run(&["token", "admin"]).ok();
    run_as(&lost, &node, &["secure", "required"]).ok();
    run_as(&lost, &node, &["backup", "now"]).ok();
    drop(node);

    let taken = TcpListener::bind("127.0.0.1:0").expect("binds");
    let http = taken.local_addr().expect("an address").to_string();
    let restore = ["serve", "--data", "data", "--restore", store, "--http", &http];
    let said = run_with(new.path(), &[&restore[..], &PORTS[2..]].concat(), b"");
    assert!(said.code != 0 && new.path().join("data/restored.json").exists(), "{said:?}");

    let node = Node::start(new.path());
    let file = new.path().join("data/admin.token");
    let token = fs::read_to_string(&file).expect("a token");
    assert_ne!(node.run(&["get", "redis", "k"]).code, 0);
    assert_eq!(run_as(&token, &node, &["get", "redis", "k"]).ok().trim(), "kept");

    assert!(node.end_by(Signal::TERM).success());
    fs::remove_file(&file).expect("removes");
    let _node = Node::start_with(new.path(), &["--restore", store]);
    assert!(!file.exists(), "a removed token file was created again");
}

/// Calls the service of the example `register`.
fn call(node: &Node, call: &Call) -> Outcome {
    let parse = |address: &str| address.parse().expect("an address");
    let nodes = [Address { http: parse(&node.http), resp: parse(&node.resp) }].into();
    let targets = Targets { nodes, deadline: PATIENCE, staleness: None, has_service: true };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        ServiceDriver::new(targets, Protocol::Grpc).ask(0, "k", call, None).await
    })
}

#[test]
fn a_service_finds_its_tables_after_a_restore() {
    let start = |folder: &Path, more: &[&str]| {
        let command = in_folder(Command::new(program("register")), folder);
        Node::launch(folder, serve(command, more))
    };
    let [old, new, store] = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
    let store = store.path().to_str().expect("text");
    let node = start(old.path(), &["--shards", "2", "--backup-url", store, "--backup-key", "none"]);
    assert!(matches!(call(&node, &Call::Write("kept".into())), Outcome::Answered(_)));
    node.run(&["backup", "now"]).ok();
    drop(node);
    let node = start(new.path(), &["--restore", store]);
    assert_eq!(call(&node, &Call::Read), Outcome::Answered(Answer::Found(Some("kept".into()))));
}
