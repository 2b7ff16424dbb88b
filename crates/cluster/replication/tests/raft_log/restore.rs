//! What a start finds: who wrote each entry, though few of them are read.

use std::sync::Arc;

use breccia_raft::{Change, LogEntry, LogId};
use breccia_replication::raft::log::{LogError, SharedLogOptions};
use breccia_store::{MemoryLog, StoreError};

use crate::dice::Dice;
use crate::support::{
    Disk, Group, append, blanks, entries, group, large_of, log_id, names, open_to_fail,
};

/// Entries of up to forty leaderships, some long and some of one entry. The first is so large
/// that every purge is written, or as small as the others.
fn leaderships(dice: &mut Dice) -> Vec<LogEntry> {
    let mut entries = match dice.roll(2) {
        0 => blanks(1, 1..=1),
        _ => vec![large_of(1, 1, 2 << 20)],
    };
    let mut term = 1;
    for _ in 0..dice.roll(40) {
        term += dice.between(1, 3);
        let first = entries.last().expect("the first").id.index.get() + 1;
        let length = if dice.roll(3) == 0 { dice.roll(60) } else { 0 };
        entries.extend(blanks(term, first..=first + length));
    }
    entries
}

/// What a start finds is what the entries themselves say. Returns the last purged entry.
fn check(group: &Group) -> LogId {
    let found = group.restore().expect("reads").1.expect("was written to");
    assert_eq!(found, names(found.base(), &entries(group)));
    found.base()
}

#[tokio::test]
async fn a_start_finds_who_wrote_each_entry_after_many_leaderships() {
    for seed in 0..16 {
        let mut dice = Dice::new(seed);
        let written = leaderships(&mut dice);
        let any = dice.roll(written.len().try_into().expect("is small"));
        let upto = written[usize::try_from(any).expect("is small")].id;
        let is_purge_written =
            written[0].bytes() > 1 << 20 || upto == written.last().expect("one").id;
        for disk in Disk::both() {
            let log = disk.open();
            let before = group(&log);
            append(&before, written.clone()).await;
            assert_eq!(check(&before), LogId::default(), "seed {seed}");
            before.purge(upto).expect("purges");
            assert_eq!(check(&before), upto, "seed {seed}");
            drop((before, log));

            let log = disk.open();
            let expected = if is_purge_written { upto } else { LogId::default() };
            assert_eq!(check(&group(&log)), expected, "seed {seed}");
        }
    }
}

#[tokio::test]
async fn a_replica_that_starts_again_waits_for_what_it_left_on_its_way_to_the_disk() {
    for fault in [None, Some(StoreError::Io { operation: "write", detail: "told to".into() })] {
        let store = Arc::new(MemoryLog::default());
        let log = open_to_fail(&store, &SharedLogOptions::default());
        let before = group(&log);
        append(&before, blanks(1, 1..=9)).await;
        store.hold();
        let replaced = [blanks(2, 4..=6), blanks(3, 7..=9)].concat();
        let changes = vec![Change::Truncate(log_id(1, 3)), Change::Append(replaced.clone())];
        let flushed = before.write(changes).expect("is queued");
        let after = group(&log);
        let restored = tokio::task::spawn_blocking(move || after.restore());
        if let Some(fault) = &fault {
            store.fail(fault.clone());
        }
        store.release();
        let restored = restored.await.expect("ends");
        if fault.is_some() {
            assert!(matches!(restored, Err(LogError::OutOfService { .. })), "{restored:?}");
            flushed.await.expect_err("is not written");
        } else {
            let expected = names(LogId::default(), &[blanks(1, 1..=3), replaced].concat());
            assert_eq!(restored.expect("reads").1, Some(expected));
        }
    }
}
