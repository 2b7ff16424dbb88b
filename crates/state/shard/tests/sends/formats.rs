//! The bytes of version 3 commits and of their records, which are in logs and on disks.

use std::time::Duration;

use breccia_shard::Service;
use breccia_shard::commit::envelope::{Address, Envelope, Outcome, Rejection};
use breccia_shard::commit::indexes::{IndexRef, MaintainedIndex};
use breccia_shard::commit::pending::{CallId, Failure, Queue, Timer, TimerName};
use breccia_shard::commit::receipts::Receipt;
use breccia_shard::commit::{Call, Commit, CommitService, Operation};
use breccia_types::{Slot, TableId, Timestamp};
use bytes::Bytes;

use crate::application::envelope;
use crate::shard::Shard;

fn operations() -> Vec<Operation> {
    let (key, time) = (Bytes::from_static(b"k"), Timestamp::from_micros(9));
    let mut send = envelope(&key, &Bytes::from_static(b"l"), 1);
    send.or_else[0].address = Address::Effect([7; 16]);
    let name = TimerName { service: "s".to_owned(), name: "n".to_owned() };
    let (home, every) = (Slot::from_crc(3), Some(Duration::from_micros(5)));
    let id = CallId::new(Queue::Sends, home, 4);
    let timer = Timer { name: Some(name.clone()), due: time, every, tick: Some(id) };
    let failure = Failure { attempts: 2, since: time, retry_at: Some(time), error: "e".to_owned() };
    let outcome = Outcome::Rejected(Rejection::new(9, "m", b"d"));
    vec![
        Operation::Send(send.clone()),
        Operation::SetTimer(Envelope { or_else: Vec::new(), is_lenient: true, ..send }, timer),
        Operation::Receipt(Receipt { home, number: 4, floor: 2, outcome }),
        Operation::CancelTimer { key: key.clone(), name },
        Operation::Fire { id: CallId { queue: Queue::Timers, wake: time, ..id }, key: Some(key) },
        Operation::End { id, outcome: Outcome::Dropped { compensates: true } },
        Operation::Fail { id, failure },
        Operation::Retry { id: CallId { queue: Queue::Dead, ..id } },
        Operation::ResumeEffects,
    ]
}

#[test]
fn a_commit_with_operations_keeps_its_bytes_and_needs_the_new_level() {
    let calls = vec![Call { operations: operations(), waits: true, ..Call::default() }];
    let of = IndexRef { table: TableId::new(20), index: TableId::new(21) };
    let indexes = vec![MaintainedIndex { of, function: None }];
    let commit = Commit { lanes: Vec::new(), calls, indexes };
    let payload = commit.command().payload;
    let expected = "03000100000000000901016b03612e42014305720000000101016c0103612e42014305630000\
                    000102070707070707070707070707070707070002016b03612e42014305720000000101016c\
                    0001010173016e12010501730403080304020209016d016403016b0173016e04741204030101\
                    6b05730403030106730403021201120165076404030901011415";
    assert_eq!(format!("{payload:x}"), expected);
    assert_eq!(Commit::decode(payload.clone()), Ok(commit));
    assert!((0..payload.len()).all(|end| !CommitService.knows(&payload.slice(..end))));
}

#[test]
fn the_records_of_pending_calls_keep_their_bytes() {
    let (mut shard, operations) = (Shard::new(), operations()[..3].to_vec());
    let commit = Commit::new(Vec::new(), vec![Call { operations, ..Call::default() }]);
    shard.apply(&commit, Timestamp::from_micros(8));
    let records = b"CFNPR".iter().flat_map(|kind| shard.records(&[*kind]));
    let shown = records.map(|(name, value)| format!("{:x} {value:x}", Bytes::from(name)));
    let expected = [
        "43 0109010100000000",
        "460003 010202",
        "4e1dcd016b0173016e 01741209cd3b",
        "5073000000000000000000000000000000081dcd 01016b03612e42014305720000000101016c010\
         3612e42014305630000000102070707070707070707070707070707070010000000",
        "5074800000000000000900000000000000091dcd 01016b03612e42014305720000000101016c000\
         1100001010173016e1201050173040300",
        "5200030000000000000004 010209016d0164",
    ];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
}
