//! After every command, the entries of each index are those that a scan of its table implies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::slot_of;
use breccia_shard::cells::Scalar;
use breccia_shard::entries::{Prefix, put_row_key};
use breccia_shard::rules::{IndexRule, TableRules};
use breccia_shard::{kv, upgrade};
use breccia_store::{Durability, ScanRange, TableReader, key, row};
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::limits::{ENTRY_WRITTEN_BYTES_MAX, KEY_BYTES_MAX};
use breccia_types::table::{INDEX_ENTRIES_TABLE_ID, REDIS_TABLE_ID, RowKind, TableRef};
use breccia_types::{
    ColumnType, Command, Entry, Index, IndexColumn, IndexId, Level, LogIndex, Partition, Retention,
    TableId, TableView, Timestamp,
};
use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use serde_json::{Map, Value};

use super::{
    Bed, PLAIN, SHARD, VERSIONED, cases, command, instant, name, portions, services, value,
};

const REDIS: TableRef = TableRef::new(REDIS_TABLE_ID, RowKind::Plain);
/// A versioned table with a time to live.
const AGING: TableRef = TableRef::new(TableId::new(24), RowKind::Versioned);

/// Raw keys with their stored values.
type Entries = BTreeSet<(Vec<u8>, Bytes)>;

/// Two indexes on each table that can have them.
pub(super) fn rules() -> BTreeMap<TableId, IndexRule> {
    let rule = |table: TableRef| {
        let n = IndexColumn {
            name: "n".to_owned(),
            column_type: ColumnType::Integer,
            former_name: None,
            locator: None,
        };
        let s = IndexColumn {
            name: "s".to_owned(),
            column_type: ColumnType::Text,
            former_name: None,
            locator: None,
        };
        let indexes = (2 * table.id.get()..)
            .zip([vec![n.clone()], vec![s, n]])
            .map(|(id, columns)| Index { id: IndexId::new(id), name: id.to_string(), columns })
            .collect();
        let is_versioned = table.kind == RowKind::Versioned;
        (table.id, IndexRule { partition: Partition::HashTag, is_versioned, indexes })
    };
    [PLAIN, VERSIONED, AGING, REDIS].map(rule).into()
}

/// A log that installs the indexes, and then has one entry every five seconds.
fn log(entries: impl IntoIterator<Item = Vec<Command>>) -> Vec<Entry> {
    let rules = TableRules { revision: 100, indexes: rules(), ..TableRules::default() };
    let first = vec![upgrade::raise_to(Level::TABLE_INDEXES), rules.command()];
    let entry = |(at, commands): (u32, _)| Entry {
        index: LogIndex::new(at.into()),
        timestamp: Timestamp::from_micros(i64::from(at) * 5_000_000),
        commands,
    };
    (1..).zip(std::iter::once(first).chain(entries)).map(entry).collect()
}

fn kv_command(write: &KvWrite) -> Command {
    Command { service: kv::SERVICE_ID, request_id: None, payload: kv::codec::encode_write(write) }
}

fn put(table: TableRef, key: Bytes, value: Bytes) -> KvWrite {
    KvWrite::Put { table, key, value, expiry: Expiry::Never, version: None }
}

/// Writes versions that may be late or have expired, or that replace each other.
fn aging_versions() -> impl Strategy<Value = Command> {
    let round = |at: Timestamp| Timestamp::from_micros(at.as_micros() / 60_000_000 * 20_000_000);
    let expiry = Expiry::After(Duration::from_secs(50));
    let parts = (name(), prop::option::weighted(0.8, value()), instant().prop_map(round));
    let write = parts.prop_map(move |(key, value, at)| match value {
        Some(value) => KvWrite::Put { table: AGING, key, value, expiry, version: Some(at) },
        None => KvWrite::Delete { table: AGING, key, expiry, version: Some(at) },
    });
    prop::collection::vec(write, 1..5).prop_map(|writes| kv_command(&KvWrite::Batch(writes)))
}

/// The values of a row according to `serde_json`, or `None` if it does not fit the index.
fn values_of(index: &Index, value: &[u8]) -> Option<Prefix> {
    let object: Map<String, Value> = serde_json::from_slice(value).ok()?;
    index.columns.iter().try_fold(Prefix::new(index.id), |prefix, column| {
        Some(prefix.with(&match (object.get(&column.name), column.column_type) {
            (None, _) => Scalar::Null,
            (Some(member), ColumnType::Integer) => Scalar::Integer(member.as_i64()?),
            (Some(member), _) => Scalar::Text(member.as_str()?.into()),
        }))
    })
}

fn expected_entries(bed: &Bed, now: Timestamp) -> Entries {
    let shard = bed.engine().open_shard(SHARD).expect("a shard");
    let mut entries = Entries::new();
    for (id, rule) in rules() {
        let view = TableView {
            id,
            kind: rule.table(id).kind,
            renames: 0,
            retention: Retention::default(),
        };
        for found in TableReader::new(shard.as_ref(), view, now).rows(&ScanRange::default()) {
            let found = found.expect("reads");
            for index in &rule.indexes {
                let values = values_of(index, &found.value);
                let mut raw = values.unwrap_or_else(|| Prefix::new(index.id)).as_bytes().to_vec();
                put_row_key(&mut raw, &found.key);
                raw.extend(slot_of(rule.partition, &found.key).get().to_be_bytes());
                entries.insert((raw, row::encode(&[], found.expires_at).into()));
            }
        }
    }
    entries
}

fn entries_among(rows: Vec<(Vec<u8>, Bytes)>) -> Entries {
    rows.into_iter().filter(|(raw, _)| key::table_of(raw) == Some(INDEX_ENTRIES_TABLE_ID)).collect()
}

fn deletes_part_of_a_table(command: &Command) -> bool {
    let writes = match kv::codec::decode_write(command.payload.clone()) {
        Ok(KvWrite::Batch(writes)) => writes,
        other => other.into_iter().collect(),
    };
    command.service == kv::SERVICE_ID
        && writes
            .iter()
            .any(|it| matches!(it, KvWrite::DeleteRange { from, .. } if !from.is_empty()))
}

/// Applies a log entry by entry, checks the indexes after each, and returns the shard's rows.
fn check(log: &[Entry]) -> Vec<(Vec<u8>, Bytes)> {
    let bed = Bed::Memory(Arc::default());
    let mut machine = bed.machine();
    let mut stored = Entries::new();
    let mut surplus = Entries::new();
    for entry in log {
        let may_remain =
            if entry.commands.iter().any(deletes_part_of_a_table) { stored } else { surplus };
        let mut prepared = machine.prepare(std::slice::from_ref(entry)).expect("prepares");
        let batch = std::mem::take(&mut prepared.batch);
        bed.engine().write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
        machine.commit(prepared);
        let now = machine.applied().timestamp;
        let expected = expected_entries(&bed, now);
        stored = entries_among(bed.rows(now));
        surplus = &stored - &expected;
        assert_eq!(&expected - &stored, Entries::new(), "missing after {entry:?}");
        assert_eq!(&surplus - &may_remain, Entries::new(), "surplus after {entry:?}");
    }
    bed.rows(machine.applied().timestamp)
}

#[test]
fn entries_follow_their_rows_through_random_commands_crashes_and_compactions() {
    let config =
        ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases()) };
    let seeded = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let commands = prop::collection::vec(prop_oneof![4 => command(), 1 => aging_versions()], 1..60);
    let services = services();
    let mut runner = TestRunner::new_with_rng(config, seeded);
    let result = runner.run(&(commands, portions()), |(commands, portions)| {
        let log = log(commands.into_iter().filter(|it| services.know(it)).map(|it| vec![it]));
        prop_assert_eq!(check(&log), Bed::Memory(Arc::default()).run(&log, &portions).rows);
        Ok(())
    });
    result.expect("the entries match the rows");
}

#[test]
fn a_row_that_is_written_back_after_its_table_was_emptied_keeps_its_entries() {
    let write = |key: &'static str| put(PLAIN, key.into(), r#"{"n":1}"#.into());
    let empty = KvWrite::DeleteRange { table: PLAIN, from: Bytes::new(), to: None };
    let batch = KvWrite::Batch(vec![write("a"), empty, write("a")]);
    let rows = check(&log([write("a"), write("b"), batch].map(|it| vec![kv_command(&it)])));
    assert_eq!(entries_among(rows).len(), 2);
}

#[test]
fn entries_do_not_count_toward_the_limits_of_keys_or_of_a_log_entry() {
    // Each command deletes two entries and writes two, all of which contain the key.
    let key = Bytes::from(vec![b'k'; KEY_BYTES_MAX]);
    let count = ENTRY_WRITTEN_BYTES_MAX / (4 * KEY_BYTES_MAX);
    let write = |n| kv_command(&put(PLAIN, key.clone(), format!(r#"{{"n":{n}}}"#).into()));
    let ended = Bed::rocks().run(&log([(0..count).map(|n| write(n % 2)).collect()]), &[]);
    assert!(ended.outcomes.iter().flatten().all(Result::is_ok));
    assert_eq!(entries_among(ended.rows).len(), 2);
}
