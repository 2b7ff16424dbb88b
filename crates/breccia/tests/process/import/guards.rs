//! Guarded publishes, unfinished loads and previous copies.

use std::path::Path;
use std::time::{Duration, Instant};

use breccia_client::{Client, Code};
use breccia_testkit::http::HttpConnection;
use breccia_testkit::process::{self, Cluster, Node, Process, Said, Signal, breccia};
use breccia_testkit::waiting::{PATIENCE, wait_for};
use serde_json::{Value, json};

use super::write;
use crate::lines::{assert_fails, run, run_all};

fn write_prices(folder: &Path, name: &str, rows: u32, price: u32) {
    let lines: String = (0..rows).map(|id| format!("{id},{price}\n")).collect();
    write(folder, name, format!("id,price\n{lines}"));
}

fn replace(node: &Node, file: &str, options: &[&str]) -> Said {
    node.run(&[&["import", "t", file, "--key", "{id}", "--replace", "--discard"], options].concat())
}

#[track_caller]
fn select(node: &Node, query: &str) -> String {
    node.run(&["sql", "--format", "csv", query]).ok().lines().last().expect("a row").to_owned()
}

#[track_caller]
fn document(said: Said) -> Value {
    serde_json::from_str(&said.ok()).expect("JSON")
}

fn start(folder: &Path, node: &Node, line: &str) -> Process {
    Process::start(breccia(folder).args(line.split(' ')).args(["--server", &node.http]))
        .expect("starts")
}

/// Kills an import when it has written its first rows.
fn kill_import(folder: &Path, node: &Node, arguments: &str) {
    let _import =
        start(folder, node, &format!("import {arguments} --key {{id}} --bandwidth 1KiB/s"));
    wait_for("some rows are loaded", || run(node, "get t:next 1999").code == 0);
}

#[test]
fn a_publish_prints_its_row_counts_and_shrinks_a_table_only_as_far_as_allowed() {
    let (folder, node) = Node::alone();
    write_prices(folder.path(), "all.csv", 1_000, 1);
    write_prices(folder.path(), "most.csv", 943, 1);
    assert!(replace(&node, "all.csv", &["--max-shrink", "0"]).ok().contains("(0 → 1000 rows)"));
    let shrunk = ["t is unchanged", "from 1000 to 943 rows"];
    assert_fails(&replace(&node, "most.csv", &["--max-shrink", "5.6%"]), 4, &shrunk);
    assert_fails(&run(&node, "table publish t --max-shrink 0%"), 4, &shrunk);
    for invalid in ["0.1", "101%", "NaN%"] {
        assert_fails(&replace(&node, "most.csv", &["--max-shrink", invalid]), 2, &["0% to 100%"]);
    }
    for guard in ["--max-shrink 1%", "--check t:next"] {
        let unguarded = run(&node, &format!("import t most.csv --key {{id}} {guard}"));
        assert_fails(&unguarded, 2, &["--replace"]);
    }
    assert_fails(
        &run(&node, "import t most.csv --key {id} --max-shrink 1% --overwrite"),
        2,
        &["--max-shrink"],
    );
    let report = document(run(&node, "table publish t --max-shrink 5.7% --json"));
    assert_eq!(json!([report["old_rows"], report["new_rows"]]), json!([1_000, 943]));
    assert_eq!(document(replace(&node, "all.csv", &["--json"]))["published"]["old_rows"], 943);
}

#[test]
fn a_check_passes_only_if_it_reads_the_new_rows_and_returns_nothing_but_true() {
    let (folder, node) = Node::alone();
    write_prices(folder.path(), "good.csv", 3, 5);
    write_prices(folder.path(), "free.csv", 3, 0);
    let positive = r#"select min(price) > 0 as positive from "t:next""#;
    let same_size = r#"select count(*) = (select count(*) from t) from "t:next""#;
    replace(&node, "good.csv", &["--check", positive]).ok();
    let free = replace(&node, "free.csv", &["--check", same_size, "--check", positive]);
    assert_fails(&free, 4, &["t is unchanged", "positive is false"]);
    let publish = |check| node.run(&["table", "publish", "t", "--check", check]);
    for (check, code, cause) in [
        ("select min(price) > 0 from t", 2, "does not read the new rows"),
        (r#"select true from "cart:next""#, 2, "does not read the new rows"),
        ("select true from t:next", 2, "with the quotes"),
        (r#"select true, min(id) > 0 as b from "t:next" where id > 9"#, 4, "b is null"),
        (r#"select id < 2 as low from "t:next" order by id"#, 4, "low is false"),
        (r#"select count(*) as n from "t:next""#, 4, "n is 3"),
        (r#"select true from "t:next" where id > 9"#, 4, "no rows"),
        (r#"select cost > 0 from "t:next""#, 4, "failed"),
    ] {
        assert_fails(&publish(check), code, &[cause]);
    }
    run(&node, r#"put t:next 0 {"id":0,"price":"none"}"#).ok();
    assert_fails(&publish(r#"select max(price) = 0 from "t:next""#), 4, &["t is unchanged"]);
    assert_eq!(select(&node, "select sum(price) from t"), "15");
    publish(same_size).ok();
}

#[test]
fn a_replacement_rejects_a_repeated_key_or_version_and_leaves_no_copy() {
    let (folder, node) = Node::alone();
    write(folder.path(), "days.csv", "id,day\n1,2024-01-01\n1,2024-01-02\n2,2024-01-01\n");
    write(folder.path(), "twice.csv", "id,day\n1,2024-01-01\n1,2024-01-01\n2,2024-01-01\n");
    assert_fails(
        &replace(&node, "days.csv", &[]),
        4,
        &["line 3 (key 1) repeats the key of line 2"],
    );
    assert_fails(&run(&node, "table publish t"), 4, &["no staged copy"]);
    run(&node, "import u days.csv --key {id}/{day} --replace --unique").ok();
    let versions = ["--version", "day"];
    assert_fails(&replace(&node, "twice.csv", &versions), 4, &["repeats the key and version"]);
    assert!(replace(&node, "days.csv", &versions).ok().contains("(0 → 2 rows)"));
}

#[test]
fn the_copy_of_a_killed_import_is_published_only_on_request_even_after_a_restart() {
    let (folder, node) = Node::alone();
    write_prices(folder.path(), "rows.csv", 4_100, 1);
    kill_import(folder.path(), &node, "t rows.csv --replace");
    node.end_by(Signal::KILL);
    let node = Node::start(folder.path());
    let rejected = run(&node, "table publish t");
    assert_fails(&rejected, 4, &["has not finished (import of rows.csv", "--allow-unfinished"]);
    let forced = run(&node, "table publish t --allow-unfinished");
    assert!(forced.code == 0 && forced.err.contains("may lack rows"), "{forced:?}");
}

#[test]
fn a_killed_loader_among_several_prevents_the_publish_until_it_is_repeated() {
    let (folder, node) = Node::alone();
    // The names differ only after the part that is shown.
    let [large, small] = ["large", "small"].map(|size| format!("x{}{size}.csv", "é".repeat(120)));
    write_prices(folder.path(), &large, 4_100, 1);
    write_prices(folder.path(), &small, 1, 1);
    for is_repeated in [false, true] {
        run(&node, "table stage t").ok();
        kill_import(folder.path(), &node, &format!("t:next {large}"));
        node.run(&["import", "t:next", &small, "--key", "{id}"]).ok();
        assert_fails(&run(&node, "table publish t"), 4, &["has not finished"]);
        if is_repeated {
            node.run(&["import", "t:next", &large, "--key", "{id}"]).ok();
            run(&node, "table publish t").ok();
        } else {
            let report = document(run(&node, "table publish t --json --allow-unfinished"));
            assert_eq!(report["unfinished_loads"].as_array().map(Vec::len), Some(1));
        }
    }
    write(folder.path(), "ragged.csv", "id,price\n1,1\n2,2,2\n");
    run(&node, "table stage t").ok();
    assert_eq!(run(&node, "import t:next ragged.csv --key {id} --skip-invalid").code, 4);
    assert_fails(&run(&node, "table publish t"), 4, &["import of ragged.csv"]);
}

#[test]
fn a_loader_that_fails_before_its_first_row_is_not_finished_by_other_rows_of_its_file() {
    let (folder, node) = Node::alone();
    let import = |rows: &str| run(&node, &format!("import t:next a.json --key {{id}} {rows}"));
    write(folder.path(), "a.json", r#"{"east":[{"name":1}],"west":[{"id":2}]}"#);
    run(&node, "table stage t").ok();
    assert_ne!(import("--rows east").code, 0);
    import("--rows west").ok();
    assert_fails(&run(&node, "table publish t"), 4, &["import of a.json"]);
    write(folder.path(), "a.json", r#"{"east":[{"id":1}],"west":[{"id":2}]}"#);
    import("--rows east").ok();
    run(&node, "table publish t").ok();
}

#[test]
fn a_load_of_an_incomplete_source_does_not_count_as_finished() {
    let (folder, node) = Node::alone();
    std::fs::create_dir(folder.path().join("in")).expect("creates");
    write(folder.path(), "in/part-0.csv", "id,n\n1,1\n");
    write(folder.path(), "in/part-1.csv._COPYING_", "id,n\n");
    run(&node, "table stage t").ok();
    assert_eq!(run(&node, "import t:next in --key {id}").code, 0);
    assert_fails(&run(&node, "table publish t"), 4, &["import of in"]);
    assert_eq!(run(&node, "import t:next in --key {id} --allow-incomplete-source").code, 0);
    run(&node, "table publish t").ok();
}

/// Drops the table `t`, and suspends its restore during the load. Tries again if the load finishes
/// before the signal arrives.
async fn paused_restore(folder: &Path, node: &Node, option: &str) -> Process {
    let client = Client::connect([&node.http]).await.expect("connects");
    let staged_rows = async || client.table("t:next").await?.count().await;
    let began = Instant::now();
    loop {
        run(node, "table drop t").ok();
        let mut restore = start(folder, node, &format!("backup restore t{option}"));
        while restore.ended().expect("polls").is_none() {
            assert!(began.elapsed() < PATIENCE, "the restore never had an unfinished load");
            if staged_rows().await.is_ok_and(|rows| rows > 0) {
                restore.signal(Signal::STOP).expect("signals");
                let publish = run(node, "table publish t");
                if publish.code == 4 && publish.err.contains("not finished (restore of backup 1)") {
                    return restore;
                }
                restore.signal(Signal::CONT).expect("signals");
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_replaces_a_table_that_appears_meanwhile_only_if_it_may_discard_writes() {
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "breccia.toml", "backup_url = \"backups\"\nbackup_key = \"none\"\n");
    let node = Node::start_with(folder.path(), &["--shards", "8"]);
    write_prices(folder.path(), "rows.csv", 30_000, 1);
    run_all(&node, &["import t rows.csv --key {id}", "backup now"]);
    for (option, code, rows) in
        [("", 4, "1"), (" --replace", 4, "1"), (" --replace --discard-writes", 0, "30000")]
    {
        let mut restore = paused_restore(folder.path(), &node, option).await;
        run_all(&node, &["table create t", "put t new 1"]);
        restore.signal(Signal::CONT).expect("signals");
        assert_eq!(restore.wait(PATIENCE).expect("waits").and_then(|it| it.code()), Some(code));
        assert_eq!(select(&node, "select count(*) from t"), rows);
        if code != 0 {
            run(&node, "table drop t:next").ok();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_replaces_a_table_that_is_written_meanwhile_only_if_it_may_discard_writes() {
    let (folder, node) = Node::alone();
    write_prices(folder.path(), "rows.csv", 30_000, 1);
    run(&node, "table create t").ok();
    let client = Client::connect([&node.http]).await.expect("connects");
    for (option, code) in [("", 4), (" --discard-writes", 0)] {
        let line = format!("import t rows.csv --key {{id}} --replace --discard{option}");
        let mut import = start(folder.path(), &node, &line);
        while import.ended().expect("polls").is_none() {
            client.table("t").await.expect("opens").put("new", "{}").await.expect("writes");
        }
        assert_eq!(import.wait(PATIENCE).expect("waits").and_then(|it| it.code()), Some(code));
        assert_eq!(run(&node, "get t 7").code == 0, code == 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_if_absent_can_be_retried_and_a_discarded_load_cannot_finish_the_next_one() {
    let (_folder, node) = Node::alone();
    let client = Client::connect([&node.http]).await.expect("connects");
    let old = client.stage_table("t").await.expect("stages").description().id;
    let new = client.stage_table("t").discard().await.expect("stages").description().id;
    client.record_load("t", new, "job").await.expect("records");
    let late = client.record_load("t", old, "job").finished().await.expect_err("is rejected");
    assert_eq!(late.code(), Some(Code::TableDropped));
    let publish = || client.publish_table("t").allow_empty().if_absent().staged(new);
    assert!(publish().await.expect_err("is rejected").to_string().contains("not finished (job)"));
    client.record_load("t", new, "job").finished().await.expect("records");
    for _ in 0..2 {
        assert_eq!(publish().await.expect("publishes").table.id, new);
    }
}

#[test]
fn a_previous_copy_can_be_queried_and_measured_through_every_node_but_not_written() {
    let cluster = Cluster::start();
    let first = &cluster.nodes[0];
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("day.csv");
    for price in [1, 2, 5] {
        write_prices(folder.path(), "day.csv", 100 + price, price);
        replace(first, file.to_str().expect("UTF-8"), &[]).ok();
    }
    let rise = r#"select sum(t.price - p.price) from t join "t:previous" p using (id)"#;
    for node in &cluster.nodes {
        assert_eq!(select(node, rise), "306");
        assert_eq!(select(node, r#"select price from "t:previous" where _key = '7'"#), "2");
    }
    assert!(run(first, "stats").ok().contains("t:previous"));
    let stats = document(run(first, "stats t:previous --exact --json"));
    assert_eq!(stats["tables"][0]["total"]["rows"], 102);
    assert_fails(&run(first, "put t:previous k v"), 4, &["SQL can query it"]);
    run(first, "table rollback t").ok();
    let missing = [r#"relation "t:previous" does not exist"#, "is rolled back already"];
    assert_fails(&first.run(&["sql", rise]), 4, &missing);
    let staged = first.run(&["sql", r#"select * from "t:next""#]);
    assert_fails(&staged, 4, &[r#"relation "t:next" does not exist"#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_from_before_a_publish_names_its_table_and_the_remedy() {
    let (folder, node) = Node::alone();
    write_prices(folder.path(), "rows.csv", 3, 1);
    replace(&node, "rows.csv", &[]).ok();
    let scan = async |query: &str| -> Value {
        let address = node.http.parse().expect("an address");
        let path = format!("/v1/tables/t/rows?{query}");
        let reply = HttpConnection::get(address, &path, PATIENCE).await.expect("responds");
        serde_json::from_slice(&reply.body).expect("JSON")
    };
    let page = scan("limit=1").await;
    replace(&node, "rows.csv", &[]).ok();
    let problem = scan(&format!("cursor={}", page["cursor"].as_str().expect("a cursor"))).await;
    assert_eq!(problem["code"], "table-dropped");
    let detail = problem["detail"].as_str().expect("a message");
    assert!(detail.contains("table \"t\"") && detail.contains("restart the scan"), "{detail}");
}

#[test]
fn a_reader_is_not_advised_to_get_manage_and_a_loader_needs_read_only_for_guards() {
    let (folder, node) = Node::alone();
    write_prices(folder.path(), "rows.csv", 3, 1);
    for (user, grant) in [("admin", "admin"), ("ann", "read t"), ("job", "write,manage t")] {
        run_all(&node, &[&format!("user create {user}"), &format!("grant {user} {grant}")]);
    }
    run(&node, "table create t").ok();
    let [admin, ann, job] = ["admin", "ann", "job"].map(|user| node.run(&["token", user]).ok());
    let run_as = |token: &str, arguments: &[&str]| {
        let mut command = breccia(folder.path());
        command.env("BRECCIA_TOKEN", token.trim()).args(arguments).args(["--server", &node.http]);
        process::run(&mut command, b"")
    };
    run_as(&admin, &["secure", "required"]).ok();
    let import = ["import", "t", "rows.csv", "--key", "{id}", "--replace"];
    assert!(run_as(&job, &import).ok().contains("rows not counted"));
    let guarded = run_as(&job, &[&import[..], &["--max-shrink", "0%"]].concat());
    assert_fails(&guarded, 4, &["t is unchanged", "could not be counted"]);
    for copy in ["t:next", "t:previous"] {
        let denied = run_as(&ann, &["sql", &format!("select * from {copy:?}")]);
        assert_fails(&denied, 4, &[copy, "includes dropping it"]);
        assert!(!denied.err.contains("breccia grant"), "{denied:?}");
    }
}
