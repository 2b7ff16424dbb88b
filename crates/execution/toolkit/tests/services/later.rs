//! Scheduled calls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_node::{Lead, Node};
use breccia_shard::Route;
use breccia_shard::commit::later::{LaterCall, LaterId};
use breccia_shard::commit::{Call, Commit};
use breccia_testkit::cluster::config;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{AnyService, CallFilter, Services};
use breccia_types::{RequestError, RequestId, Slot, Timestamp};
use bytes::Bytes;
use prost::Message;

use crate::support::{Member, NAME, ask, cluster, open, service, shut_down};

/// Stores scheduled calls in the way that a release without feature level 8 does.
struct OldRelease(Lead);

impl Route for OldRelease {
    const NAME: &'static str = "old-release";

    async fn answer(&self, _: Bytes) -> Result<Bytes, RequestError> {
        let later = (0..20).map(|number| LaterCall {
            id: LaterId::new(Timestamp::from_micros(0), [number; 8]),
            service: NAME.to_owned(),
            method: "Add".to_owned(),
            request: format!("old-{number}").encode_to_vec().into(),
        });
        let calls = vec![Call { later: later.collect(), ..Call::default() }];
        let outcome = self.0.propose(Commit::new(Vec::new(), calls).command()).await;
        Ok(outcome.expect("proposes").expect("applies"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_an_older_release_has_scheduled_still_run_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut config = config(folder.path(), &[]);
    config.routes = config.routes.with(OldRelease);
    let services = Services::new([Arc::new(service()) as Arc<dyn AnyService>]);
    services.extend(&mut config);
    let node = Node::open(config).await.expect("opens");
    node.route::<OldRelease>(Slot::from_crc(0), "").await.expect("schedules");
    services.open(&node).await.expect("opens the services");
    let member = Member { calls: services.calls(node.clone()), node, folder };
    wait_until("the calls have run", async || {
        member.calls.pending_calls(CallFilter::default()).await.expect("lists").calls.is_empty()
    })
    .await;
    for name in (0..20).map(|number| format!("old-{number}")) {
        assert_eq!(ask::<u64>(&member.calls, "Get", &name, None).await.expect("reads"), 1);
    }
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_for_later_that_nobody_can_make_fails_the_one_that_wants_it() {
    let member = open(&[]).await;
    for (method, expected) in [
        ("Get", "cannot schedule a call to test.Counters/Get: only write methods"),
        ("Vanish", "cannot schedule a call to test.Counters/Vanish: there is no such method"),
    ] {
        let failed = ask::<u64>(&member.calls, "RefuseLater", method, None).await;
        let failed = failed.expect_err("it cannot be made").to_string();
        assert!(failed.contains(expected), "{failed}");
        assert_eq!(ask::<u64>(&member.calls, "Get", method, None).await.expect("reads"), 0);
    }
    // One that its function refuses is made once, too.
    assert_eq!(ask::<u64>(&member.calls, "RefuseLater", "a", None).await.expect("adds"), 1);
    wait_until("it is made", async || {
        ask::<u64>(&member.calls, "Taken", "a", None).await.expect("reads") > 0
    })
    .await;
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_for_later_are_made_once_while_leaders_change_and_one_dies() {
    const NAMES: u64 = 10;
    const ROUNDS: u64 = 30;
    let mut members = cluster(3).await;
    let calls = members[1].calls.clone();
    let asking = tokio::spawn(async move {
        for round in 0..ROUNDS {
            for name in 0..NAMES {
                let id = RequestId::named(format!("{round}-{name}").as_bytes());
                let begun = Instant::now();
                while let Err(error) =
                    ask::<u64>(&calls, "AddLater", &format!("later-{name}"), Some(id)).await
                {
                    assert!(begun.elapsed() < Duration::from_secs(60), "{error}");
                }
            }
        }
    });
    for member in members.iter().cycle().take(6) {
        tokio::time::sleep(Duration::from_millis(300)).await;
        member.node.cluster().hand_over().await;
    }
    // Without a word to the others.
    drop(members.remove(0));
    asking.await.expect("asks");
    let calls = &members[0].calls;
    let begun = Instant::now();
    let mut counts = Vec::new();
    while counts.iter().sum::<u64>() < 2 * NAMES * ROUNDS {
        assert!(begun.elapsed() < Duration::from_secs(60), "some were not made: {counts:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        counts.clear();
        for name in 0..NAMES {
            for name in [format!("later-{name}"), format!("later-{name}-elsewhere")] {
                counts.push(ask::<u64>(calls, "Get", &name, None).await.expect("reads"));
            }
        }
    }
    // One that is made twice comes within the time after which it is tried again.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for name in 0..NAMES {
        for name in [format!("later-{name}"), format!("later-{name}-elsewhere")] {
            assert_eq!(
                ask::<u64>(calls, "Get", &name, None).await.expect("reads"),
                ROUNDS,
                "{name}"
            );
        }
    }
    shut_down(&members).await;
}
