//! Runs every benchmark at a tiny size, so that they keep working.

use std::process::Command;

use breccia_testkit::process::{Node, Signal, in_folder, run, serve};

#[test]
fn every_benchmark_runs_and_checks_its_results() {
    let folder = tempfile::tempdir().expect("a folder");
    let ledger = || in_folder(Command::new(env!("CARGO_BIN_EXE_ledger")), folder.path());
    let node = || serve(ledger(), &["--memory", "64MiB", "--shards", "2"]);
    let measure = |node: &Node, arguments: &str| {
        run(ledger().args(["measure", "--server", &node.http]).args(arguments.split(' ')), b"").ok()
    };
    let first = Node::launch(folder.path(), node());
    assert_eq!(measure(&first, "fill --rows 500"), "wrote 500 rows\n");
    first.end_by(Signal::TERM);

    let mut indexed = node();
    indexed.env("LEDGER_INDEX", "1");
    let second = Node::launch(folder.path(), indexed);
    assert!(measure(&second, "index --rows 500").starts_with("an index of 500 rows was readable"));
    assert!(measure(&second, "watches --watches 150 --writes 5").contains("one of 150 watches"));
    let transfers = measure(&second, "transfers --rounds 1 --seconds 0.1 --clients 4");
    assert!(transfers.contains("times the throughput of single-key writes"), "{transfers}");
}
