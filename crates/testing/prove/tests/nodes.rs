//! Real processes under faults, in runs that are short enough for every day.

#![allow(clippy::expect_used, clippy::panic, reason = "tests panic")]

#[path = "nodes/disks.rs"]
mod disks;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, PoisonError};

use breccia_prove::nemesis::{Fault, Planner};
use breccia_testkit::effort::repetitions;
use breccia_testkit::process::{program, run};

/// One run at a time: nodes that starve would tell nothing. Under nextest each test is a process,
/// and `.config/nextest.toml` sets the limit instead.
static TURN: Mutex<()> = Mutex::new(());

/// The `breccia` binary that lies beside the tests' own.
fn breccia() -> PathBuf {
    std::env::var_os("BRECCIA_BINARY").map_or_else(|| program("breccia"), PathBuf::from)
}

/// Injects each of the faults once. A fault that is listed twice is injected twice.
fn prove(binary: &Path, faults: &str, arguments: &[&str]) -> Output {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    Command::new(env!("CARGO_BIN_EXE_breccia-prove"))
        .arg("--binary")
        .arg(binary)
        .args(["--once", "--faults", faults])
        .args(arguments)
        .output()
        .expect("breccia-prove runs")
}

#[track_caller]
fn assert_kept(faults: &str, arguments: &[&str]) {
    assert_kept_by(&breccia(), faults, arguments);
}

/// Asserts that all faults were injected and all guarantees held, and returns the report.
#[track_caller]
fn assert_kept_by(binary: &Path, faults: &str, arguments: &[&str]) -> String {
    let mut arguments = arguments.to_vec();
    if !arguments.contains(&"--rate") {
        arguments.extend(["--rate", repetitions("150", "400")]);
    }
    let output = prove(binary, faults, &arguments);
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{said}\n{complained}");
    assert!(said.contains("all guarantees held"), "{said}");
    for workload in ["queues", "transfers", "counters"] {
        assert!(said.contains(&format!("the {workload} passed their check")), "{said}");
    }
    for fault in faults.split(',') {
        let count = faults.split(',').filter(|listed| *listed == fault).count();
        assert!(said.contains(&format!("| {fault} | {count} |")), "{fault} is missing: {said}");
    }
    said.into_owned()
}

#[test]
fn a_node_killed_under_load_is_linearizable_and_durable_over_all_protocols() {
    assert_kept("kill,kill,kill", &[]);
}

#[test]
fn a_node_that_is_stopped_slowed_and_ended_is_linearizable_over_all_protocols() {
    assert_kept("pause,slow,terminate", &[]);
}

#[test]
fn a_node_that_loses_its_data_breaks_its_promises_and_that_is_seen() {
    let output = prove(&breccia(), "wipe,wipe,wipe", &["--beyond-promises", "--strings-only"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("No order of these operations explains"), "{said}");
    let kept = said.lines().find_map(|line| line.split_once("kept in "));
    let kept = Path::new(kept.expect("where the data is").1);
    assert!(kept.join("node-0").join("log").exists(), "{said}");
    std::fs::remove_dir_all(kept).expect("what was kept is removed");
}

#[test]
fn three_nodes_of_which_leaders_are_killed_and_stopped_are_linearizable() {
    let report = assert_kept_by(&breccia(), "kill,kill-all,pause,terminate", &["--nodes", "3"]);
    assert!(report.contains("Porcupine agrees") && !report.contains("which 0 in SQL"), "{report}");
}

#[test]
fn three_nodes_that_cannot_all_hear_each_other_are_linearizable() {
    assert_kept("partition,one-way,link", &["--nodes", "3"]);
}

#[test]
fn the_advice_is_right_for_a_one_way_link_and_for_damage_that_overlaps_a_kill() {
    let arguments = ["--nodes", "3", "--advice", "--overlap", "--rate", "100", "--seed", "1"];
    let output = prove(&breccia(), "one-way-link,corrupt,kill,terminate", &arguments);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}\n{}", String::from_utf8_lossy(&output.stderr));
    let count = |row: &str| {
        let line = said.lines().find(|line| line.starts_with(&format!("| {row}")))?;
        line.split('|').nth(2)?.trim().parse::<usize>().ok()
    };
    let counts = ["one-way-link", "corrupt + kill", "doctor named"].map(count);
    assert_eq!(counts, [1, 1, 4].map(Some), "{said}");
    // The link makes the third node indispensable, and a node that is down both of the others.
    assert!(count("safe-to-stop said no") >= Some(5), "{said}");
    assert!(count("safe-to-stop said yes") >= Some(1), "{said}");
}

#[test]
fn three_nodes_of_which_two_have_a_full_disk_are_linearizable_and_go_on_when_there_is_room() {
    assert_kept("disks,disks", &["--nodes", "3"]);
}

#[test]
fn three_nodes_of_which_one_has_a_wrong_clock_or_misses_long_values_lose_nothing() {
    assert_kept("clock,big", &["--nodes", "3"]);
}

#[test]
fn three_nodes_of_which_one_loses_its_data_or_room_are_linearizable() {
    assert_kept("wipe,disk", &["--nodes", "3"]);
}

#[test]
fn three_nodes_with_greedy_clients_keep_serving_within_their_memory_bound() {
    assert_kept("hog", &["--nodes", "3"]);
}

#[test]
fn three_nodes_of_which_two_are_lost_recover_everything_in_the_log_of_the_third() {
    assert_kept("lose", &["--nodes", "3"]);
}

#[test]
fn three_nodes_whose_splits_are_interrupted_are_linearizable() {
    // The form of the fault decides whether a split is interrupted by a kill, a pause or nothing.
    let kills_then_pauses = |seed: &u64| {
        let steps = Planner::new(*seed, vec![Fault::Split; 2], 3, 4).each_once();
        matches!(steps.iter().map(|step| step.form % 8).collect::<Vec<_>>()[..], [1..=3, 5..=7])
    };
    let seed = (0..1_000).find(kills_then_pauses).expect("a seed").to_string();
    let arguments = ["--nodes", "3", "--indexes", "--statements", "--seed", &seed];
    let report = assert_kept_by(&breccia(), "split,split", &arguments);
    assert!(report.contains("found its writes by value"), "{report}");
    assert!(report.contains("| faults under statements | 2 |"), "{report}");
    assert!(!report.contains("NOT CHECKED"), "{report}");
}

#[test]
fn backups_of_three_nodes_under_load_restore_one_instant_of_all_shards() {
    let report = assert_kept_by(&breccia(), "backup", &["--nodes", "3", "--transactions"]);
    assert!(report.contains("| sums in restores to a moment | 1 |"), "{report}");
    assert!(!report.contains("NOT CHECKED"), "{report}");
    assert!(report.contains("2 restores to a moment agreed with the feed"), "{report}");
}

#[test]
fn the_rows_and_calls_of_a_service_survive_a_restore_and_a_recovery() {
    let arguments = ["--service", "--nodes", "3"];
    let report = assert_kept_by(&program("register"), "backup,lose", &arguments);
    assert!(report.contains("1 across a recovery were rejected"), "{report}");
}

#[test]
fn the_calls_of_a_service_are_linearizable_while_leaders_are_killed_stopped_and_cut_off() {
    let faults = "kill,pause,partition,terminate";
    assert_kept_by(&program("register"), faults, &["--service", "--nodes", "3"]);
}

#[test]
fn the_wallet_conserves_money_under_load_and_in_a_restored_backup() {
    let report = assert_kept_by(&program("wallet"), "backup", &["--wallet", "--rate", "100"]);
    assert!(report.contains("the audit passed"), "{report}");
}

#[test]
fn an_order_gets_all_its_seats_or_none_through_a_kill_and_in_a_restored_backup() {
    let arguments = ["--tickets", "--nodes", "3", "--rate", "100"];
    let report = assert_kept_by(&program("tickets"), "kill,backup", &arguments);
    assert!(report.contains("the audit passed"), "{report}");
}

#[test]
fn three_nodes_that_replace_their_ca_all_the_time_are_linearizable() {
    let faults = "kill,kill-all,partition,wipe";
    assert_kept(faults, &["--tls", "--nodes", "3"]);
}

/// A sample of `make prove-scale`. It does not time the recovery, as other tests share the cores.
#[test]
fn four_nodes_in_three_zones_survive_a_lost_zone_a_full_disk_a_drain_and_a_join() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut prove = Command::new(env!("CARGO_BIN_EXE_breccia-prove"));
    prove.arg("--binary").arg(breccia());
    prove.args(["--zones", "--nodes", "4", "--strings-only", "--rate", "20", "--clients", "1"]);
    prove.args(["--hold-ms", "0", "--recovery-max-ms", "60000"]);
    let report = run(&mut prove, b"").ok();
    for event in ["killed", "restarted", "filled", "drained", "freed", "added", "compared"] {
        assert!(report.contains(&format!("| {event} ")), "{event} is missing: {report}");
    }
}

#[test]
fn every_family_of_the_soak_test_runs() {
    let mut soak = Command::new(env!("CARGO_BIN_EXE_breccia-soak"));
    let report = run(soak.arg("--smoke").arg("--binary").arg(program("ledger")), b"").ok();
    assert_eq!(report.matches("requests succeeded").count(), 28, "{report}");
    assert_eq!(report.matches("aging: ").count(), 7, "{report}");
    assert!(report.contains("indexed queue: "), "{report}");
}
