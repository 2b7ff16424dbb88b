//! Unique constraints: their values, and how they follow schema changes.

use breccia_postgres_values::text;

use super::{phases, schema};
use crate::{Alteration, CONTEXT, ColumnId, IndexForm, Modifier, Schema, Type, UniqueValue};

fn add(name: &str, columns: &[&str]) -> Alteration {
    let id = |name: &&str| ColumnId(u16::from(name.as_bytes()[0] - b'a') + 1);
    let form = IndexForm::plain(&Vec::from_iter(columns.iter().map(id)));
    Alteration::AddUnique { name: name.into(), form, is_constraint: true }
}

fn retype(ty: Type) -> Alteration {
    Alteration::Retype { name: "a".into(), ty, modifier: Modifier::NONE }
}

/// A schema with a unique constraint on all its columns.
fn unique(types: &[Type]) -> Schema {
    schema(types, 0).alter(&[add("u", &["a", "b"][..types.len()])]).unwrap().advanced()
}

fn value(schema: &Schema, members: &[&str]) -> Option<UniqueValue> {
    let row = schema.columns.iter().zip(members).map(|(column, json)| column.decode(json).unwrap());
    schema.uniques[0].value_of(schema, &Vec::from_iter(row)).unwrap()
}

#[test]
fn constraints_and_their_digests_have_a_stable_format() {
    let schema = unique(&[Type::INT4, Type::TEXT]);
    let end = r#""uniques":[{"id":1,"name":"u","columns":[1,2],"is_constraint":true}],"last_unique_id":1}"#;
    assert!(serde_json::to_string(&schema).unwrap().ends_with(end));
    let digest = 0x6464_a70d_b8fc_cf43_1675_7172_e69a_915a_u128.to_be_bytes();
    assert_eq!(value(&schema, &["7", r#""ab""#]), Some(UniqueValue { constraint: 1, digest }));
    assert_eq!(value(&schema, &["7", "null"]), None);
}

#[test]
fn every_kind_of_value_has_a_stable_digest() {
    for (ty, spelled, start) in [
        (Type::BOOL, "true", 0x9dcf_97a1),
        (Type::FLOAT8, "1.5", 0xc90c_49a9),
        (Type::NUMERIC, "1.50", 0x9b8c_30db),
        (Type::BPCHAR, "a ", 0xf6e7_c0ad),
        (Type::BYTEA, "\\x0061", 0x0b74_7ddf),
        (Type::DATE, "2000-01-03", 0xb01e_0b79),
        (Type::TIME, "00:00:01", 0x8228_c2a6),
        (Type::TIMESTAMPTZ, "2000-01-01 00:00:02+00", 0xa8d5_405c),
        (Type::INTERVAL, "1 mon", 0xa865_ec8b),
        (Type::UUID, "00000000-0000-0000-0000-000000000007", 0xf96b_e543),
        (Type::JSONB, "{\"a\":[1.5,true,null]}", 0x3f17_b6ab),
        (Type::INT4.array(), "{7,NULL}", 0x8353_a5d7),
    ] {
        let mut schema = unique(&[Type::INT4]);
        schema.columns[0].ty = ty;
        let row = [text::parse(spelled, ty, &CONTEXT).unwrap()];
        let value = schema.uniques[0].value_of(&schema, &row).unwrap().unwrap();
        assert_eq!(value.digest[..4], u32::to_be_bytes(start), "{ty}");
    }
}

#[test]
fn values_are_compared_as_in_sql_and_not_by_their_spelling() {
    for (ty, one, same, other) in [
        (Type::NUMERIC, "1.0", "1.00", "1.01"),
        (Type::FLOAT8, "0", "-0.0", "1e-300"),
        (Type::TEXT, r#""a""#, r#""\u0061""#, r#""A""#),
        (Type::JSONB, r#"{"a":1,"b":2}"#, r#"{"b":2.0,"a":1}"#, r#"{"a":2,"b":1}"#),
    ] {
        let schema = unique(&[ty]);
        assert_eq!(value(&schema, &[one]), value(&schema, &[same]), "{ty}");
        assert_ne!(value(&schema, &[one]), value(&schema, &[other]), "{ty}");
    }
    let pair = unique(&[Type::TEXT; 2]);
    assert_ne!(value(&pair, &[r#""ab""#, r#""c""#]), value(&pair, &[r#""a""#, r#""bc""#]));
}

#[test]
fn a_constraint_needs_a_check_a_free_name_and_comparable_columns() {
    let before = schema(&[Type::INT4, Type::INT4, Type::JSON], 1);
    for (alteration, expected) in [
        (add("u", &["b"]), "check"),
        (add("pk", &["b"]), "42P07"),
        (add("u", &["b", "b"]), "42701"),
        (add("u", &["c"]), "42704"),
    ] {
        assert_eq!(phases(&before, &[alteration]), expected);
    }
}

#[test]
fn a_conversion_builds_a_constraint_again_under_an_id_that_was_never_used() {
    let ids = |schema: &Schema| Vec::from_iter(schema.enforced_uniques().map(|it| it.id));
    let before = unique(&[Type::INT4]);
    assert_eq!(ids(&before.alter(&[retype(Type::INT8)]).unwrap()), [1]);
    let checking = before.alter(&[retype(Type::TEXT)]).unwrap();
    assert_eq!(ids(&checking), [1, 2]);
    let again = checking.abandoned().unwrap().alter(&[retype(Type::TEXT)]).unwrap();
    assert_eq!(ids(&again.advanced()), [3]);
    assert!(!before.alter(&[Alteration::DropColumn { name: "a".into() }]).unwrap().has_uniques());
}
