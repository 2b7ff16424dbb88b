//! No value, key or type changes without a message.

use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use breccia_files::parquet::{Cell, Writer};
use breccia_testkit::process::{Node, Said};
use breccia_types::ColumnType;
use serde_json::Value;

use super::{types_of, write};
use crate::lines::{assert_fails, run, run_all};

/// Writes a file, and imports it with the key `{id}`. `arguments` start with the table.
fn load(folder: &Path, node: &Node, arguments: &str, file: &str, text: &str) -> Said {
    write(folder, file, text);
    run(node, &format!("import {arguments} {file} --key {{id}}"))
}

/// Imports a Parquet file with one row, whose fields are written like `id:integer:1 v:text:"x"`.
fn load_parquet(folder: &Path, node: &Node, arguments: &str, fields: &str) -> Said {
    let mut columns = Vec::new();
    let mut cells = Vec::new();
    for field in fields.split(' ') {
        let parts: Vec<_> = field.split(':').collect();
        let column_type = parts[1].parse().expect("a type");
        let value = serde_json::from_str(parts[2]).expect("JSON");
        cells.push(Cell::of_json(value, column_type).expect("fits"));
        columns.push((parts[0].to_owned(), column_type));
    }
    let mut writer = Writer::new(Vec::new(), &columns).expect("starts");
    writer.write(&cells).expect("writes");
    write(folder, "rows.parquet", writer.finish().expect("finishes"));
    run(node, &format!("import {arguments} rows.parquet --key {{id}}"))
}

#[track_caller]
fn assert_notes(said: &Said, text: &str) {
    assert!(said.code == 0 && said.err.contains(text), "{said:?}");
}

#[track_caller]
fn assert_silent(said: &Said) {
    assert_eq!((said.code, said.err.as_str()), (0, ""));
}

#[track_caller]
fn row(node: &Node, table: &str, key: &str) -> Value {
    serde_json::from_str(&node.run(&["get", table, key]).ok()).expect("JSON")
}

#[test]
fn a_conversion_to_a_declared_type_is_lossless_or_rejected() {
    let (dir, node) = Node::alone();
    let cases = [
        ("integer", "a.json", r#"{"id":1,"v":"0123"}"#, "0123 in column v is read as 123"),
        ("float", "a.csv", "id,v\n1,+4930123\n", "+4930123 in column v is read as 4930123"),
        ("decimal(20,0)", "a.csv", "id,v\n1,-007.0\n", "-007.0 in column v is read as -7.0"),
    ];
    for (number, (declared, file, text, note)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        run(&node, &format!("table create {table} --column v:{declared}")).ok();
        let said = load(dir.path(), &node, &table, file, text);
        assert_fails(&said, 4, &["does not fit column v", "--drop-padding"]);
        assert_notes(
            &load(dir.path(), &node, &format!("{table} --drop-padding"), file, text),
            note,
        );
    }
    let said = load_parquet(dir.path(), &node, "t0", r#"id:integer:1 v:text:"0456""#);
    assert_fails(&said, 4, &["0456 would become 456"]);
    assert_silent(&load(dir.path(), &node, "t0", "a.csv", "id,v\n1,0\n2,5.0\n"));
    assert_silent(&load(dir.path(), &node, "t0", "a.json", r#"{"id":1,"v":"5"}"#));
    assert_eq!(row(&node, "t0", "1")["v"], 5);

    std::fs::create_dir_all(dir.path().join("parts/v=01234")).expect("a folder");
    write(dir.path(), "parts/v=01234/a.csv", "id\n1\n");
    assert_fails(&run(&node, "import t0 parts --key {id}"), 4, &["01234 would become 1234"]);
}

#[test]
fn a_parquet_float_that_is_not_finite_is_kept_as_text_or_rejected() {
    let (dir, node) = Node::alone();
    let columns = [("id".to_owned(), ColumnType::Integer), ("v".to_owned(), ColumnType::Float)];
    let mut writer = Writer::new(Vec::new(), &columns).expect("starts");
    for (id, v) in [(1, 0.5), (2, f64::NAN), (3, f64::NEG_INFINITY)] {
        writer.write(&[Cell::Integer(id), Cell::Float(v)]).expect("writes");
    }
    write(dir.path(), "a.parquet", writer.finish().expect("finishes"));
    let said = run(&node, "import a a.parquet --key {id}");
    assert_fails(&said, 4, &["line 2: NaN", "--null='-Infinity'"]);
    run(&node, "import b a.parquet --key {id} --null NaN --null=-Infinity").ok();
    assert_eq!(row(&node, "b", "2")["v"], Value::Null);
    run_all(&node, &["table create c --column v:text", "import c a.parquet --key {id}"]);
    assert_eq!(row(&node, "c", "3")["v"], "-Infinity");
}

#[test]
fn a_typed_table_keeps_the_texts_of_a_file_whose_header_has_another_case() {
    let (dir, node) = Node::alone();
    let create = "create table t (id text primary key, city text not null, n numeric, z timestamp)";
    node.run(&["sql", "--write", create]).ok();
    let text = "ID;CITY;N;Z\nNA;\"\";1.500;2026-01-01 10:00:00.1234567\nDE;NA;2,50;NA\n";
    write(dir.path(), "a.csv", text);
    run(&node, "import t a.csv").ok();
    let delete = "delete from t where (id = 'DE' and city = 'NA' and n = 2.5 and z is null)
        or (id = 'NA' and city = '' and n = 1500 and z = '2026-01-01 10:00:00.123457')";
    assert_eq!(node.run(&["sql", "--write", delete]).ok().trim(), "DELETE 2");
}

#[test]
fn no_format_makes_an_empty_key() {
    let (dir, node) = Node::alone();
    for said in [
        load(dir.path(), &node, "t", "a.csv", "id,p\n\"\",1\n"),
        load(dir.path(), &node, "t", "a.json", r#"{"id":"","p":1}"#),
        load_parquet(dir.path(), &node, "t", r#"id:text:"" p:integer:1"#),
    ] {
        assert_fails(&said, 4, &["the key column id has no value"]);
    }
    run(&node, "import t a.json --key {p}/{id}").ok();
    assert_eq!(row(&node, "t", "1/")["p"], 1);
}

#[test]
fn removing_a_column_keeps_the_key_template() {
    let (dir, node) = Node::alone();
    load(dir.path(), &node, "t", "a.csv", "id,p,q\n1,1,x\n2,1,y\n").ok();
    let put_columns = |body: &str| {
        let url = format!("http://{}/v1/tables/t/columns", node.http);
        let arguments = ["-sfX", "PUT", "-H", "content-type: application/json", "-d", body, &url];
        let output = Command::new("curl").args(arguments).output().expect("curl runs");
        serde_json::from_slice::<Value>(&output.stdout).expect("a table")
    };
    assert_fails(&run(&node, "table alter t --drop-column r"), 4, &["has no column \"r\""]);
    run(&node, "table alter t --drop-column p").ok();
    assert_eq!(types_of(&node, "t"), ["integer", "text"]);
    assert!(!run(&node, "table describe t").ok().contains("missing values"));
    assert_eq!(put_columns(r#"{"columns":[]}"#)["key_template"], "{id}");
    assert_fails(
        &run(&node, "import t a.csv --key {p} --replace"),
        4,
        &["repeats the key of line 2"],
    );
    let rekeyed = run(&node, "import t a.csv --key {q} --replace --discard");
    assert_notes(&rekeyed, "warning: the keys of t change from {id} to {q}");
    assert_eq!(put_columns(r#"{"columns":[],"key_template":""}"#)["key_template"], Value::Null);
}

#[test]
fn an_unexpected_type_gets_a_note() {
    let (dir, node) = Node::alone();
    let json = |one, other| format!("{{\"id\":1,\"v\":{one}}}\n{{\"id\":2,\"v\":{other}}}\n");
    let cases = [
        ("a.json", json("9.5", "\"n/a\""), "column v is json, because \"n/a\" is not a number"),
        ("a.json", json("1e-300", "9007199254740993"), "neither float nor decimal"),
        ("a.csv", "id,v\n1,0.1234567890123456789\n2,1e-300\n".to_owned(), "neither float nor"),
        ("a.csv", "id,v\n1,1.0\n2,\n3,inf\n".to_owned(), "\"inf\" is not a number"),
        ("a.csv", "id,v\n1,\"1,234,567\"\n".to_owned(), "is read as 1234567; to keep"),
        ("a.csv", "id,v\n1,\"9,50\"\n2,\"100,25\"\n".to_owned(), "--decimal comma"),
    ];
    for (number, (file, text, note)) in cases.into_iter().enumerate() {
        assert_notes(&load(dir.path(), &node, &format!("t{number}"), file, &text), note);
    }
    write(dir.path(), "a.json", json("1", "2"));
    let said = load(dir.path(), &node, "two a.json", "b.json", r#"{"id":3,"v":"n/a"}"#);
    assert_notes(&said, "b.json: column v is json");
    write(dir.path(), "a.json", json("1", "9007199254740993"));
    load(dir.path(), &node, "wide a.json", "b.json", r#"{"id":3,"v":0.5}"#).ok();
    assert_eq!(types_of(&node, "wide"), ["integer", "json"]);
}

#[test]
fn a_row_replaces_the_one_whose_key_spells_the_same_value_differently() {
    let (dir, node) = Node::alone();
    let cases = [
        ("1.0", "1", "2.50"),
        ("1", "1.0", "2.5"),
        ("1.50", "1.5", "2.5"),
        ("2026-01-01 09:30:00", "2026-01-01T09:30:00", "2026-01-02T09:30:00"),
        ("2026-01-01T09:30:00Z", "2026-01-01 09:30:00+00:00", "2026-01-02 09:30:00+00:00"),
        ("2026-01-01", "2026-01-01T00:00:00", "2026-01-02T00:00:00"),
    ];
    for (number, (stored, same, new)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        let column_type = if stored.contains('-') { "timestamp" } else { "float" };
        run(&node, &format!("table create {table} --column id:{column_type}")).ok();
        load(dir.path(), &node, &table, "a.csv", &format!("id,v\n{stored},old\n")).ok();
        let text = format!("id,v\n{same},new\n{new},other\n");
        assert_silent(&load(dir.path(), &node, &format!("{table} --overwrite"), "a.csv", &text));
        assert_eq!(row(&node, &table, stored)["v"], "new", "{stored}");
        assert_eq!(row(&node, &table, new)["v"], "other", "{stored}");
        assert_eq!(node.run(&["get", &table, same]).code, 1, "{stored}");
    }
    load(dir.path(), &node, "t0", "a.json", r#"{"id":1,"v":"json"}"#).ok();
    assert_eq!(row(&node, "t0", "1.0")["v"], "json");
    run(&node, "table create texts --column id:text").ok();
    for id in ["1.0", "1"] {
        load(dir.path(), &node, "texts", "a.csv", &format!("id\n{id}\n")).ok();
    }
    assert_eq!(run(&node, "scan texts").ok().lines().count(), 2);
}

#[test]
fn a_key_that_may_be_a_version_does_not_replace_a_row_of_an_inferred_column() {
    let (dir, node) = Node::alone();
    for (column_type, first) in [("text", "old"), ("float", "new")] {
        let table = format!("t_{column_type}");
        let later = || load(dir.path(), &node, &table, "b.csv", "id,v\n3.10,new\n");
        load(dir.path(), &node, &table, "a.csv", "id,v\n3.1,old\n").ok();
        assert_fails(&later(), 4, &["3.10 may or may not stand for the row 3.1"]);
        run(&node, &format!("table alter {table} --column id:{column_type}")).ok();
        later().ok();
        assert_eq!(row(&node, &table, "3.1")["v"], first);
    }
}

#[test]
fn a_key_matches_the_only_column_that_differs_in_case() {
    let (dir, node) = Node::alone();
    load(dir.path(), &node, "t", "a.csv", "Orders;2026\nID;v\n1;x\n").ok();
    load(dir.path(), &node, "t", "a.json", r#"{"ID":2,"v":"x"}"#).ok();
    load_parquet(dir.path(), &node, "t", r#"ID:integer:3 v:text:"x""#).ok();
    load(dir.path(), &node, "t", "a.csv", "ID,id,v\n9,4,x\n").ok();
    for key in ["1", "2", "3", "4"] {
        assert_eq!(row(&node, "t", key)["v"], "x");
    }
    assert_fails(&load(dir.path(), &node, "t", "a.csv", "ID,Id\n1,2\n"), 4, &["does not have"]);
}

#[test]
fn unambiguous_dates_make_a_new_date_column_without_changing_keys() {
    let (dir, node) = Node::alone();
    let csv = "id,a,b,version,part\n2026/01/05,2026/01/05,5 Jan 2026,2026.1.5,4711/1/2\n";
    let json = r#"{"id":"2026/01/05","a":"2026/01/05","b":"5 Jan 2026","n":"20260105","m":"x"}"#;
    for (file, text) in [("a.csv", csv), ("a.json", json)] {
        let said = load(dir.path(), &node, file, file, text);
        assert_notes(&said, "5 Jan 2026 in column b is read as 2026-01-05");
        assert_eq!(types_of(&node, file), ["text", "date", "date", "text", "text"]);
        assert_eq!(row(&node, file, "2026/01/05")["a"], "2026-01-05");
        node.run(&["table", "alter", file, "--column", "a:text"]).ok();
        load(dir.path(), &node, file, file, text).ok();
        assert_eq!(row(&node, file, "2026/01/05")["a"], "2026/01/05");
    }
    write(dir.path(), "a.csv", "id,a\n1,2026/01/05\n");
    for (table, other, stored) in [("d", "6 Jan 2026", "2026-01-05"), ("t", "soon", "2026/01/05")] {
        let text = format!("id,a\n2,{other}\n");
        load(dir.path(), &node, &format!("{table} a.csv"), "b.csv", &text).ok();
        assert_eq!(row(&node, table, "1")["a"], stored);
    }
    let early = (0..1_000).map(|id| format!("{{\"id\":{id},\"a\":\"2026/01/05\"}}\n"));
    let late = early.collect::<String>() + r#"{"id":-1,"a":"soon"}"#;
    assert_fails(&load(dir.path(), &node, "late", "a.json", &late), 4, &["soon is not a date"]);
}

#[test]
fn a_nan_and_an_empty_workbook_are_named() {
    let (dir, node) = Node::alone();
    for (file, text, reason) in [
        ("a.json", r#"{"id":1,"v":NaN}"#, "NaN at column 13 is not valid JSON: write null"),
        ("a.json", r#"{"id":1,"v":-Infinity}"#, "Infinity at column 14"),
        ("a.xlsx", "", "a.xlsx is empty"),
    ] {
        assert_fails(&load(dir.path(), &node, "t", file, text), 4, &[reason]);
    }
}

#[test]
fn every_replacement_without_values_in_a_column_warns_and_keeps_its_type() {
    let (dir, node) = Node::alone();
    assert_silent(&load_parquet(dir.path(), &node, "t --replace", r#"id:integer:1 v:text:"x""#));
    for said in [
        load_parquet(dir.path(), &node, "t --replace", "id:integer:1 v:float:null"),
        load(dir.path(), &node, "t --replace", "a.csv", "id,v\n1,\n"),
    ] {
        assert_notes(&said, "warning: the new rows have no values in column v");
    }
    assert_eq!(types_of(&node, "t"), ["integer", "text"]);
}

#[test]
fn a_rounding_error_widens_a_decimal_only_until_the_next_replacement() {
    let (dir, node) = Node::alone();
    let replace = |price: &str| {
        load_parquet(dir.path(), &node, "t --replace", &format!("id:integer:1 price:{price}"))
    };
    let noisy = "float:0.30000000000000004";
    replace("decimal(5,2):199.99").ok();
    assert_notes(&replace(noisy), "products of column price can now overflow");
    assert_notes(&replace("decimal(5,2):199.99"), "from decimal(20,17) to decimal(5,2)");
    replace(noisy).ok();
    load(dir.path(), &node, "t --replace", "a.csv", "id,price\n1,1.125\n").ok();
    assert_eq!(types_of(&node, "t")[1], "decimal(6,3)");

    // A long fraction remains if the file or the user declares it.
    replace(noisy).ok();
    assert_silent(&replace("decimal(20,17):1.5"));
    run(&node, "table alter t --column price:decimal(20,17)").ok();
    assert_silent(&replace("decimal(5,2):1.5"));
}

#[test]
fn a_new_type_and_every_restore_warn_of_rows_that_fail_queries() {
    const WARNING: &str = "warning: queries fail on some rows of t";
    let dir = tempfile::tempdir().expect("a folder");
    write(dir.path(), "breccia.toml", "backup_url = \"backups\"\nbackup_key = \"none\"\n");
    let node = Node::start_with(dir.path(), &["--shards", "2"]);
    let create = "table create t --column P:integer --changes 1h";
    run_all(&node, &[create, r#"put t a {"P":1,"q":1}"#, "backup now"]);
    assert_notes(&run(&node, "table alter t --column P:date"), WARNING);
    assert_silent(&run(&node, "table alter t --column q:float"));
    assert_silent(&run(&node, "table alter t --column P:text"));
    let query = r#"select concat("P", '!') as p from t"#;
    assert_eq!(node.run(&["sql", "--format", "csv", query]).ok(), "p\n1!\n");

    let now = || UNIX_EPOCH.elapsed().expect("after 1970").as_micros();
    let before = now();
    run(&node, r#"put t a {"P":"one"}"#).ok();
    let after = now();
    for (moment, is_hidden) in [(after, true), (after, true), (before, false)] {
        let said = run(&node, &format!("backup restore t --replace --at {moment}"));
        assert_eq!((said.code, said.err.contains(WARNING)), (0, is_hidden), "{said:?}");
    }
}

#[test]
fn long_fractions_make_a_decimal_column_in_every_format() {
    let (dir, node) = Node::alone();
    let numbers = ["12345678901234567.89", "9.50", "100.00"];
    for (table, header, line, options) in [
        ("a", "_key,v\n", "k#,#\n", "--format csv"),
        ("b", "", "{\"key\":\"k#\",\"value\":{\"v\":#}}\n", "--format ndjson"),
        ("c", "", "{\"v\":#}\n", "--format ndjson --key {_line}"),
    ] {
        let lines = numbers.map(|number| line.replace('#', number));
        write(dir.path(), "rows", [header, &lines.concat()].concat());
        run(&node, &format!("import {table} rows {options}")).ok();
        assert_eq!(types_of(&node, table), ["decimal(19,2)"]);
        let query = format!("select max(v) as v from {table}");
        assert_eq!(node.run(&["sql", "--format", "csv", &query]).ok(), "v\n12345678901234567.89\n");
    }
}

#[test]
fn the_headers_of_several_files_can_differ_in_case() {
    let (dir, node) = Node::alone();
    write(dir.path(), "a.csv", "id,v\n1,x\n");
    load(dir.path(), &node, "t a.csv", "b.csv", "ID,V\n2,5\n").ok();
    assert_eq!(types_of(&node, "t"), ["integer", "text"]);
    assert_eq!(row(&node, "t", "2")["v"], "5");
}

#[test]
fn a_typed_table_loses_neither_the_digits_of_a_real_nor_an_offset() {
    let (dir, node) = Node::alone();
    let create = "create table t (id int primary key, r real, at timestamp, z timestamptz)";
    node.run(&["sql", "--write", create]).ok();
    let import = |arguments: &str, text: &str| {
        write(dir.path(), "rows", text);
        run(&node, &format!("import t rows --overwrite --format {arguments}"))
    };
    assert_fails(&import("csv", "id,r\n1,16777217\n"), 4, &["--round"]);
    assert_fails(&import("ndjson", r#"{"id":1,"r":16777217}"#), 4, &["--round"]);
    import("csv --round", "id,r\n1,16777217\n").ok();
    let zoned = "2026-01-01T10:00:00+02:00";
    assert_fails(&import("csv", &format!("id,at\n1,{zoned}\n")), 4, &["timestamptz"]);
    assert_fails(&import("ndjson", &format!(r#"{{"id":1,"at":"{zoned}"}}"#)), 4, &["timestamptz"]);
    import("csv", &format!("id,r,at,z\n1,0.1,2026-01-01T10:00:00+00:00,{zoned}\n")).ok();
}
