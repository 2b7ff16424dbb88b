//! Schemas and their changes. The shard's tests cover their enforcement.

mod keys;
mod programs;
mod rows;
mod uniques;

use super::*;

/// A schema with the columns `a`, `b` and so on, of which the first few are the key.
fn schema(types: &[Type], key_columns: u16) -> Schema {
    let columns = (1..).zip('a'..='z').zip(types);
    let columns =
        columns.map(|((id, name), ty)| Column::new(ColumnId(id), name, *ty, Modifier::NONE));
    let key = match key_columns {
        0 => Key::Generated,
        _ => Key::Columns { name: "pk".into(), columns: (1..=key_columns).map(ColumnId).collect() },
    };
    Schema::new(columns.collect(), Vec::new(), key).unwrap()
}

fn add(name: &str, is_not_null: bool, fill: Option<&str>) -> Alteration {
    let column =
        Column { is_not_null, ..Column::new(ColumnId(0), name, Type::INT4, Modifier::NONE) };
    Alteration::AddColumn { column, fill: fill.map(String::from) }
}

fn check(name: &str, position: usize) -> Check {
    Check {
        name: name.into(),
        sql: String::new(),
        program: Program::Column(position),
        is_not_valid: false,
    }
}

/// The phases of a change, or its SQLSTATE.
fn phases(before: &Schema, alterations: &[Alteration]) -> String {
    let mut schema = match before.alter(alterations) {
        Ok(schema) => schema,
        Err(error) => return error.state().to_string(),
    };
    let mut phases = Vec::new();
    while let Some(change) = &schema.change {
        phases.push(match change {
            Change::Convert => "convert",
            Change::Check { .. } => "check",
            Change::Rewrite(_) => "rewrite",
            Change::Rekey { .. } => "rekey",
        });
        schema = schema.advanced();
    }
    assert_eq!(schema.revision, before.revision + 1 + phases.len() as u64);
    phases.join(" ")
}

#[test]
fn a_change_has_only_the_phases_that_it_needs() {
    let retype =
        |name: &str, ty| Alteration::Retype { name: name.into(), ty, modifier: Modifier::NONE };
    let remove = |name: &str| Alteration::DropColumn { name: name.into() };
    let add_key = || Alteration::AddPrimaryKey { name: "k".into(), columns: vec!["a".into()] };
    let before = schema(&[Type::INT4, Type::INT4, Type::BOOL], 1);
    for (alterations, expected) in [
        (vec![add("x", false, None)], ""),
        (vec![add("x", true, None)], "check"),
        (vec![add("x", true, Some("1"))], ""),
        (vec![add("b", false, None)], "42701"),
        (vec![add("_key", false, None)], "0A000"),
        (vec![retype("a", Type::INT8)], ""),
        (vec![retype("a", Type::TEXT)], "rekey rewrite"),
        (vec![retype("b", Type::INT2)], "check rewrite"),
        (vec![retype("b", Type::UUID)], "42846"),
        (vec![remove("a")], "rekey"),
        (vec![remove("x")], "42703"),
        (vec![remove("b"), add("b", false, None)], ""),
        (vec![Alteration::AddCheck(check("c", 2)), remove("b")], "check"),
        (vec![Alteration::AddCheck(check("pk", 2))], "42710"),
        (vec![Alteration::SetNotNull { name: "a".into(), is_not_null: false }], "42P16"),
        (vec![add_key()], "42P16"),
    ] {
        assert_eq!(phases(&before, &alterations), expected, "{alterations:?}");
    }
    assert_eq!(phases(&schema(&[Type::INT4], 0), &[add_key()]), "rekey");
    let checking = before.alter(&[add("x", true, None)]).unwrap();
    assert_eq!(phases(&checking, &[remove("b")]), "55006");
    assert_eq!(checking.abandoned(), Some(Schema { revision: 3, ..before }));
}

#[test]
fn dropping_a_column_drops_its_checks_and_keeps_the_others_on_their_columns() {
    let checks = vec![check("a", 0), check("b", 1), check("c", 2)];
    let before = Schema { checks, ..schema(&[Type::BOOL; 3], 0) };
    let after = before.alter(&[Alteration::DropColumn { name: "b".into() }]).unwrap();
    assert_eq!(after.checks, [check("a", 0), check("c", 1)]);
}

#[test]
fn a_schema_has_a_stable_format() {
    let json = include_str!("../testdata/schema-v1.json").trim_end();
    let schema: Schema = serde_json::from_str(json).unwrap();
    assert_eq!(schema.validate(), Ok(()));
    assert_eq!(serde_json::to_string(&schema).unwrap(), json);
}
