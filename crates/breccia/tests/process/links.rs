//! A node that cannot connect to another one, although all other directions work.

use breccia_testkit::process::{Cluster, Node, Signal, breccia, preload, serve};
use breccia_testkit::waiting::wait_for;

#[test]
fn a_one_way_link_is_named_by_doctor_and_makes_the_third_node_unsafe_to_stop() {
    let mut cluster = Cluster::start();
    cluster.nodes.pop().expect("a node").end_by(Signal::TERM);
    let (first, second, folder) = (&cluster.nodes[0], &cluster.nodes[1], cluster.folders[2].path());
    let library = folder.join("block_port.so");
    preload(include_str!("block_port.c"), &library).expect("compiles");
    let mut command = serve(breccia(folder), &["--memory", "64MiB"]);
    let (_, port) = second.peer.rsplit_once(':').expect("a port");
    command.env("LD_PRELOAD", &library).env("BLOCKED_PORT", port);
    let third = Node::launch(folder, command);

    let finding = format!("cannot connect to {}", second.peer);
    wait_for("doctor names the link", || first.run(&["doctor", "--json"]).out.contains(&finding));
    let answer = first.run(&["safe-to-stop", &first.peer]);
    assert!(answer.code == 1 && answer.out.contains(&second.peer), "{answer:?}");

    third.end_by(Signal::TERM);
    let _third = Node::start_with(folder, &["--memory", "64MiB"]);
    wait_for("the link works again", || first.run(&["safe-to-stop", &first.peer]).code == 0);
}
