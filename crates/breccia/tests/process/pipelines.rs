//! Change feeds and the replacement of tables, from the command line and from other programs.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use breccia_api::TABLE_ID_METADATA;
use breccia_api::v1::MultiGetRequest;
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_testkit::process::{
    self, Cluster, Node, Process, Said, Signal, breccia, program, serve,
};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use serde_json::{Value, json};

use crate::interop;
use crate::lines::{assert_fails, run, run_all};

#[track_caller]
fn assert_rejected(said: &Said, text: &str) {
    assert_fails(said, 4, &[text]);
}

/// The changes since the last call for this table, in the order of their timestamps.
#[track_caller]
fn new_changes(node: &Node, table: &str) -> Vec<Value> {
    let lines = run(
        node,
        &format!("changes {table} --cursor-file {table}.cursor --exec cat --until-current"),
    )
    .ok();
    let mut changes: Vec<Value> =
        lines.lines().map(|it| serde_json::from_str(it).expect("JSON")).collect();
    changes.sort_by_key(|change| change["at"].as_i64().expect("a timestamp"));
    changes
}

fn write_day(file: &Path, day: u32, ids: std::ops::Range<u32>) {
    fs::create_dir_all(file.parent().expect("a directory")).expect("creates");
    let rows: String = ids.map(|id| format!("{id},{day}\n")).collect();
    fs::write(file, format!("id,day\n{rows}")).expect("writes");
}

#[track_caller]
fn summary(node: &Node) -> String {
    let query = "select min(day), max(day), count(*) from t";
    node.run(&["sql", "--format", "csv", query]).ok().lines().last().expect("a row").to_owned()
}

/// rqlite#2791 and spark#54298.
#[test]
fn the_feed_of_a_redis_database_has_the_effects_of_commands_and_nothing_of_failed_ones() {
    let (_folder, node) = Node::alone();
    run(&node, "table alter redis --changes 1h").ok();
    assert_eq!(new_changes(&node, "redis"), [] as [Value; 0]);
    let mut redis = Connection::open(&node.resp);
    redis.ask(&["SET", "text", "x"]);
    for failing in [&["INCR", "text"][..], &["SET", "text", "y", "NX"], &["LPUSH", "text", "z"]] {
        redis.ask(failing);
    }
    let script = "redis.call('incr', KEYS[1]); redis.call('incr', KEYS[1])";
    redis.ask(&["EVAL", script, "1", "counter"]);
    redis.ask(&["DEL", "text"]);
    redis.ask(&["HSET", "hash", "field", "value"]);
    let changes = new_changes(&node, "redis");
    let effects: Vec<_> =
        changes.iter().map(|it| json!([it["key"], it["value"], it["deleted"]])).collect();
    let expected =
        [json!(["text", "x", null]), json!(["counter", "2", null]), json!(["text", null, true])];
    assert_eq!((&effects[..3], effects.len()), (&expected[..], 4));
    assert_eq!(changes[3]["value"]["members"], json!([{ "member": "field", "value": "value" }]));

    redis.ask(&["FLUSHDB"]);
    let flush = new_changes(&node, "redis");
    assert!(flush.iter().all(|it| it["deleted_from"] == "" && it.get("deleted_to").is_none()));
    let width = |it: &Value| {
        it["slots"][1].as_i64().expect("a slot") + 1 - it["slots"][0].as_i64().expect("a slot")
    };
    assert_eq!(flush.iter().map(width).sum::<i64>(), 16_384);
}

#[test]
fn a_running_consumer_continues_after_its_node_is_killed_and_saves_its_cursor_at_a_signal() {
    let (folder, node) = Node::alone();
    run_all(&node, &["table create t --changes 1h", "put t before 1"]);
    let (output, address) = (folder.path().join("output"), node.http.clone());
    let mut command = breccia(folder.path());
    command.args(["changes", "t", "--initial", "--cursor-file", "t.cursor", "--server", &address]);
    let mut consumer = Process::start(command.stdout(fs::File::create(&output).expect("creates")))
        .expect("starts");
    let printed = || fs::read_to_string(&output).expect("reads");
    wait_for("the copy is printed", || printed().contains("before"));
    node.end_by(Signal::KILL);
    let ports = ["--http", &address, "--resp", "127.0.0.1:0", "--peer", "127.0.0.1:0"];
    let node = Node::spawn(folder.path(), &[&["serve", "--data", "data"], &ports[..]].concat());
    run(&node, "put t after 2").ok();
    wait_for("the change is printed", || printed().contains("after"));
    consumer.signal(Signal::TERM).expect("signals");
    let status = consumer.wait(breccia_testkit::waiting::PATIENCE).expect("waits");
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
    assert_eq!(printed().lines().count(), 2);
    assert_eq!(new_changes(&node, "t"), [] as [Value; 0]);
}

#[test]
fn a_consumer_whose_output_is_not_read_exits_at_a_signal_without_skipping_changes() {
    let (folder, node) = Node::alone();
    run(&node, "table create t --changes 1h").ok();
    new_changes(&node, "t");
    // A pipe holds 64 KiB.
    node.run_with(&["put", "t", "k", "-"], &[b'v'; 500_000]).ok();
    let mut command = breccia(folder.path());
    command.args([
        "changes",
        "t",
        "--cursor-file",
        "t.cursor",
        "--exec",
        "cat",
        "--server",
        &node.http,
    ]);
    let mut consumer = Process::start(command.stdout(Stdio::piped())).expect("starts");
    let mut pipe = consumer.pipes().stdout.take().expect("a pipe");
    pipe.read_exact(&mut [0]).expect("the line begins");
    consumer.signal(Signal::TERM).expect("signals");
    let status = consumer.wait(breccia_testkit::waiting::PATIENCE).expect("waits");
    assert_eq!(status.and_then(|status| status.code()), Some(5));
    let again = new_changes(&node, "t");
    assert!(again.iter().map(|it| it["value"].as_str().map(str::len)).eq([Some(500_000)]));
}

#[test]
fn a_cursor_is_saved_only_after_the_consumer_has_processed_the_changes() {
    let (_folder, node) = Node::alone();
    run(&node, "table create t --changes 1h").ok();
    new_changes(&node, "t");
    run(&node, "put t k 1").ok();
    let follow = ["changes", "t", "--cursor-file", "t.cursor", "--until-current"];
    assert_fails(&node.run(&follow), 2, &["pipe", "--exec"]);
    let crash = ["--exec", "cat > /dev/null; exit 1"];
    assert_rejected(&node.run(&[&follow[..], &crash].concat()), "delivers its changes again");
    assert_eq!(new_changes(&node, "t").len(), 1);
    assert_eq!(new_changes(&node, "t").len(), 0);
}

#[test]
fn a_wrong_cursor_is_rejected_with_its_cause() {
    let (folder, node) = Node::alone();
    run_all(
        &node,
        &["table create t --changes 1h", "table create u --changes 1h", "table create v"],
    );
    new_changes(&node, "t");
    let cursor = fs::read_to_string(folder.path().join("t.cursor")).expect("reads");
    fs::write(folder.path().join("cut"), &cursor[..cursor.len() / 2]).expect("writes");
    for (arguments, cause) in [
        ("t --exec cat --cursor-file cut", "damaged or incomplete"),
        ("u --exec cat --cursor-file t.cursor", "another table"),
        ("t --exec cat --cursor-file t.cursor --prefix a", "repeat the --prefix"),
        ("t --since 2h", "but not those since"),
        ("t --since 2999-01-01T14:00:00", "in the future"),
        ("t --exec cat --cursor-file missing/cursor", "cannot keep the cursor"),
        ("v", "table alter v --changes"),
    ] {
        assert_rejected(&run(&node, &format!("changes {arguments} --until-current")), cause);
    }
}

#[test]
fn the_parts_of_an_export_have_every_row_once() {
    let (folder, node) = Node::alone();
    write_day(&folder.path().join("rows.csv"), 1, 0..12_000);
    run(&node, "import t rows.csv --key {id}").ok();
    let sorted = |text: String| {
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    for (count, option) in [(3, ""), (7, " --unordered")] {
        let parts = (1..=count).map(|part| {
            run(&node, &format!("export t --rows-only --part {part}/{count}{option}")).ok()
        });
        let parts: Vec<_> = parts.collect();
        assert!(parts.iter().all(|part| part.lines().count() > 6_000 / count));
        assert!(sorted(parts.concat()) == sorted(run(&node, "export t --rows-only").ok()));
    }
}

#[test]
fn a_load_that_lacks_a_part_or_rows_of_an_export_or_collapses_its_keys_is_not_published() {
    let (folder, node) = Node::alone();
    let path = |name: &str| folder.path().join(name);
    write_day(&path("rows.csv"), 1, 0..100);
    run_all(&node, &["import t rows.csv --key {id}", "export t --part 1/2 --to out/1"]);
    assert_rejected(&run(&node, "import t out --replace"), "it has the parts 1/2");
    run(&node, "export t --part 2/2 --prefix 1 --to other").ok();
    assert_rejected(&run(&node, "import t out other --replace"), "different tables or prefixes");
    run_all(&node, &["export t --part 2/2 --to out/2", "import t out --replace"]);
    let part = fs::read_to_string(path("out/2/part-00000.ndjson")).expect("reads");
    let mut lines: Vec<_> = part.lines().collect();
    lines.remove(1);
    fs::write(path("out/2/part-00000.ndjson"), lines.join("\n")).expect("writes");
    assert_rejected(&run(&node, "import t out --replace"), "had 100 rows, but its files have 99");
    let collapsed = run(&node, "import t rows.csv --key {day} --replace --discard");
    assert_rejected(&collapsed, "repeats the key of line 2 (99 in total)");
    assert_eq!(summary(&node), "1,1,100");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_whose_copy_was_discarded_cannot_write_to_the_next_one() {
    let (_folder, node) = Node::alone();
    let client = breccia_client::Client::connect([&node.http]).await.expect("connects");
    let first = client.stage_table("t").await.expect("stages");
    let second = client.stage_table("t").discard().await.expect("stages");
    let rows = futures::stream::iter([vec![breccia_client::ImportRow::put("k", "v")]]);
    let error = first.import(rows).await.expect_err("is rejected");
    assert!(error.to_string().contains("dropped or replaced"), "{error}");
    assert_eq!(second.count().await.expect("counts"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_response_to_a_multi_get_has_the_id_of_the_load_that_it_read() {
    let (_folder, node) = Node::alone();
    let client = breccia_client::Client::connect([&node.http]).await.expect("connects");
    let mut grpc =
        KeyValueClient::connect(format!("http://{}", node.http)).await.expect("connects");
    for _ in 0..2 {
        let staged = client.stage_table("t").await.expect("stages");
        staged.put("k", "v").await.expect("puts");
        client.publish_table("t").await.expect("publishes");
        let request = MultiGetRequest { table: "t".to_owned(), keys: vec!["k".into()] };
        let response = grpc.multi_get(request).await.expect("reads");
        let expected = staged.description().id.get().into();
        assert_eq!(response.metadata().get(TABLE_ID_METADATA), Some(&expected));
    }
}

/// ClickHouse#23175.
#[test]
fn an_incomplete_empty_or_killed_load_leaves_the_live_table_unchanged() {
    let (folder, node) = Node::alone();
    let path = |name: &str| folder.path().join(name);
    write_day(&path("good.csv"), 1, 0..100);
    write_day(&path("empty.csv"), 2, 0..0);
    write_day(&path("job/part-00000.csv"), 2, 0..50_000);
    fs::write(path("ragged.csv"), "id,day\n1,2\n2,2,2\n").expect("writes");
    run(&node, "import t good.csv --key {id} --replace").ok();
    let replace = |source: &str| run(&node, &format!("import t {source} --key {{id}} --replace"));
    for (source, cause) in [
        ("-", "is a pipe"),
        ("job", "no file _SUCCESS"),
        ("job/part-00000.csv", "no file _SUCCESS"),
        ("empty.csv", "no valid rows"),
        ("ragged.csv", "nothing was written"),
        ("ragged.csv --skip-invalid", "table publish t"),
        ("good.csv", "--discard"),
    ] {
        assert_rejected(&replace(source), cause);
        assert_eq!(summary(&node), "1,1,100");
    }

    fs::write(path("job/_SUCCESS"), "").expect("writes");
    let mut slow = breccia(folder.path());
    slow.args("import t job --key {id} --replace --discard --bandwidth 1KiB/s".split(' '));
    let loader = Process::start(slow.args(["--server", &node.http])).expect("starts");
    wait_for("some rows are loaded", || run(&node, "get t:next 1999").code == 0);
    drop(loader);
    let staged = run(&node, "table describe t:next").ok();
    let mut interrupted = Process::start(&mut slow).expect("starts");
    wait_for("the second load has begun", || {
        let now = run(&node, "table describe t:next");
        now.code == 0 && now.out != staged && run(&node, "get t:next 1999").code == 0
    });
    interrupted.signal(Signal::INT).expect("signals");
    interrupted.wait(breccia_testkit::waiting::PATIENCE).expect("waits");
    assert_rejected(&run(&node, "table publish t"), "no staged copy");
    assert_eq!(summary(&node), "1,1,100");
    assert!(replace("job --discard").ok().contains("published t"));
    assert_eq!(summary(&node), "2,2,50000");
    assert!(run(&node, "table list").ok().contains("t:previous"));
    run(&node, "table rollback t").ok();
    assert_eq!(summary(&node), "1,1,100");
}

#[test]
fn a_load_with_values_of_the_wrong_type_does_not_affect_the_types_of_the_next_one() {
    let (folder, node) = Node::alone();
    let load = |rows: &str| {
        fs::write(folder.path().join("day.csv"), rows).expect("writes");
        run(&node, "import t day.csv --key {id} --replace")
    };
    let good = "id,price,zip\n1,999,01234\n2,1099,10001\n";
    let mixed = "{\"id\":1,\"price\":1,\"zip\":\"01234\"}\n{\"id\":2,\"price\":\"cheap\"}\n";
    node.run_with(&["import", "t", "-", "--key", "{id}"], mixed.as_bytes()).ok();
    assert!(load("id,price,zip\n1,999,10001\n2,1099,10002\n").err.contains("json to integer"));
    let query = "select max(price), max(zip) = '10002' from t";
    assert!(node.run(&["sql", "--format", "csv", query]).ok().ends_with("1099,true\n"));
    assert!(load("id,cost,zip\n1,5,10001\n").err.contains("no values in column price"));

    run(&node, "table alter t --column price:json").ok();
    assert!(!load(good).err.contains("changed the type"));
    run(&node, "table alter t --column price:integer").ok();
    assert_rejected(&load("id,price,zip\n1,cheap,1\n2,5,1\n"), "table t is unchanged");
}

#[test]
fn several_loaders_fill_one_copy_through_different_nodes_with_new_options() {
    let cluster = Cluster::start();
    let folder = tempfile::tempdir().expect("a folder");
    run_all(
        &cluster.nodes[0],
        &["table create t --ttl 9d", "put t old 1", "table stage t --partition first:2"],
    );
    std::thread::scope(|scope| {
        for (number, node) in (0..).zip(&cluster.nodes) {
            let file = folder.path().join(format!("part-{number}.csv"));
            write_day(&file, 5, number * 1_000..(number + 1) * 1_000);
            scope.spawn(move || {
                run(node, &format!("import t:next {} --key {{id}}", file.display())).ok()
            });
        }
    });
    assert_eq!(run(&cluster.nodes[1], "get t old").ok().trim(), "1");
    run(&cluster.nodes[2], "table publish t --keep-previous 0s").ok();
    assert_eq!(summary(&cluster.nodes[1]), "5,5,3000");
    let described = run(&cluster.nodes[0], "table describe t").ok();
    assert!(described.contains("9d") && described.contains("first:2"), "{described}");
    assert_rejected(&run(&cluster.nodes[0], "table rollback t"), "no previous copy");
    let late = format!("import t:next {} --key {{id}}", folder.path().join("part-0.csv").display());
    assert_rejected(&run(&cluster.nodes[0], &late), "no staged copy");
    run(&cluster.nodes[0], "check").ok();
}

#[test]
fn a_consumer_sees_only_its_keys_until_they_are_revoked_and_a_staged_copy_needs_manage() {
    let (folder, node) = Node::alone();
    run_all(
        &node,
        &["table create t --changes 1h", "put t ann/1 x", "put t bob/1 y", "table stage t"],
    );
    run_all(&node, &["user create admin", "grant admin admin", "user create ann"]);
    run_all(&node, &["grant ann read t --prefix ann/", "grant ann write t"]);
    let on_copy = run(&node, "grant ann write t:next");
    assert!(on_copy.code == 0 && on_copy.err.contains("grant them on t"), "{on_copy:?}");
    let [admin, ann] = ["admin", "ann"].map(|user| node.run(&["token", user]).ok());
    let command = |token: &str, line: &str| {
        let mut command = breccia(folder.path());
        command
            .env("BRECCIA_TOKEN", token.trim())
            .args(line.split(' '))
            .args(["--server", &node.http]);
        command
    };
    let run_as = |token: &str, line: &str| process::run(&mut command(token, line), b"");
    run_as(&admin, "secure required").ok();
    for line in ["changes t --initial", "changes t --prefix an"] {
        assert_rejected(&run_as(&ann, line), "read");
    }
    for line in
        ["put t:next k v", "get t:next ann/1", "table publish t", "table alter t --changes never"]
    {
        assert_rejected(&run_as(&ann, line), "manage");
    }

    let output = folder.path().join("output");
    let mut follow = command(&ann, "changes t --prefix ann/ --initial");
    let mut consumer =
        Process::start(follow.stdout(fs::File::create(&output).expect("creates"))).expect("starts");
    let printed = || fs::read_to_string(&output).expect("reads");
    wait_for("the consumer has caught up", || printed().contains("\"caught_up\":true"));
    run_as(&admin, "revoke ann read t --prefix ann/").ok();
    run_as(&admin, "put t ann/2 secret").ok();
    let status = consumer.wait(breccia_testkit::waiting::PATIENCE).expect("waits");
    assert_eq!(status.and_then(|status| status.code()), Some(4));
    assert!(
        printed().contains("ann/1") && printed().matches("\"key\"").count() == 1,
        "{}",
        printed()
    );
}

#[test]
fn python_consumers_keep_copies_that_duckdb_finds_equal_to_the_table() {
    let cluster = Cluster::start();
    interop::run(&cluster.nodes[1], &["pipelines.py"]);
}

#[test]
fn the_kafka_examples_lose_no_change_and_count_each_event_once_across_kills() {
    let folder = tempfile::tempdir().expect("a folder");
    let metrics = process::in_folder(std::process::Command::new(program("metrics")), folder.path());
    interop::run(&Node::launch(folder.path(), serve(metrics, &[])), &["kafka_examples.py"]);
}
