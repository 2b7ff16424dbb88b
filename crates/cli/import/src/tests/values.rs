//! Every value is stored as it is meant, or rejected with the option that settles it.

use super::{all, source};
use crate::Import;
use crate::csv::Layout;
use crate::format::Decimal;
use crate::keys::Keys;
use crate::schema::Schema;

/// A table whose column `v` was inferred by an earlier import.
fn inferred(column_type: &str) -> Schema {
    let column_type = column_type.parse().expect("a type");
    let column = breccia_types::Column { name: "v".to_owned(), column_type, nullable: true };
    Schema { columns: vec![column], ..Schema::default() }
}

fn declared(column_type: &str) -> Schema {
    Schema { fixed: ["v".to_owned()].into(), ..inferred(column_type) }
}

fn typed(column_type: &str) -> Schema {
    Schema { is_typed: true, ..declared(column_type) }
}

fn new() -> Schema {
    Schema::default()
}

/// Returns the type and the values of the column `v`, or the first reason for a rejection.
fn read_with(import: &Import, schema: &Schema, text: &str) -> String {
    let name = if text.starts_with('{') { "a.json" } else { "a.csv" };
    let keys = Keys::parse("{id}", None).ok();
    let mut rows = match import.open(&mut source(name, text), keys, schema, None) {
        Ok(rows) => rows,
        Err(error) => return error.to_string(),
    };
    let mut values = Vec::new();
    for row in all(&mut *rows) {
        let json = match row {
            Ok((_, json)) => json,
            Err((line, reason)) => return format!("line {line}: {reason}"),
        };
        let spans = crate::schema::spans(json.as_bytes()).expect("an object");
        let (_, span) = spans.into_iter().find(|(name, _)| name == "v").expect("a member");
        values.push(json[span].to_owned());
    }
    let column = rows.columns().expect("columns").into_iter().find(|column| column.name == "v");
    let column_type = column.map(|column| column.column_type.to_string()).unwrap_or_default();
    format!("{column_type} [{}]", values.join(" "))
}

#[track_caller]
fn check<const N: usize>(cases: [(Schema, &str, &str); N]) {
    for (schema, text, expected) in cases {
        let found = read_with(&Import::default(), &schema, text);
        assert!(found.contains(expected), "{text}: {found}");
    }
}

#[test]
fn na_and_the_empty_string_are_text_unless_the_column_or_the_file_shows_otherwise() {
    let from_r = "id,v,n\n1,NA,NA\n2,\"NA\",2\n3,\"\",\"\"\n4,,4\n";
    let parsed = Schema { is_typed: true, ..inferred("text") };
    check([
        (new(), "id,v\n1,DE\n2,NA\n", r#"text ["DE" "NA"]"#),
        (new(), "id,v\n1,\"\"\n", r#"text [""]"#),
        (new(), from_r, r#"text [null "NA" "" null]"#),
        (inferred("text"), from_r, r#"text [null "NA" "" null]"#),
        (declared("text"), from_r, r#"text ["NA" "NA" "" null]"#),
        (typed("text"), from_r, r#"text ["NA" "NA" "" null]"#),
        (parsed, "id,v\n1,NA\n2,\"\"\n", "[null null]"),
        (new(), "id,v\n1,NA\n2,\"\"\n3,\"NA\"\n4,5\n", "integer [null null null 5]"),
        (typed("date"), "id,v\n1,NA\n2,\"\"\n", "[null null]"),
        (new(), "id,v\nNA,NA\nDE,1\n", "integer [null 1]"),
    ]);
}

#[test]
fn a_placeholder_among_numbers_is_rejected_unless_it_is_declared_null() {
    let nulls = |schema| Schema { nulls: vec!["n/a".to_owned()], ..schema };
    let json = "{\"id\":1,\"v\":\"n/a\"}\n{\"id\":2,\"v\":2}";
    check([
        (new(), "id,v\n1,9.5\n2,NaN\n", "line 3: NaN does not fit the other values"),
        (inferred("float"), "id,v\n1,#DIV/0!\n", "--null='#DIV/0!'"),
        (typed("decimal(9,2)"), "id,v\n1,n/a\n", "--null='n/a'"),
        (typed("decimal(9,2)"), json, "--null"),
        (nulls(new()), "id,v\n1,n/a\n2,2\n", "integer [null 2]"),
        (nulls(new()), json, "integer [null 2]"),
        (new(), "id,v\n1,n/a\n2,-\n", r#"text ["n/a" "-"]"#),
    ]);
}

#[test]
fn an_ambiguous_number_is_rejected_unless_the_file_or_the_option_settles_it() {
    let text = "id;v\n1;1.500\n2;2.250\n3;800\n";
    let numeric =
        || Schema { is_typed: true, numerics: ["v".to_owned()].into(), ..inferred("text") };
    check([
        (new(), text, "line 2: 1.500 in column v is ambiguous; use --decimal point for 1.500, or"),
        (typed("integer"), text, "--decimal comma for 1500"),
        (numeric(), text, "is ambiguous"),
        (new(), "id,v\n1,\"1,500\"\n", "is ambiguous"),
        (new(), "id,v,w\n1,1.500,\"2,50\"\n", "is ambiguous"),
        (new(), "id;v;w;x\n1;1.500;2,5;2.5\n", "is ambiguous"),
        (new(), "id,v\n1,1.500\n", "float [1.500]"),
        (new(), "id;v\n1;1.500\n2;0.250\n", "float [1.500 0.250]"),
        (new(), "id;v;w\n1;1.500;2,5\n", "integer [1500]"),
        (new(), "id;v;w\n1;1,500;2.5\n", "integer [1500]"),
        (new(), "id;v\n1;3.664.088\n2;-336.465\n", "integer [3664088 -336465]"),
        (new(), "id;v\n1;1.25\n2;2,5\n", r#"text ["1.25" "2,5"]"#),
        (new(), "id;v\n1;1.500\n2;x\n", r#"text ["1.500" "x"]"#),
        (new(), "id;v\n1;192.168.100.200\n2;01,5\n", "text"),
        (numeric(), "id;v\n1;1.500\n2;2,50 €\n3;NaN\n", r#"["1500" "2.50" "NaN"]"#),
    ]);
    let commas = Import { decimal: Some(Decimal::Comma), ..Import::default() };
    assert_eq!(read_with(&commas, &new(), text), "integer [1500 2250 800]");
    assert_eq!(read_with(&commas, &new(), "id;v\n1;52.520\n2;13.4\n"), "float [52.520 13.4]");
}

#[test]
fn a_second_currency_is_rejected() {
    check([
        (typed("decimal(9,2)"), "id,v\n1,$12.50\n2,3\n3,€12.50\n", "line 4: €12.50 has another"),
        (inferred("float"), "{\"id\":1,\"v\":\"$1\"}\n{\"id\":2,\"v\":\"¥1\"}", "another currency"),
    ]);
}

#[test]
fn no_type_loses_digits_of_old_or_new_rows() {
    let rounding = |schema| Schema { rounds: true, ..schema };
    check([
        (inferred("integer"), "id,v\n1,5.0\n", "integer [5]"),
        (inferred("integer"), "id,v\n1,0.5\n2,7\n", "decimal(20,1) [0.5 7]"),
        (inferred("integer"), r#"{"id":1,"v":0.5}"#, "decimal(20,1) [0.5]"),
        (rounding(inferred("integer")), "id,v\n1,0.5\n2,0.25\n", "decimal(21,2) [0.5 0.25]"),
        (inferred("integer"), "id,v\n1,9223372036854775808\n", "decimal(19,0)"),
        (inferred("integer"), "id,v\n1,XL\n", "XL is not a number"),
        (inferred("text"), r#"{"id":1,"v":[1]}"#, "is an array or an object"),
        (inferred("float"), "id,v\n1,9007199254740993\n", "use --round"),
        (inferred("float"), r#"{"id":1,"v":9007199254740993}"#, "use --round"),
        (typed("float"), r#"{"id":1,"v":12345678901234567.89}"#, "use --round"),
        (rounding(typed("float")), "id,v\n1,9007199254740993\n", "float [9007199254740993]"),
        (new(), "id,v\n1,12345678901234567.89\n", "decimal(19,2) [12345678901234567.89]"),
        (new(), r#"{"id":1,"v":12345678901234567.89}"#, "decimal(19,2) [1234"),
        (new(), "{\"id\":1,\"v\":0.125}\n{\"id\":2,\"v\":9007199254740993}", "decimal(19,3)"),
        (
            new(),
            "{\"id\":1,\"v\":0.10000000000000001}\n{\"id\":2,\"v\":9007199254740993}",
            "decimal(33,17)",
        ),
        (new(), r#"{"id":1,"v":18446744073709551615}"#, "decimal(20,0)"),
        (new(), r#"{"id":1,"v":0.30000000000000004}"#, "float"),
    ]);
}

#[test]
fn strict_types_reject_a_value_of_another_json_type() {
    let strict = |schema| Schema { is_strict: true, ..schema };
    check([
        (strict(declared("integer")), r#"{"id":1,"v":"5"}"#, "has another type"),
        (strict(declared("integer")), r#"{"id":1,"v":""}"#, "has another type"),
        (strict(declared("text")), r#"{"id":1,"v":5}"#, "has another type"),
        (strict(declared("integer")), r#"{"id":1,"v":5.0}"#, "integer [5]"),
        (declared("text"), r#"{"id":1,"v":1.50}"#, r#"text ["1.50"]"#),
    ]);
}

#[test]
fn a_typed_table_rounds_timestamps_as_postgresql_does() {
    let text = "id,v\n1,2026-01-01 10:00:00.1234567\n2,2026-01-01T23:59:59.9999999+01:00\n";
    check([
        (typed("timestamp"), text, r#"["2026-01-01T10:00:00.123457Z" "2026-01-01T23:00:00Z"]"#),
        (typed("timestamp"), r#"{"id":1,"v":"2026-01-01T10:00:00.1234567Z"}"#, ".123457Z"),
        (new(), text, ".1234567"),
    ]);
}

#[test]
fn a_name_in_another_case_matches_unless_that_is_ambiguous() {
    check([
        (typed("integer"), "ID,V\n1,2\n", "integer [2]"),
        (declared("integer"), r#"{"ID":1, "V": 2}"#, "integer [2]"),
        (declared("integer"), "id,V,v\n1,2,3\n", "integer [3]"),
    ]);
}

#[test]
fn no_guess_about_the_layout_drops_a_row() {
    check([
        (new(), "id,v\na,b\nid,v\n", "line 3: the line repeats the header"),
        (new(), "ID,v\nname,text\nid,integer\n", r#"["text" "integer"]"#),
        (new(), "a,b\nx,y\nid,v\nz,z\n", "--skip-lines 2"),
        (declared("boolean"), "id,v\n,yes\n2,no\n", "line 2: the key column id has no value"),
        (new(), "id,v,w\n,kg,-\n1,2,3\n", "integer [2]"),
    ]);
}

#[test]
fn lists_and_codes_do_not_become_numbers() {
    let lists = "id,v\n1,\"101,102\"\n2,\"103,200,300\"\n3,5\n";
    check([
        (new(), lists, "line 2: 101,102 in column v can be a number, a list or a code"),
        (new(), "id;v;price\n1;100.200.300;2,5\n", "--decimal comma for 100200300"),
        (new(), "id,v,price\n1,\"101,102\",2.5\n", "--decimal point for 101102"),
        (new(), "id,v\n1,\"101,102\"\n2,2.5\n", "float [101102 2.5]"),
        (new(), "id,v\n1,101.102\n", "float [101.102]"),
        (declared("text"), lists, r#"["101,102" "103,200,300" "5"]"#),
        (inferred("integer"), lists, "[101102 103200300 5]"),
    ]);
    let points = Import { decimal: Some(Decimal::Point), ..Import::default() };
    assert_eq!(read_with(&points, &new(), lists), "integer [101102 103200300 5]");
}

#[test]
fn stray_quotes_in_tsv_swallow_no_rows() {
    let stray = "id\tv\n1\t\"Weird Al\n2\tJaws\n3\tSingle 12\"\n4\tUp\n";
    let nickname = "id\tv\n1\t\"Weird Al\" Yankovic\n";
    check([
        (new(), stray, "line 2: a quoted field spans lines that look like rows"),
        (new(), nickname, "--no-quotes"),
        (new(), "id\tv\n1\t\"a\nb\"\n", r#"["a\nb"]"#),
    ]);
    let read = |layout, text| read_with(&Import { layout, ..Import::default() }, &new(), text);
    let literal = Layout { no_quotes: true, ..Layout::default() };
    assert_eq!(read(literal, stray), r#"text ["\"Weird Al" "Jaws" "Single 12\"" "Up"]"#);
    assert_eq!(read(literal, nickname), r#"text ["\"Weird Al\" Yankovic"]"#);
    let multiline = Layout { multiline: true, ..Layout::default() };
    assert_eq!(read(multiline, stray), r#"text ["Weird Al\n2\tJaws\n3\tSingle 12" "Up"]"#);
}

#[test]
fn a_total_can_be_kept() {
    let layout = Layout { keep_totals: true, ..Layout::default() };
    let import = Import { layout, ..Import::default() };
    assert_eq!(read_with(&import, &new(), "id,v\na,1\nb,2\nTotal,3\n"), "integer [1 2 3]");
}
