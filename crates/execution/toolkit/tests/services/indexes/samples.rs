//! Samples that reveal a changed index function.

use std::sync::atomic::AtomicU64;

use breccia_toolkit::limits::INDEX_SAMPLE_ROWS;

use super::*;

fn indexed_by(by: fn(&u64) -> Option<u64>) -> Service<Jobs> {
    service(move |tables| {
        let jobs = tables.plain("jobs");
        Jobs { by_due: Some(tables.index("by_due", &jobs, by)), jobs }
    })
}

async fn mismatch(node: &Node) -> Option<String> {
    let mut messages =
        node.reports().doctor().await.expect("findings").into_iter().map(|it| it.message);
    messages.find(|message| message.contains("\"by_due\" did not match its function"))
}

async fn reported(node: &Node, text: &str) {
    wait_until(text, async || mismatch(node).await.is_some_and(|it| it.contains(text))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_index_function_is_reported_and_its_index_is_rebuilt() {
    let omits_a_row = (indexed_by(|due| (*due != 9).then_some(*due)), 9);
    let lists_another_row = (indexed_by(|due| Some(*due)), UNLISTED);
    for (earlier, due) in [omits_a_row, lists_another_row] {
        let member = alone(earlier, folder()).await;
        // The only affected row is beyond the first sample.
        let count = INDEX_SAMPLE_ROWS + 10;
        change(&member.calls, Change { count, due: 1, ..Change::default() }).await;
        change(&member.calls, Change { from: count, count: 1, due, ..Change::default() }).await;
        assert_eq!(audit(&member.calls).await.wrong, 1);
        let member = restart(member, with_index()).await;
        reported(&member.node, "the function has changed").await;
        assert_eq!(audit(&member.calls).await.wrong, 0);
        member.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_that_no_rebuild_can_repair_is_reported_and_stays_readable() {
    static CALLS: AtomicU64 = AtomicU64::new(100);
    let mut member = alone(with_index(), folder()).await;
    set_all(&member.calls, (0, 1), 13).await;
    audit(&member.calls).await;
    for (release, text) in [
        (with_index_that_panics_at(13), "makes the index function panic"),
        (indexed_by(|_| Some(CALLS.fetch_add(1, Ordering::Relaxed))), "even after a rebuild"),
    ] {
        member = restart(member, release).await;
        reported(&member.node, text).await;
        assert_eq!(audit(&member.calls).await.entries, GROUPS);
    }
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_expiry_and_splits_cause_no_false_alarm() {
    /// The due time of one row per group, which only samples pass to the function.
    const LAST: u64 = 99;
    static SAMPLED: AtomicU64 = AtomicU64::new(0);
    let jobs = INDEX_SAMPLE_ROWS / 2;
    let member = alone(with_index(), folder()).await;
    set_all(&member.calls, (0, jobs), 1).await;
    set_all(&member.calls, (1_000, 1), LAST).await;
    audit(&member.calls).await;
    let counting = indexed_by(|due| {
        SAMPLED.fetch_add(u64::from(*due == LAST), Ordering::Relaxed);
        (*due != UNLISTED).then_some(*due)
    });
    let member = restart(member, counting).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writer = |seed| tokio::spawn(churn(member.calls.clone(), seed, jobs, Arc::clone(&stop)));
    let writers: Vec<_> = (0..4).map(writer).collect();
    let has_passed = |passes: u64| SAMPLED.load(Ordering::Relaxed) >= passes * 2 * GROUPS;
    wait_until("all rows and entries are sampled", async || has_passed(1)).await;
    split_all(&member.node).await;
    wait_until("the new shards are sampled", async || has_passed(2)).await;
    stop.store(true, Ordering::Relaxed);
    futures::future::try_join_all(writers).await.expect("writes");
    assert_eq!(mismatch(&member.node).await, None);
    member.node.shutdown().await;
}
