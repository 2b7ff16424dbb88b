//! Comparisons with DuckDB, pyarrow, openpyxl and rocksdict, by the scripts in `tools/interop`.

use std::process::Command;

use breccia_testkit::process::{Cluster, Node};

/// Runs a script in an empty directory, and returns its standard output.
pub(crate) fn run(node: &Node, arguments: &[&str]) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/interop.sh"));
    command.args(arguments).current_dir(folder.path());
    command.env("BRECCIA", env!("CARGO_BIN_EXE_breccia")).env("BRECCIA_SERVER", &node.http);
    let ended = command.output().expect("starts");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    String::from_utf8_lossy(&ended.stdout).into_owned()
}

#[test]
fn the_tpch_queries_return_the_results_of_duckdb_on_three_nodes() {
    let cluster = Cluster::start();
    let said = run(&cluster.nodes[1], &["tpch.py", "0.01", "1"]);
    assert!(said.contains("22 of 22 results are equal"), "{said}");
}

#[test]
fn parquet_files_workbooks_and_archives_are_exchanged_with_other_programs() {
    let (_dir, node) = Node::alone();
    run(&node, &["files.py"]);
}

#[test]
fn the_rocksdb_databases_of_another_program_are_imported() {
    let (_dir, node) = Node::alone();
    run(&node, &["rocksdb_import.py"]);
}
