//! Long bitmaps, which are stored in pages.

use breccia_store::{ScanRange, TableReader, Transaction};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Level, Retention, TableView};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::list_tests::{DATABASE, Shard, single};
use crate::reply::Reply;
use crate::transfer::{export_command, import_command};

/// The value of a key as a point read, a scan and a function see it.
fn as_row(shard: &Shard, key: &str) -> [Bytes; 3] {
    let (id, kind) = (DATABASE.table_id(), RowKind::Plain);
    let view = TableView { id, kind, renames: 0, retention: Retention::default() };
    let reader = TableReader::new(&*shard.shard, view, shard.now);
    let scanned = reader.rows(&ScanRange::default()).flatten().find(|row| row.key == key);
    let mut transaction = Transaction::new(&*shard.shard);
    transaction.begin(shard.now);
    let written = transaction.get(TableRef::new(id, kind), key.as_bytes()).unwrap().unwrap();
    [reader.get(key.as_bytes()).unwrap().unwrap().value, scanned.unwrap().value, written.value]
}

#[test]
fn a_string_in_pages_behaves_like_a_whole_one() {
    let (mut paged, mut whole, mut random) = (Shard::new(), Shard::new(), StdRng::seed_from_u64(1));
    whole.level = Level::STANDALONE_REDIS;
    let ones = "\u{7f}".repeat(1_500);
    for _ in 0..6_000 {
        // Offsets cluster at the boundaries of pages.
        let mut byte = || random.random_range(0..9) * 1_024 + random.random_range(-3..4_i64);
        let (byte, other) = (byte().abs(), byte() - 4_096);
        let (bit, flag) = (byte * 8 + random.random_range(0..8), random.random_range(0..2));
        let line = match random.random_range(0..24) {
            0..6 => format!("SETBIT k {bit} {flag}"),
            6 => format!("GETBIT k {bit}"),
            7 => format!("BITCOUNT k {other} {byte}"),
            8 => format!("BITCOUNT k {other} {bit} BIT"),
            9 => format!("BITPOS k {flag} {other}"),
            10 => format!("BITPOS k {flag} {bit} {} BIT", bit + other),
            11 => format!("BITFIELD k SET i64 {bit} -{flag} GET u9 99999 INCRBY u5 {byte} 3"),
            12 => format!("BITFIELD_RO k GET i33 {bit}"),
            13 => format!("GETRANGE k {other} {byte}"),
            14 => format!("SETRANGE k {byte} {ones}"),
            15 => "APPEND k tail".to_owned(),
            16 => "BITOP NOT k k".to_owned(),
            17 => "COPY k copy REPLACE".to_owned(),
            18 => "RENAME copy k".to_owned(),
            19 if byte < 1_000 => ["GETDEL k", "SET k v GET"][flag].to_owned(),
            _ => {
                let reads = [
                    "GET k",
                    "MGET k copy",
                    "STRLEN k",
                    "TYPE k",
                    "DUMP k",
                    "LLEN k",
                    "TTL k",
                    "INCR k",
                ];
                reads[random.random_range(0..reads.len())].to_owned()
            }
        };
        assert_eq!(paged.apply(single(&line)), whole.apply(single(&line)), "{line:.60}");
    }
    assert_eq!(paged.say("SETBIT k 99999 1"), whole.say("SETBIT k 99999 1"));
    assert_eq!(as_row(&paged, "k"), as_row(&whole, "k"));
    assert!(paged.member_rows() > 0 && whole.member_rows() == 0);
    paged.say("DEL k copy");
    paged.sweep(paged.find_sweeps());
    assert_eq!(paged.member_rows(), 0);
}

#[test]
fn a_script_can_set_many_bits_of_a_long_bitmap() {
    let mut shard = Shard::new();
    assert_eq!(shard.say("SETBIT k 100000000 1"), ":0");
    assert_eq!(
        shard.eval("for i = 1, 10000 do redis.call('setbit', 'k', i * 999, 1) end return 1"),
        ":1"
    );
    assert_eq!(shard.say("BITCOUNT k"), ":10001");
}

#[test]
fn a_bitmap_that_exceeds_a_value_is_read_and_copied_in_parts() {
    let mut shard = Shard::new();
    (0..400).for_each(|page| drop(shard.say(&format!("SETBIT k {} 1", page * 10_000))));
    assert_eq!([shard.say("SETBIT k 1000000000 1"), shard.say("SETBIT k 4294967295 0")], [":0"; 2]);
    assert!(shard.say("GET k").contains("GETRANGE"));
    assert!(as_row(&shard, "k").iter().all(|row| row.starts_with(br#"{"type":"bitmap""#)));
    let (mut parts, mut cursor) = (Vec::new(), Reply::Text(Bytes::new()));
    while let Reply::Text(position) = cursor {
        let reply = Reply::of(&shard.apply(export_command(DATABASE, b"k", &position, 1_000)));
        let Some(Reply::Array(page)) = reply else { panic!("{reply:?}") };
        let [Reply::Text(part), next] = <[_; 2]>::try_from(page).unwrap() else { panic!() };
        parts.push(part);
        cursor = next;
    }
    assert_eq!(parts.len(), 3);
    let version = shard.now;
    for part in parts.iter().rev() {
        shard.apply(import_command(DATABASE, b"copy", part, version, None));
    }
    let reads = ["TYPE copy", "STRLEN copy", "BITCOUNT copy", "BITPOS copy 1 1000000"];
    assert_eq!(reads.map(|line| shard.say(line)), ["+string", ":536870912", ":401", ":1000000000"]);
}
