use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Durability, Engine, MemoryEngine, ShardEngine};
use breccia_types::kv::Expiry;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{RequestId, ShardId, Timestamp};

use super::*;

const SHARD: ShardId = ShardId::new(1);
const TABLE: TableRef = TableRef::new(TableId::new(20), RowKind::Plain);

fn lane() -> Lane {
    Lane::of(Slot::new(300).expect("a slot"))
}

fn put(value: &'static str) -> KvWrite {
    let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(value.as_bytes()));
    KvWrite::Put { table: TABLE, key, value, expiry: Expiry::Never, version: None }
}

fn call(name: Option<u8>, value: &'static str) -> Call {
    let name = name.map(|id| CallName::new(RequestId::new([id; 16]), value.as_bytes()));
    let reply = Bytes::from_static(value.as_bytes());
    Call { name, writes: vec![put(value)], reply, ..Call::default() }
}

fn later(due: i64, request: &'static str) -> LaterCall {
    let id = LaterId::new(Timestamp::from_micros(due), [5; 8]);
    let (service, method) = ("a.B".to_owned(), "C".to_owned());
    LaterCall { id, service, method, request: request.into() }
}

struct Bed {
    engine: MemoryEngine,
    shard: Arc<dyn ShardEngine>,
    dropped: DroppedTables,
    commits: CommitCounts,
    now: i64,
}

impl Bed {
    fn new() -> Self {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(SHARD).expect("a shard");
        let (dropped, commits) = (DroppedTables::default(), CommitCounts::default());
        Self { engine, shard, dropped, commits, now: 0 }
    }

    fn apply(&mut self, commit: &Commit) -> Committed {
        self.now += 1;
        let mut transaction = Transaction::new(self.shard.as_ref());
        transaction.begin(Timestamp::from_micros(self.now));
        let mut fuel_used = 0;
        let mut context = ServiceContext {
            transaction: &mut transaction,
            dropped: &mut self.dropped,
            fuel_used: &mut fuel_used,
        };
        let reply =
            CommitService.write_counted(&mut context, &mut self.commits, commit.command().payload);
        let reply = reply.expect("applies");
        let batch = transaction.into_batch();
        self.engine.write(&[(SHARD, batch)], Durability::Buffered).expect("writes");
        Committed::decode(reply).expect("a reply")
    }

    fn row(&self) -> Option<Bytes> {
        let transaction = Transaction::new(self.shard.as_ref());
        transaction.get(TABLE, b"k").expect("reads").map(|row| row.value)
    }
}

#[test]
fn a_commit_counts_if_nothing_came_between_and_else_writes_nothing() {
    let mut bed = Bed::new();
    let first = Commit::new(vec![(lane(), 0)], vec![call(None, "one")]);
    let late = Commit::new(vec![(lane(), 0)], vec![call(Some(7), "two")]);
    assert_eq!(bed.apply(&first), Committed::Done);
    assert_eq!(bed.apply(&late), Committed::Overtaken);
    assert_eq!(bed.apply(&first), Committed::Overtaken);
    assert_eq!(bed.row(), Some("one".into()));
    let transaction = Transaction::new(bed.shard.as_ref());
    assert_eq!(bed.commits.of(lane()), 1);
    let read = CommitCounts::read(bed.shard.as_ref()).expect("reads");
    assert_eq!((read.of(lane()), read.of(Lane::ANSWERED_ELSEWHERE)), (1, 0));
    assert_eq!(late.calls[0].name.expect("a name").find_reply(&transaction), Ok(None));
    let next = Commit { lanes: vec![(lane(), 1)], ..late };
    assert_eq!(bed.apply(&next), Committed::Done);
    assert_eq!(bed.row(), Some("two".into()));
}

#[test]
fn lanes_do_not_hold_each_other_up() {
    let mut bed = Bed::new();
    let other = Lane::of(Slot::new(301).expect("a slot"));
    for (lane, number) in [(lane(), 0), (other, 0), (lane(), 1), (other, 1)] {
        let commit = Commit::new(vec![(lane, number)], Vec::new());
        assert_eq!(bed.apply(&commit), Committed::Done);
    }
    assert_eq!(Lane::of(Slot::new(300 + LANES).expect("a slot")), lane());
    let both = |number| Commit::new(vec![(lane(), 2), (other, number)], Vec::new());
    assert_eq!(bed.apply(&both(1)), Committed::Overtaken, "one of them was");
    assert_eq!(bed.apply(&both(2)), Committed::Done);
    assert_eq!(bed.apply(&both(2)), Committed::Overtaken);
}

#[test]
fn a_named_call_has_its_reply_and_another_one_of_the_name_is_told() {
    let mut bed = Bed::new();
    let calls = vec![call(Some(1), "one"), call(None, "two")];
    assert_eq!(bed.apply(&Commit::new(vec![(lane(), 0)], calls)), Committed::Done);
    let transaction = Transaction::new(bed.shard.as_ref());
    let find = |identity: &[u8]| {
        CallName::new(RequestId::new([1; 16]), identity).find_reply(&transaction).expect("reads")
    };
    assert_eq!(find(b"one"), Some(Ok(Remembered::Reply("one".into()))));
    assert_eq!(find(b"two"), Some(Err(NameReused)));
}

#[test]
fn a_reply_is_remembered_for_as_long_as_the_call_may_be_tried_again() {
    let mut bed = Bed::new();
    let of_a_client = call(Some(1), "one");
    let of_a_node =
        Call { name: call(Some(2), "two").name.map(CallName::briefly), ..call(None, "two") };
    let calls = vec![of_a_client.clone(), of_a_node.clone()];
    assert_eq!(bed.apply(&Commit::new(vec![(lane(), 0)], calls)), Committed::Done);
    let is_known = |call: &Call, after: Duration| {
        let mut transaction = Transaction::new(bed.shard.as_ref());
        transaction.begin(Timestamp::from_micros(bed.now).saturating_add(after));
        let name = call.name.expect("a name");
        name.find_reply(&transaction).expect("reads").is_some()
    };
    let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
    assert!(is_known(&of_a_client, minutes(14)) && !is_known(&of_a_client, minutes(15)));
    assert!(is_known(&of_a_node, minutes(1)) && !is_known(&of_a_node, minutes(2)));
}

#[test]
fn nothing_is_written_to_a_dropped_table() {
    let mut bed = Bed::new();
    bed.dropped.insert(TABLE.id);
    let commit = Commit::new(vec![(lane(), 0)], vec![call(Some(1), "one")]);
    assert_eq!(bed.apply(&commit), Committed::TableDropped { table: TABLE.id });
    assert_eq!(bed.row(), None);
}

#[test]
fn a_commit_reads_what_it_wrote_and_takes_no_other_operations() {
    let commit = Commit {
        lanes: vec![(lane(), 300), (Lane::ANSWERED_ELSEWHERE, 0)],
        calls: vec![
            call(Some(9), "one"),
            Call { writes: Vec::new(), ..call(None, "two") },
            Call { name: call(Some(8), "").name.map(CallName::briefly), ..call(None, "three") },
            Call { later: vec![later(-5, "r")], was: Some(later(1, "").id), ..Call::default() },
        ],
        indexes: Vec::new(),
    };
    let payload = commit.command().payload;
    assert_eq!(Commit::decode(payload.clone()), Ok(commit.clone()));
    for end in 0..payload.len() {
        assert!(Commit::decode(payload.slice(..end)).is_err(), "{end}");
    }
    let range = KvWrite::DeleteRange { table: TABLE, from: Bytes::new(), to: None };
    let calls = vec![Call { writes: vec![range], ..Call::default() }];
    let foreign = Commit { calls, ..commit }.command().payload;
    assert!(!CommitService.knows(&foreign));
    for reply in
        [Committed::Done, Committed::Overtaken, Committed::TableDropped { table: TABLE.id }]
    {
        assert_eq!(Committed::decode(reply.encode()), Ok(reply));
    }
}

/// The bytes are in logs.
#[test]
fn the_bytes_of_commits_stay_what_they_are() {
    let commit = Commit::new(vec![(lane(), 1)], vec![call(None, "v")]);
    let expected = b"\x02\x01\x2c\x01\x01\x00\x01\x01\x14\x00\x01k\x01v\x00\x00\x01v\x00\x00";
    assert_eq!(commit.command().payload.as_ref(), expected);
    // The same with one lane, as before.
    let old = b"\x01\x2c\x01\x01\x00\x01\x01\x14\x00\x01k\x01v\x00\x00\x01v\x00\x00";
    assert!(!CommitService.knows(&Bytes::from_static(old)));
}

#[test]
fn a_call_for_later_waits_until_the_commit_of_what_it_came_to_and_has_no_second_one() {
    let mut bed = Bed::new();
    let waiting = |bed: &Bed, from| {
        let transaction = Transaction::new(bed.shard.as_ref());
        let found = later::first(&transaction, from, 10).expect("reads");
        assert_eq!(later::count(&transaction), Ok(u64::try_from(found.len()).expect("few")));
        found
    };
    let wanted = vec![later(20, "b"), later(-10, "a"), later(30, "c")];
    let calls = vec![Call { later: wanted.clone(), ..Call::default() }];
    assert_eq!(bed.apply(&Commit::new(vec![(lane(), 0)], calls)), Committed::Done);
    let sorted: Vec<_> = [1, 0, 2].map(|at: usize| wanted[at].clone()).into();
    assert_eq!(waiting(&bed, LaterId::FIRST), sorted);
    let made = |lane, number| {
        let calls = vec![Call { was: Some(wanted[1].id), ..call(None, "one") }];
        Commit::new(vec![(lane, number)], calls)
    };
    assert_eq!(bed.apply(&made(lane(), 1)), Committed::Done);
    assert_eq!(waiting(&bed, wanted[1].id), sorted[1..]);
    let elsewhere = Lane::ANSWERED_ELSEWHERE;
    for (lane, number) in [(lane(), 2), (elsewhere, 0)] {
        assert_eq!(bed.apply(&made(lane, number)), Committed::Overtaken, "{lane:?}");
    }
}
