//! The load generator against real front ends, as `breccia bench` starts it.

#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests panic")]

use breccia_testkit::process::{Node, in_folder, program, run, run_with};
use std::process::Command;

use serde_json::Value;

const SMALL: [&str; 10] = [
    "--records",
    "500",
    "--seconds",
    "1",
    "--warmup",
    "0",
    "--connections",
    "4",
    "--json",
    "--pipeline=2",
];

fn report(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn every_target_answers_and_two_are_compared() {
    let (dir, node) = Node::alone();
    let (resp, grpc) = (format!("resp://{}", node.resp), format!("grpc://{}", node.http));
    let args: Vec<&str> =
        ["bench", "--target", &resp, "--target", &grpc].into_iter().chain(SMALL).collect();
    let report = report(&run_with(dir.path(), &args, b"").ok());
    for target in report["targets"].as_array().expect("targets") {
        let round = &target["rounds"][0];
        assert_eq!(round["failed"], 0, "{round}");
        assert_eq!(round["missing"], 0, "{round}");
        for operation in ["read", "update"] {
            assert!(round["operations"][operation]["count"].as_u64() > Some(0), "{round}");
        }
    }
    assert!(report["ratio"]["median"].as_f64().is_some_and(|ratio| ratio > 0.0));
}

#[test]
fn both_kinds_of_grpc_clients_scan_and_insert() {
    let (dir, node) = Node::alone();
    let [shared, unary] = ["grpc", "grpc+unary"].map(|kind| format!("{kind}://{}", node.http));
    let args = ["bench", "--workload", "e", "--target", &shared, "--target", &unary];
    let args: Vec<&str> = args.into_iter().chain(SMALL).collect();
    let report = report(&run_with(dir.path(), &args, b"").ok());
    for target in report["targets"].as_array().expect("targets") {
        let round = &target["rounds"][0];
        assert_eq!(round["failed"], 0, "{round}");
        assert!(round["operations"]["scan"]["count"].as_u64() > Some(0), "{round}");
    }
}

#[test]
fn transfers_keep_the_sum_and_a_wrong_sum_fails_the_run() {
    let (dir, node) = Node::alone();
    let target = format!("grpc+cluster://{}", node.http);
    let bench = |more: &[&str]| {
        run_with(dir.path(), &[&["bench", "--target", &target], more, &SMALL].concat(), b"")
    };
    for workload in ["transfer", "merge-transfer"] {
        let report = report(&bench(&["--workload", workload]).ok());
        let round = &report["targets"][0]["rounds"][0];
        assert_eq!(round["failed"], 0, "{round}");
        let count = round["operations"]["transfer"]["count"].as_u64().expect("a count");
        let slowest = round["slowest_connection_operations"].as_u64().expect("a count");
        assert!(slowest * 4 <= count, "{round}");
    }
    let rows = node.run(&["export", "bench_accounts", "--rows-only"]).ok();
    let changed = rows.lines().map(report).find(|row| row["value"] != "1000").expect("a transfer");
    node.run(&["put", "bench_accounts", changed["key"].as_str().expect("a key"), "1000"]).ok();
    let said = bench(&["--workload", "transfer", "--no-load"]);
    assert!(said.code != 0 && said.err.contains("instead of 500000"), "{said:?}");
    assert_eq!(bench(&["--workload", "transfer", "--target", "inproc"]).code, 2);
}

#[test]
fn workloads_run_in_process() {
    let dir = tempfile::tempdir().expect("dir");
    for (workload, operation) in [("d", "insert"), ("e", "scan"), ("f", "read-modify-write")] {
        let args: Vec<&str> = ["bench", "--workload", workload, "--fsync", "never"]
            .into_iter()
            .chain(SMALL)
            .collect();
        let report = report(&run_with(dir.path(), &args, b"").ok());
        let round = &report["targets"][0]["rounds"][0];
        assert_eq!(round["failed"], 0, "{round}");
        assert!(round["operations"][operation]["count"].as_u64() > Some(0), "{round}");
    }
}

#[test]
fn an_open_loop_keeps_its_rate() {
    let dir = tempfile::tempdir().expect("dir");
    let args: Vec<&str> = ["bench", "--rate", "500", "--workload", "c", "--fsync", "never"]
        .into_iter()
        .chain(SMALL)
        .collect();
    let report = report(&run_with(dir.path(), &args, b"").ok());
    let rate = report["targets"][0]["rounds"][0]["ops_per_second"].as_f64().expect("a rate");
    assert!((250.0..=550.0).contains(&rate), "{rate}");
}

#[test]
fn scans_over_the_redis_protocol_are_refused() {
    let dir = tempfile::tempdir().expect("dir");
    for scheme in ["resp", "resp+wait", "resp+cluster"] {
        let args = ["bench", "--target", &format!("{scheme}://127.0.0.1:1"), "--workload", "e"];
        let said = run_with(dir.path(), &args, b"");
        assert_eq!(said.code, 2, "{said:?}");
        assert!(said.err.contains("workload e"), "{}", said.err);
    }
    let nobody = run_with(dir.path(), &["bench", "--target", "resp://127.0.0.1:1"], b"");
    assert_eq!(nobody.code, 3, "{nobody:?}");
}

#[test]
fn without_the_load_generator_the_command_says_what_to_install() {
    let dir = tempfile::tempdir().expect("dir");
    let alone = dir.path().join("breccia");
    std::fs::copy(program("breccia"), &alone).expect("copies");
    let mut command = in_folder(Command::new(alone), dir.path());
    let said = run(command.arg("bench").env("PATH", dir.path()), b"");
    assert_eq!(said.code, 4, "{said:?}");
    assert!(said.err.contains("needs the program breccia-load"), "{}", said.err);
}
