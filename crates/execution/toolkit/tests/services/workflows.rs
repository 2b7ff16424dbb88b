//! Workflows and the policies of effects, on nodes.

mod orders;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::backup::BackupConfig;
use breccia_node::restore::{BackupSource, Location, Repository, RestoreOptions, restore};
use breccia_testkit::cluster::split_all;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{CallFilter, CallState, Calls, EffectPolicy, Service};
use futures::future::join_all;

use crate::effects::payments::{settle, stop, wait_for_calls};
use crate::support::{Member, cluster_with, shut_down};
use orders::{Orders, World, call, journals, service};

const CONFIRMED: [&str; 4] = ["+", "+", "+", "paid 012"];

async fn open(service: Service<Orders>) -> Member {
    Member::open(service, tempfile::tempdir().expect("a folder"), &[]).await
}

fn in_state(state: CallState) -> CallFilter {
    CallFilter { state: Some(state), ..CallFilter::default() }
}

async fn repair(world: &World, calls: &Calls) {
    world.repair();
    calls.retry_calls(CallFilter { all: true, ..CallFilter::default() }).await.expect("retries");
    settle(calls).await;
}

/// Places orders that succeed, lack a seat or are declined, for as long as `faults` runs. One more
/// order is open all the time.
async fn order_during(world: &World, calls: &Calls, faults: impl Future<Output = ()>) {
    world.add("hanging open");
    assert_eq!(call(calls, "Begin", "open").await, "begun");
    let is_over = AtomicBool::new(false);
    let client = async |number: usize| {
        let mut orders = Vec::new();
        while orders.len() < 3 || !is_over.load(Ordering::SeqCst) {
            let order = format!("order{number}-{}", orders.len());
            let (fault, reply, expected) = match (number + orders.len()) % 3 {
                0 => (format!("taken {order}/1"), "taken", ["+-", "", "+-", "AlreadyExists"]),
                1 => (
                    format!("declined {order}"),
                    "declined",
                    ["+-", "+-", "+-", "FailedPrecondition"],
                ),
                _ => (String::new(), "paid 012", CONFIRMED),
            };
            world.add(&fault);
            assert_eq!(call(calls, "Buy", &order).await, reply, "{order}");
            assert_eq!(call(calls, "Journal", &order).await, expected[3], "{order}");
            orders.push((order, expected));
        }
        orders
    };
    let disturbing = async {
        faults.await;
        is_over.store(true, Ordering::SeqCst);
    };
    let (orders, ()) = tokio::join!(join_all((0..6).map(client)), disturbing);
    repair(world, calls).await;
    for (order, expected) in orders.into_iter().flatten().chain([("open".to_owned(), CONFIRMED)]) {
        assert_eq!(journals(calls, &order).await, expected, "{order}");
        let ids = BTreeSet::from_iter(world.attempts(&order));
        assert_eq!(ids.len(), usize::from(!expected[1].is_empty()), "{order}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_step_and_undo_runs_once_while_leaders_change_and_one_dies() {
    let world = Arc::<World>::default();
    let mut members = cluster_with(3, || service(&world, "Hold")).await;
    let calls = members[1].calls.clone();
    let faults = async {
        for member in &members {
            member.node.cluster().hand_over().await;
        }
        drop(members.remove(0));
    };
    order_during(&world, &calls, faults).await;
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_step_and_undo_runs_once_while_shards_are_split() {
    let world = Arc::<World>::default();
    let member = open(service(&world, "Hold")).await;
    order_during(&world, &member.calls, async {
        split_all(&member.node).await;
    })
    .await;
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_step_abandons_its_workflow_and_refusing_it_undoes_the_others() {
    let world = Arc::<World>::default();
    let Member { node, calls, folder: _folder } = open(service(&world, "Hold")).await;
    for (order, refuses, expected) in
        [("a", false, ["+", "", "+", ""]), ("b", true, ["+-", "", "+-", "Aborted"])]
    {
        world.add(&format!("broken {order}/1"));
        let dropping = async {
            wait_for_calls(&calls, in_state(CallState::Failing), 1).await;
            let filter = CallFilter { key: Some(format!("{order}/1")), ..CallFilter::default() };
            calls.drop_calls(filter, refuses).await.expect("drops").changed
        };
        let (reply, dropped) = tokio::join!(call(&calls, "Buy", order), dropping);
        assert_eq!(dropped, 1);
        assert_eq!(reply, "the call to test.Orders/Hold was dropped by an operator");
        assert_eq!(journals(&calls, order).await, expected);
    }
    settle(&calls).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_workflow_keeps_its_effect_ids_and_the_results_of_a_renamed_method() {
    let world = Arc::<World>::default();
    let original = open(service(&world, "Hold")).await;
    world.add("broken a/1");
    call(&original.calls, "Begin", "a").await;
    wait_for_calls(&original.calls, CallFilter::default(), 1).await;
    let store = tempfile::tempdir().expect("a folder");
    original
        .node
        .backups()
        .enable_backups(BackupConfig::new(Location::directory(store.path()), None));
    let number = original.node.backups().start_backup().await.expect("starts");
    let status = async || original.node.backups().backup_status().await.expect("a status");
    wait_until("the backup ends", async || status().await.outcome(number).is_some()).await;
    repair(&world, &original.calls).await;
    stop(original).await;

    let data = tempfile::tempdir().expect("a folder");
    let source = BackupSource::new(Repository::new(Location::directory(store.path()), None), None);
    restore(source, RestoreOptions::new(data.path())).await.expect("restores");
    let renamed = service(&world, "Reserve").formerly("Reserve", "Hold");
    let Member { node, calls, folder: _folder } = Member::open(renamed, data, &[]).await;
    wait_for_calls(&calls, in_state(CallState::Held), 1).await;
    calls.resume_effects().await.expect("resumes");
    settle(&calls).await;
    assert_eq!(journals(&calls, "a").await, CONFIRMED);
    for effect in ["a", "mail a"] {
        let ids = world.attempts(effect);
        assert!(matches!(&ids[..], [first, second] if first == second), "{effect}: {ids:?}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_that_is_too_large_parks_an_effect_at_once_and_keeps_no_rows_of_a_write() {
    let world = Arc::<World>::default();
    let Member { node, calls, folder: _folder } = open(service(&world, "Hold")).await;
    for (order, fault) in [("a", "oversized a"), ("b", "verbose b"), ("c", "verbose c/0")] {
        world.add(fault);
        call(&calls, "Begin", order).await;
    }
    for parked in wait_for_calls(&calls, in_state(CallState::Parked), 2).await {
        assert_eq!(world.attempts(&parked.key.expect("a key")).len(), 1);
        assert!(parked.error.expect("an error").starts_with("the effect succeeded, but"));
    }
    let failing = wait_for_calls(&calls, in_state(CallState::Failing), 1).await.remove(0);
    assert!(failing.error.expect("an error").contains("at most 65536 are allowed for a step"));
    repair(&world, &calls).await;
    for order in ["a", "b", "c"] {
        assert_eq!(journals(&calls, order).await, CONFIRMED);
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_effect_follows_the_timeout_the_attempts_and_the_concurrency_of_its_method() {
    let (world, brief) = (Arc::<World>::default(), Duration::from_millis(50));
    let policy = EffectPolicy::default();
    let service = service(&world, "Hold")
        .effect_policy("Charge", policy.concurrency(2))
        .effect_policy("Mail", policy.timeout(brief).retry_delay(brief).attempts(3));
    let Member { node, calls, folder: _folder } = open(service).await;
    world.add("hanging mail first");
    call(&calls, "Buy", "first").await;
    let orders = ["a", "b", "c", "d", "e", "f"];
    for order in orders {
        world.add(&format!("hanging {order}"));
        call(&calls, "Begin", order).await;
    }
    let charges = CallFilter { method: Some("Charge".to_owned()), ..CallFilter::default() };
    wait_for_calls(&calls, charges, orders.len()).await;
    let running = || orders.iter().flat_map(|order| world.attempts(order)).count();
    wait_until("the limit is reached", async || running() >= 2).await;

    let parked = wait_for_calls(&calls, in_state(CallState::Parked), 1).await.remove(0);
    assert_eq!(parked.error.as_deref(), Some("the effect ran for more than 50ms"));
    assert_eq!((parked.failures, running()), (3, 2));
    world.repair();
    wait_until("the others run", async || running() == orders.len()).await;
    node.shutdown().await;
}
