//! A short run of `make round-trip`.

use breccia_testkit::process::Node;

use crate::interop;

#[test]
fn copies_equal_their_model_although_data_expires_and_commands_are_killed() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().join("backups");
    let store = store.to_str().expect("a path");
    let node = Node::start_with(folder.path(), &["--backup-url", store, "--backup-key", "none"]);
    let (_, port) = node.resp.rsplit_once(':').expect("a port");
    // These rounds have a Redis database and a plain table, the kinds in which data expires.
    let report = interop::run(&node, &["round_trip.py", port, "--seed", "4", "--rounds", "2"]);
    assert!(report.contains("6 equal copies, 0 faults"), "{report}");
}
