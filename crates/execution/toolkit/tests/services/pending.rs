//! Listing, retrying and dropping stored calls.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Lead, NodeConfig};
use breccia_shard::Route;
use breccia_shard::commit::later::{LaterCall, LaterId};
use breccia_shard::commit::{Call, Commit};
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{CallFilter, CallKind, CallState, ChangedCalls};
use breccia_types::{RequestError, Slot, Timestamp};
use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tonic::Code;

use crate::effects::payments::{
    Bank, Behavior, NAME, call, events, findings, list, open, partner, reduced_service, service,
    settle, start, stop, wait_for_calls,
};
use crate::support::Member;

fn any() -> CallFilter {
    CallFilter::default()
}

fn of_method(method: &str) -> CallFilter {
    CallFilter { method: Some(method.to_owned()), ..any() }
}

fn of_key(key: &str) -> CallFilter {
    CallFilter { key: Some(key.to_owned()), ..any() }
}

fn failing() -> CallFilter {
    CallFilter { state: Some(CallState::Failing), ..any() }
}

/// The numbers of calls that were changed, were skipped and remain.
fn counts(result: Result<ChangedCalls, RequestError>) -> (u64, u64, u64) {
    let result = result.expect("the request is valid");
    assert_eq!(result.failed_shards, []);
    assert_eq!(result.reason.is_some(), result.remaining > 0, "{result:?}");
    (result.changed, result.skipped, result.remaining)
}

fn invalid_argument<T: std::fmt::Debug>(result: Result<T, RequestError>) -> &'static str {
    match result {
        Err(RequestError::InvalidArgument { argument, .. }) => argument,
        other => panic!("the request was not rejected: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_filtered_ordered_and_bounded_and_a_careless_change_is_rejected() {
    const ACCOUNTS: usize = 750;
    let (Member { node, calls, folder: _folder }, ..) = open().await;
    let accounts: Vec<_> = (0..ACCOUNTS).map(|number| format!("a{number}")).collect();
    join_all(accounts.iter().map(|account| call(&calls, "Plan", account))).await;

    let first = calls.pending_calls(any()).await.expect("lists");
    assert_eq!((first.total, first.calls.len()), (1_500, 100));
    let timers = list(&calls, CallFilter { kind: Some(CallKind::Timer), ..any() }).await;
    assert!(timers.is_sorted_by_key(|timer| timer.due_micros) && timers.len() == ACCOUNTS);
    assert_eq!(first.calls, timers[..100]);

    let own = list(&calls, of_key("a7")).await;
    let shown: Vec<_> =
        own.iter().map(|it| (it.kind, it.key.as_deref(), it.timer.as_deref())).collect();
    let scheduled = (CallKind::Scheduled, Some("a7-partner"), None);
    assert_eq!(shown, [(CallKind::Timer, Some("a7"), Some("monthly")), scheduled]);
    assert_eq!(list(&calls, of_key("a7-partner")).await, own[1..]);
    assert_eq!(list(&calls, of_method("Pay")).await, []);
    assert_eq!(list(&calls, CallFilter { service: Some("x".to_owned()), ..any() }).await, []);
    assert_eq!(list(&calls, CallFilter { dead: true, ..any() }).await, []);

    let of_id = |id: &str| CallFilter { id: Some(id.to_owned()), ..any() };
    for (filter, argument) in [
        (any(), "filter"),
        (of_id(""), "id"),
        (of_id("7f3"), "id"),
        (of_id("anna"), "id"),
        (CallFilter { limit: Some(1), ..of_key("a7") }, "limit"),
    ] {
        assert_eq!(invalid_argument(calls.drop_calls(filter, false).await), argument);
    }
    let too_many = CallFilter { limit: Some(1_001), ..any() };
    assert_eq!(invalid_argument(calls.pending_calls(too_many).await), "limit");
    // Among 1,500 IDs, about 17 pairs share their first four digits.
    let others = list(&calls, CallFilter { kind: Some(CallKind::Scheduled), ..any() }).await;
    let mut prefixes: Vec<_> = timers.iter().chain(&others).map(|it| &it.id[..4]).collect();
    prefixes.sort_unstable();
    let shared = prefixes.windows(2).find(|pair| pair[0] == pair[1]).expect("a collision")[0];
    assert_eq!(invalid_argument(calls.drop_calls(of_id(shared), false).await), "id");

    let abbreviated = of_id(&own[0].id[..12].to_uppercase());
    assert_eq!(counts(calls.retry_calls(abbreviated.clone()).await), (0, 1, 0));
    assert_eq!(counts(calls.drop_calls(abbreviated, false).await), (1, 0, 0));
    assert_eq!(list(&calls, of_key("a7")).await, own[1..]);
    let all = CallFilter { all: true, ..any() };
    assert_eq!(counts(calls.drop_calls(all, false).await), (1_499, 0, 0));
    assert_eq!(node.reports().backlog().timers, 0);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_stay_until_they_are_retried_or_dropped() {
    let (Member { node, calls, folder: _folder }, bank, _) = open().await;
    for account in ["anna", "ben"] {
        bank.set(account, Behavior::Returns(Code::FailedPrecondition));
        bank.set(&partner(account), Behavior::Returns(Code::NotFound));
        call(&calls, "Announce", account).await;
        call(&calls, "Give", account).await;
    }
    let dead = wait_for_calls(&calls, CallFilter { dead: true, ..any() }, 4).await;
    for letter in &dead {
        let is_effect = letter.kind == CallKind::Effect;
        let error = if is_effect { "the bank said no" } else { "the account is closed" };
        assert_eq!((letter.state, letter.error.as_deref()), (CallState::Dead, Some(error)));
    }
    assert_eq!(node.reports().backlog().dead, 4);
    let found = findings(&node).await;
    assert!(matches!(&found[..], [(_, it)] if it.starts_with("has 4 dead letters:")), "{found:?}");

    for account in ["anna", "ben"] {
        bank.set(account, Behavior::Succeeds);
        bank.set(&partner(account), Behavior::Succeeds);
    }
    assert_eq!(counts(calls.retry_calls(of_key("anna")).await), (2, 0, 0));
    assert_eq!(counts(calls.drop_calls(of_key("ben"), true).await), (2, 0, 0));
    settle(&calls).await;
    assert_eq!(events(&calls, "anna").await, "paid=1");
    assert_eq!(events(&calls, "anna-partner").await, "deposited=1");
    assert_eq!((bank.attempts("anna").len(), bank.ids("anna").len()), (2, 1));
    assert_eq!(events(&calls, "ben").await + &events(&calls, "ben-partner").await, "");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_effect_is_not_dropped_while_it_runs_but_a_busy_timer_is() {
    let (Member { node, calls, folder: _folder }, bank, _) = open().await;
    bank.set("anna", Behavior::Hangs);
    call(&calls, "PayOut", "anna").await;
    call(&calls, "Tick", "ben").await;
    wait_until("the effect runs", async || !bank.attempts("anna").is_empty()).await;
    assert_eq!(counts(calls.drop_calls(of_key("anna"), true).await), (0, 0, 1));
    assert_ne!(events(&calls, "ben").await, "");
    assert_eq!(counts(calls.drop_calls(of_key("ben"), false).await), (1, 0, 0));
    bank.set("anna", Behavior::Succeeds);
    settle(&calls).await;
    assert_eq!(events(&calls, "anna").await, "paid=1");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_that_tick_without_a_pause_are_dropped_by_one_request() {
    const TIMERS: u64 = 300;
    let (Member { node, calls, folder: _folder }, ..) = open().await;
    let accounts: Vec<_> = (0..TIMERS).map(|number| format!("a{number}")).collect();
    join_all(accounts.iter().map(|account| call(&calls, "Tick", account))).await;
    let all = CallFilter { all: true, ..any() };
    assert_eq!(counts(calls.drop_calls(all, false).await), (TIMERS, 0, 0));
    assert_eq!(list(&calls, any()).await, []);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_is_refused_while_it_is_retried_either_runs_or_is_compensated() {
    let (Member { node, calls, folder: _folder }, bank, _) = open().await;
    let accounts: Vec<_> = (0..60).map(|number| format!("a{number}")).collect();
    let set_all = |behavior| {
        for account in &accounts {
            bank.set(account, behavior);
            bank.set(&partner(account), behavior);
        }
    };
    set_all(Behavior::Returns(Code::Unavailable));
    for method in ["PayOut", "Transfer"] {
        join_all(accounts.iter().map(|account| call(&calls, method, account))).await;
    }
    wait_for_calls(&calls, failing(), 2 * accounts.len()).await;
    set_all(Behavior::Succeeds);
    let races = accounts.iter().zip(0..).map(async |(account, number)| {
        let refuse = async |method| {
            tokio::time::sleep(Duration::from_millis(number % 15 * 4)).await;
            let filter = CallFilter { method: Some(method), ..of_key(account) };
            counts(calls.drop_calls(filter, true).await).0
        };
        let retry = calls.retry_calls(of_key(account));
        let (_, payments, deposits) =
            tokio::join!(retry, refuse("Pay".to_owned()), refuse("Deposit".to_owned()));
        (payments, deposits)
    });
    let dropped = join_all(races).await;
    settle(&calls).await;
    for (account, (payments, deposits)) in accounts.iter().zip(dropped) {
        let paid = (payments == 0).then(|| "paid=1".to_owned());
        let refunded =
            (payments + deposits > 0).then(|| format!("refunded={}", payments + deposits));
        let expected = paid.into_iter().chain(refunded).collect::<Vec<_>>().join(" ");
        assert_eq!(events(&calls, account).await, expected);
        let expected = if deposits == 0 { "deposited=1" } else { "" };
        assert_eq!(events(&calls, &partner(account)).await, expected);
    }
    node.shutdown().await;
}

/// Stores overdue calls as a release without feature level 8 does. The request names their method.
struct OldRelease(Lead);

impl Route for OldRelease {
    const NAME: &'static str = "old-release";

    async fn answer(&self, method: Bytes) -> Result<Bytes, RequestError> {
        let later = (0..70).map(|number| LaterCall {
            id: LaterId::new(Timestamp::from_micros(0), [number; 8]),
            service: NAME.to_owned(),
            method: String::from_utf8_lossy(&method).into_owned(),
            request: format!("old-{number}").encode_to_vec().into(),
        });
        let calls = vec![Call { later: later.collect(), ..Call::default() }];
        let outcome = self.0.propose(Commit::new(Vec::new(), calls).command()).await;
        Ok(outcome.expect("proposes").expect("applies"))
    }
}

fn with_old_release(config: &mut NodeConfig) {
    config.routes = std::mem::take(&mut config.routes).with(OldRelease);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_to_removed_methods_can_be_listed_and_dropped() {
    let (bank, folder) = (Arc::<Bank>::default(), tempfile::tempdir().expect("a folder"));
    let (member, services) = start(service(&bank), folder, |_| {}).await;
    services.open(&member.node).await.expect("opens the services");
    let accounts = ["anna", "ben", "cleo", "dana", "emil", "finn"];
    for account in accounts {
        bank.set(account, Behavior::Hangs);
        bank.set(&partner(account), Behavior::Returns(Code::Unavailable));
        for method in ["PayOut", "Transfer", "Transfer", "Plan"] {
            call(&member.calls, method, account).await;
        }
    }
    let (member, services) =
        start(reduced_service(&bank), stop(member).await, with_old_release).await;
    let Member { node, calls, .. } = &member;
    node.route::<OldRelease>(Slot::from_crc(0), "Deposit").await.expect("schedules");
    let rejected = services.open(node).await.expect_err("methods are missing").to_string();
    assert!(rejected.contains("--method Deposit"), "{rejected}");

    let deposits = list(calls, of_method("Deposit")).await;
    assert_eq!(deposits.len(), 70 + 4 * accounts.len());
    assert_eq!(deposits.iter().filter(|call| call.key.is_none()).count(), 70);
    assert_eq!(counts(calls.drop_calls(of_method("Deposit"), true).await), (94, 0, 0));
    assert_eq!(counts(calls.drop_calls(of_method("Pay"), false).await), (6, 0, 0));
    services.open(node).await.expect("opens the services");
    settle(calls).await;
    for account in accounts {
        assert_eq!(events(calls, account).await, "refunded=2");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_calls_of_an_older_release_show_their_errors_and_can_be_retried() {
    let (bank, folder) = (Arc::<Bank>::default(), tempfile::tempdir().expect("a folder"));
    let (member, services) = start(service(&bank), folder, with_old_release).await;
    let Member { node, calls, .. } = &member;
    bank.set("old-3", Behavior::Panics);
    node.route::<OldRelease>(Slot::from_crc(0), "Deposit").await.expect("schedules");
    services.open(node).await.expect("opens the services");
    wait_for_calls(calls, any(), 1).await;
    let listed = wait_for_calls(calls, failing(), 1).await.remove(0);
    assert_eq!((listed.kind, listed.key.as_deref()), (CallKind::Scheduled, Some("old-3")));
    assert!(listed.error.is_some_and(|error| error.contains("the account is corrupt")));
    let found = findings(node).await;
    let overdue = "a scheduled call of test.Payments/Deposit is";
    assert!(matches!(&found[..], [(_, it)] if it.starts_with(overdue)), "{found:?}");

    // Without the retries, the delays before the tenth attempt would add up to over eight minutes.
    wait_until("the call has failed ten times", async || {
        assert_eq!(counts(calls.retry_calls(failing()).await), (1, 0, 0));
        list(calls, failing()).await[0].failures >= 10
    })
    .await;
    bank.set("old-3", Behavior::Succeeds);
    wait_until("the call has run", async || {
        calls.retry_calls(failing()).await.expect("retries");
        events(calls, "old-3").await == "deposited=1"
    })
    .await;
    settle(calls).await;
    node.shutdown().await;
}
