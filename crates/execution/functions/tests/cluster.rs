//! Functions in a cluster of three nodes: the same answer through any of them, whatever
//! happens to the others.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests fail by panicking"
)]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use breccia_functions::{Asked, FunctionService, Functions, Modules, with_functions};
use breccia_node::{Consistency, Node, TableStep};
use breccia_testkit::cluster::{self, SHARDS, config, open_again};
use breccia_testkit::phases::{Phased, blocked, keys_apart};
use breccia_testkit::stored;
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::limits::FUNCTION_FUEL_MAX;
use breccia_types::reduce::{Misfits, Scope};
use breccia_types::transaction::Step;
use breccia_types::{
    Actor, FunctionKind, FunctionLimits, RequestError, RequestId, Table, TableOptions,
};
use bytes::Bytes;

const VISITS: &str = include_str!("../../../../examples/functions/text/visits.wat");
const LOOKUP: &str = include_str!("../../../../examples/functions/text/lookup.wat");
const TOTAL: &str = include_str!("../../../../examples/functions/text/total.wat");

struct Member {
    node: Node,
    functions: Functions,
    directory: tempfile::TempDir,
}

async fn open(path: &Path, join: &[&Node]) -> (Node, Functions) {
    let modules = Modules::new();
    let node = open_again(|| {
        let mut config = config(path, join);
        config.services.push(Arc::new(FunctionService::new(Arc::clone(&modules))));
        config.reduce.reductions = with_functions(config.reduce.reductions, Arc::clone(&modules));
        config
    });
    let node = node.await;
    let functions = Functions::new(node.clone(), modules);
    (node, functions)
}

async fn start(count: usize) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for _ in 0..count {
        join(&mut members).await;
    }
    members
}

async fn join(members: &mut Vec<Member>) {
    let directory = tempfile::tempdir().expect("a directory");
    let known: Vec<&Node> = members.iter().take(1).map(|member| &member.node).collect();
    let (node, functions) = open(directory.path(), &known).await;
    members.push(Member { node, functions, directory });
}

/// Waits until every shard has a replica on every node, and none lags.
async fn settled(members: &[Member]) {
    cluster::settled(&members[0].node, members.len(), 0).await;
}

async fn shut_down(members: Vec<Member>) {
    cluster::shut_down(members.iter().map(|member| &member.node)).await;
}

async fn table(node: &Node, kind: &str) -> Table {
    let kind = kind.parse().expect("a kind");
    let options = TableOptions { kind, ..TableOptions::default() };
    node.create_table("t", options).await.expect("creates").as_ref().clone()
}

fn asked(function: &str, key: &str) -> Asked {
    Asked {
        function: function.to_owned(),
        kind: None,
        keys: vec![Bytes::copy_from_slice(key.as_bytes())],
        args: Vec::new(),
        request_id: None,
    }
}

async fn deploy(functions: &Functions, name: &str, text: &str) {
    let module = Bytes::copy_from_slice(text.as_bytes());
    functions.deploy(name, FunctionLimits::default(), module).await.expect("deploys");
}

fn number(reply: &Bytes) -> u64 {
    u64::from_le_bytes(reply.as_ref().try_into().expect("eight bytes"))
}

/// Calls until the answer is no mere request for another try.
async fn call(functions: &Functions, table: &Table, call: Asked) -> Result<Bytes, RequestError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match functions.call(table, call.clone()).await {
            Err(error) if error.actor() == Actor::Retry && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            done => return done,
        }
    }
}

fn request_id(number: u32) -> Option<RequestId> {
    let mut id = [7; 16];
    id[..4].copy_from_slice(&number.to_be_bytes());
    Some(RequestId::new(id))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_deployed_through_one_node_runs_the_same_through_all() {
    let members = start(3).await;
    let table = table(&members[0].node, "plain").await;
    deploy(&members[0].functions, "visits", VISITS).await;
    deploy(&members[0].functions, "lookup", LOOKUP).await;
    settled(&members).await;
    let mut expected = 0;
    for round in 0..4 {
        for member in &members {
            expected += 1;
            for key in ["alice", "bob", "carol"] {
                let reply = call(&member.functions, &table, asked("visits", key)).await;
                assert_eq!(reply.map(|reply| number(&reply)), Ok(expected), "{key}, {round}");
            }
        }
    }
    // Every replica came to the same: each is read on its own node.
    for member in &members {
        let stale = Consistency::Stale { max: Duration::from_secs(30) };
        let here = member.functions.at(member.node.reading(stale));
        wait_until("the replica has followed", async || {
            let found = here.call(&table, asked("lookup", "bob")).await;
            found.is_ok_and(|found| number(&found) == expected)
        })
        .await;
    }
    let missing = members[1].functions.call(&table, asked("lookup", "dave")).await;
    let reason = "there is no such row".to_owned();
    let name = "lookup".to_owned();
    assert_eq!(missing, Err(RequestError::FunctionFailed { name, reason }));
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_with_a_request_id_is_run_once_however_often_it_is_sent() {
    let members = start(3).await;
    let table = table(&members[0].node, "plain").await;
    deploy(&members[0].functions, "visits", VISITS).await;
    settled(&members).await;
    for member in members.iter().cycle().take(7) {
        // The first of these meets a shard that lacks the module.
        let once = Asked { request_id: request_id(1), ..asked("visits", "alice") };
        let reply = call(&member.functions, &table, once).await.expect("calls");
        assert_eq!(number(&reply), 1);
    }
    let again = call(&members[2].functions, &table, asked("visits", "alice")).await;
    assert_eq!(again.map(|reply| number(&reply)), Ok(2));
    // Also when the function is gone.
    members[1].functions.remove("visits").await.expect("removes");
    for member in &members {
        // Now it knows.
        assert_eq!(member.functions.list().await, Ok(Vec::new()));
        let once = Asked { request_id: request_id(1), ..asked("visits", "alice") };
        let reply = call(&member.functions, &table, once).await;
        assert_eq!(reply.map(|reply| number(&reply)), Ok(1));
        let new = Asked { request_id: request_id(2), ..asked("visits", "alice") };
        let gone = call(&member.functions, &table, new).await;
        assert_eq!(gone, Err(RequestError::UnknownFunction { name: "visits".to_owned() }));
    }
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_acknowledged_call_counts_once_while_leaders_move() {
    let members = start(3).await;
    let table = table(&members[0].node, "plain").await;
    deploy(&members[0].functions, "visits", VISITS).await;
    settled(&members).await;
    let stop = Arc::new(AtomicBool::new(false));
    let nodes: Vec<Node> = members.iter().map(|member| member.node.clone()).collect();
    let stopped = Arc::clone(&stop);
    let moving = tokio::spawn(async move {
        let mut moves = 0;
        while !stopped.load(Ordering::Relaxed) {
            nodes[moves % nodes.len()].cluster().hand_over().await;
            moves += 1;
        }
    });
    let until = Instant::now() + Duration::from_secs(5);
    let mut calls = 0;
    while Instant::now() < until || calls < 20 {
        let member = &members[calls as usize % members.len()];
        let once = Asked { request_id: request_id(calls), ..asked("visits", "alice") };
        let reply = call(&member.functions, &table, once).await.expect("calls");
        calls += 1;
        assert_eq!(number(&reply), u64::from(calls));
    }
    stop.store(true, Ordering::Relaxed);
    moving.await.expect("moves");
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_comes_later_and_one_that_starts_again_run_what_was_installed_before() {
    let mut members = start(1).await;
    let table = table(&members[0].node, "plain").await;
    deploy(&members[0].functions, "visits", VISITS).await;
    let reply = call(&members[0].functions, &table, asked("visits", "alice")).await;
    assert_eq!(reply.map(|reply| number(&reply)), Ok(1));
    join(&mut members).await;
    join(&mut members).await;
    settled(&members).await;
    // The shards are led by nodes that were not there when the module was installed.
    members[0].node.cluster().hand_over().await;
    let reply = call(&members[2].functions, &table, asked("visits", "alice")).await;
    assert_eq!(reply.map(|reply| number(&reply)), Ok(2));
    shut_down(members).await;

    let directory = tempfile::tempdir().expect("a directory");
    let (node, functions) = open(directory.path(), &[]).await;
    let alone = self::table(&node, "plain").await;
    deploy(&functions, "visits", VISITS).await;
    call(&functions, &alone, asked("visits", "alice")).await.expect("calls");
    node.shutdown().await;
    drop((node, functions));
    let (node, functions) = open(directory.path(), &[]).await;
    let reply = call(&functions, &alone, asked("visits", "alice")).await;
    assert_eq!(reply.map(|reply| number(&reply)), Ok(2));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_is_a_version_and_no_call_is_done_by_two() {
    let members = start(3).await;
    let table = table(&members[0].node, "plain").await;
    let functions = &members[0].functions;
    deploy(functions, "visits", VISITS).await;
    settled(&members).await;
    let by_hundred =
        VISITS.replace("(i64.const 1)))\n    (call $put", "(i64.const 100)))\n    (call $put");
    assert_ne!(by_hundred, VISITS);
    let (mut last, mut by_one, mut by_many) = (0, 0, 0);
    for round in 0..60 {
        if round == 30 {
            deploy(functions, "visits", &by_hundred).await;
        }
        let member = &members[round % members.len()];
        let reply = call(&member.functions, &table, asked("visits", "alice")).await;
        let reply = number(&reply.expect("calls"));
        match reply - last {
            1 => by_one += 1,
            100 => by_many += 1,
            other => panic!("one call added {other}"),
        }
        last = reply;
    }
    assert!(by_one >= 30 && by_many > 0, "{by_one} {by_many}");
    let listed = members[2].functions.list().await.expect("lists");
    let shown: Vec<_> = listed.iter().map(|f| (f.name.as_str(), f.kind, f.version)).collect();
    assert_eq!(shown, [("visits", FunctionKind::Write, 2)]);
    // The same again is nothing new.
    deploy(&members[1].functions, "visits", &by_hundred).await;
    assert_eq!(members[1].functions.list().await.expect("lists")[0].version, 2);
    members[1].functions.remove("visits").await.expect("removes");
    let gone = members[1].functions.call(&table, asked("visits", "alice")).await;
    assert_eq!(gone, Err(RequestError::UnknownFunction { name: "visits".to_owned() }));
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_hold_the_same_bytes_after_calls_that_were_repeated_failed_and_updated() {
    let mut members = start(3).await;
    let table = table(&members[0].node, "plain").await;
    deploy(&members[0].functions, "visits", VISITS).await;
    deploy(&members[0].functions, "lookup", LOOKUP).await;
    // Fuel for a part of the way: some calls have written before they fail.
    let little = FunctionLimits { fuel: 60, ..FunctionLimits::default() };
    members[0].functions.deploy("stops", little, VISITS.into()).await.expect("deploys");
    settled(&members).await;
    let keys: Vec<String> = (0..24).map(|key| format!("visitor {key}")).collect();
    for round in 0..3_u32 {
        for (at, key) in (0..).zip(&keys) {
            let member = &members[(round as usize + at as usize) % members.len()];
            let once =
                Asked { request_id: request_id(round * 100 + at / 2), ..asked("visits", key) };
            call(&member.functions, &table, once).await.expect("calls");
            call(&member.functions, &table, asked("stops", key)).await.expect_err("fails");
        }
        members[round as usize].node.cluster().hand_over().await;
        // Another module under the same name, and one that starts again meanwhile.
        let wider =
            VISITS.replace("(memory (export \"memory\") 1)", "(memory (export \"memory\") 2)");
        assert_ne!(wider, VISITS);
        let module = if round == 0 { &wider } else { VISITS };
        deploy(&members[1].functions, "visits", module).await;
        if round == 1 {
            let again = members.remove(2);
            again.node.shutdown().await;
            let directory = again.directory;
            drop((again.node, again.functions));
            let (node, functions) = open(directory.path(), &[&members[0].node]).await;
            members.push(Member { node, functions, directory });
        }
    }
    let mut counts = Vec::new();
    for key in &keys {
        let reply = call(&members[0].functions, &table, asked("visits", key)).await;
        counts.push(number(&reply.expect("calls")));
    }
    settled(&members).await;
    for member in &members {
        let stale = Consistency::Stale { max: Duration::from_secs(30) };
        let here = member.functions.at(member.node.reading(stale));
        for (key, count) in keys.iter().zip(&counts) {
            wait_until("the replica has followed", async || {
                let found = here.call(&table, asked("lookup", key)).await;
                found.is_ok_and(|found| number(&found) == *count)
            })
            .await;
        }
    }
    futures::future::join_all(members.iter().map(|member| member.node.shutdown())).await;
    let mut contents = Vec::new();
    for Member { node, functions, directory } in members {
        drop((node, functions));
        let mut content = stored::read(directory.path());
        content.retain(|(shard, _), _| *shard < SHARDS);
        contents.push(content);
    }
    let held = stored::assert_equal(contents);
    let rows_of = |shard| held.keys().filter(|(of, _)| *of == shard).count();
    assert!((0..SHARDS).all(|shard| rows_of(shard) > 1), "every shard holds something");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reduce_function_counts_every_row_once_while_leaders_move() {
    let members = start(3).await;
    let table = table(&members[0].node, "plain").await;
    let mut sum = 0;
    for row in -200..300_i64 {
        let put = table.put(Bytes::from(format!("row{row}")), Bytes::from(row.to_string()));
        members[0].node.write(&table, put, None).await.expect("writes");
        sum += row;
    }
    deploy(&members[0].functions, "total", TOTAL).await;
    settled(&members).await;
    for round in 0..12 {
        let member = &members[round % members.len()];
        let moving = members[(round + 1) % members.len()].node.clone();
        let moved = tokio::spawn(async move { moving.cluster().hand_over().await });
        let (scope, meter) = (Scope::default(), Arc::default());
        let reduced = member.functions.reduce(&table, ("total", Bytes::new()), &scope, &meter);
        match reduced.await {
            Ok(reduced) => {
                assert_eq!(reduced.presented, sum.to_string());
                assert_eq!(reduced.coverage.read.rows, 500);
            }
            Err(error) => assert_eq!(error.actor(), Actor::Retry, "{error}"),
        }
        moved.await.expect("moves");
    }
    let wrong = members[0].functions.call(&table, asked("total", "row1")).await;
    assert!(matches!(wrong, Err(RequestError::WrongFunctionKind { .. })), "{wrong:?}");
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_on_which_a_reduce_function_fails_is_named_or_skipped_on_request() {
    let members = start(1).await;
    let Member { node, functions, .. } = &members[0];
    let table = table(node, "plain").await;
    for row in 0..40 {
        let value = if row == 17 { "x" } else { "2" };
        let put = table.put(format!("row{row}").into(), value.into());
        node.write(&table, put, None).await.expect("writes");
    }
    deploy(functions, "total", TOTAL).await;
    let reduce = async |misfits| {
        let scope = Scope { misfits, ..Scope::default() };
        functions.reduce(&table, ("total", Bytes::new()), &scope, &Arc::default()).await
    };
    let error = reduce(Misfits::default()).await.expect_err("fails");
    assert!(matches!(&error, RequestError::UnfitRow { key, .. } if key == "row17"), "{error}");
    let reduced = reduce(Misfits::Count).await.expect("reduces");
    assert_eq!((reduced.presented.as_str(), reduced.coverage.read.skipped), ("78", 1));
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_function_that_fails_has_written_nothing_and_harms_nobody() {
    let members = start(1).await;
    let (node, functions) = (&members[0].node, &members[0].functions);
    let table = table(node, "plain").await;
    let limits = FunctionLimits { fuel: 1_000_000, ..FunctionLimits::default() };
    functions.deploy("spins", limits, spins().into()).await.expect("deploys");
    deploy(functions, "visits", VISITS).await;
    let failed = functions.call(&table, asked("spins", "alice")).await.expect_err("fails");
    assert!(failed.to_string().contains("fuel"), "{failed}");
    assert_eq!(node.get(&table, b"alice").await, Ok(None));
    // A retry with a request id is told the same, without another run.
    let once = || Asked { request_id: request_id(9), ..asked("spins", "bob") };
    let first = functions.call(&table, once()).await;
    assert_eq!(functions.call(&table, once()).await, first);
    let reply = call(functions, &table, asked("visits", "alice")).await;
    assert_eq!(reply.map(|reply| number(&reply)), Ok(1));
    // A value where eight bytes are expected: a wrong state of affairs is the function's own.
    node.write(&table, table.put(Bytes::from_static(b"x"), Bytes::from_static(b"y")), None)
        .await
        .expect("writes");
    assert!(functions.call(&table, asked("visits", "x")).await.is_ok());
    node.drop_table("t").await.expect("drops");
    let dropped = functions.call(&table, asked("visits", "alice")).await;
    assert_eq!(dropped, Err(RequestError::TableDropped { id: table.id }));
    deploy(functions, "lookup", LOOKUP).await;
    let dropped = functions.call(&table, asked("lookup", "alice")).await;
    assert_eq!(dropped, Err(RequestError::TableDropped { id: table.id }));
    shut_down(members).await;
}

/// A function that writes, and then does not come to its end.
fn spins() -> String {
    let spins = VISITS.replace(
        "    (call $pack (local.get $value) (i32.const 8))))",
        "    (loop $again (br $again)) (i64.const 0)))",
    );
    assert_ne!(spins, VISITS);
    spins
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_function_with_much_fuel_that_loops_holds_nobody_up() {
    let members = start(1).await;
    let (node, functions) = (&members[0].node, &members[0].functions);
    let table = table(node, "plain").await;
    let limits = FunctionLimits { fuel: FUNCTION_FUEL_MAX, ..FunctionLimits::default() };
    functions.deploy("spins", limits, spins().into()).await.expect("deploys");
    let (caller, of) = (functions.clone(), table.clone());
    let spinning = tokio::spawn(async move { caller.call(&of, asked("spins", "alice")).await });
    let mut writes = 0;
    while !spinning.is_finished() {
        let put = table.put(Bytes::from_static(b"alice"), Bytes::from("here"));
        node.write(&table, put, None).await.expect("writes");
        writes += 1;
    }
    assert!(writes > 10, "only {writes} writes were done meanwhile");
    let failed = spinning.await.expect("ends").expect_err("fails");
    assert!(failed.to_string().contains("fuel"), "{failed}");
    shut_down(members).await;
}

/// A function that writes, and computes for some tenths of a second.
fn computes() -> String {
    let reply = "(call $pack (local.get $value) (i32.const 8))))";
    let count = "(loop $again (global.set $left (i32.sub (global.get $left) (i32.const 1)))
        (br_if $again (global.get $left)))";
    let counts = VISITS.replace(reply, &format!("{count} {reply}"));
    assert_ne!(counts, VISITS);
    let (module, _) = counts.rsplit_once(')').expect("an end");
    format!("{module} (global $left (mut i32) (i32.const 12000000)))")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_is_read_while_a_write_function_computes() {
    let members = start(1).await;
    let (node, functions) = (&members[0].node, &members[0].functions);
    let table = table(node, "plain").await;
    deploy(functions, "computes", &computes()).await;
    let (caller, of, begun) = (functions.clone(), table.clone(), Instant::now());
    let computing = tokio::spawn(async move {
        caller.call(&of, asked("computes", "alice")).await.map(|_| begun.elapsed())
    });
    let mut longest = Duration::ZERO;
    while !computing.is_finished() {
        let begun = Instant::now();
        node.get(&table, b"alice").await.expect("reads");
        longest = longest.max(begun.elapsed());
    }
    let took = computing.await.expect("ends").expect("is called");
    assert!(longest < took / 2, "a read took {longest:?}, the call {took:?}");
    shut_down(members).await;
}

/// A crash would have everything since the last flush done again, however long that took.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_took_functions_long_survives_a_crash_soon() {
    let members = start(1).await;
    let functions = &members[0].functions;
    let table = table(&members[0].node, "plain").await;
    deploy(functions, "visits", VISITS).await;
    deploy(functions, "spins", &spins()).await;
    call(functions, &table, asked("visits", "alice")).await.expect("calls");
    let is_flushed =
        || members[0].node.reports().status().shards.iter().any(|shard| shard.disk_bytes > 0);
    assert!(!is_flushed(), "what is quick need not be");
    for _ in 0..3 {
        functions.call(&table, asked("spins", "alice")).await.expect_err("fails");
    }
    wait_until("the calls are in a file", async || is_flushed()).await;
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_cannot_be_made_are_refused_before_anything_runs() {
    let members = start(1).await;
    let (node, functions) = (&members[0].node, &members[0].functions);
    let table = table(node, "plain").await;
    deploy(functions, "visits", VISITS).await;
    let unknown = functions.call(&table, asked("visit", "alice")).await;
    assert_eq!(unknown, Err(RequestError::UnknownFunction { name: "visit".to_owned() }));
    let none = Asked { keys: Vec::new(), ..asked("visits", "") };
    let refused = functions.call(&table, none).await;
    assert!(matches!(refused, Err(RequestError::InvalidArgument { .. })), "{refused:?}");
    let keys = vec![Bytes::from_static(b"alice"), Bytes::from_static(b"bob")];
    let two = Asked { keys, ..asked("visits", "") };
    assert_eq!(functions.call(&table, two).await, Err(RequestError::CrossSlot));
    let long = Asked { args: vec![Bytes::from(vec![0; 9 << 20])], ..asked("visits", "alice") };
    let refused = functions.call(&table, long).await;
    assert!(matches!(refused, Err(RequestError::InvalidArgument { .. })), "{refused:?}");
    let long = Asked { keys: vec![Bytes::from(vec![0; 70_000])], ..asked("visits", "") };
    let refused = functions.call(&table, long).await;
    assert_eq!(refused, Err(RequestError::KeyTooLong { bytes: 70_000 }));
    let reads = Asked { kind: Some(FunctionKind::Read), ..asked("visits", "alice") };
    let refused = functions.call(&table, reads).await;
    assert!(matches!(refused, Err(RequestError::WrongFunctionKind { .. })), "{refused:?}");
    for (name, module) in [("Visits", VISITS), ("v", "(module)"), ("v", "nothing")] {
        let module = Bytes::copy_from_slice(module.as_bytes());
        let refused = functions.deploy(name, FunctionLimits::default(), module).await;
        assert_eq!(refused.expect_err("refused").actor(), Actor::Fix);
    }
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn functions_wait_for_a_transaction_that_has_locked_a_row_in_their_slot() {
    let members = start(1).await;
    let Member { node, functions, .. } = &members[0];
    node.transactions().pause_resolver(true);
    let table = Arc::new(table(node, "plain").await);
    deploy(functions, "visits", VISITS).await;
    deploy(functions, "lookup", LOOKUP).await;
    let keys = keys_apart(node, &table, "key");
    let locked = str::from_utf8(&keys[1]).expect("text");
    let steps = keys.clone().map(|key| {
        let put = table.put(key, Bytes::copy_from_slice(&40_u64.to_le_bytes()));
        TableStep { table: Arc::clone(&table), step: Step::Write(put) }
    });
    for (function, expected) in [("visits", 41), ("lookup", 40)] {
        let held = Phased::prepare(node, steps.clone()).await;
        let calling = blocked([node], functions.call(&table, asked(function, locked))).await;
        for other in 0..16 {
            functions.call(&table, asked("visits", &format!("{other}"))).await.expect("runs");
        }
        held.commit().await;
        assert_eq!(calling.await.map(|reply| number(&reply)), Ok(expected), "{function}");
    }
    shut_down(members).await;
}
