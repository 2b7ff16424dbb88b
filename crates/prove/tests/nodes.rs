//! Real processes under faults, in runs that are short enough for every day.

#![allow(clippy::expect_used, clippy::panic, reason = "tests panic")]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, PoisonError};

use breccia_testkit::process::program;

/// One run at a time: nodes that starve would tell nothing.
static TURN: Mutex<()> = Mutex::new(());

/// The `breccia` binary that lies beside the tests' own.
fn breccia() -> PathBuf {
    std::env::var_os("BRECCIA_BINARY").map_or_else(|| program("breccia"), PathBuf::from)
}

fn prove(arguments: &[&str]) -> Output {
    prove_with(&breccia(), arguments)
}

fn prove_with(binary: &Path, arguments: &[&str]) -> Output {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    Command::new(env!("CARGO_BIN_EXE_breccia-prove"))
        .arg("--binary")
        .arg(binary)
        .args(arguments)
        .output()
        .expect("breccia-prove runs")
}

#[track_caller]
fn assert_kept(arguments: &[&str]) {
    assert_good(&prove(arguments));
}

#[track_caller]
fn assert_good(output: &Output) {
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{said}\n{complained}");
    assert!(said.contains("all guarantees held"), "{said}");
    for workload in ["queues", "transfers", "counters"] {
        assert!(said.contains(&format!("the {workload} passed their check")), "{said}");
    }
}

#[test]
fn a_node_killed_under_load_is_linearizable_and_durable_over_all_protocols() {
    assert_kept(&["--seconds", "12", "--faults", "kill"]);
}

#[test]
fn a_node_that_is_stopped_slowed_and_ended_is_linearizable_over_all_protocols() {
    assert_kept(&["--seconds", "12", "--faults", "pause,slow,terminate"]);
}

#[test]
fn a_node_that_loses_its_data_breaks_its_promises_and_that_is_seen() {
    let output = prove(&["--seconds", "10", "--faults", "wipe", "--beyond-promises"]);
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
    assert_kept(&["--nodes", "3", "--seconds", "15", "--faults", "kill,kill-all,pause,terminate"]);
}

#[test]
fn three_nodes_that_cannot_all_hear_each_other_are_linearizable() {
    assert_kept(&["--nodes", "3", "--seconds", "15", "--faults", "partition,one-way,link"]);
}

#[test]
fn three_nodes_of_which_two_have_a_full_disk_are_linearizable_and_go_on_when_there_is_room() {
    assert_kept(&["--nodes", "3", "--seconds", "15", "--faults", "disks"]);
}

#[test]
fn three_nodes_of_which_one_has_a_wrong_clock_or_misses_long_values_lose_nothing() {
    assert_kept(&["--nodes", "3", "--seconds", "25", "--faults", "clock,big"]);
}

#[test]
fn three_nodes_of_which_one_loses_its_data_or_room_are_linearizable() {
    assert_kept(&["--nodes", "3", "--seconds", "15", "--faults", "wipe,disk"]);
}

#[test]
fn three_nodes_with_greedy_clients_keep_serving_within_their_memory_bound() {
    assert_kept(&["--nodes", "3", "--seconds", "10", "--faults", "hog"]);
}

#[test]
fn three_nodes_of_which_two_are_lost_recover_everything_in_the_log_of_the_third() {
    assert_kept(&["--nodes", "3", "--seconds", "15", "--faults", "lose"]);
}

#[test]
fn three_nodes_whose_splits_are_interrupted_are_linearizable() {
    assert_kept(&["--nodes", "3", "--seconds", "15", "--faults", "split"]);
}

#[test]
fn backups_of_three_nodes_under_load_restore_one_instant_of_all_shards() {
    assert_kept(&["--nodes", "3", "--seconds", "6", "--faults", "backup"]);
    let arguments = ["--service", "--nodes", "3", "--seconds", "15"];
    // With this seed, the first fault is `backup` and the second is `lose`.
    let faults = ["--faults", "lose,backup", "--seed", "3"];
    assert_good(&prove_with(&program("examples/register"), &[&arguments[..], &faults].concat()));
}

#[test]
fn the_calls_of_a_service_are_linearizable_while_leaders_are_killed_stopped_and_cut_off() {
    let register = program("examples/register");
    let arguments = ["--service", "--nodes", "3", "--seconds", "20"];
    let faults = ["--faults", "kill,pause,partition,terminate"];
    assert_good(&prove_with(&register, &[&arguments[..], &faults].concat()));
}

#[test]
fn the_wallet_conserves_money_under_load_and_in_a_restored_backup() {
    let arguments = ["--wallet", "--seconds", "3", "--rate", "100"];
    // With this seed, the backup begins well before the end.
    let faults = ["--faults", "backup", "--seed", "3"];
    let output = prove_with(&program("wallet"), &[&arguments[..], &faults].concat());
    assert_good(&output);
    assert!(String::from_utf8_lossy(&output.stdout).contains("the audit passed"));
}

#[test]
fn three_nodes_that_replace_their_ca_all_the_time_are_linearizable() {
    let faults = "kill,kill-all,partition,wipe";
    assert_kept(&["--tls", "--nodes", "3", "--seconds", "25", "--faults", faults]);
}
