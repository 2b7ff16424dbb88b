//! A short run of `make sql-compare`.

use std::path::Path;
use std::process::Command;

use breccia_testkit::process::{Node, wait_until_whole};

/// Takes a folder for PostgreSQL's programs, and the options of the scripts.
const COMPARE: &str = r#"
    set -e
    . tools/servers/postgres.sh
    need_postgres "$1"
    tools/interop.sh postgres_compare.py "${@:2}" --queries 200
    tools/interop.sh postgres_spilling.py "${@:2}" --queries 3
"#;

/// Starts a node with so little memory that queries over small tables spill.
fn start(folder: &Path, more: &[&str]) -> Node {
    let flags = ["--memory", "64MiB", "--log", "warn", "--postgres", "127.0.0.1:0"];
    Node::start_with(folder, &[&flags, more].concat())
}

fn server(name: &str, node: &Node) -> String {
    format!("{name}={},{}", node.postgres.as_ref().expect("a PostgreSQL port"), node.http)
}

#[test]
fn generated_queries_return_the_results_of_postgresql_through_its_port_and_rest() {
    let folders: [_; 5] = std::array::from_fn(|_| tempfile::tempdir().expect("a folder"));
    let [programs, alone, first, second, third] = folders.each_ref().map(tempfile::TempDir::path);
    let [alone, first] = [alone, first].map(|folder| start(folder, &["--shards", "4"]));
    let [second, _third] = [second, third].map(|folder| start(folder, &["--join", &first.peer]));
    wait_until_whole(&first);
    let ended = Command::new("bash")
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .args(["-c", COMPARE, "compare"])
        .arg(programs)
        .args([server("one node", &alone), server("three nodes", &second)])
        .args(["--seed", "4", "--limit", "3"])
        .output()
        .expect("starts");
    let report = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{report}{}", String::from_utf8_lossy(&ended.stderr));
    for count in [200, 3] {
        assert!(report.contains(&format!("\n{count} queries, 0 rejected, 0 diff")), "{report}");
    }
    assert!(report.contains(" 200 runs through REST\n"), "{report}");
    let samples = crate::interop::run(&second, &["sql_samples.py", &second.http]);
    assert!(samples.contains("are fair"), "{samples}");
}
