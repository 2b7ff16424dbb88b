//! What the locks of a part hold back, and the limits on parts.

use breccia_types::condition::Condition;
use breccia_types::limits::{ENTRY_REPLY_BYTES_MAX, TRANSACTION_BYTES_MAX};

use super::*;

const LOCKED: Outcome = Err(Rejected::Locked { service: kv::SERVICE_ID });

#[test]
fn a_write_waits_exactly_if_it_needs_a_locked_row() {
    let range = |from: &'static str, to: Option<&'static str>| KvWrite::DeleteRange {
        table: PLAIN,
        from: from.into(),
        to: to.map(Bytes::from),
    };
    let always = || Condition { required: None, forbidden: None };
    let waiting = [
        put(PLAIN, "b", "2"),
        put(PLAIN, "d", "2"),
        delete(PLAIN, "b"),
        swap("b", Some("other"), None),
        put(PLAIN, "b", "2").only_if(always()),
        KvWrite::Batch(vec![put(PLAIN, "z", "2"), delete(PLAIN, "d")]),
        range("b", Some("c")),
        range("c", None),
        delete(SUMS, "m"),
        merge("m", 1).only_if(always()),
    ];
    let passing = [
        put(PLAIN, "c", "2"),
        put(VERSIONED, "b", "2"),
        range("", Some("b")),
        range("c", Some("a")),
        merge("m", 1),
    ];
    let mut replica = Replica::new();
    let part = replica.hold(1, &[set("b", "1"), check("d", None), Step::Write(merge("m", 1))]);
    waiting.iter().for_each(|write| assert_eq!(replica.write(write), LOCKED, "{write:?}"));
    passing.iter().for_each(|write| assert!(replica.write(write).is_ok(), "{write:?}"));
    assert_eq!(replica.value(PLAIN, "z"), None);
    let finish = Request::Finish(vec![part]).command(None);
    let unrelated = prepare(2, &[check("a", None)]).command(None);
    let entry = [finish, unrelated].into_iter().chain(waiting.iter().map(kv_command));
    assert!(replica.apply(entry.collect()).iter().all(Result::is_ok));
}

#[test]
fn a_lock_neither_uses_a_request_id_nor_hides_its_reply() {
    let mut replica = Replica::new();
    let command = Command { request_id: ID, ..kv_command(&put(PLAIN, "a", "2")) };
    let part = replica.hold(1, &[set("a", "1")]);
    assert_eq!(replica.apply(vec![command.clone()]), [LOCKED]);
    replica.finish(&[part]);
    let first = replica.apply(vec![command.clone()]);
    replica.hold(2, &[check("a", Some("2"))]);
    assert_eq!(replica.apply(vec![command]), first);
}

#[test]
fn reads_wait_for_pending_writes_and_functions_for_any_lock_in_their_slot() {
    let mut replica = Replica::new();
    let part = replica.hold(1, &[set("a", "1"), check("b", None), Step::Write(merge("m", 1))]);
    let locks = Locks::default();
    replica.machine.share_locks(&locks);
    assert!(locks.has_pending_write(PLAIN.id, b"a") && locks.has_pending_write(SUMS.id, b"m"));
    assert!(!locks.has_pending_write(PLAIN.id, b"b"));
    let blocks =
        |key: &[u8; 1]| locks.read().blocks(&Claim::Slot { table: PLAIN.id, slot: slot(key) });
    assert_eq!([b"a", b"b", b"m"].map(blocks), [true, true, false]);
    replica.finish(&[Finish { verdict: Verdict::Discard, ..part }]);
    assert!(locks.is_empty() && replica.stored(TRANSACTIONS_TABLE_ID).is_empty());
    assert_eq!(replica.value(PLAIN, "a"), None);
}

#[test]
fn guards_and_merges_share_locks_and_only_commands_that_may_wait_are_queued() {
    let mut replica = Replica::new();
    let shared = [check("a", None), Step::Write(merge("m", 2))];
    let first = replica.hold(1, &shared);
    let second = replica.hold(2, &shared);
    replica.finish(&[second]);
    let steps = [Step::Write(swap("a", Some("wrong"), None))];
    assert_eq!(replica.send(&prepare(3, &steps)), Reply::Conflict);
    assert_eq!(replica.send(&commit_across(4, &steps)), Reply::Conflict);
    let waiting = Prepare {
        attempt: attempt(5),
        shard: SHARD,
        waits: true,
        steps: placed(&steps),
        spills: None,
    };
    for request in [Request::Prepare(waiting), commit_alone(6, &steps)] {
        assert_eq!(replica.try_send(&request, ID), Err(Rejected::Locked { service: SERVICE_ID }));
    }
    replica.finish(&[first]);
    assert_eq!(replica.value(SUMS, "m"), Some(sum(4)));
    assert_eq!(replica.send(&prepare(3, &steps)), Reply::GuardFailed { index: 10 });
    assert!(replica.machine.locks().is_empty());
}

#[test]
fn a_repeated_prepare_or_finish_changes_no_row() {
    let mut replica = Replica::new();
    let steps = [set("a", "1"), Step::Write(merge("m", 1))];
    let part = replica.hold(1, &steps);
    assert_eq!(replica.send(&prepare(1, &steps)), Reply::Prepared { at: at(2) });
    replica.finish(&[part, part]);
    replica.hold(1, &steps);
    replica.finish(&[part]);
    assert_eq!(replica.value(SUMS, "m"), Some(sum(1)));
    assert!(replica.machine.locks().is_empty());
}

#[test]
fn a_shard_is_busy_while_its_parts_are_too_large() {
    let mut replica = Replica::new();
    let large = Bytes::from(vec![0; TRANSACTION_BYTES_MAX - 1]);
    let part = replica.hold(1, &[set("a", large.clone())]);
    assert_eq!(replica.send(&prepare(2, &[set("b", large.clone())])), Reply::Busy);
    replica.finish(&[part]);
    replica.hold(2, &[set("b", large)]);
}

#[test]
fn a_finish_gets_through_an_entry_that_has_reached_its_limits() {
    let mut replica = Replica::new();
    replica.write(&put(PLAIN, "large", vec![0; ENTRY_REPLY_BYTES_MAX])).expect("writes");
    let part = replica.hold(1, &[set("a", "1")]);
    let outcomes = replica.apply(vec![
        kv_command(&swap("large", None, None)),
        prepare(2, &[set("b", "1")]).command(None),
        Request::Finish(vec![part]).command(None),
    ]);
    assert_eq!(outcomes[1], Err(Rejected::TooMuch { service: SERVICE_ID }));
    assert_eq!(replica.value(PLAIN, "a"), Some("1".into()));
}

#[test]
fn a_full_disk_admits_deletions_and_whatever_ends_a_transaction() {
    let frees_space = |request: &Request| services().frees_space(&request.command(None));
    for request in [prepare, commit_alone, commit_across] {
        assert!(frees_space(&request(1, &[check("a", None), Step::Write(delete(PLAIN, "a"))])));
        assert!(frees_space(&request(1, &[Step::Write(swap("a", Some("1"), None))])));
        assert!(!frees_space(&request(1, &[set("a", "1")])));
        assert!(!frees_space(&request(1, &[Step::Write(delete(VERSIONED, "a"))])));
    }
    let endings = [
        Request::Finish(vec![Replica::new().hold(1, &[set("a", "1")])]),
        Request::Resolve(attempt(1)),
        Request::Settle(vec![attempt(1)]),
        decide(1, Intent::Abort),
    ];
    assert!(endings.iter().all(frees_space));
}
