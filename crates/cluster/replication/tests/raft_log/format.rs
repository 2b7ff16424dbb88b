//! The bytes on disk. A later version must read what is written here.

use std::sync::Arc;

use breccia_raft::{Content, LogEntry, Membership};
use breccia_replication::raft::codec::encode_payload;
use breccia_store::{Bounds, Durability, LogOp, LogStore, MemoryLog, ScanLimits};
use breccia_types::{Command, NodeId, ReplicaId, ServiceId, Timestamp};
use bytes::Bytes;

use crate::support::{
    REPLICA, SHARD, append, ballot, blank, entries, group, log_id, names, open_default,
};

/// Keys and records, as version 1 writes them.
const FIXTURE: [(&str, &str); 5] = [
    ("000000030000000000000007010000000000000005", "01078f3e5703070500"),
    (
        "000000030000000000000007010000000000000006",
        "016ecf1b4803070601108080f2818389850601ac020003736574",
    ),
    (
        "000000030000000000000007010000000000000007",
        "010290c3c5ac02070702010207080207ffffffffffffffff08ffffffffffffffff",
    ),
    ("00000003000000000000000702", "01a22fa128ac020700"),
    ("00000003000000000000000703", "01620224eb030704"),
];

/// What version 1 wrote as well, earlier: a vote for a leader that was followed, and a position
/// that was committed.
const FORMERLY: [(&str, &str); 2] = [
    ("00000003000000000000000702", "015044222bac020701"),
    ("00000003000000000000000704", "012b4f5a58030706"),
];

/// The entries 5, 6 and 7, one of each kind.
fn written() -> Vec<LogEntry> {
    let command = Command {
        service: ServiceId::new(300),
        request_id: None,
        payload: Bytes::from_static(b"set"),
    };
    let payload = encode_payload(Timestamp::from_micros(1_700_000_000_000_000), &[command]);
    let voters = [ReplicaId::new(7), ReplicaId::new(8)];
    let nodes = voters.map(|replica| (replica, NodeId::new(u64::MAX)));
    let membership = Membership::new(vec![voters.into()], std::collections::BTreeMap::from(nodes));
    vec![
        blank(3, 5),
        LogEntry { id: log_id(3, 6), content: Content::Commands(payload) },
        LogEntry {
            id: log_id(300, 7),
            content: Content::Members(membership.expect("every voter has a node")),
        },
    ]
}

fn unhex(text: &str) -> Vec<u8> {
    hex::decode(text).expect("hexadecimal")
}

fn rows(store: &MemoryLog) -> Vec<(String, String)> {
    let all = Bounds { lower: vec![], upper: vec![0xff; 32] };
    let limits = ScanLimits { rows_max: usize::MAX, bytes_max: usize::MAX };
    let rows = store.scan(&all, limits).expect("scans");
    rows.iter().map(|row| (hex::encode(&row.key), hex::encode(&row.value))).collect()
}

fn put(store: &MemoryLog, rows: &[(&str, &str)]) {
    let put = |(key, value): &(&str, &str)| LogOp::Put { key: unhex(key), value: unhex(value) };
    let ops: Vec<_> = rows.iter().map(put).collect();
    store.write(&ops, Durability::Synced).expect("writes");
}

#[tokio::test]
async fn records_are_written_as_they_ever_were() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let group = group(&log);
    group.purge(log_id(3, 4)).expect("purges");
    append(&group, written()).await;
    group.save_vote(ballot(300)).await.expect("saves");
    let expected: Vec<_> = FIXTURE.map(|(key, value)| (key.into(), value.into())).into();
    assert_eq!(rows(&store), expected);
}

#[tokio::test]
async fn records_of_version_1_are_read() {
    for formerly in [&[][..], &FORMERLY] {
        let store = Arc::new(MemoryLog::default());
        put(&store, &FIXTURE);
        put(&store, formerly);
        let log = open_default(&store);
        let group = group(&log);
        assert_eq!(entries(&group), written());
        let names = names(log_id(3, 4), &written());
        assert_eq!(group.restore(), Ok((ballot(300), Some(names))));
        assert_eq!(group.ends(), (log_id(3, 4), log_id(300, 7)));
        log.destroy(SHARD, REPLICA).await.expect("destroys");
        assert_eq!(rows(&store), []);
    }
}

#[tokio::test]
async fn a_record_of_an_unknown_version_is_refused() {
    let store = Arc::new(MemoryLog::default());
    let (key, value) = FIXTURE[0];
    let (key, mut value) = (unhex(key), unhex(value));
    value[0] = 2;
    let mut covered = key.clone();
    covered.push(2);
    covered.extend_from_slice(&value[5..]);
    let checksum = crc32c::crc32c(&covered).to_be_bytes();
    value[1..5].copy_from_slice(&checksum);
    store.write(&[LogOp::Put { key, value }], Durability::Synced).expect("writes");
    let error = open_default(&store).group(SHARD, REPLICA).err();
    let error = error.expect("is refused").to_string();
    assert!(error.contains("entry 5 of s3 r7 is corrupt: it has format 2"), "{error}");
}

#[test]
fn the_record_of_a_committed_entry_keeps_its_bytes() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let group = log.group(SHARD, REPLICA).expect("opens");
    assert_eq!(group.saved_committed(), None);
    group.save_committed(log_id(3, 6)).expect("queues");
    log.close();
    let (key, value) = FORMERLY[1];
    assert_eq!(rows(&store), [(key.to_owned(), value.to_owned())]);
    assert_eq!(group.saved_committed(), Some(log_id(3, 6)));
}
