//! The spelling, order and ranges of keys.

use std::ops::{Bound, RangeBounds};

use breccia_postgres_values::text;
use breccia_types::TableOptions;

use super::schema;
use crate::{CONTEXT, Key, KeyCodec, Schema, SqlState, Type, Value};

#[test]
fn keys_have_a_stable_spelling() {
    for (ty, value, expected) in [
        (Type::INT4, "42", "0000000000000000042"),
        (Type::INT8, "-1", "-9223372036854775807"),
        (Type::TEXT, "a/%ü", "a%2F%25ü"),
        (Type::BPCHAR, "a  ", "a"),
        (Type::DATE, "0001-01-01", "0001-01-01"),
        (Type::TIMESTAMP, "2026-02-01", "2026-02-01T00:00:00.000000"),
        (Type::TIMESTAMPTZ, "2026-02-01 10:00:00.5+01", "2026-02-01T09:00:00.500000Z"),
        (Type::UUID, "0B7E5C1A93D44F6E8A215C0D9E3F7B42", "0b7e5c1a-93d4-4f6e-8a21-5c0d9e3f7b42"),
    ] {
        let row = [text::parse(value, ty, &CONTEXT).unwrap(), "x/%".into()];
        let keys = KeyCodec::new(&schema(&[ty, Type::TEXT], 2));
        assert_eq!(keys.of_row(&row), Ok(format!("{expected}/x/%")));
    }
}

#[test]
fn only_complete_unsigned_integers_are_padded() {
    let keys = KeyCodec::new(&schema(&[Type::INT4, Type::TEXT, Type::INT4], 3));
    assert_eq!(&*keys.normalize(b"1/2/3"), b"0000000000000000001/2/0000000000000000003");
    assert_eq!(&*keys.normalize_prefix(b"1/2/3"), b"0000000000000000001/2/3");
    assert_eq!(&*keys.normalize(b"-1/2/"), b"-1/2/");
}

#[test]
fn a_range_of_integers_contains_exactly_the_matching_keys() {
    let numbers = [i64::MIN, -10, -9, -1, 0, 9, 10, i64::MAX];
    let bounds =
        numbers.map(|it| [Bound::Included(it), Bound::Excluded(it), Bound::Unbounded]).concat();
    let pairs = bounds.iter().flat_map(|lower| bounds.iter().map(move |upper| (*lower, *upper)));
    for (pair, key_columns) in pairs.flat_map(|pair| [(pair, 2), (pair, 3)]) {
        let keys = KeyCodec::new(&schema(&[Type::TEXT, Type::INT8, Type::TEXT], key_columns));
        let [lower, upper] = [pair.0, pair.1].map(|bound| bound.map(Value::Int));
        let range = keys.range(&["a".into()], lower.as_ref(), upper.as_ref());
        let range = range.from..range.to.unwrap();
        for shop in ["a", "a/", "a0", ""] {
            for number in numbers {
                let key = keys.of_row(&[shop.into(), number.into(), "z".into()]).unwrap();
                let matches = shop == "a" && pair.contains(&number);
                assert_eq!(range.contains(&key.into_bytes()), matches, "{pair:?} {shop} {number}");
            }
        }
    }
}

#[test]
fn a_converted_table_keeps_its_template_if_that_is_unambiguous() {
    let convert = |template: &str| {
        let columns = schema(&[Type::TEXT, Type::INT8, Type::FLOAT8], 0).mirror();
        let key_template = Some(template.to_owned());
        Schema::converting(&TableOptions { columns, key_template, ..TableOptions::default() })
            .unwrap()
    };
    for template in ["{a}{b}", "{c}", "{_line}", "{a}/{a}", "{a", "a"] {
        assert_eq!(convert(template).key, Key::Opaque, "{template}");
    }
    let schema = convert("{{{a}::{b}}}");
    assert_eq!(schema.key_template().unwrap(), "{{{a}::{b}}}");
    let keys = KeyCodec::new(&schema);
    assert_eq!(keys.of_values(&["x/y".into(), Value::Int(7)]).unwrap(), "{x/y::7}");
    let error = keys.of_row(&["x:".into(), Value::Int(7)]).unwrap_err();
    assert_eq!(error.state(), SqlState::FEATURE_NOT_SUPPORTED);
}
