//! What is found when the process starts again in good order.

use breccia_raft::{Ballot, Change, LogId};
use breccia_replication::raft::log::LogError;
use breccia_types::{ReplicaId, ShardId};

use crate::support::{
    Disk, REPLICA, SHARD, append, ballot, blank, blanks, entries, group, group_of, large, log_id,
    names, positions, submit,
};

#[tokio::test]
async fn a_restart_finds_everything() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        append(&before, vec![blank(1, 1), large(2, 500_000), blank(1, 3)]).await;
        before.save_vote(ballot(4)).await.expect("saves");
        let written = entries(&before);
        let bytes = before.bytes();
        drop((before, log));

        let log = disk.open();
        let after = group(&log);
        assert_eq!(entries(&after), written);
        let names = names(LogId::default(), &written);
        assert_eq!(after.restore(), Ok((ballot(4), Some(names))));
        assert_eq!(after.ends(), (LogId::default(), log_id(1, 3)));
        assert!((500_000..501_000).contains(&bytes), "{bytes}");
        assert!((250_000..750_000).contains(&after.bytes()), "{}", after.bytes());
        append(&after, vec![blank(4, 4)]).await;
        assert_eq!(positions(&after), [(1, 1), (1, 2), (1, 3), (4, 4)]);
    }
}

#[tokio::test]
async fn entries_that_replaced_others_are_found_after_a_restart() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        append(&before, blanks(1, 1..=6)).await;
        before.truncate_after(log_id(1, 2)).expect("truncates");
        assert_eq!(positions(&before), [(1, 1), (1, 2)]);
        append(&before, blanks(2, 3..=4)).await;
        let expected = [(1, 1), (1, 2), (2, 3), (2, 4)];
        assert_eq!(positions(&before), expected);
        drop((before, log));

        let log = disk.open();
        let after = group(&log);
        assert_eq!(positions(&after), expected);
        after.truncate_after(LogId::default()).expect("truncates");
        drop((after, log));

        let log = disk.open();
        let after = group(&log);
        assert_eq!(positions(&after), []);
        assert_eq!(after.restore(), Ok((Ballot::default(), None)));
    }
}

#[tokio::test]
async fn a_large_purge_is_found_after_a_restart() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        append(&before, blanks(1, 1..=1_010)).await;
        before.purge(log_id(1, 1_005)).expect("purges");
        drop((before, log));

        let log = disk.open();
        let after = group(&log);
        let expected: Vec<_> = (1_006..=1_010).map(|index| (1, index)).collect();
        assert_eq!(positions(&after), expected);
        assert_eq!(after.ends(), (log_id(1, 1_005), log_id(1, 1_010)));
    }
}

#[tokio::test]
async fn a_small_purge_holds_until_a_restart_and_is_written_with_a_later_one() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        append(&before, blanks(1, 1..=10)).await;
        before.purge(log_id(1, 3)).expect("purges");
        assert_eq!(positions(&before).first(), Some(&(1, 4)));
        drop((before, log));

        let log = disk.open();
        let after = group(&log);
        assert_eq!(positions(&after).len(), 10);
        append(&after, vec![large(11, 2 << 20)]).await;
        append(&after, vec![blank(1, 12)]).await;
        after.purge(log_id(1, 4)).expect("purges");
        after.purge(log_id(1, 11)).expect("purges");
        drop((after, log));

        let log = disk.open();
        let last = group(&log);
        assert_eq!(positions(&last), [(1, 12)]);
    }
}

#[tokio::test]
async fn a_purge_beyond_the_end_leaves_no_hole() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        append(&before, blanks(1, 1..=3)).await;
        before.purge(log_id(2, 10)).expect("purges");
        before.purge(log_id(2, 5)).expect("is nothing to do");
        append(&before, blanks(2, 11..=12)).await;
        drop((before, log));

        let log = disk.open();
        let after = group(&log);
        assert_eq!(positions(&after), [(2, 11), (2, 12)]);
        assert_eq!(after.ends(), (log_id(2, 10), log_id(2, 12)));
    }
}

#[tokio::test]
async fn a_log_that_began_anew_continues_there_after_a_restart() {
    for (is_written, after) in [(true, 20), (true, 3), (false, 20), (false, 3)] {
        for disk in Disk::both() {
            let log = disk.open();
            let before = group(&log);
            append(&before, blanks(1, 1..=9)).await;
            if is_written {
                let reset = before.write(vec![Change::Reset(log_id(2, after))]);
                reset.expect("is queued").await.expect("is written");
            } else {
                before.begin(log_id(2, after)).expect("begins");
            }
            assert_eq!(positions(&before), []);
            drop((before, log));

            let log = disk.open();
            let middle = group(&log);
            assert_eq!(positions(&middle), []);
            assert_eq!(middle.ends(), (log_id(2, after), log_id(2, after)));
            append(&middle, blanks(2, after + 1..=after + 2)).await;
            drop((middle, log));

            let log = disk.open();
            let last = group(&log);
            assert_eq!(positions(&last), [(2, after + 1), (2, after + 2)]);
            assert_eq!(last.ends(), (log_id(2, after), log_id(2, after + 2)));
        }
    }
}

#[tokio::test]
async fn an_append_that_would_leave_a_hole_is_refused() {
    for disk in Disk::both() {
        let log = disk.open();
        let group = group(&log);
        append(&group, blanks(1, 1..=2)).await;
        for misplaced in [vec![blank(1, 4)], vec![blank(1, 2)], vec![blank(1, 3), blank(1, 5)]] {
            let error = group.write(vec![Change::Append(misplaced)]).err().expect("is refused");
            assert!(matches!(error, LogError::Misplaced { .. }), "{error}");
        }
        let reset = vec![Change::Reset(log_id(1, 9)), Change::Append(vec![blank(1, 3)])];
        group.write(reset).err().expect("is refused");
        assert_eq!(positions(&group), [(1, 1), (1, 2)]);
        group.purge(log_id(1, 2)).expect("purges");
        append(&group, blanks(1, 3..=3)).await;
        group.truncate_after(log_id(1, 1)).expect_err("is purged");
        append(&group, vec![]).await;
        assert_eq!(positions(&group), [(1, 3)]);
    }
}

#[tokio::test]
async fn a_destroyed_group_leaves_nothing_and_its_neighbours_untouched() {
    let neighbours = [
        (SHARD, ReplicaId::new(6)),
        (SHARD, ReplicaId::new(8)),
        (ShardId::new(2), ReplicaId::new(u64::MAX)),
        (ShardId::new(u32::MAX), ReplicaId::new(u64::MAX)),
        (ShardId::new(0), ReplicaId::new(0)),
    ];
    for disk in Disk::both() {
        let log = disk.open();
        let doomed = group(&log);
        append(&doomed, blanks(1, 1..=3)).await;
        doomed.save_vote(ballot(1)).await.expect("saves");
        for (shard, replica) in neighbours {
            let neighbour = group_of(&log, shard, replica);
            append(&neighbour, blanks(1, 1..=2)).await;
        }
        assert_eq!(log.groups().expect("reads").len(), 6);
        assert_eq!(log.sizes().len(), 6);
        log.destroy(SHARD, REPLICA).await.expect("destroys");
        log.destroy(SHARD, ReplicaId::new(99)).await.expect("destroys what never was");
        doomed.save_vote(ballot(2)).await.expect_err("is destroyed");
        doomed.restore().expect_err("is destroyed");
        doomed.read_all(0..u64::MAX).expect_err("is destroyed");
        let refused = log.group(SHARD, REPLICA).err();
        assert!(matches!(refused, Some(LogError::Destroyed { .. })));
        drop((doomed, log));

        let log = disk.open();
        let mut expected = neighbours.to_vec();
        expected.sort_unstable();
        let found: Vec<_> =
            log.groups().expect("reads").iter().map(|key| (key.shard, key.replica)).collect();
        assert_eq!(found, expected);
        for (shard, replica) in neighbours {
            let neighbour = group_of(&log, shard, replica);
            assert_eq!(positions(&neighbour), [(1, 1), (1, 2)]);
        }
    }
}

#[tokio::test]
async fn a_closed_log_has_written_what_waited_and_refuses_the_rest() {
    for disk in Disk::both() {
        let log = disk.open();
        let before = group(&log);
        let flushed = submit(&before, blanks(1, 1..=3));
        log.close();
        log.close();
        flushed.await.expect("is written");
        before.save_vote(ballot(1)).await.expect_err("is closed");
        before.purge(log_id(1, 3)).expect_err("is closed");
        drop((before, log));
        assert_eq!(positions(&group(&disk.open())).len(), 3);
    }
}
