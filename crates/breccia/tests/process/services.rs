//! The commands with which an operator manages a program's services.

use std::path::Path;
use std::process::Command;

use breccia_prove::clients::service::SERVICE;
use breccia_testkit::process::{Node, Signal, in_folder, program, run, run_with, serve};
use breccia_testkit::stored;
use breccia_testkit::waiting::wait_for;
use breccia_types::Level;
use serde_json::Value;

fn register(folder: &Path) -> Command {
    in_folder(Command::new(program("register")), folder)
}

#[test]
fn a_table_of_a_service_is_restored_from_exports_and_from_a_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let options = ["--shards", "2", "--backup-url", "backups", "--backup-key", "none"];
    let node = Node::launch(folder, serve(register(folder), &options));
    let columns = || node.run(&["table", "describe", "notes", "--json"]).ok();
    let exports = || {
        ["notes", "notes_by_target"].map(|table| node.run(&["export", table, "--rows-only"]).ok())
    };
    let declared = columns();
    let listed = node.run(&["table", "list"]).ok();
    for expected in [["notes", "plain"], ["notes_by_target", "index"]] {
        assert!(listed.lines().any(|it| it.split_whitespace().take(2).eq(expected)), "{listed}");
    }
    assert_eq!(node.run(&["table", "list", "--json"]).ok().matches("\"index\":true").count(), 1);
    let notes = "_key,value\nb,\"x,y\"\na/1,5\nempty,\"\"\nbase64:YQECAA==,nul\n";
    node.run_with(&["import", "notes", "-", "--format", "csv"], notes.as_bytes()).ok();
    let expected = exports();
    assert!(expected.iter().all(|export| export.lines().count() == 4), "{expected:?}");
    assert_eq!(columns(), declared);

    node.run(&["backup", "now"]).ok();
    let from_backup = ["backup", "export", "notes", "--backup-url", "backups"];
    let from_backup = run_with(folder, &from_backup, b"").ok();
    let as_csv = node.run(&["export", "notes", "--format", "csv"]).ok();
    let not_empty = node.run_with(&["import", "notes", "-"], from_backup.as_bytes());
    assert!(not_empty.code == 4 && not_empty.err.contains("--overwrite"), "{not_empty:?}");
    let overwrite = ["import", "notes", "-", "--overwrite"];
    let changes = "{\"key\":\"b\",\"deleted\":true}\n{\"key\":\"a/1\",\"value\":\"\\\"z\\\"\"}\n";
    for input in [&expected[0], &from_backup, &as_csv] {
        node.run_with(&overwrite, changes.as_bytes()).ok();
        assert_ne!(exports(), expected);
        node.run_with(&overwrite, input.as_bytes()).ok();
        assert_eq!(exports(), expected, "{input}");
    }

    assert_eq!(node.run(&["calls", "--dead"]).ok(), "no matching calls\n");
    assert_eq!(node.run(&["calls", "drop"]).code, 2);
    assert_eq!(
        node.run(&["calls", "--method", "Mark", "drop", "--refuse"]).ok(),
        "dropped 0 calls\n"
    );
    let retried = node.run(&["calls", "retry", "--all", "--json"]).ok();
    assert_eq!(serde_json::from_str::<Value>(&retried).expect("JSON")["changed"], 0);
    assert_eq!(node.run(&["calls", "resume"]).ok(), "effects were not being held\n");

    let unconfirmed = node.run(&["table", "drop", "marks"]);
    assert!(unconfirmed.code == 4 && unconfirmed.err.contains(SERVICE), "{unconfirmed:?}");
    node.run(&["table", "drop", "marks", "--service", SERVICE]).ok();
    assert_eq!(node.run(&["table", "describe", "marks"]).code, 4);
}

#[test]
fn a_conflicting_release_fails_the_check_and_exits_without_reporting_that_it_is_ready() {
    let (folder, node) = Node::alone();
    let check =
        || run(register(folder.path()).args(["service", "check", "--server", &node.http]), b"");
    assert_eq!(node.run(&["service", "check"]).code, 2, "this program has no services");
    assert_eq!(check().ok(), "no conflicts: this release can start\n");
    node.run(&["table", "create", "notes"]).ok();
    let checked = check();
    assert!(checked.code == 4 && checked.out.contains("conflict notes/name"), "{checked:?}");
    assert!(node.end_by(Signal::TERM).success());

    stored::set_level(&folder.path().join("data"), Level::PREVIOUS_RELEASE);
    let started = run(&mut serve(register(folder.path()), &[]), b"");
    assert!(started.code == 4 && started.err.contains("another name"), "{started:?}");
    assert!(!started.out.contains("ready"), "{started:?}");

    let held = Node::start_with(folder.path(), &["--hold-upgrade"]);
    assert!(held.run(&["upgrade"]).ok().contains("held"), "the failed start finished the upgrade");
}

#[test]
fn nodes_shows_the_release_the_weight_and_the_step_down_of_each_node() {
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let first = Node::start_with(folders[0].path(), &["--shards", "1"]);
    assert!(!first.run(&["nodes"]).ok().contains("weight"));
    let stock = in_folder(Command::new(program("stock")), folders[1].path());
    let second =
        Node::launch(folders[1].path(), serve(stock, &["--join", &first.peer, "--weight", "250"]));
    first.run(&["step-down", &second.peer]).ok();
    let listed = |node: &Node| {
        let all: Vec<Value> =
            serde_json::from_str(&first.run(&["nodes", "--json"]).ok()).expect("JSON");
        all.into_iter().find(|it| it["peer"] == node.peer).expect("is listed")
    };
    wait_for("the weight is stored", || listed(&second)["weight"] == 250);
    let build = |node: &Node, program: &str| {
        let release = listed(node)["release"].as_str().expect("a release").to_owned();
        release.strip_prefix(program).expect(&release).to_owned()
    };
    assert_ne!(build(&first, "breccia ("), build(&second, "stock 0.1.0 ("));
    let table = first.run(&["nodes"]).ok();
    let line = table.lines().find(|line| line.contains("stepped down")).expect(&table);
    assert!(line.contains("stock 0.1.0 (") && line.ends_with(" 250"), "{table}");
}
