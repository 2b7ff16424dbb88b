//! Decisions, request ids and splits at the home.

use breccia_store::row;

use super::*;

#[test]
fn guards_see_the_state_before_the_transaction_and_writes_apply_in_order() {
    let mut replica = Replica::new();
    let failing = commit_alone(1, &[set("a", "1"), check("a", Some("1"))]);
    assert_eq!(replica.send(&failing), Reply::GuardFailed { index: 11 });
    let steps =
        |key| [set(key, "1"), Step::Write(merge("m", 1)), Step::Write(swap(key, None, Some("2")))];
    assert!(matches!(replica.send(&commit_alone(2, &steps("a"))), Reply::Committed(_)));
    assert!(replica.stored(TRANSACTIONS_TABLE_ID).is_empty());
    let part = replica.hold(3, &steps("b"));
    replica.finish(&[part]);
    assert_eq!(["a", "b"].map(|key| replica.value(PLAIN, key).expect("exists")), ["2", "2"]);
    assert_eq!(LockTable::load(replica.rows.as_ref()).map(|it| it.mark), Ok(0));
}

#[test]
fn a_decision_is_kept_until_it_is_both_settled_and_expired() {
    let mut replica = Replica::new();
    let commit = |id| commit_across(id, &[Step::Write(merge("m", 1))]);
    replica.send(&commit(1));
    let open = replica.send(&commit(2));
    replica.send(&Request::Settle(vec![attempt(1), attempt(3)]));
    let settled = Decision { attempt: attempt(1), at: at(2), participants: Vec::new() };
    assert_eq!(replica.send(&commit(1)), Reply::Committed(settled.clone()));
    replica.seconds = 119;
    assert_eq!(replica.send(&commit(1)), Reply::Expired { now: at(120) });
    assert_eq!(replica.send(&Request::Resolve(attempt(3))), Reply::Expired { now: at(121) });
    // Until a compaction drops it, the marker still serves a part that has lost its finish.
    assert_eq!(replica.send(&Request::Resolve(attempt(1))), Reply::Committed(settled));
    assert_eq!(replica.send(&Request::Resolve(attempt(2))), open);
    replica.send(&Request::Settle(vec![attempt(2)]));
    assert_eq!(replica.value(SUMS, "m"), Some(sum(2)));
    assert_eq!(LockTable::load(replica.rows.as_ref()).map(|it| it.mark), Ok(2));
    for [_, stored] in replica.stored(TRANSACTIONS_TABLE_ID) {
        assert!(row::decode_head(&stored).expect("a row").is_expired(at(120)));
    }
}

#[test]
fn an_attempt_that_was_resolved_or_turned_down_never_commits() {
    let mut replica = Replica::new();
    let commit = |id| commit_across(id, &[check("a", Some("1")), set("b", "1")]);
    assert_eq!(replica.send(&Request::Resolve(attempt(1))), Reply::Aborted);
    assert_eq!(replica.send(&commit(2)), Reply::GuardFailed { index: 10 });
    let part = replica.hold(9, &[set("a", "1")]);
    assert_eq!(replica.send(&commit(3)), Reply::Conflict);
    replica.finish(&[part]);
    for id in 1..=3 {
        assert_eq!(replica.try_send(&commit(id), ID), Ok(Reply::Aborted));
    }
    assert_eq!(replica.value(PLAIN, "b"), None);
    assert!(matches!(replica.try_send(&commit(4), ID), Ok(Reply::Committed(_))));
}

#[test]
fn a_retry_learns_the_first_outcome_however_it_is_grouped() {
    let steps = [Step::Write(merge("m", 1))];
    let failed = |id| decide(id, Intent::GuardFailed { index: 3, table: SUMS.id });
    for first in [commit_alone(1, &steps), commit_across(1, &steps), failed(1)] {
        let mut replica = Replica::new();
        assert_eq!(replica.try_send(&decide(0, Intent::Abort), ID), Ok(Reply::Aborted));
        let outcome = replica.try_send(&first, ID);
        let value = replica.value(SUMS, "m");
        for retry in
            [commit_alone(2, &steps), commit_across(3, &steps), failed(4), decide(5, Intent::Abort)]
        {
            assert_eq!(replica.try_send(&retry, ID), outcome);
        }
        // A late copy of the retry can arrive after the request id was forgotten.
        assert_eq!(replica.send(&commit_across(3, &steps)), Reply::Aborted);
        assert_eq!(replica.value(SUMS, "m"), value);
        let other = Decide {
            attempt: attempt(6),
            shard: SHARD,
            identity: Identity(8),
            intent: Intent::Abort,
        };
        let reused = Rejected::RequestIdReused { service: SERVICE_ID };
        assert_eq!(replica.try_send(&Request::Decide(other), ID), Err(reused));
    }
}

#[test]
fn the_identity_depends_on_the_names_of_tables_and_not_on_their_ids() {
    let published = Step::Write(put(TableRef { id: TableId::new(99), ..PLAIN }, "a", "1"));
    let identity = |name: &str, step: &Step| Identity::of([(name, step), ("u", &check("b", None))]);
    assert_eq!(identity("t", &set("a", "1")), identity("t", &published));
    assert_ne!(identity("s", &set("a", "1")), identity("t", &published));
    assert_ne!(identity("t", &set("a", "2")), identity("t", &published));
}

#[test]
fn a_home_that_has_prepared_finishes_its_part_with_the_decision() {
    let mut replica = Replica::new();
    replica.hold(1, &[set("b", "1")]);
    let participants = vec![Participant { slots: 0..=9_999, prepared_at: at(2) }, other_shard()];
    let intent = Intent::Commit { steps: Vec::new(), participants };
    let decision = Decision { attempt: attempt(1), at: at(3), participants: vec![other_shard()] };
    assert_eq!(replica.send(&decide(1, intent.clone())), Reply::Committed(decision));
    assert_eq!(replica.value(PLAIN, "b"), Some("1".into()));
    assert_eq!(replica.send(&decide(2, intent)), Reply::Aborted);
}

#[test]
fn a_split_divides_a_part_by_slot() {
    let mut parent = Replica::new();
    let part = parent.hold(1, &[set("a", "1"), set("b", "1")]);
    let children = [parent.child(2, 0..=9_999), parent.child(3, 10_000..=16_383)];
    for (mut child, [own, foreign]) in children.into_iter().zip([["b", "a"], ["a", "b"]]) {
        assert!(child.write(&delete(PLAIN, own)).is_err());
        child.finish(&[part]);
        assert_eq!([own, foreign].map(|key| child.value(PLAIN, key).is_some()), [true, false]);
        assert!(child.stored(TRANSACTIONS_TABLE_ID).is_empty());
    }
}

#[test]
fn a_successor_reports_the_outcomes_of_its_parent_but_applies_none_of_its_commands() {
    let mut parent = Replica::new();
    let first = parent.try_send(&commit_across(1, &[set("c", "1")]), ID).expect("commits");
    assert_eq!(parent.child(3, 10_000..=16_383).machine.locks().read().open_decisions().len(), 0);
    let mut home = parent.child(2, 0..=9_999);
    assert_eq!(home.send(&Request::Resolve(attempt(1))), first);
    assert_eq!(home.try_send(&commit_across(2, &[set("c", "1")]), ID), Ok(first));
    for request in [prepare, commit_alone, commit_across] {
        assert_eq!(home.send(&request(3, &[set("a", "1"), set("b", "1")])), Reply::Moved);
    }
    assert_eq!(home.stored(PLAIN.id).len(), 1);
}
