//! Effects.

pub(crate) mod payments;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_node::Severity;
use breccia_node::backup::BackupConfig;
use breccia_node::restore::{BackupSource, Location, Repository, RestoreOptions, restore};
use breccia_shard::commit::pending::{PARKED_AFTER, RETRY_DELAY_MAX};
use breccia_testkit::cluster::SHARDS;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::limits::EFFECTS_AT_ONCE;
use breccia_toolkit::{CallError, CallFilter, CallKind, CallState};
use futures::future::join_all;
use tonic::Code;

use crate::support::{Member, cluster_with, shut_down};
use payments::{
    Bank, Behavior, call, events, findings, list, open, service, settle, start, stop, try_call,
    wait_for_calls,
};

fn in_state(state: CallState) -> CallFilter {
    CallFilter { state: Some(state), ..CallFilter::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_failed_precondition_rejects_an_effect_and_every_attempt_has_the_same_id() {
    let (Member { node, calls, folder: _folder }, bank, clock) = open().await;
    let failures = [
        ("unavailable", Behavior::Returns(Code::Unavailable), "the bank said no"),
        ("invalid", Behavior::Returns(Code::InvalidArgument), "the bank said no"),
        ("unknown", Behavior::Returns(Code::Unknown), "the bank said no"),
        ("panic", Behavior::Panics, "the bank is on fire"),
        ("nowhere", Behavior::SendsNowhere, "test.Payments/Nowhere: there is no such method"),
    ];
    for (account, behavior, _) in failures {
        bank.set(account, behavior);
        call(&calls, "PayOut", account).await;
    }
    bank.set("declined", Behavior::Returns(Code::FailedPrecondition));
    let declined = try_call(&calls, "PayOutAndWait", "declined").await;
    assert!(
        matches!(&declined, Err(CallError::Refused(why)) if why.code() == Code::FailedPrecondition),
        "{declined:?}"
    );
    assert_eq!(events(&calls, "declined").await, "refunded=1");

    let failing = wait_for_calls(&calls, in_state(CallState::Failing), failures.len()).await;
    for (account, _, error) in failures {
        let listed = failing.iter().find(|it| it.key.as_deref() == Some(account)).expect(account);
        assert!(listed.error.as_ref().is_some_and(|it| it.contains(error)), "{listed:?}");
        assert_eq!(bank.ids(account), [listed.id.clone()].into());
        assert_eq!(events(&calls, account).await, "");
        bank.set(account, Behavior::Succeeds);
    }
    clock.advance(RETRY_DELAY_MAX);
    settle(&calls).await;
    for (account, ..) in failures {
        assert_eq!(events(&calls, account).await, "paid=1");
        assert!(bank.attempts(account).len() >= 2);
        assert_eq!(bank.ids(account).len(), 1);
    }
    assert_ne!(bank.ids("panic"), bank.ids("unknown"));
    assert_eq!(bank.attempts("declined").len(), 1);
    // An attempt is counted after its result is committed.
    wait_until("the attempts are counted", async || calls.effect_metrics().succeeded >= 5).await;
    let metrics = calls.effect_metrics();
    assert_eq!((metrics.succeeded, metrics.rejected), (5, 1));
    assert!(metrics.failed >= 5);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_limits_the_attempts_of_each_method_and_a_slow_one_delays_no_other() {
    let (Member { node, calls, folder: _folder }, bank, _) = open().await;
    let accounts: Vec<_> = (0..5 * EFFECTS_AT_ONCE).map(|number| format!("a{number}")).collect();
    accounts.iter().for_each(|account| bank.set(account, Behavior::Hangs));
    join_all(accounts.iter().map(|account| call(&calls, "PayOut", account))).await;
    let attempts = || bank.attempts_total.load(Ordering::SeqCst);
    wait_until("the limit is reached", async || attempts() >= EFFECTS_AT_ONCE).await;

    // Neither another effect nor a write to a key with a running effect has to wait.
    call(&calls, "Announce", "other").await;
    wait_until("the other effect ends", async || events(&calls, "other").await == "paid=1").await;
    let running = accounts.iter().find(|it| !bank.attempts(it).is_empty()).expect("one runs");
    call(&calls, "Refund", running).await;
    assert_eq!(attempts(), EFFECTS_AT_ONCE + 1);

    accounts.iter().for_each(|account| bank.set(account, Behavior::Succeeds));
    settle(&calls).await;
    assert!(accounts.iter().all(|account| bank.attempts(account).len() == 1));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_effect_whose_leader_stops_runs_again_with_its_id_and_its_result_counts_once() {
    let bank = Arc::<Bank>::default();
    let mut members = cluster_with(3, || service(&bank)).await;
    let calls = members[1].calls.clone();
    let accounts: Vec<_> = (0..24).map(|number| format!("a{number}")).collect();
    accounts.iter().for_each(|account| bank.set(account, Behavior::Hangs));
    join_all(accounts.iter().map(|account| call(&calls, "PayOut", account))).await;
    let all_have = |count| accounts.iter().all(|account| bank.attempts(account).len() >= count);
    wait_until("all effects run", async || all_have(1)).await;
    wait_until("all effects have run on a second leader", async || {
        for member in &members {
            if !all_have(2) {
                member.node.cluster().hand_over().await;
            }
        }
        all_have(2)
    })
    .await;

    // The first node stops without notice while the effects end.
    accounts.iter().for_each(|account| bank.set(account, Behavior::Succeeds));
    drop(members.remove(0));
    settle(&calls).await;
    for account in &accounts {
        assert_eq!(events(&calls, account).await, "paid=1");
        assert_eq!(bank.ids(account).len(), 1);
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_effect_that_fails_for_a_day_is_parked_until_it_is_retried() {
    let (Member { node, calls, folder: _folder }, bank, clock) = open().await;
    bank.set("anna", Behavior::Returns(Code::Unavailable));
    call(&calls, "PayOut", "anna").await;
    wait_for_calls(&calls, in_state(CallState::Failing), 1).await;
    let failing = "has 1 failing call, which will be retried".to_owned();
    assert_eq!(findings(&node).await, [(Severity::Warning, failing)]);

    clock.advance(PARKED_AFTER + Duration::from_secs(1));
    let dead = CallFilter { dead: true, ..CallFilter::default() };
    let parked = wait_for_calls(&calls, dead.clone(), 1).await.remove(0);
    assert_eq!((parked.kind, parked.state), (CallKind::Effect, CallState::Parked));
    assert_eq!(parked.request, Some(serde_json::json!({ "account": "anna" })));
    assert_eq!((node.reports().backlog().parked, node.reports().backlog().failing), (1, 0));
    let found = findings(&node).await;
    assert!(matches!(&found[..], [(_, it)] if it.starts_with("has 1 parked call:")), "{found:?}");

    // A later effect of the same key shows that the leader has looked at the parked one again.
    bank.set("anna", Behavior::Succeeds);
    clock.advance(2 * RETRY_DELAY_MAX);
    call(&calls, "PayOutAndWait", "anna").await;
    assert_eq!(list(&calls, dead.clone()).await, std::slice::from_ref(&parked));

    assert_eq!(calls.retry_calls(dead).await.expect("retries").changed, 1);
    settle(&calls).await;
    assert_eq!(events(&calls, "anna").await, "paid=2");
    assert_eq!(bank.attempts("anna").last(), Some(&parked.id));
    assert_eq!(findings(&node).await, []);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_pays_nobody_until_its_effects_are_resumed() {
    let (original, bank, _) = open().await;
    bank.set("anna", Behavior::Hangs);
    call(&original.calls, "PayOut", "anna").await;
    wait_until("the effect runs", async || !bank.attempts("anna").is_empty()).await;
    let store = tempfile::tempdir().expect("a folder");
    original
        .node
        .backups()
        .enable_backups(BackupConfig::new(Location::directory(store.path()), None));
    let number = original.node.backups().start_backup().await.expect("starts");
    let status = async || original.node.backups().backup_status().await.expect("a status");
    wait_until("the backup ends", async || status().await.outcome(number).is_some()).await;
    assert_eq!(original.calls.resume_effects().await.expect("changes nothing").shards, 0);
    stop(original).await;

    let data = tempfile::tempdir().expect("a folder");
    let source = BackupSource::new(Repository::new(Location::directory(store.path()), None), None);
    restore(source, RestoreOptions::new(data.path())).await.expect("restores");
    let second_bank = Arc::<Bank>::default();
    let reopen = async |data| {
        let (member, services) = start(service(&second_bank), data, |_| {}).await;
        services.open(&member.node).await.expect("opens the services");
        member
    };
    // New effects are held too, also after a restart, while sends run.
    let restored = reopen(data).await;
    call(&restored.calls, "PayOut", "ben").await;
    let restored = reopen(stop(restored).await).await;
    let Member { node, calls, .. } = &restored;
    for account in ["anna", "ben"] {
        call(calls, "Give", account).await;
    }
    let held = wait_for_calls(calls, CallFilter::default(), 2).await;
    assert!(held.iter().all(|call| call.state == CallState::Held), "{held:?}");
    calls.retry_calls(in_state(CallState::Held)).await.expect("retries");
    let message = "was restored from a backup and holds the effects of its services: 2 waiting";
    assert_eq!(findings(node).await, [(Severity::Warning, message.to_owned())]);
    assert_eq!(node.reports().backlog().held_effects, 2);
    assert_eq!(second_bank.attempts_total.load(Ordering::SeqCst), 0);

    let resumed = calls.resume_effects().await.expect("resumes");
    assert_eq!((resumed.shards, resumed.effects), (u64::from(SHARDS), 2));
    settle(calls).await;
    assert_eq!(second_bank.ids("anna"), bank.ids("anna"));
    assert_eq!(events(calls, "ben").await, "paid=1");
    assert_eq!(findings(node).await, []);
    node.shutdown().await;
}
