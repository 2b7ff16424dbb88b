//! The history of calls, their traces and metrics, and calls that are running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_testkit::cluster::split_all;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::CallOutcome::{Canceled, Dropped, Fired, Rejected, Succeeded};
use breccia_toolkit::{
    CallFilter, CallKind, CallState, Calls, FinishedCall, HistoryFilter, Partition, Result,
    Service, Trace, trace,
};

use crate::effects::payments::{
    self, Bank, Behavior, NAME, Payments, call, events, list, open, partner, wait_for_calls,
};
use crate::support::{cluster_with, shut_down};

const TRACEPARENT: &str = "00-5e1f0c9a7be2d4a3816f00c2d95b7a41-7c3d9e0a1b5f2468-01";

fn traced(calls: &Calls) -> Calls {
    calls.traced(Trace::parse(TRACEPARENT.as_bytes()).expect("valid"))
}

fn shown_trace() -> String {
    trace().map(|trace| trace.to_string()).unwrap_or_default()
}

fn service(bank: &Arc<Bank>) -> Service<Payments> {
    let key = |account: &String| Partition::of::<String>("account", account);
    payments::service(bank)
        .read("Read", key, |_, _, _: String| Ok(shown_trace()))
        .here("Relay", |_, cluster, account: String| {
            Box::pin(cluster.call::<_, String>(NAME, "Read", account))
        })
        .write("Remind", key, |_, tx, account: String| {
            tx.cancel("monthly");
            tx.timer("soon").after(Duration::ZERO).call(NAME, "Forward", &partner(&account));
            Ok(())
        })
        .write("Forward", key, |_, tx, account: String| {
            tx.send().call(NAME, "Echo", &account).or_else().call(NAME, "Refund", &account);
            Ok(())
        })
        .effect("Echo", |_, _, _: String| {
            Box::pin(async { Err::<(), _>(tonic::Status::failed_precondition(shown_trace())) })
        })
        .write("Order", key, |_, tx, account: String| {
            let join = tx.join();
            join.send().call(NAME, "Deposit", &account);
            join.send().call(NAME, "Pay", &account);
            join.then().call(NAME, "Paid", &account).or_else().call(NAME, "Refund", &account);
            Ok(())
        })
}

/// Waits until all shards respond and `total` finished calls match.
async fn history(calls: &Calls, filter: HistoryFilter, total: u64) -> Vec<FinishedCall> {
    let mut found = Vec::new();
    wait_until(&format!("{total} calls match {filter:?}"), async || {
        let history = calls.call_history(filter.clone()).await.expect("lists");
        found = history.calls;
        history.failed_shards.is_empty() && history.total == total
    })
    .await;
    found
}

fn of_key(key: &str) -> HistoryFilter {
    HistoryFilter { key: Some(key.to_owned()), ..HistoryFilter::default() }
}

fn in_state(state: CallState) -> CallFilter {
    CallFilter { state: Some(state), ..CallFilter::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_reaches_all_that_a_call_causes_and_the_history_survives_splits_and_failover() {
    let bank = Arc::default();
    let members = cluster_with(3, || service(&bank)).await;
    let calls = &members[1].calls;
    assert_eq!(call(&traced(calls), "Relay", "anna").await, TRACEPARENT);
    assert_eq!(call(calls, "Relay", "anna").await, "");
    for account in ["anna", "ben", "cleo", "dora"] {
        call(calls, "Plan", account).await;
        call(&traced(calls), "Remind", account).await;
    }
    let all = history(calls, HistoryFilter::default(), 20).await;
    assert!(all.is_sorted_by_key(|call| call.ended_micros));
    let own = history(calls, of_key("anna"), 3).await;
    let shown: Vec<_> = own.iter().map(|it| (it.kind, it.outcome, it.timer.as_deref())).collect();
    let (timer, send) = (CallKind::Timer, CallKind::Send);
    assert_eq!(
        shown,
        [(timer, Canceled, Some("monthly")), (timer, Fired, Some("soon")), (send, Succeeded, None)]
    );
    // Only the canceled timers were set without a trace.
    let of_trace = HistoryFilter { trace_id: Some("5E1F0c".into()), ..HistoryFilter::default() };
    history(calls, of_trace.clone(), 16).await;
    let echoes = history(calls, HistoryFilter { outcome: Some(Rejected), ..of_trace }, 4).await;
    assert!(echoes.iter().all(|echo| echo.error.as_deref() == Some(TRACEPARENT)), "{echoes:?}");
    assert_eq!(
        history(calls, HistoryFilter { limit: Some(1), ..of_key("anna") }, 3).await,
        own[2..]
    );

    split_all(&members[0].node).await;
    let slot = Partition::of::<String>("account", "anna").expect("a key").slot();
    let mut leader = None;
    wait_until("the key has a leader", async || {
        leader = members.iter().position(|it| it.node.leads(it.node.placement().shard_of(slot)));
        leader.is_some()
    })
    .await;
    let leader = leader.expect("a leader");
    members[leader].node.shutdown().await;
    let after = history(&members[(leader + 1) % 3].calls, HistoryFilter::default(), 20).await;
    assert!(all.iter().all(|call| after.contains(call)), "{after:?}");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_call_shows_its_next_attempt_and_its_attempts_are_counted() {
    let (member, bank, _) = open().await;
    // The history cuts this key off within a character.
    let (calls, account) = (&member.calls, &"€".repeat(100));
    bank.set(account, Behavior::Panics);
    call(calls, "PayOut", account).await;
    let failing = wait_for_calls(calls, in_state(CallState::Failing), 1).await.remove(0);
    bank.set(account, Behavior::Succeeds);
    let paid = history(calls, of_key(account), 2).await.remove(0);
    assert!(failing.due_micros > paid.created_micros + 900_000, "{failing:?} {paid:?}");
    assert_eq!((paid.id, paid.outcome, paid.error), (failing.id, Succeeded, failing.error));
    assert_eq!(usize::try_from(paid.attempts), Ok(bank.attempts(account).len()));

    let of = |name| calls.method_metrics().into_iter().find(|it| it.method == name).expect("known");
    wait_until("both calls are counted", async || {
        ["Pay", "Paid"].map(|name| of(name).attempts.succeeded) == [1, 1]
    })
    .await;
    let pay = of("Pay");
    assert_eq!((pay.runs, pay.runs.failed + 1), (pay.attempts, u64::from(paid.attempts)));
    assert_eq!(of("Refund").runs.succeeded, 0);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_step_is_shown_with_its_workflow_and_is_dropped_only_by_force() {
    let bank = Arc::<Bank>::default();
    let members = cluster_with(1, || service(&bank)).await;
    let calls = &members[0].calls;
    bank.set("anna", Behavior::Hangs);
    call(&traced(calls), "Order", "anna").await;
    history(calls, of_key("anna"), 1).await;
    wait_until("the effect runs", async || bank.attempts("anna").len() == 1).await;
    let running = in_state(CallState::Running);
    let pay = list(calls, running.clone()).await.remove(0);
    assert_eq!(
        (pay.or_else.as_deref(), pay.trace_id.as_deref()),
        (Some("Refund"), Some(&TRACEPARENT[3..35]))
    );
    let step = pay.workflow.expect("a step");
    assert_eq!((step.step, step.steps, step.joined, step.next), (2, 3, 2, vec!["Paid".to_owned()]));

    let refused = calls.drop_calls(running.clone(), true).await.expect("valid");
    assert!(refused.changed == 0 && refused.reason.is_some_and(|it| it.contains("--force")));
    assert_eq!(calls.force_drop_calls(running, true).await.expect("valid").changed, 1);
    let dropped = history(calls, of_key("anna"), 3).await.remove(1);
    assert_eq!((dropped.id, dropped.outcome), (pay.id, Dropped));
    let is_canceled = async || calls.method_metrics().iter().any(|it| it.runs.failed == 1);
    // The effect's own timeout would cancel it after a minute.
    let canceling = wait_until("the attempt is canceled", is_canceled);
    tokio::time::timeout(Duration::from_secs(30), canceling).await.expect("is canceled");
    assert_eq!(events(calls, "anna").await, "deposited=1 refunded=1");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_names_a_method_that_is_stuck_on_one_of_them() {
    static IS_RELEASED: AtomicBool = AtomicBool::new(false);
    async fn block() -> Result<()> {
        while !IS_RELEASED.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
    let service =
        || Service::new(NAME, &[], |_| ()).here("Block", |(), _, _: String| Box::pin(block()));
    let members = cluster_with(3, service).await;
    let other = &members[1].node;
    let observing = async {
        wait_until("it is reported", async || {
            other.reports().method_faults().await.faults.len() == 1
        })
        .await;
        assert_eq!(other.reports().method_health(), []);
        wait_until("doctor names it", async || {
            let findings = other.reports().doctor().await.expect("findings");
            findings.iter().any(|it| it.message.contains("1 stuck call of test.Payments/Block"))
        })
        .await;
        IS_RELEASED.store(true, Ordering::SeqCst);
    };
    // The call may time out on a slow machine.
    let _ = tokio::join!(payments::try_call(&members[0].calls, "Block", "x"), observing);
    wait_until("it has returned", async || members[0].node.reports().method_health().is_empty())
        .await;
    shut_down(&members).await;
}
