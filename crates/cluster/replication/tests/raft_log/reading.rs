//! Reads: from memory, from the database, across both, and while the log changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_raft::{Change, Entries, LogEntry};
use breccia_store::MemoryLog;
use breccia_types::LogIndex;

use crate::support::{
    Disk, append, blank, blanks, entries, forgetful, group, large, large_of, log_id, open,
    positions, rocks, submit,
};

const KIBIBYTE: usize = 1 << 10;

fn indexes(entries: &[LogEntry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.id.index.get()).collect()
}

#[tokio::test]
async fn what_is_not_written_yet_is_read_however_much_it_is() {
    let store = Arc::new(MemoryLog::default());
    let log = open(&store, &forgetful());
    let group = group(&log);
    store.hold();
    let mut flushed = Vec::new();
    for index in 1..=100 {
        flushed.push(submit(&group, vec![large(index, 32 * KIBIBYTE)]));
        let last = group.read_all(index..u64::MAX).expect("reads");
        assert_eq!(last, [large(index, 32 * KIBIBYTE)]);
    }
    let expected: Vec<_> = (1..=100).map(|index| large(index, 32 * KIBIBYTE)).collect();
    assert_eq!(entries(&group), expected);
    store.release();
    for flushed in flushed {
        flushed.await.expect("is written");
    }
    assert_eq!(entries(&group), expected);
}

#[tokio::test]
async fn a_read_for_a_follower_is_bounded_but_returns_one_entry_at_least() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        for index in 1..=8 {
            append(&before, vec![large(index, 400 * KIBIBYTE)]).await;
        }
        append(&before, vec![large(9, 3_000 * KIBIBYTE), blank(1, 10)]).await;
        drop((before, log));
        let log = disk.open();
        let after = group(&log);
        append(&after, vec![large(11, 3_000 * KIBIBYTE)]).await;
        append(&after, (12..=19).map(|index| large(index, 400 * KIBIBYTE)).collect()).await;
        for (start, end, expected) in [
            (1, 20, 1..=2),
            (1, 2, 1..=1),
            (8, 20, 8..=8),
            (9, 20, 9..=9),
            (10, 20, 10..=10),
            (11, 20, 11..=11),
            (12, 20, 12..=13),
            (19, 99, 19..=19),
        ] {
            let range = LogIndex::new(start)..LogIndex::new(end);
            let found = indexes(&after.read(range, 1_024 * KIBIBYTE).expect("reads"));
            assert_eq!(found, expected.collect::<Vec<_>>(), "{start}..{end}");
        }
        assert_eq!(entries(&after).len(), 19);
    }
}

#[tokio::test]
async fn a_read_returns_every_entry_across_database_and_memory() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        for index in 1..=20 {
            append(&before, vec![large(index, 300 * KIBIBYTE)]).await;
        }
        drop((before, log));
        let log = disk.open();
        let after = group(&log);
        append(&after, blanks(1, 21..=30)).await;
        let all: Vec<_> = (3..29).collect();
        assert_eq!(indexes(&after.read_all(3..29).expect("reads")), all);
        let (mut found, end) = (Vec::new(), LogIndex::new(29));
        while found.len() < all.len() {
            let next = LogIndex::new(found.last().map_or(3, |last| last + 1));
            let more = after.read(next..end, 1_024 * KIBIBYTE).expect("reads");
            assert!(!more.is_empty(), "nothing from {next} on");
            found.extend(indexes(&more));
        }
        assert_eq!(found, all);
        assert!(after.read_all(40..50).expect("reads").is_empty());
    }
}

#[tokio::test]
async fn what_a_leader_sends_at_once_is_what_is_in_memory() {
    let store = Arc::new(MemoryLog::default());
    let log = open(&store, &forgetful());
    let group = group(&log);
    for index in 1..=10 {
        append(&group, vec![large(index, 20 * KIBIBYTE)]).await;
    }
    let get = |first, bytes_max| {
        let found = group.get(LogIndex::new(first), bytes_max);
        found.map(|entries| indexes(&entries))
    };
    assert_eq!(get(8, usize::MAX), Some(vec![8, 9, 10]));
    assert_eq!(get(8, 50 * KIBIBYTE), Some(vec![8, 9]));
    assert_eq!(get(8, 0), Some(vec![8]));
    assert_eq!(get(7, usize::MAX), None);
    assert_eq!(get(11, usize::MAX), None);
}

#[tokio::test]
async fn entries_that_were_taken_back_are_not_read_from_the_database() {
    let store = Arc::new(MemoryLog::default());
    let log = open(&store, &forgetful());
    let group = group(&log);
    for index in 1..=10 {
        append(&group, vec![large(index, 32 * KIBIBYTE)]).await;
    }
    store.hold();
    group.truncate_after(log_id(1, 3)).expect("truncates");
    let flushed = submit(&group, vec![blank(2, 4)]);
    let expected = [(1, 1), (1, 2), (1, 3), (2, 4)];
    assert_eq!(positions(&group), expected);
    assert!(group.read_all(5..9).expect("reads").is_empty());
    store.release();
    flushed.await.expect("is written");
    assert_eq!(positions(&group), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn reads_see_no_gap_and_no_mixture_while_the_log_changes() {
    const ROUNDS: u64 = 300;
    let directory = tempfile::tempdir().expect("a directory");
    let log = open(&rocks(directory.path()), &forgetful());
    let writer = group(&log);
    let reader = writer.clone();
    let is_done = Arc::new(AtomicBool::new(false));
    let done = Arc::clone(&is_done);
    let reads = tokio::task::spawn_blocking(move || {
        let mut reads = 0;
        while !done.load(Ordering::Relaxed) {
            let found = positions(&reader);
            for pair in found.windows(2) {
                let [(term, index), (next_term, next_index)] = pair else { continue };
                assert_eq!(*next_index, index + 1);
                assert!(next_term >= term, "{found:?}");
            }
            reads += 1;
        }
        reads
    });
    let mut next = 1;
    for term in 1..=ROUNDS {
        let entry = |index| large_of(term, index, 16 * KIBIBYTE);
        let flushed = submit(&writer, (next..next + 10).map(entry).collect());
        next += 10;
        if term % 3 == 0 {
            next -= 7;
            writer.truncate_after(log_id(term, next - 1)).expect("truncates");
        }
        if term % 5 == 0 {
            writer.purge(log_id(term, next - 3)).expect("purges");
        }
        if term % 7 == 0 {
            flushed.await.expect("is written");
        }
        if term % 50 == 0 {
            next += 1_000;
            let anew = writer.write(vec![Change::Reset(log_id(term, next - 1))]);
            anew.expect("is queued").await.expect("is written");
        }
    }
    is_done.store(true, Ordering::Relaxed);
    assert!(reads.await.expect("sees nothing wrong") > 0);
}
