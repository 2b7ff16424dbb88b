//! Transactions on tables with expiry, versions, feeds and indexes, and on tables that end.

use std::ops::ControlFlow;
use std::time::Duration;

use breccia_types::table::INDEX_ENTRIES_TABLE_ID;
use breccia_types::{ColumnType, Index, IndexColumn, IndexId};

use super::*;
use crate::changes::record::{self, Sequence};
use crate::rules::{FeedRule, IndexRule, TableRules};

#[test]
fn guards_judge_expiry_at_the_prepare_and_a_time_to_live_starts_at_the_finish() {
    let mut replica = Replica::new();
    let ttl = Expiry::After(Duration::from_secs(10));
    replica.write(&put(PLAIN, "a", "1").expiring(ttl)).expect("writes");
    let part = replica.hold(1, &[Step::Write(swap("a", Some("1"), Some("2")).expiring(ttl))]);
    replica.seconds = 499;
    replica.finish(&[part]);
    assert_eq!(replica.row(PLAIN, "a").expect("exists").expires_at, Some(at(510)));
    replica.seconds = 509;
    replica.hold(2, &[check("a", None)]);
}

#[test]
fn versions_get_the_timestamp_of_the_decision_unless_their_key_has_a_later_one() {
    let mut replica = Replica::new();
    replica.write(&put(VERSIONED, "b", "0").at_version(at(900))).expect("writes");
    let writes = [
        delete(VERSIONED, "a"),
        put(VERSIONED, "a", "1"),
        put(VERSIONED, "b", "1"),
        put(VERSIONED, "c", "1").at_version(at(1)),
    ];
    let part = replica.hold(1, &writes.map(Step::Write));
    replica.finish(&[part]);
    let versions = ["a", "b", "c"].map(|key| replica.row(VERSIONED, key).expect("exists").version);
    assert_eq!(versions, [at(3).next(), at(900).next(), at(1)].map(Some));
}

#[test]
fn a_finish_writes_to_a_retired_table_and_skips_a_dropped_one() {
    let mut replica = Replica::new();
    let steps = [set("a", "1"), Step::Write(merge("m", 1))];
    let part = replica.hold(1, &steps);
    let rules = TableRules { revision: 1, retired: [PLAIN.id].into(), ..TableRules::default() };
    replica.apply(vec![rules.command(), kv_command(&KvWrite::DropTable { table: SUMS })]);
    for request in [prepare, commit_alone, commit_across] {
        let reply = replica.try_send(&request(2, &steps), ID);
        assert_eq!(reply, Ok(Reply::TableDropped { table: PLAIN.id }));
    }
    replica.finish(&[part]);
    assert!(replica.stored(SUMS.id).is_empty());
    replica.apply(vec![TableRules { revision: 2, ..TableRules::default() }.command()]);
    let retry = replica.try_send(&commit_alone(3, &[check("a", Some("1"))]), ID);
    assert!(matches!(retry, Ok(Reply::Committed(_))), "{retry:?}");
}

#[test]
fn a_feed_makes_merges_exclusive_and_records_each_part_with_its_decision() {
    let mut replica = Replica::new();
    let retention = Duration::from_secs(60);
    let rule = FeedRule { id: 1, retention, partition: Partition::WholeKey, is_versioned: false };
    let feeds = [(SUMS.id, rule)].into();
    replica.apply(vec![TableRules { revision: 1, feeds, ..TableRules::default() }.command()]);
    let first = replica.hold(1, &[Step::Write(merge("a", 1))]);
    let second = replica.hold(2, &[Step::Write(merge("b", 1))]);
    assert_eq!(replica.send(&prepare(3, &[Step::Write(merge("a", 1))])), Reply::Conflict);
    assert!(replica.write(&merge("a", 1)).is_err());
    replica.finish(&[second, first]);
    let mut times = Vec::new();
    let read = record::visit(replica.rows.as_ref(), SUMS.id, Sequence::first_at(at(0)), |change| {
        times.push([change.sequence.at, change.decided_at]);
        Ok(ControlFlow::Continue(()))
    });
    read.expect("reads");
    assert_eq!(times, [[at(7), at(4).next()], [at(7), at(3).next()]]);
}

#[test]
fn an_index_gets_its_entries_at_the_finish_even_if_it_is_newer_than_the_part() {
    let mut replica = Replica::new();
    let earlier = replica.hold(1, &[set("a", r#"{"n":1}"#)]);
    let columns = vec![IndexColumn {
        name: "n".into(),
        column_type: ColumnType::Integer,
        former_name: None,
        locator: None,
    }];
    let indexes = vec![Index { id: IndexId::new(20), name: "n".into(), columns }];
    let rule = IndexRule { partition: Partition::WholeKey, is_versioned: false, indexes };
    let indexes = [(PLAIN.id, rule)].into();
    replica.apply(vec![TableRules { revision: 1, indexes, ..TableRules::default() }.command()]);
    let later = replica.hold(2, &[set("b", r#"{"n":1}"#), set("b", r#"{"n":2}"#)]);
    assert!(replica.stored(INDEX_ENTRIES_TABLE_ID).is_empty());
    replica.finish(&[earlier, later]);
    assert_eq!(replica.stored(INDEX_ENTRIES_TABLE_ID).len(), 2);
}

#[test]
fn a_late_finish_writes_the_same_version_whether_or_not_an_expired_one_is_still_stored() {
    let write = put(VERSIONED, "a", "1").expiring(Expiry::After(Duration::from_secs(10)));
    let mut replica = Replica::new();
    replica.write(&write.clone().at_version(at(20))).expect("writes");
    let part = replica.hold(1, &[Step::Write(write)]);
    replica.seconds = 99;
    replica.finish(&[part]);
    let decided = key::version(VERSIONED.id, b"a", at(3).next());
    assert!(replica.rows.get(&decided).expect("reads").is_some());
}

#[test]
fn a_home_that_has_prepared_does_not_commit_once_its_table_is_replaced() {
    let mut replica = Replica::new();
    replica.hold(1, &[set("b", "1")]);
    let rules = TableRules { revision: 1, retired: [PLAIN.id].into(), ..TableRules::default() };
    replica.apply(vec![rules.command()]);
    let participants = vec![Participant { slots: 0..=9_999, prepared_at: at(2) }, other_shard()];
    let commit = decide(1, Intent::Commit { steps: Vec::new(), participants });
    assert_eq!(replica.send(&commit), Reply::TableDropped { table: PLAIN.id });
    assert_eq!(replica.send(&Request::Resolve(attempt(1))), Reply::Aborted);
}
