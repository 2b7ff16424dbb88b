//! Releases that change the function of an index.

use std::sync::atomic::AtomicU64;

use super::*;

fn indexed_by(by: fn(&u64) -> Option<u64>, version: Option<u64>) -> Service<Jobs> {
    service(move |tables| {
        let jobs = tables.plain("jobs");
        let index = tables.index("by_due", &jobs, by);
        Jobs { by_due: Some(version.into_iter().fold(index, Index::version)), jobs }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_read_after_a_change_of_the_function_is_right() {
    let omits_a_row = (indexed_by(|due| (*due != 9).then_some(*due), Some(1)), 9, Some(2));
    // All releases in this process are one build, so only the later one is identified by it.
    let lists_another_row = (indexed_by(|due| Some(*due), Some(1)), UNLISTED, None);
    for (earlier, due, version) in [omits_a_row, lists_another_row] {
        let member = alone(earlier, folder()).await;
        let count = INDEX_STEP_ROWS + 10;
        change(&member.calls, Change { count, due: 1, ..Change::default() }).await;
        change(&member.calls, Change { from: count, count: 1, due, ..Change::default() }).await;
        assert_eq!(audit(&member.calls).await.wrong, 1);
        let later = indexed_by(|due| (*due != UNLISTED).then_some(*due), version);
        let member = restart(member, later).await;
        assert_eq!(audit(&member.calls).await.wrong, 0);
        member.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_and_splits_with_the_same_function_verify_nothing() {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let counting = |due: &u64| {
        CALLS.fetch_add(1, Ordering::Relaxed);
        Some(*due)
    };
    for version in [None, Some(1)] {
        let member = alone(indexed_by(counting, version), folder()).await;
        set_all(&member.calls, (0, 3), 1).await;
        audit(&member.calls).await;
        let calls = CALLS.load(Ordering::Relaxed);
        let member = restart(member, indexed_by(counting, version)).await;
        split_all(&member.node).await;
        assert_eq!(audit(&member.calls).await, Audit { entries: 3 * GROUPS, wrong: 0 });
        assert_eq!(CALLS.load(Ordering::Relaxed), calls);
        member.node.shutdown().await;
    }
}
