//! The console in Chromium. The scripts in `clients/console` have the steps.

use std::path::Path;
use std::process::Command;

use breccia_testkit::process::program;

#[test]
fn the_console_shows_a_secured_cluster_through_the_loss_and_the_addition_of_a_node() {
    // The wallet has all commands of `breccia`, and a service.
    visit("cluster.js", &program("wallet"));
}

#[test]
fn the_console_shows_exact_values_and_follows_tables_that_are_replaced() {
    visit("tables.js", &program("breccia"));
}

fn visit(script: &str, binary: &Path) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/console").join(script);
    let scratch = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mut node = Command::new("node");
    node.arg(script).arg(binary).arg(scratch.join("console"));
    let status = node.env("NODE_PATH", scratch.join("clients/node_modules")).status();
    assert!(status.expect("`make test ALL=1` installs node").success(), "see the output above");
}
