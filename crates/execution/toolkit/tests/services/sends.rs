//! Sends and timers.

mod mail;

use std::time::{Duration, Instant};

use breccia_testkit::cluster::{split_all, trimmed};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_toolkit::{CallError, CallFilter, CallState, Caller, Calls, PendingCall};
use breccia_types::RequestId;
use futures::future::join_all;
use tonic::Code;

use crate::support::{Member, cluster_with, shut_down};
use mail::{Faults, call, letter, neighbors, open, post, received, service};

async fn pending(calls: &Calls) -> Vec<PendingCall> {
    let found = calls.pending_calls(CallFilter::default()).await.expect("lists");
    assert!(found.failed_shards.is_empty(), "{found:?}");
    found.calls
}

async fn drained(calls: &Calls) {
    wait_until("no call is pending", async || {
        let found = calls.pending_calls(CallFilter::default()).await.expect("lists");
        found.calls.is_empty() && found.failed_shards.is_empty()
    })
    .await;
}

async fn arrive(calls: &Calls, key: &str, texts: &[&str]) {
    wait_until("the letters arrive", async || received(calls, key).await.len() >= texts.len())
        .await;
    assert_eq!(received(calls, key).await, texts, "at {key}");
}

async fn retry_all(calls: &Calls) {
    calls.retry_calls(CallFilter { all: true, ..CallFilter::default() }).await.expect("retries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_and_scheduled_calls_arrive_once_and_in_order_while_leaders_change_and_one_dies() {
    let faults = Faults::default();
    let mut members = cluster_with(3, || service(&faults, "Receive")).await;
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut senders = Vec::new();
    for (from, how) in [("anna", "send"), ("bert", "send"), ("cleo", "schedule")] {
        for to in neighbors(&members[0], from) {
            let (calls, stopped) = (members[1].calls.clone(), stopped.clone());
            senders.push(tokio::spawn(async move {
                let mut sent: Vec<String> = Vec::new();
                while !*stopped.borrow() {
                    let mut letter = letter(from, &to, how, &[]);
                    letter.texts.extend((sent.len()..).take(5).map(|number| number.to_string()));
                    let id = Some(RequestId::named(format!("{to} {}", sent.len()).as_bytes()));
                    let (caller, begun) = (Caller { id, ..Caller::default() }, Instant::now());
                    while let Err(error) = call(&calls, "Post", &letter, caller).await {
                        assert!(begun.elapsed() < PATIENCE, "{error}");
                    }
                    sent.extend(letter.texts);
                    tokio::time::sleep(Duration::from_millis(30)).await;
                }
                (to, sent)
            }));
        }
    }
    for member in members.iter().cycle().take(5) {
        tokio::time::sleep(Duration::from_millis(200)).await;
        member.node.cluster().hand_over().await;
    }
    drop(members.remove(0));
    stop.send_replace(true);
    let senders = join_all(senders).await;
    drained(&members[0].calls).await;
    for (to, sent) in senders.into_iter().map(|sender| sender.expect("posts")) {
        assert!(!sent.is_empty());
        assert_eq!(received(&members[0].calls, &to).await, sent, "at {to}");
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_timers_and_waiting_calls_take_effect_once_while_shards_are_split() {
    let faults = Faults::default();
    let members = cluster_with(3, || service(&faults, "Receive")).await;
    let (node, calls) = (&members[0].node, &members[1].calls);
    // These are still pending at every split.
    faults.add("unavailable");
    let held = (0..16).map(|key| format!("held {key}"));
    for key in held.clone() {
        post(calls, letter(&key, &format!("to {key}"), "send", &["unavailable"])).await;
    }
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let sending = (0..12).map(async |sender| {
        let (from, to, mut sent) = (format!("from {sender}"), format!("to {sender}"), Vec::new());
        let (method, how) =
            [("Post", "send"), ("Post", "schedule"), ("PostAndWait", "send")][sender % 3];
        while !*stopped.borrow() {
            sent.push(sent.len().to_string());
            let letter = letter(&from, &to, how, &[&sent[sent.len() - 1]]);
            call(calls, method, &letter, Caller::default()).await.expect("posts");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        (to, sent)
    });
    let splitting = async {
        split_all(node).await;
        trimmed(node).await;
        stop.send_replace(true);
    };
    let (senders, ()) = tokio::join!(join_all(sending), splitting);
    wait_until("only the held sends are left", async || pending(calls).await.len() == 16).await;
    faults.remove("unavailable");
    retry_all(calls).await;
    drained(calls).await;
    for (to, sent) in senders {
        assert_eq!(received(calls, &to).await, sent, "at {to}");
    }
    for key in held {
        assert_eq!(received(calls, &format!("to {key}")).await, ["unavailable"]);
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_send_is_compensated_or_becomes_a_dead_letter_and_delays_nothing() {
    let member = open(&Faults::default()).await;
    let (calls, mut returned) = (&member.calls, Vec::new());
    for to in neighbors(&member, "anna") {
        for how in ["insured", "send"] {
            let letter = letter("anna", &to, how, &["spam", how]);
            match call(calls, "PostAndWait", &letter, Caller::default()).await {
                Err(CallError::Refused(status)) => {
                    assert_eq!(
                        (status.code(), status.message()),
                        (Code::PermissionDenied, "no spam")
                    );
                }
                other => panic!("{other:?}"),
            }
            returned.extend((how == "insured").then_some("returned spam"));
            assert_eq!(received(calls, "anna").await, returned);
        }
        let only = letter("anna", &to, "insured", &["spam"]);
        let waited = call(calls, "PostAndWait", &only, Caller::default()).await;
        assert_eq!(waited.expect_err("its compensation succeeds").to_string(), "no spam");
        returned.push("returned spam");
        assert_eq!(received(calls, "anna").await, returned);
        assert_eq!(received(calls, &to).await, ["insured", "send"]);
    }
    let dead: Vec<_> = pending(calls).await.into_iter().map(|it| (it.state, it.error)).collect();
    assert_eq!(dead, vec![(CallState::Dead, Some("no spam".to_owned())); 2]);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_call_is_answered_without_polling() {
    let member = open(&Faults::default()).await;
    let begun = Instant::now();
    for to in neighbors(&member, "anna") {
        for count in 1..=20 {
            let letter = letter("anna", &to, "send", &["hello"]);
            call(&member.calls, "PostAndWait", &letter, Caller::default()).await.expect("posts");
            assert_eq!(received(&member.calls, &to).await.len(), count);
        }
    }
    // The periodic checks would take a second for each call.
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_send_delays_only_its_pair_and_its_caller_can_ask_again() {
    let faults = Faults::default();
    let member = open(&faults).await;
    let calls = &member.calls;
    for (to, fault) in neighbors(&member, "anna").into_iter().zip(["panic", "unavailable"]) {
        faults.add(fault);
        let held = letter("anna", &to, "insured", &["first", fault, "last"]);
        let caller = Caller { id: Some(RequestId::named(to.as_bytes())), ..Caller::default() };
        // The first caller stays until the call has run, because a lane drops an abandoned call.
        tokio::select! {
            reply = call(calls, "PostAndWait", &held, caller) => panic!("{reply:?}"),
            () = wait_until("the send is retried", async || faults.attempts(fault) >= 2) => {}
        }
        let impatient = Caller { within: Some(Duration::from_millis(300)), ..caller };
        let error = call(calls, "PostAndWait", &held, impatient).await.expect_err("it waits");
        assert!(matches!(error, CallError::Node(_)), "{error}");
        post(calls, letter("bert", &to, "send", &["other"])).await;
        arrive(calls, &to, &["first", "other"]).await;
        faults.remove(fault);
        retry_all(calls).await;
        for _ in 0..2 {
            assert!(call(calls, "PostAndWait", &held, caller).await.expect("the sends have ended"));
            assert_eq!(received(calls, &to).await, ["first", "other", fault, "last"]);
        }
    }
    assert_eq!((pending(calls).await, received(calls, "anna").await), (vec![], vec![]));
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_failing_send_releases_its_pair_and_answers_its_caller() {
    let faults = Faults::default();
    let member = open(&faults).await;
    let calls = &member.calls;
    faults.add("stuck");
    for to in neighbors(&member, "anna") {
        let held = letter("anna", &to, "insured", &["stuck", "next"]);
        let dropping = async {
            let filter = CallFilter { state: Some(CallState::Failing), ..CallFilter::default() };
            wait_until("the send is dropped", async || {
                calls.drop_calls(filter.clone(), true).await.expect("drops").changed == 1
            })
            .await;
        };
        let (waited, ()) =
            tokio::join!(call(calls, "PostAndWait", &held, Caller::default()), dropping);
        let error = waited.expect_err("a send was dropped").to_string();
        assert_eq!(error, "the call to test.Mail/Receive was dropped by an operator");
        assert_eq!(received(calls, &to).await, ["next"]);
    }
    assert_eq!(received(calls, "anna").await, ["returned stuck"; 2]);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_call_is_retried_unless_rejected_and_delays_nothing_while_it_fails() {
    let faults = Faults::default();
    let member = open(&faults).await;
    let (calls, keys) = (&member.calls, neighbors(&member, "anna"));
    faults.add("panic");
    faults.add("unavailable");
    for to in &keys {
        post(calls, letter("anna", to, "schedule", &["a", "panic", "unavailable", "spam", "b"]))
            .await;
        arrive(calls, to, &["a", "b"]).await;
    }
    faults.remove("panic");
    faults.remove("unavailable");
    retry_all(calls).await;
    drained(calls).await;
    for to in &keys {
        let mut texts = received(calls, to).await;
        texts.sort_unstable();
        assert_eq!(texts, ["a", "b", "panic", "unavailable"]);
    }
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timer_fires_or_is_canceled_but_never_both() {
    let member = open(&Faults::default()).await;
    let calls = &member.calls;
    let race = async |number: u64| {
        let from = format!("key{number}");
        let to = if number.is_multiple_of(2) { from.clone() } else { format!("other{number}") };
        let mut fired = Vec::new();
        for round in 0..8 {
            let (text, how) = (round.to_string(), if round == 0 { "tomorrow" } else { "soon" });
            post(calls, letter(&from, &to, how, &[&text])).await;
            tokio::time::sleep(Duration::from_millis(round * round / 2)).await;
            let was_canceled = post(calls, letter(&from, &to, "cancel", &[""])).await;
            assert!(was_canceled || round > 0);
            fired.extend((!was_canceled).then_some(text));
        }
        (to, fired)
    };
    let races = join_all((0..16).map(race)).await;
    drained(calls).await;
    for (to, fired) in races {
        assert_eq!(received(calls, &to).await, fired, "at {to}");
    }
    post(calls, letter("anna", "anna", "now", &["cancel itself"])).await;
    arrive(calls, "anna", &["cancel itself"]).await;
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_timer_that_is_replaced_never_runs_and_its_successor_does() {
    let faults = Faults::default();
    let member = open(&faults).await;
    let calls = &member.calls;
    faults.add("old");
    post(calls, letter("anna", "anna", "now", &["old"])).await;
    post(calls, letter("bert", "bert", "tomorrow", &["the same name at another key"])).await;
    wait_until("the timer fails", async || faults.attempts("old") >= 1).await;
    post(calls, letter("anna", "anna", "soon", &["replaced at once", "new"])).await;
    faults.remove("old");
    assert!(post(calls, letter("bert", "", "cancel", &[""])).await);
    drained(calls).await;
    assert_eq!(received(calls, "anna").await, ["new"]);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recurring_timer_ticks_until_it_is_canceled() {
    let member = open(&Faults::default()).await;
    let (calls, [_, far]) = (&member.calls, neighbors(&member, "anna"));
    for to in ["anna", &far] {
        let begun = Instant::now();
        post(calls, letter("anna", to, "every", &["tick"])).await;
        wait_until("the timer ticks", async || received(calls, to).await.len() >= 5).await;
        assert!(post(calls, letter("anna", "", "cancel", &[""])).await);
        let periods = begun.elapsed().as_millis() / 20;
        drained(calls).await;
        assert!(received(calls, to).await.len() as u128 <= periods);
    }
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_is_rejected_or_sends_something_invalid_sends_nothing() {
    let member = open(&Faults::default()).await;
    let large = "x".repeat(600_000);
    for (to, how, texts, expected) in [
        ("b", "regret", vec!["a"], "changed its mind"),
        (
            "b",
            "Vanish",
            vec!["a"],
            "cannot send a call to test.Mail/Vanish: there is no such method",
        ),
        ("b", "Read", vec!["a"], "only write methods and effects can be sent"),
        ("", "send", vec!["a"], "to must not be empty"),
        ("b", "too often", vec!["a"], "a timer has the period 1ms; it must be at least 10ms"),
        ("b", "send", vec!["a"; 1_001], "1001 sends and timers in one call; at most 1000"),
        ("b", "insured", vec![&large], "bytes of requests in one send; at most 1048576"),
    ] {
        let letter = letter("a", to, how, &texts);
        let failed = call(&member.calls, "Post", &letter, Caller::default()).await;
        let failed = failed.expect_err(expected);
        assert!(failed.to_string().contains(expected), "{failed}");
        let is_rejected = to.is_empty() || how == "regret";
        assert_eq!(matches!(failed, CallError::Refused(_)), is_rejected, "{failed:?}");
    }
    assert_eq!(
        (pending(&member.calls).await, received(&member.calls, "b").await),
        (vec![], vec![])
    );
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_and_timers_survive_a_restart_and_reach_a_renamed_method() {
    let faults = Faults::default();
    let member = open(&faults).await;
    let [near, far] = neighbors(&member, "anna");
    faults.add("held");
    for (to, how) in [(near.as_str(), "send"), (&far, "send"), ("anna", "now")] {
        post(&member.calls, letter("anna", to, how, &["held"])).await;
    }
    member.node.shutdown().await;
    let Member { node, calls, folder } = member;
    drop((node, calls));
    let renamed = service(&Faults::default(), "Accept").formerly("Accept", "Receive");
    let member = Member::open(renamed, folder, &[]).await;
    for to in [&near, &far, "anna"] {
        arrive(&member.calls, to, &["held"]).await;
    }
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_function_fails_its_send_on_one_thread_and_the_first_call_of_a_lane() {
    let faults = Faults::default();
    let member = open(&faults).await;
    let (calls, [_, far]) = (&member.calls, neighbors(&member, "anna"));
    faults.add("slow");
    post(calls, letter("anna", &far, "send", &["slow"])).await;
    let stalled = call(calls, "Stall", &letter("", "bert", "", &[]), Caller::default()).await;
    let error = stalled.expect_err("it is slow").to_string();
    assert_eq!(error, "test.Mail/Stall failed: the function ran for more than 10s");
    wait_until("the retry finds the function still running", async || {
        let error = pending(calls).await.remove(0).error;
        error.is_some_and(|error| error.starts_with("an earlier attempt is still running"))
    })
    .await;
    assert_eq!(faults.attempts("slow"), 1);
    faults.remove("slow");
    drained(calls).await;
    assert_eq!(received(calls, &far).await, ["slow"]);
    member.node.shutdown().await;
}
