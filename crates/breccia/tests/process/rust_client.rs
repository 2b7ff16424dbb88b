//! The Rust client against real processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use breccia_client::{
    Client, Code, Command, Consistency, Error, FunctionKind, FunctionLimits, ImportRow, QueryEvent,
    QueryFormat, Reply, RequestId, Swap, Table, TableOptions, Timestamp,
};
use breccia_testkit::process::{Cluster, Node, Signal, kill_together};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::runtime::Runtime;

const FORWARDS: &str = "breccia_router_forwards_total";
const SCANS: &str = "breccia_http_requests_total\
                     {protocol=\"grpc\",method=\"breccia.v1.KeyValue/Scan\",status=\"0\"}";

fn runtime() -> Runtime {
    Runtime::new().expect("a runtime")
}

async fn connect(cluster: &Cluster) -> Client {
    let addresses = cluster.nodes.iter().map(|node| &node.http);
    Client::connect(addresses).await.expect("connects")
}

async fn create(client: &Client, name: &str, kind: &str) -> Table {
    let kind = kind.parse().expect("a kind");
    let options = TableOptions { kind, ..TableOptions::default() };
    client.create_table(name, options).await.expect("creates")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn requests_go_straight_to_the_leaders_of_their_keys() {
    let cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let runtime = runtime();
    let forwards = || cluster.nodes.iter().map(|node| node.metric(FORWARDS)).sum::<u64>();

    let mut plain = Connection::open(&cluster.nodes[0].resp);
    let before = forwards();
    for key in 0..20 {
        assert_eq!(plain.ask(&["SET", &format!("k{key}"), "v"]), "+OK");
    }
    assert!(forwards() > before, "a client that asks one node is forwarded");

    let first = &cluster.nodes[0].http;
    runtime.block_on(async {
        let client = Client::connect([first]).await.expect("connects");
        create(&client, "t", "plain").await;
    });
    // Leaders may still move once or twice.
    wait_for("nothing is forwarded", || {
        runtime.block_on(async {
            let client = Client::connect([first]).await.expect("connects");
            let table = client.table("t").await.expect("opens");
            let before = forwards();
            let keys = write_and_read_every_slot_range(&table).await;
            let is_direct = forwards() == before;
            // One node reads the keys of all leaders, because they form one snapshot.
            let rows = table.multi_get(keys.iter().rev()).await.expect("gets");
            let found: Vec<_> = rows.into_iter().flatten().map(|row| text(&row.key)).collect();
            assert!(found.iter().eq(keys.iter().rev()), "{found:?}");
            is_direct
        })
    });
}

async fn write_and_read_every_slot_range(table: &Table) -> Vec<String> {
    let keys: Vec<String> = (0..60).map(|key| format!("key-{key}")).collect();
    for key in &keys {
        table.put(key, key.clone()).await.expect("puts");
        let row = table.get(key).await.expect("gets").expect("a row");
        assert_eq!(text(&row.value), *key);
        let swap = table.compare_and_set(key, Some(key.clone().into()), Some("new".into()));
        assert_eq!(swap.await.expect("swaps"), Swap::Done);
        table.batch([Command::put(key, key.clone())]).await.expect("applies");
        assert!(matches!(table.multi_get([key]).await.expect("gets")[..], [Some(_)]));
    }
    keys
}

/// What a writer was told.
#[derive(Default)]
struct Told {
    acknowledged: Vec<String>,
    /// Merges per key: acknowledged, and of an unknown outcome.
    merged: BTreeMap<String, (u64, u64)>,
    longest: Duration,
}

impl Told {
    fn of<T>(&mut self, started: Instant, result: Result<T, Error>) -> bool {
        self.longest = self.longest.max(started.elapsed());
        match result {
            Ok(_) => true,
            Err(Error::OutcomeUnknown { .. }) => false,
            Err(error) => panic!("neither done nor unknown: {error}"),
        }
    }
}

async fn write(writer: usize, table: Table, sums: Table, written: Arc<AtomicUsize>) -> Told {
    let mut told = Told::default();
    for row in 0..200 {
        let key = format!("{writer}/{row}");
        let started = Instant::now();
        if told.of(started, table.put(&key, key.clone()).await) {
            told.acknowledged.push(key);
        }
        let key = format!("sum-{}", row % 8);
        let started = Instant::now();
        let is_merged = told.of(started, sums.merge(&key, "1").await);
        let (merged, unknown) = told.merged.entry(key).or_default();
        *(if is_merged { merged } else { unknown }) += 1;
        written.fetch_add(1, Ordering::Relaxed);
    }
    told
}

#[test]
fn a_kill_of_a_leader_loses_no_acknowledged_write_and_repeats_none() {
    let mut cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let runtime = runtime();
    let client = runtime.block_on(connect(&cluster));
    let table = runtime.block_on(create(&client, "t", "plain"));
    let sums = runtime.block_on(create(&client, "sums", "monoid:sum:i64"));

    let written = Arc::new(AtomicUsize::new(0));
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            runtime.spawn(write(writer, table.clone(), sums.clone(), Arc::clone(&written)))
        })
        .collect();
    wait_for("writers are at work", || written.load(Ordering::Relaxed) > 150);
    cluster.nodes.remove(0).end_by(Signal::KILL);
    assert!(written.load(Ordering::Relaxed) < 800, "the writers were done before the kill");

    runtime.block_on(async {
        let mut merged = BTreeMap::<String, (u64, u64)>::new();
        for writer in writers {
            let told = writer.await.expect("no panic");
            assert!(told.longest < Duration::from_secs(15), "a write took {:?}", told.longest);
            let rows = table.multi_get(&told.acknowledged).await.expect("gets");
            for (key, row) in told.acknowledged.iter().zip(rows) {
                assert_eq!(text(&row.expect("an acknowledged row").value), *key);
            }
            for (key, (acknowledged, unknown)) in told.merged {
                let sum = merged.entry(key).or_default();
                *sum = (sum.0 + acknowledged, sum.1 + unknown);
            }
        }
        for (key, (acknowledged, unknown)) in merged {
            let row = sums.get(&key).await.expect("gets").expect("a row");
            let sum: u64 = row.presented.expect("a sum").parse().expect("a number");
            let possible = acknowledged..=acknowledged + unknown;
            assert!(possible.contains(&sum), "{key} is {sum}, not one of {possible:?}");
        }
    });
}

#[test]
fn a_scan_outlives_the_node_that_it_is_read_from() {
    const ROWS: usize = 1_500;
    let mut cluster = Cluster::start();
    let runtime = runtime();
    let client = runtime.block_on(connect(&cluster));
    let keys: Vec<String> = (0..ROWS).map(|row| format!("{row:05}")).collect();
    let (table, mut rows) = runtime.block_on(async {
        let table = create(&client, "t", "plain").await;
        // More than what may be on its way to a client that does not read.
        let puts = keys.iter().map(|key| table.put(key, vec![7; 8 << 10]).into_future());
        let put: Vec<_> =
            stream::iter(puts).buffer_unordered(64).try_collect().await.expect("puts");
        assert_eq!(put.len(), ROWS);
        let mut rows = table.scan().page_rows(50).rows();
        let first = rows.try_next().await.expect("scans").expect("a row");
        assert_eq!(text(&first.key), keys[0]);
        (table, rows)
    });

    let server = cluster.nodes.iter().position(|node| node.metric(SCANS) > 0);
    cluster.nodes.remove(server.expect("a node serves the scan")).end_by(Signal::KILL);

    runtime.block_on(async {
        for key in &keys[1..] {
            let row = rows.try_next().await.expect("scans").expect("a row");
            assert_eq!(text(&row.key), *key);
        }
        assert_eq!(rows.try_next().await.expect("scans"), None);

        let last = table.scan().from("01").to("01400").reverse().limit(3).rows();
        let last: Vec<_> = last.map_ok(|row| text(&row.key)).try_collect().await.expect("scans");
        assert_eq!(last, ["01399", "01398", "01397"]);

        let mut pages = table.scan().prefix("000").limit(60).pages();
        let page = pages.try_next().await.expect("scans").expect("a page");
        let behind = table.scan().prefix("000").after(page.cursor.expect("a cursor")).rows();
        let behind: Vec<_> = behind.try_collect().await.expect("scans");
        assert_eq!(page.rows.len() + behind.len(), 100);
    });
}

#[test]
fn every_operation_answers_in_types_of_its_own() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start(folder.path());
    runtime().block_on(async {
        // One of the addresses may be wrong.
        let client = Client::connect(["127.0.0.1:1", &node.http]).await.expect("connects");
        plain_rows(&client).await;
        versions(&client).await;
        sums(&client).await;
        tables(&client).await;
        queries(&client).await;
        functions(&client).await;
        operations(&client, &node.http).await;
    });
}

async fn plain_rows(client: &Client) {
    let plain = create(client, "plain", "plain").await;
    let written = plain.put("a", "1").ttl(Duration::from_secs(60)).await.expect("puts");
    let row = plain.get("a").await.expect("gets").expect("a row");
    assert_eq!(&row.value[..], b"1");
    let lives = row.expires_at.expect("expires").as_micros() - written.as_micros();
    assert_eq!(lives, 60_000_000);
    let stale = Consistency::Stale { max: Duration::from_secs(60) };
    for consistency in [Consistency::Strict, stale] {
        assert!(plain.get("a").consistency(consistency).await.expect("gets").is_some());
    }
    let swap = plain.compare_and_set("a", None, Some("2".into())).await.expect("answers");
    assert_eq!(swap, Swap::Refused { actual: Some("1".into()) });
    let guarded = [Command::put("a", "3"), Command::compare_and_set("a", None, None)];
    let error = plain.batch(guarded).await.expect_err("the guard does not hold");
    assert_eq!(error.code(), Some(Code::GuardFailed), "{error}");
    let replies = plain.batch([Command::put("a", "3"), Command::delete("a")]).await;
    let replies = replies.expect("applies");
    assert!(
        matches!(replies[..], [Reply::Put { .. }, Reply::Deleted { existed: true }]),
        "{replies:?}"
    );
    assert!(!plain.delete("a").await.expect("deletes"));
    assert_eq!(plain.count().await.expect("counts"), 0);
}

async fn versions(client: &Client) {
    let prices = create(client, "prices", "versioned").await;
    for (instant, price) in [(1_000, "79.90"), (2_000, "74.90")] {
        let put = prices.put("shoe", price).version(Timestamp::from_micros(instant));
        assert_eq!(put.await.expect("puts").as_micros(), instant);
    }
    let then = prices.get("shoe").as_of(Timestamp::from_micros(1_999)).await.expect("gets");
    assert_eq!(&then.expect("a row").value[..], b"79.90");
    let page = prices.history("shoe").limit(1).await.expect("answers");
    let newest = page.versions.first().and_then(|version| version.value.as_deref());
    assert_eq!(newest, Some(&b"74.90"[..]));
    let older = prices.history("shoe").to(page.next_to.expect("a next page")).await;
    assert_eq!(older.expect("answers").versions.len(), 1);
}

async fn sums(client: &Client) {
    let sums = create(client, "sums", "monoid:sum:i64").await;
    let id = RequestId::new([7; 16]);
    let first = sums.merge("s", "5").request_id(id).await.expect("merges");
    let again = sums.merge("s", "5").request_id(id).await.expect("answers");
    assert_eq!(first, again, "the first reply");
    let row = sums.get("s").await.expect("gets").expect("a row");
    assert_eq!(row.presented.as_deref(), Some("5"));
    sums.merge_state("s", row.value).await.expect("merges");
    let row = sums.get("s").await.expect("gets").expect("a row");
    assert_eq!(row.presented.as_deref(), Some("10"));
    let error = sums.merge("s", "five").await.expect_err("no number");
    assert_eq!(error.code(), Some(Code::InvalidOperand), "{error}");
}

async fn tables(client: &Client) {
    let again = client.create_table("sums", TableOptions::default()).await;
    assert_eq!(again.expect_err("exists").code(), Some(Code::TableExists));
    client.drop_table("sums").await.expect("drops");
    let names: Vec<_> = client.tables().await.expect("lists").into_iter().map(|t| t.name).collect();
    assert_eq!(names, ["plain", "prices", "redis"]);
    let error = client.table("sums").await.expect_err("dropped");
    assert_eq!(error.code(), Some(Code::UnknownTable), "{error}");
}

async fn queries(client: &Client) {
    let scores = create(client, "scores", "plain").await;
    let row = |n: u64| {
        let value = if n == 7 { "no object".to_owned() } else { format!("{{\"points\":{n}}}") };
        ImportRow::put(format!("{n:04}"), value).line(n + 1)
    };
    let too_long = ImportRow::put("x".repeat(70_000), "{}").line(5_000);
    let rows = stream::iter((0..2_000).map(row).chain([too_long])).chunks(300);
    let imported = scores.import(rows).await.expect("imports");
    assert_eq!((imported.rows_written, imported.rows_failed), (2_000, 1));
    assert_eq!(imported.failures[0].line, 5_000);
    let nowhere = client.described_table(breccia_client::TableDescription {
        renames: 0,
        name: "nowhere".into(),
        ..scores.description().clone()
    });
    let refused = nowhere.import(stream::empty()).await.expect_err("there is no such table");
    assert_eq!(refused.code(), Some(Code::UnknownTable), "{refused}");

    let sum = || scores.reduce("sum:i64").field("points");
    let all = sum().skip_unfit_rows().await.expect("reduces");
    assert_eq!((all.presented.as_str(), all.rows, all.skipped), ("1998993", 2_000, 1));
    assert_eq!(sum().from("0010").to("0012").await.expect("reduces").presented, "21");
    let refused = sum().await.expect_err("a row has no points");
    assert_eq!(refused.code(), Some(Code::UnfitRow), "{refused}");

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Score {
        name: String,
        bytes: u64,
    }
    let query = "select _key as name, length(_value) as bytes from scores \
                 where _key < '0002' order by 1";
    let rows: Vec<Score> = client.sql(query).rows().try_collect().await.expect("answers");
    let score = |name: &str| Score { name: name.into(), bytes: 12 };
    assert_eq!(rows, [score("0000"), score("0001")]);
    let other = client.sql(query).rows::<u64>().try_next().await.expect_err("objects");
    assert!(matches!(other, Error::UnfitRow { .. }), "{other}");
    let refused = client.sql("select x from scores").rows::<u64>().try_next().await;
    assert_eq!(refused.expect_err("no such column").code(), Some(Code::InvalidQuery));
    let events: Vec<_> =
        client.sql(query).events(QueryFormat::Csv).try_collect().await.expect("answers");
    let Some(QueryEvent::End(end)) = events.last() else { panic!("{events:?}") };
    assert_eq!((end.rows, end.missing.len()), (2, 0));
}

async fn functions(client: &Client) {
    const VISITS: &str = include_str!("../../../../examples/functions/text/visits.wat");
    let limits = FunctionLimits { rows: 5, ..FunctionLimits::default() };
    for _ in 0..2 {
        let deployed = client.deploy_function("visits", VISITS, limits).await.expect("deploys");
        assert_eq!((deployed.kind, deployed.version), (FunctionKind::Write, 1));
        assert_eq!(deployed.limits, limits);
    }
    let plain = client.table("plain").await.expect("opens");
    let id = RequestId::new([8; 16]);
    for _ in 0..2 {
        let reply = plain.call("visits", ["alice"]).request_id(id).await.expect("calls");
        assert_eq!(&reply[..], 1_u64.to_le_bytes(), "called once");
    }
    assert_eq!(client.functions().await.expect("lists").len(), 1);
    client.remove_function("visits").await.expect("removes");
    let gone = plain.call("visits", ["alice"]).await.expect_err("removed");
    assert_eq!(gone.code(), Some(Code::UnknownFunction), "{gone}");
}

async fn operations(client: &Client, address: &str) {
    let one = Client::builder().connect_to(address).await.expect("connects");
    assert!(one.status().await.expect("answers").ready);
    let nodes = client.nodes().await.expect("answers").nodes;
    assert_eq!((nodes.len(), nodes[0].address.as_str()), (1, address));
    let shards = client.shards().await.expect("answers").shards;
    assert!(shards.iter().all(|shard| shard.leader == nodes[0].id), "{shards:?}");
    client.doctor().await.expect("answers");
    assert_eq!(client.replicas(Some(2)).await.expect("sets").replicas, 2);
    assert_eq!(client.replicas(None).await.expect("answers").replicas, 2);
    assert_eq!(client.upgrade().await.expect("answers").nodes.len(), 1);
    let unknown = client.drain("nobody").await.expect_err("there is no such node");
    assert!(matches!(unknown, Error::Refused { .. }), "{unknown}");
}

#[test]
fn a_version_far_in_the_future_is_written_only_when_that_is_allowed() {
    let (_folder, node) = Node::alone();
    let late = Timestamp::from_micros(9_000_000_000_000_000);
    runtime().block_on(async {
        let client = Client::connect([&node.http]).await.expect("connects");
        let table = create(&client, "v", "versioned").await;
        let put = || table.put("k", "x").version(late);
        let delete = || table.delete("k").version(late);
        let batch = || table.batch([Command::put("k", "x").version(late)]);
        let import = || table.import(stream::iter([vec![ImportRow::put("k", "x").version(late)]]));
        for error in [put().await.err(), delete().await.err(), batch().await.err()] {
            let error = error.expect("rejected");
            assert!(matches!(error, Error::Refused { code: Code::InvalidArgument, .. }), "{error}");
        }
        assert_eq!(import().await.expect("imports").rows_failed, 1);
        put().allow_future_versions().await.expect("allowed");
        delete().allow_future_versions().await.expect("allowed");
        batch().allow_future_versions().await.expect("allowed");
        assert_eq!(import().allow_future_versions().await.expect("imports").rows_written, 1);
    });
    let rejected = node.run(&["put", "v", "cli", "x", "--version", "2262-01-01"]);
    assert!(rejected.code == 4 && rejected.err.contains("--allow-future-versions"), "{rejected:?}");
    node.run(&["put", "v", "cli", "x", "--version", "2262-01-01", "--allow-future-versions"]).ok();
    let later = node.run(&["put", "v", "cli", "y"]);
    assert!(later.code == 0 && later.err.contains("is dated 2262-01-01"), "{later:?}");

    let export = node.run(&["export", "v", "--versions"]).ok();
    let restored = node.run_with(&["import", "copy", "-"], export.as_bytes());
    assert!(restored.code == 0 && restored.err.contains("366 days"), "{restored:?}");
    assert_eq!(node.run(&["export", "copy", "--versions"]).ok(), export);
    let csv = b"id,at\n1,2262-01-01\n";
    let import = ["import", "dated", "-", "--format", "csv", "--key", "{id}", "--version", "at"];
    let rejected = node.run_with(&import, csv);
    assert!(rejected.code == 4 && rejected.err.contains("--allow-future-versions"), "{rejected:?}");
    node.run_with(&[&import[..], &["--allow-future-versions"]].concat(), csv).ok();
}

/// Kills all nodes but the first, once that has all rows, and waits until it has stepped down.
/// Returns when they were killed.
fn lose_the_majority(cluster: &mut Cluster) -> Instant {
    cluster.wait_until_each_node_leads();
    cluster.wait_until_whole();
    let killed = Instant::now();
    kill_together(cluster.nodes.split_off(1));
    wait_for("the last node leads nothing", || {
        let shards = breccia_testkit::process::shards(&cluster.nodes[0]);
        let replicas = shards.iter().flat_map(|shard| shard["replicas"].as_array().expect("some"));
        replicas.into_iter().all(|replica| replica["role"] != "leader")
    });
    killed
}

#[test]
fn every_kind_of_stale_read_works_without_a_majority_or_says_that_its_bound_cannot_be_met() {
    const LOOKUP: &str = include_str!("../../../../examples/functions/text/lookup.wat");
    let mut cluster = Cluster::start();
    let keys: Vec<String> = (0..24).map(|row| format!("key-{row}")).collect();
    let runtime = runtime();
    runtime.block_on(async {
        let client = connect(&cluster).await;
        let table = create(&client, "t", "versioned").await;
        let plain = client.table("redis").await.expect("opens");
        for key in &keys {
            table.put(key.clone(), "value").await.expect("writes");
            plain.put(key.clone(), "value").await.expect("writes");
        }
        client.deploy_function("lookup", LOOKUP, FunctionLimits::default()).await.expect("deploys");
    });
    let killed = lose_the_majority(&mut cluster);
    let node = &cluster.nodes[0];

    // Its bound is ten seconds, so this comes first.
    let mut redis = Connection::open(&node.resp);
    assert_eq!(redis.ask(&["READONLY"]), "+OK");
    for key in keys.iter().take_while(|_| killed.elapsed() < Duration::from_secs(7)) {
        assert!(redis.ask(&["GET", key]).contains("value"), "{key}");
    }

    let stale = |args: &[&str]| node.run(&[args, &["--stale", "1h"]].concat());
    assert_eq!(stale(&["get", "t", "key-0"]).ok().trim_end(), "value");
    assert_eq!(stale(&["history", "t", "key-0"]).ok().lines().count(), 1);
    assert_eq!(stale(&["scan", "t"]).ok().lines().count(), keys.len());
    assert_eq!(stale(&["reduce", "t", "count"]).ok().trim_end(), "24");
    assert!(stale(&["sql", "select count(*) from t"]).ok().contains("24"));
    assert_eq!(stale(&["get", "unknown", "key-0"]).code, 4);
    let query = ["sql", "select count(*) from t"];
    for read in [&["get", "t", "key-0"][..], &["scan", "t"], &["reduce", "t", "count"], &query] {
        let begun = Instant::now();
        let said = node.run(&[read, &["--stale", "1s", "--timeout", "6s"]].concat());
        assert!(said.err.contains("the staleness bound of 1s cannot be met"), "{said:?}");
        assert!(begun.elapsed() < Duration::from_secs(20), "the node ignored --timeout");
    }

    runtime.block_on(async {
        let recent = Consistency::Stale { max: Duration::from_secs(3_600) };
        let client = Client::connect([&node.http]).await.expect("connects");
        let table = client.table("t").consistency(recent).await.expect("opens");
        let plain = client.table("redis").consistency(recent).await.expect("opens");
        let rows = table.multi_get(&keys).consistency(recent).await.expect("reads");
        assert!(rows.iter().all(Option::is_some));
        assert_eq!(table.count().consistency(recent).await.expect("counts"), 24);
        for key in &keys {
            plain.call("lookup", [key.clone()]).consistency(recent).await.expect("calls");
        }

        // The majority has been gone for longer than it takes a leader to step down.
        let (fresh, soon) =
            (Consistency::Stale { max: Duration::from_secs(1) }, Duration::from_secs(5));
        let mut scan = table.scan().consistency(fresh).deadline(soon).rows();
        let errors = tokio::join!(
            async { table.get("key-0").consistency(fresh).deadline(soon).await.err() },
            async { table.count().consistency(fresh).deadline(soon).await.err() },
            async { client.table("t").consistency(fresh).deadline(soon).await.err() },
            async { scan.try_next().await.err() },
        );
        for error in <[_; 4]>::from(errors) {
            let error = error.expect("too stale").to_string();
            assert!(error.contains("the staleness bound of 1s cannot be met"), "{error}");
        }
    });
}

#[test]
fn transactions_take_effect_exactly_once_although_their_coordinator_is_killed() {
    const KEYS: usize = 16;
    const ROUNDS: usize = 10;
    let mut cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let runtime = runtime();
    let client = runtime.block_on(connect(&cluster));
    let table = runtime.block_on(create(&client, "t", "monoid:sum:i64"));
    // Each key is the home of some transactions, so every node coordinates.
    let add_to_all = |home: usize| {
        let keys = (home..home + KEYS).map(|key| (key % KEYS).to_string());
        keys.fold(client.transact(), |all, key| all.merge(&table, key, "1")).into_future()
    };
    runtime.block_on(async {
        let mut commits = stream::iter(0..KEYS * ROUNDS).map(add_to_all).buffer_unordered(KEYS);
        for number in 0..KEYS * ROUNDS {
            commits.try_next().await.expect("commits");
            if number == KEYS * ROUNDS / 4 {
                kill_together(cluster.nodes.split_off(2));
            }
        }
        for key in 0..KEYS {
            let row = table.get(key.to_string()).await.expect("reads").expect("a row");
            assert_eq!(row.presented, Some((KEYS * ROUNDS).to_string()), "key {key}");
        }
    });
    wait_for("no lock is left", || {
        cluster.nodes.iter().all(|node| node.metric("breccia_transaction_locks") == 0)
    });
}
