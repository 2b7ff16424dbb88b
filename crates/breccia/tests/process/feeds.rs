//! Change feeds while consumers crash, nodes fail, tables are rolled back and retentions change.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use breccia_api::v1::DeleteRangeRequest;
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_client::{Change, ChangePage, Changes, Client, Event, Request, Row};
use breccia_testkit::process::{Cluster, Node, Process, Signal, breccia};
use breccia_testkit::waiting::{PATIENCE, wait_for};
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use serde_json::Value;
use tempfile::TempDir;

use crate::lines::{assert_fails, run, run_all};

/// A consumer's copy of a table.
#[derive(Clone, Default)]
struct TableCopy(BTreeMap<Bytes, CopiedRow>);

#[derive(Clone)]
struct CopiedRow {
    slot: u16,
    row: Row,
}

impl TableCopy {
    fn apply(&mut self, pages: &[ChangePage]) {
        for Change { event, .. } in pages.iter().flat_map(|page| page.changes.clone()) {
            match event {
                Event::Put { slot, row } => {
                    self.0.insert(row.key.clone(), CopiedRow { slot: slot.get(), row });
                }
                Event::Delete { key, .. } => drop(self.0.remove(&key)),
                Event::DeleteRange { slots, from, to } => self.0.retain(|key, copied| {
                    let is_in_range = *key >= from && to.as_ref().is_none_or(|to| key < to);
                    !(is_in_range && slots.contains(&copied.slot))
                }),
            }
        }
    }

    fn unexpired_rows(&self) -> Vec<Row> {
        let rows = self.0.values().map(|copied| copied.row.clone());
        rows.filter(|row| row.expires_at.is_none_or(|at| at.as_micros() > now())).collect()
    }
}

/// The current time in microseconds.
fn now() -> i64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_micros().try_into().expect("fits")
}

fn start(shards: &str) -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("a folder");
    let settings = "backup_url = \"backups\"\nbackup_key = \"none\"\n";
    fs::write(folder.path().join("breccia.toml"), settings).expect("writes");
    let node = Node::start_with(folder.path(), &["--shards", shards]);
    (folder, node)
}

async fn catch_up(request: Request<Changes>) -> Vec<ChangePage> {
    let mut stream = request.pages();
    let mut pages: Vec<ChangePage> = Vec::new();
    while !pages.last().is_some_and(|page| page.is_caught_up) {
        pages.push(stream.try_next().await.expect("reads").expect("a page"));
    }
    pages
}

/// Follows the table `t`, with the output in the files `out` and `err`.
fn follow(folder: &Path, options: &[&str]) -> Process {
    let mut command = breccia(folder);
    command.args(["changes", "t", "--initial", "--cursor-file", "cursor"]).args(options);
    command.stdout(fs::File::create(folder.join("out")).expect("creates"));
    command.stderr(fs::File::create(folder.join("err")).expect("creates"));
    Process::start(&mut command).expect("starts")
}

fn read(folder: &Path, name: &str) -> String {
    fs::read_to_string(folder.join(name)).expect("reads")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_holds_rows_beyond_its_cursor_ends_with_the_rows_of_the_table() {
    // More shards than are copied at a time, with more than a page of rows in each.
    let (_folder, node) = start("6");
    let client = Client::connect([&node.http]).await.expect("connects");
    for (name, kind) in
        [("plain", "--kind plain"), ("versions", "--kind versioned"), ("sums", "--monoid sum:i64")]
    {
        run(&node, &format!("table create {name} {kind} --changes 1h")).ok();
        let table = client.table(name).await.expect("opens");
        let write = async |key: u32, digit: &str| {
            if name == "sums" {
                table.merge(key.to_string(), digit.to_owned()).await.map(drop)
            } else {
                table.put(key.to_string(), digit.repeat(15_000)).await.map(drop)
            }
        };
        try_join_all((0..90).map(|key| write(key, "1"))).await.expect("writes");
        let pages = catch_up(table.changes().initial()).await;
        assert!(pages[0].changes.is_empty(), "rows precede the first cursor");
        let mut crashed = TableCopy::default();
        crashed.apply(&pages);

        let deletions = (0..90).step_by(2).map(|key| table.delete(key.to_string()).into_future());
        try_join_all(deletions).await.expect("deletes");
        try_join_all((0..90).step_by(5).map(|key| write(key, "2"))).await.expect("writes");
        if name == "plain" {
            let address = format!("http://{}", node.http);
            let mut grpc = KeyValueClient::connect(address).await.expect("connects");
            let range = DeleteRangeRequest {
                table: name.to_owned(),
                from: "6".into(),
                to: Some("7".into()),
                ..Default::default()
            };
            grpc.delete_range(range).await.expect("deletes");
            run_all(&node, &["put plain 89 brief --ttl 1ms", "split --to 7"]);
        }

        let rows: Vec<Row> = table.scan().rows().try_collect().await.expect("scans");
        for (number, page) in pages.iter().enumerate() {
            let mut copy = crashed.clone();
            copy.apply(&catch_up(table.changes().after(&page.cursor)).await);
            assert!(copy.unexpired_rows() == rows, "{name} differs after cursor {number}");
        }
    }
}

#[test]
fn a_command_that_is_killed_after_its_first_row_later_prints_the_deletion_of_that_row() {
    let (folder, node) = start("1");
    run_all(&node, &["table create t --changes 1h", "put t a 1"]);
    // This row blocks the command, because a pipe holds 64 KiB.
    node.run_with(&["put", "t", "b", "-"], &vec![b'v'; 500_000]).ok();
    let line = "changes t --initial --cursor-file cursor --exec cat --until-current";
    let mut command = breccia(folder.path());
    command.args(line.split(' ')).args(["--server", &node.http]).stdout(Stdio::piped());
    let mut consumer = Process::start(&mut command).expect("starts");
    let mut lines = BufReader::new(consumer.pipes().stdout.take().expect("a pipe")).lines();
    assert!(lines.next().expect("a line").expect("reads").contains(r#""key":"a""#));
    drop(consumer);

    run(&node, "del t a").ok();
    assert!(run(&node, line).ok().contains(r#""key":"a","deleted":true"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_hands_over_whole_transactions_once_across_runs() {
    let (folder, node) = start("4");
    run(&node, "table create t --changes 1h").ok();
    let client = Client::connect([&node.http]).await.expect("connects");
    let table = client.table("t").await.expect("opens");
    let write = async move |round: u64| {
        let writing = client.transaction(async |tx| {
            (0..8).for_each(|key| tx.put(&table, key.to_string(), round.to_string()));
            Ok::<_, breccia_client::Error>(())
        });
        writing.await.expect("commits");
    };
    write(0).await;
    let path = folder.path().to_owned();
    let mut consuming = tokio::task::spawn_blocking(move || {
        let line = "changes t --initial --cursor-file cursor --until-current";
        let whole = ["--whole-transactions", "--exec", "cat >> batches; echo >> batches"];
        let arguments: Vec<_> = line.split(' ').chain(whole).collect();
        wait_for("there are enough batches", || {
            node.run(&arguments).ok();
            read(&path, "batches").matches("\n\n").count() > 8
        });
        assert_fails(&run(&node, &format!("{line} --exec cat")), 2, &["only with --whole"]);
        assert_fails(&run(&node, "changes t --whole-transactions"), 2, &["needs --initial"]);
        node
    });
    let writing = async {
        for round in 1..u64::MAX {
            write(round).await;
        }
    };
    let _node = tokio::select! {
        () = writing => unreachable!(),
        node = &mut consuming => node.expect("succeeds"),
    };
    let mut rounds = BTreeMap::new();
    for (number, batch) in read(folder.path(), "batches").split_terminator("\n\n").enumerate() {
        for line in batch.lines() {
            let line: Value = serde_json::from_str(line).expect("JSON");
            let round: u64 = line["value"].to_string().trim_matches('"').parse().expect("a round");
            let before = rounds.insert(line["key"].to_string(), round);
            assert!(number == 0 || before == Some(round - 1), "{line} follows {before:?}");
        }
        let is_whole = rounds.len() == 8 && rounds.values().min() == rounds.values().max();
        assert!(is_whole, "batch {number} ends with {rounds:?}");
    }
}

#[test]
fn neither_a_consumer_nor_a_restore_skips_the_time_between_a_publish_and_its_rollback() {
    let (_folder, node) = start("2");
    run_all(&node, &["table create t --changes 1h", "put t good 1", "backup now"]);
    let before = now();
    run_all(&node, &["table stage t", "put t:next bad 1", "table publish t"]);
    let between = now();
    run(&node, "table rollback t").ok();
    let after = now();
    run(&node, "put t later 1").ok();

    let since = |moment| run(&node, &format!("changes t --since {moment} --until-current"));
    for moment in [before, between] {
        assert_fails(&since(moment), 4, &["rolled back at", "--initial"]);
    }
    assert!(since(after).ok().contains(r#""key":"later""#));
    let restore = |moment| run(&node, &format!("backup restore t --at {moment} --as copy"));
    assert_fails(&restore(between), 4, &["was dropped or replaced at"]);
    restore(after).ok();
    assert_eq!(run(&node, "export copy").ok(), run(&node, "export t --prefix good").ok());
}

#[test]
fn a_shorter_retention_costs_only_the_changes_that_were_written_with_it() {
    let (_folder, node) = start("1");
    run_all(&node, &["table create idle --changes 24h", "table create busy --changes 24h"]);
    run(&node, "backup now").ok();
    let began = now();
    run_all(&node, &["put idle early 1", "put busy early 1"]);
    let before_typo = now();
    let typo = run(&node, "table alter idle --changes 1s");
    assert!(typo.code == 0 && typo.err.contains("from 1d to 1s"), "{typo:?}");
    run_all(&node, &["table alter busy --changes 1s", "put busy brief 1"]);
    run_all(&node, &["table alter idle --changes 24h", "table alter busy --changes 24h"]);

    let changes = |table| run(&node, &format!("changes {table} --since {began} --until-current"));
    wait_for("the brief change has expired", || changes("busy").err.contains("not those since"));
    run(&node, "put idle late 1").ok();
    assert_eq!(changes("idle").ok().matches(r#""key""#).count(), 2);

    let ended = now();
    run(&node, "backup now").ok();
    let export = |table, moment| run(&node, &format!("backup export {table} --at {moment}"));
    assert_eq!(export("idle", ended).ok(), run(&node, "export idle").ok());
    assert_eq!(export("busy", before_typo).ok(), run(&node, "export busy --prefix early").ok());
    assert_fails(&export("busy", ended), 4, &["kept its changes for less time"]);
}

#[test]
fn a_consumer_continues_through_another_node_when_its_own_hangs_or_dies() {
    let cluster = Cluster::start();
    let folder = tempfile::tempdir().expect("a folder");
    let writer = &cluster.nodes[0];
    run(writer, "table create t --changes 1h").ok();
    let addresses = format!("{},{}", cluster.nodes[1].http, cluster.nodes[2].http);
    let _consumer = follow(folder.path(), &["--server", &addresses]);
    let put_and_receive = |key: &str| {
        let put = format!("put t {key} 1 --request-id {key}");
        wait_for("the row is written", || run(writer, &put).code == 0);
        wait_for("the row is printed", || read(folder.path(), "out").contains(key));
    };
    put_and_receive("first");
    cluster.nodes[1].signal(Signal::STOP);
    put_and_receive("hung");
    cluster.nodes[1].signal(Signal::CONT);
    cluster.nodes[2].signal(Signal::KILL);
    put_and_receive("killed");

    let printed = read(folder.path(), "out");
    let key_of = |line| serde_json::from_str::<Value>(line).expect("JSON")["key"].clone();
    assert_eq!(printed.lines().map(key_of).collect::<Vec<_>>(), ["first", "hung", "killed"]);
}

#[test]
fn a_consumer_whose_only_node_stays_away_exits_with_an_error() {
    let (folder, node) = start("1");
    run_all(&node, &["table create t --changes 1h", "put t first 1"]);
    let mut consumer = follow(folder.path(), &["--server", &node.http, "--retry-for", "1s"]);
    wait_for("the row is printed", || read(folder.path(), "out").contains("first"));
    node.end_by(Signal::KILL);
    let status = consumer.wait(PATIENCE).expect("waits");
    let said = read(folder.path(), "err");
    assert_eq!(status.and_then(|status| status.code()), Some(3), "{said}");
    assert!(said.contains("; reconnecting") && said.contains("--retry-for"), "{said}");
}
