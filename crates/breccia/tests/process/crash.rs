//! Kills a node at random moments under load, and compares what it finds again with what it
//! acknowledged.

use breccia_testkit::effort::repetitions;
use breccia_testkit::process::{Node, Signal};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::load::Load;

#[test]
fn acknowledged_writes_survive_kills_at_any_moment() {
    let seed: u64 = rand::random();
    eprintln!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().expect("dir");
    let mut load = Load::default();
    let mut node = Node::start_with(dir.path(), &["--memory", "64MiB"]);
    for _ in 0..repetitions(5, 10) {
        let address = [node.resp.clone()];
        load.write_until(&address, 1_500, &mut random, || node.end_by(Signal::KILL));
        node = Node::start_with(dir.path(), &["--memory", "64MiB"]);
        load.assert_is_there(&node.resp);
    }
}
