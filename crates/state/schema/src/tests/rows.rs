//! The stored forms of rows, and the JSON that clients see.

use super::*;

fn shown(schema: &Schema, row: &[u8]) -> String {
    match Presenter::of(schema).unwrap().show(row) {
        Ok(json) => String::from_utf8(json.into_owned()).unwrap(),
        Err(error) => error.state().to_string(),
    }
}

fn rename(from: &str, to: &str) -> Alteration {
    Alteration::RenameColumn { from: from.into(), to: to.into() }
}

fn remove(name: &str) -> Alteration {
    Alteration::DropColumn { name: name.into() }
}

fn packed(types: &[Type]) -> Schema {
    Schema { is_packed: true, ..schema(types, 0) }
}

#[test]
fn a_packed_row_has_a_stable_format() {
    let schema = packed(&[Type::INT4, Type::INT4, Type::TEXT]).alter(&[remove("b")]).unwrap();
    let encode =
        |text: &str| RowEncoder::new(&schema).encode(&[Value::Int(12), text.into()]).unwrap();
    assert_eq!(encode("x"), b"\xff\x01\x03\0\x02\x02\x0512\"x\"");
    for (length, header) in [
        (251, &b"\xff\x01\x03\0\x02\x02\xff"[..]),
        (252, b"\xff\x02\x03\0\x02\0\x02\0\0\x01"),
        (65_532, b"\xff\x04\x03\0\x02\0\0\0\x02\0\0\0\0\0\x01\0"),
    ] {
        let text = "x".repeat(length);
        let row = encode(&text);
        assert!(row.starts_with(header), "{length}");
        assert_eq!(shown(&schema, &row), format!(r#"{{"a":12,"c":"{text}"}}"#));
    }
}

#[test]
fn rows_of_both_forms_follow_every_change_of_their_columns() {
    let before = packed(&[Type::INT4; 2]);
    let row = RowEncoder::new(&before).encode(&[Value::Int(1), Value::Int(2)]).unwrap();
    for (alterations, expected) in [
        (vec![rename("a", "x")], r#"{"x":1,"b":2}"#),
        (vec![rename("a", "x"), rename("b", "a"), rename("x", "b")], r#"{"b":1,"a":2}"#),
        (vec![rename("a", "x"), remove("x")], r#"{"b":2}"#),
        (vec![remove("a"), add("a", false, None)], r#"{"b":2}"#),
        (vec![remove("a"), add("a", true, Some("7"))], r#"{"b":2,"a":7}"#),
        (vec![add("x", true, Some("7")), remove("b"), rename("x", "b")], r#"{"a":1,"b":7}"#),
        (vec![remove("a"), remove("b")], "{}"),
    ] {
        let after = before.alter(&alterations).unwrap();
        assert_eq!(after.change, None, "{alterations:?}");
        assert_eq!(shown(&after, &row), expected, "{alterations:?}");
        assert_eq!(shown(&after, br#" {"b": 2, "\u0061": 1}"#), expected, "{alterations:?}");
    }
}

#[test]
fn a_feed_needs_a_rewrite_only_if_rows_look_different() {
    let before = schema(&[Type::INT4; 2], 0);
    for (alteration, expected) in [
        (add("x", false, None), &[][..]),
        (add("x", false, Some("1")), &[Rewrite::Pack]),
        (rename("a", "x"), &[Rewrite::Pack]),
        (remove("a"), &[Rewrite::Pack]),
    ] {
        let mut after = before.alter(std::slice::from_ref(&alteration)).unwrap();
        after.republish_rows(&before);
        assert_eq!(after.rewrites(), expected, "{alteration:?}");
    }
}
