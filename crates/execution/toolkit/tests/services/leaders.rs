//! Calls while leaders change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use breccia_testkit::waiting::wait_until;
use breccia_toolkit::CallError;
use breccia_types::RequestError;

use crate::support::{Total, ask, cluster, shut_down};

/// What became of some calls.
#[derive(Default)]
struct Tally {
    done: AtomicU64,
    refused: AtomicU64,
    unknown: AtomicU64,
}

impl Tally {
    fn note<T>(&self, outcome: &Result<T, CallError>) {
        let count = match outcome {
            Ok(_) => &self.done,
            Err(CallError::Refused(_)) => &self.refused,
            Err(CallError::Node(
                RequestError::OutcomeUnknown { .. } | RequestError::DeadlineExceeded,
            )) => &self.unknown,
            Err(error) => panic!("{error}"),
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Refuses a number that the calls cannot have come to.
    fn check(&self, what: &str, found: u64) {
        let [done, refused, unknown] =
            [&self.done, &self.refused, &self.unknown].map(|count| count.load(Ordering::Relaxed));
        println!("{what}: {found}, of {done} done, {refused} refused, {unknown} unknown");
        assert!(done > 100, "{what}: {done}");
        assert!((done..=done + unknown).contains(&found), "{what}: {done} + {unknown}: {found}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_or_counted_twice_while_leaders_change_and_one_dies() {
    const NAMES: usize = 4;
    let mut members = cluster(3).await;
    let stop = Arc::new(AtomicBool::new(false));
    let (added, taken) = (Arc::new(Tally::default()), Arc::new(Tally::default()));
    let callers: Vec<_> = (0..4 * NAMES)
        .map(|at| {
            let calls: Vec<_> = members.iter().skip(1).map(|member| member.calls.clone()).collect();
            let stop = Arc::clone(&stop);
            // Takers are ahead of those who add: many are refused, and a refusal must last.
            let (method, tally) = match at / NAMES {
                0 => ("Add", Arc::clone(&added)),
                1 => ("TakeSlowly", Arc::clone(&taken)),
                _ => ("Take", Arc::clone(&taken)),
            };
            tokio::spawn(async move {
                let name = format!("counter-{}", at % NAMES);
                for round in 0_usize.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let asked = ask::<u64>(&calls[round % calls.len()], method, &name, None);
                    tally.note(&asked.await);
                }
            })
        })
        .collect();
    for member in members.iter().cycle().take(9) {
        tokio::time::sleep(Duration::from_millis(300)).await;
        member.node.cluster().hand_over().await;
    }
    // Without a word to the others.
    drop(members.remove(0));
    tokio::time::sleep(Duration::from_secs(5)).await;
    wait_until("enough calls have succeeded", async || {
        [&added, &taken].iter().all(|tally| tally.done.load(Ordering::Relaxed) > 100)
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await.expect("calls");
    }
    let calls = &members[0].calls;
    let all = ask::<Total>(calls, "Total", "", None).await.expect("reduces").total;
    added.check("added", all);
    let mut gone = 0;
    for at in 0..NAMES {
        gone += ask::<u64>(calls, "Taken", &format!("counter-{at}"), None).await.expect("reads");
    }
    taken.check("taken", gone);
    assert!(taken.refused.load(Ordering::Relaxed) > 0, "none was refused");
    shut_down(&members).await;
}
