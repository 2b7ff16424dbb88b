use breccia_store::{Bounds, row};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Index, IndexColumn, IndexId, Partition, Slot, TableId, Timestamp};

use super::*;
use crate::cells::Scalar;

const INDEX: IndexId = IndexId::new(0xff);
const KEYS: [&[u8]; 9] =
    [b"", b"\0", b"\0\0", b"\0\x01", b"\0\xff", b"k1", b"k1\0", b"k10", b"\xff\xff"];

fn entry(values: &[&Scalar<'_>], row_key: &[u8]) -> Vec<u8> {
    let prefix = values.iter().fold(Prefix::new(INDEX), |prefix, value| prefix.with(value));
    let mut raw = prefix.as_bytes().to_vec();
    put_row_key(&mut raw, row_key);
    raw.extend_from_slice(&[0x3f, 0xff]);
    raw
}

fn contains(bounds: &Bounds, raw: &[u8]) -> bool {
    assert!(bounds.lower <= bounds.upper);
    bounds.lower.as_slice() <= raw && raw < bounds.upper.as_slice()
}

fn text(text: impl Into<String>) -> Scalar<'static> {
    Scalar::Text(text.into().into())
}

/// Ascending values of each type.
fn ascending() -> [Vec<Scalar<'static>>; 7] {
    let integers = [i64::MIN, -256, -1, 0, 1, 255, i64::MAX];
    let floats = [f64::NEG_INFINITY, -1.5, -5e-324, 0.0, 5e-324, f64::MAX, f64::INFINITY, f64::NAN];
    let longest = "a".repeat(TEXT_BYTES_MAX);
    let texts = ["", "\0", "\0\0", "\0\x01", "\x02", "a", "a\0", longest.as_str(), "b", "é"];
    [
        [false, true].map(Scalar::Boolean).into(),
        integers.map(Scalar::Integer).into(),
        floats.map(Scalar::Float).into(),
        integers.map(Scalar::Instant).into(),
        [i32::MIN, -1, 0, 19_782, i32::MAX].map(Scalar::Date).into(),
        [i128::MIN, -1, 0, 1 << 64, i128::MAX].map(Scalar::Decimal).into(),
        texts.map(text).into(),
    ]
}

#[test]
fn entries_sort_by_their_values_and_keys_between_the_misfits_and_the_nulls() {
    for mut values in ascending() {
        values.push(Scalar::Null);
        let pairs = values.iter().flat_map(|a| values.iter().map(move |b| vec![a, b]));
        let mut previous = Vec::new();
        for values in std::iter::once(Vec::new()).chain(pairs) {
            for key in KEYS {
                let raw = entry(&values, key);
                assert!(previous < raw, "{values:?} {key:?}");
                let parsed = EntryRef::parse(&raw).expect("an entry");
                assert_eq!(&*parsed.row_key(), key);
                assert_eq!(parsed.value_ends().count(), values.len());
                assert!(contains(&bounds_of_index(INDEX), &raw));
                assert_eq!(contains(&bounds_of_misfits(INDEX), &raw), values.is_empty());
                assert_ne!(contains(&Prefix::new(INDEX).all(), &raw), values.is_empty());
                previous = raw;
            }
        }
    }
}

#[test]
fn texts_that_are_cut_share_a_range_after_their_common_start() {
    let start = "x".repeat(TEXT_BYTES_MAX - 1);
    let ending = |end: &str| text(format!("{start}{end}"));
    assert!(entry(&[&ending("a")], b"z") < entry(&[&ending("a\0")], b"a"));
    assert!(entry(&[&ending("az")], b"z") < entry(&[&ending("b")], b"a"));
    // The cut falls within the last character.
    let raw = entry(&[&ending("ö"), &Scalar::Integer(1)], b"k");
    let prefix = Prefix::new(INDEX).with(&ending("ä"));
    assert!(contains(&prefix.all(), &raw));
    let first = EntryRef::parse(&raw).and_then(|entry| entry.value_ends().next());
    assert_eq!(first, Some(ValueEnd { offset: prefix.as_bytes().len(), is_cut: true }));
}

#[test]
fn the_bytes_of_an_entry_are_stable() {
    let cases: [(&str, &str, &[u8]); 14] = [
        ("boolean", "true", b"\x01\x01"),
        ("integer", "-2", b"\x02\x7f\xff\xff\xff\xff\xff\xff\xfe"),
        ("float", "1", b"\x03\xbf\xf0\0\0\0\0\0\0"),
        ("float", "-1", b"\x03\x40\x0f\xff\xff\xff\xff\xff\xff"),
        ("float", "0.0", b"\x03\x80\0\0\0\0\0\0\0"),
        ("float", "-0.0", b"\x03\x80\0\0\0\0\0\0\0"),
        ("timestamp", r#""1970-01-01T00:00:01Z""#, b"\x04\x80\0\0\0\0\x0f\x42\x40"),
        ("date", r#""1970-01-03""#, b"\x05\x80\0\0\x02"),
        ("decimal(5,2)", "2.5", b"\x06\x80\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xfa"),
        ("text", r#""x\u0000""#, b"\x07x\0\xff\0\x01"),
        ("text", &format!("{:?}", "x".repeat(257)), &[&[7][..], &[b'x'; 256], &[0, 2]].concat()),
        ("text", "null", b"\xfe"),
        ("integer", "-2.0", b"\x02\x7f\xff\xff\xff\xff\xff\xff\xfe"),
        ("integer", "1.5", b""),
    ];
    let table = TableRef::new(TableId::new(16), RowKind::Plain);
    let expiry = Timestamp::from_micros(9);
    for (column_type, json, encoded) in cases {
        let column_type = column_type.parse().expect("a type");
        let columns = vec![IndexColumn {
            name: "a".to_owned(),
            column_type,
            former_name: None,
            locator: None,
        }];
        let index = Index { id: INDEX, name: "a".to_owned(), columns };
        let partition = Partition::Slot(Slot::from_crc(0x0304));
        let mut encoder = Encoder::new(table, partition, &index, breccia_types::Level::KNOWN);
        let value = format!(r#"{{"a":{json}}}"#);
        let stored = row::encode(value.as_bytes(), Some(expiry));
        let raw = [&b"\0\0\0\x06\0\0\0\xff"[..], encoded, b"\0k\0\x01\x03\x04"].concat();
        let row = breccia_store::RowRef { key: b"k", value: value.as_bytes(), version: None };
        assert!(encoder.matches(&raw, row), "{json}");
        assert_eq!(
            encoder.matches(&raw, breccia_store::RowRef { value: b"{}", ..row }),
            json == "null"
        );
        let expected = StoredEntry { raw, expires_at: Some(expiry) };
        assert_eq!(encoder.entry_of_stored(b"k", &stored, Timestamp::MIN), Ok(Some(expected)));
        assert_eq!(encoder.entry_of_stored(b"k", &stored, expiry), Ok(None));
    }
}
