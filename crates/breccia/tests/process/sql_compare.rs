//! A short run of `make sql-compare`.

use std::process::Command;

use breccia_testkit::process::{Cluster, start};

#[test]
fn generated_queries_return_the_results_of_duckdb() {
    let folder = tempfile::tempdir().expect("a folder");
    let (one, three) = (start(folder.path(), None), Cluster::start());
    three.wait_until_each_node_leads();
    // On both servers, these rounds cover ordinary values, extreme values and parameters.
    let ended = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/interop.sh"))
        .args(["sql_compare.py", "--seed", "4", "--queries", "200", "--limit", "3"])
        .args(["--lookups", "25"])
        .arg(format!("one node={}", one.http))
        .arg(format!("three nodes={}", three.nodes[1].http))
        .output()
        .expect("starts");
    let report = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{report}{}", String::from_utf8_lossy(&ended.stderr));
    assert!(report.contains("\n228 queries, 0 differences"), "{report}");
}
