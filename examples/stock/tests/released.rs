//! The data directory that a released version of this service left, with an overdue scheduled call.

use std::path::Path;
use std::process::Command;

use breccia_testkit::process::{Node, Signal, in_folder, run, serve};
use breccia_testkit::waiting::wait_for;

const DATA: &[u8] = include_bytes!("released-2.tar.zst");

fn stock(folder: &Path) -> Command {
    in_folder(Command::new(env!("CARGO_BIN_EXE_stock")), folder)
}

#[test]
fn an_overdue_call_of_a_released_version_runs_and_frees_its_pieces_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let archive = zstd::decode_all(DATA).expect("zstd");
    run(Command::new("tar").args(["-xf", "-"]).current_dir(folder), &archive).ok();
    // The second start replays the log, which has both the scheduled call and its result.
    for _ in 0..2 {
        let node = Node::launch(folder, serve(stock(folder), &["--memory", "64MiB"]));
        let scan = |table| run(stock(folder).args(["scan", table, "--server", &node.http]), b"");
        wait_for("the reservation is released", || {
            let reserved = scan("reserved");
            reserved.code == 0 && reserved.out.is_empty()
        });
        assert_eq!(scan("levels").ok(), "shoe\t{\"free\":8}\nsock\t{\"free\":3}\n");
        node.end_by(Signal::KILL);
    }
}
