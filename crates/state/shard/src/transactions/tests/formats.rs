//! The bytes of commands, replies and records, which must never change.

use super::*;

/// Parses hexadecimal digits. `A` stands for attempt 1, `T` for the time of one second, and `P` for
/// the other shard.
pub(super) fn bytes(fixture: &str) -> Bytes {
    let hex = fixture
        .replace('A', "8000000007270e00 0000000000000001 0000000000000009 0005")
        .replace('P', "807d ff7f T")
        .replace('T', "80000000000f4240")
        .replace(' ', "");
    hex::decode(hex).expect("hexadecimal").into()
}

#[test]
fn commands_have_a_stable_format_and_need_their_feature_level() {
    let verdicts = [Verdict::Commit { prepared_at: at(1), decided_at: at(0) }, Verdict::Discard];
    let finishes = verdicts.map(|verdict| Finish { attempt: attempt(1), verdict });
    let fixtures = [
        (prepare(1, &[check("a", Some("1"))]), "0101 A 01 00 01 0a 3c87 01 1000 0161 010131"),
        (
            commit_across(1, &[set("a", "1")]),
            "0102 A 01 0000000000000007 01 01 0a 3c87 02 01 1000 0161 0131 00 00 01 P",
        ),
        (decide(1, Intent::Abort), "0102 A 01 0000000000000007 02"),
        (
            decide(1, Intent::GuardFailed { index: 4, table: PLAIN.id }),
            "0102 A 01 0000000000000007 03 04 10",
        ),
        (Request::Resolve(attempt(1)), "0103 A"),
        (Request::Finish(finishes.to_vec()), "0104 02 A 01 T 8000000000000000 A 02"),
        (Request::Settle(vec![attempt(1)]), "0105 01 A"),
    ];
    for (request, fixture) in fixtures {
        let fixture = bytes(fixture);
        assert_eq!(request.encode(), fixture);
        assert!((0..fixture.len()).all(|end| Request::decode(fixture.slice(..end)).is_err()));
        assert_eq!(Request::decode(fixture), Ok(request));
    }
}

#[test]
fn replies_have_a_stable_format() {
    let decision = Decision { attempt: attempt(1), at: at(1), participants: vec![other_shard()] };
    let fixtures = [
        (Reply::Prepared { at: at(1) }, "0101 T"),
        (Reply::Committed(decision), "0102 A T 01 P"),
        (Reply::GuardFailed { index: 4 }, "0103 04"),
        (Reply::Conflict, "0104"),
        (Reply::Busy, "0105"),
        (Reply::TableDropped { table: PLAIN.id }, "0106 10"),
        (Reply::Moved, "0107"),
        (Reply::Aborted, "0108"),
        (Reply::Expired { now: at(1) }, "0109 T"),
        (Reply::Done { shard: SHARD }, "010a 01"),
    ];
    for (reply, fixture) in fixtures {
        assert_eq!(reply.encode(), bytes(fixture));
        assert_eq!(Reply::decode(bytes(fixture)), Ok(reply));
    }
}

#[test]
fn records_have_a_stable_format_and_an_idle_shard_opens_without_visiting_them() {
    let summary = |replica: &Replica| replica.rows.get(&key::own(b"xact")).expect("reads");
    let mut replica = Replica::new();
    let part = replica.hold(1, &[check("a", None), set("a", "1")]);
    replica.send(&commit_across(1, &[]));
    let open = [
        ["00000007 64 A", "10 01 01 80000000002dc6c0 01 P"],
        [
            "00000007 70 A 3c87",
            "10 01 80000000001e8480 02 0100 10 0161 0301 01 1000 0161 0131 0000",
        ],
    ];
    assert_eq!(replica.stored(TRANSACTIONS_TABLE_ID), open.map(|row| row.map(bytes)));
    assert_eq!(summary(&replica), Some(bytes("01 01 8000000007270e00")));
    replica.finish(&[part]);
    replica.send(&Request::Settle(vec![attempt(1)]));
    let marker = ["00000007 64 A", "11 0000000007270e00 01 01 80000000002dc6c0 00"];
    assert_eq!(replica.stored(TRANSACTIONS_TABLE_ID), [marker.map(bytes)]);
    assert_eq!(summary(&replica), Some(bytes("01 01 ffffffffffffffff")));
}

#[test]
fn a_write_of_more_than_one_row_stays_out_of_the_log() {
    let range = KvWrite::DeleteRange { table: PLAIN, from: Bytes::new(), to: None };
    for write in [range, KvWrite::DropTable { table: PLAIN }, KvWrite::Batch(Vec::new())] {
        assert!(!services().know(&prepare(1, &[Step::Write(write)]).command(None)));
    }
}
