//! The console in Chromium, against three nodes. `console.js` has the steps.

use std::path::Path;
use std::process::Command;

use breccia_testkit::process::program;

#[test]
fn the_console_shows_a_secured_cluster_through_the_loss_and_the_addition_of_a_node() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/console.js");
    let scratch = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mut node = Command::new("node");
    // The wallet has all commands of `breccia`, and a service.
    node.arg(script).arg(program("wallet")).arg(scratch.join("console"));
    let status = node.env("NODE_PATH", scratch.join("clients/node_modules")).status();
    assert!(status.expect("`make test ALL=1` installs node").success(), "see the output above");
}
