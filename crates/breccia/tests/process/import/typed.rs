//! Imports into tables that have a schema, and their exports.

use breccia_testkit::process::Node;
use serde_json::{Value, json};

fn write(node: &Node, sql: &str) -> String {
    node.run(&["sql", "--write", sql]).ok()
}

fn select(node: &Node, sql: &str) -> String {
    node.run(&["sql", sql, "--format", "csv"]).ok()
}

#[test]
fn an_import_takes_keys_defaults_and_identities_from_the_schema() {
    let (_folder, node) = Node::alone();
    write(
        &node,
        "create table t (id serial primary key, n int2 check (n > 0),
         s text default 'new', tags int[])",
    );
    let describe = || node.run(&["table", "describe", "t", "--json"]).ok();
    let described = describe();
    let document: Value = serde_json::from_str(&described).expect("JSON");
    assert_eq!(document["schema"]["primary_key"], json!(["id"]));
    assert!(node.run(&["table", "describe", "t"]).ok().contains("identity (serial)"));
    let import = |format: &str, text: &str| {
        node.run_with(&["import", "t", "-", "--format", format, "--skip-invalid"], text.as_bytes())
    };

    let said = import("csv", "id,n,tags\n7,1,\"{1,2}\"\n2,40000,\n3,0,\n4,1.5,\n5,2,[3]\n");
    assert_eq!(said.code, 4, "{said:?}");
    for part in ["line 3", "22003", "line 4", "23514", "line 5"] {
        assert!(format!("{said:?}").contains(part), "{part}: {said:?}");
    }
    import("ndjson", "{\"n\":3,\"s\":null}\n").ok();
    assert!(format!("{:?}", import("csv", "id,other\n1,1\n")).contains("42703"));
    let expected = "id,n,s,tags\n5,2,new,{3}\n7,1,new,\"{1,2}\"\n8,3,,\n";
    assert_eq!(select(&node, "select * from t order by id"), expected);
    assert!(node.run(&["get", "t", "7"]).ok().contains("new"));
    assert_eq!(describe(), described);

    write(&node, "insert into t (id, n) values (9, 1)");
    assert!(format!("{:?}", import("csv", "n,s\n5,a\n")).contains("23505"));
    let other_key = node.run_with(&["import", "t", "-", "--key", "{n}"], b"id,n\n1,1\n");
    assert!(other_key.err.contains("omit --key"), "{other_key:?}");
}

#[test]
fn an_export_in_each_format_restores_a_typed_table() {
    let (folder, node) = Node::alone();
    write(
        &node,
        "create table t (key text, id int, n numeric, d numeric(6,2) default 1, r real, c char(3),
         y bytea, z timestamptz, i interval, value jsonb, a text[], primary key (key, id))",
    );
    write(
        &node,
        r#"insert into t values
           ('a/b', -1, 1.50, 2, 0.1, 'x', '\x00ff', '2026-02-01 10:00+01', '1 day', '"1"', '{NULL}'),
           ('b', 2, 'NaN', null, 1e20, '', '', null, null, 'null', '{}'),
           ('c', 3, null, null, null, null, null, null, null, '{"a": [1.0]}', '{"x,y"}')"#,
    );
    node.run(&["put", "t", "d/4", r#"{"key":"d","id":4}"#]).ok();
    let rows = || {
        let answer = node.run(&["sql", "select * from t order by _key", "--format", "json"]).ok();
        // The rest of the answer describes the execution, such as its duration.
        answer.split_once(r#","bytes":"#).expect("has a coverage").0.to_owned()
    };
    let expected = rows();
    for format in ["ndjson", "csv", "parquet"] {
        let place = folder.path().join(format).display().to_string();
        node.run(&["export", "t", "--format", format, "--to", &place]).ok();
        write(&node, "update t set n = 0");
        node.run(&["import", "t", &place, "--replace"]).ok();
        assert_eq!(rows(), expected, "{format}");
    }
    let violation = node.run(&["put", "t", "d/4", r#"{"key":"d","id":4,"r":"high"}"#]);
    assert!(violation.err.contains("22P02"), "{violation:?}");
}

#[test]
fn a_json_column_keeps_the_strings_of_ndjson_and_parses_the_fields_of_csv() {
    let (_folder, node) = Node::alone();
    write(&node, "create table t (id serial primary key, j jsonb, expected text)");
    let values = [json!("1"), json!(1), json!("null"), json!("{}"), json!("\"a\""), json!("a")];
    let lines = values.map(|it| json!({ "j": it, "expected": it.to_string() }).to_string());
    node.run_with(&["import", "t", "-", "--format", "ndjson"], lines.join("\n").as_bytes()).ok();
    node.run_with(&["import", "t", "-", "--format", "csv"], b"j,expected\n[1],[1]\n").ok();
    assert_eq!(write(&node, "delete from t where j = expected::jsonb").trim(), "DELETE 7");
}

#[test]
fn changed_columns_nan_and_distant_dates_come_back_from_each_format() {
    let (folder, node) = Node::alone();
    write(&node, "create table t (id int primary key, old int, g float8, d date, z timestamptz)");
    write(
        &node,
        "insert into t values (1, 0, 'NaN', 'infinity', '-infinity'),
         (2, 0, '-inf', '0044-03-15 BC', '10000-01-01 00:00Z'), (3, 0, 1.5, '2026-02-01', null)",
    );
    write(&node, "alter table t drop old, add old text default 'new'");
    write(&node, "alter table t rename g to f");
    let rows = |table: &str| select(&node, &format!("select * from {table} order by id"));
    let expected = rows("t");
    for format in ["ndjson", "csv", "parquet"] {
        let place = folder.path().join(format).display().to_string();
        node.run(&["export", "t", "--format", format, "--to", &place]).ok();
        node.run(&["import", format, &place]).ok();
        node.run(&["import", "t", &place, "--replace"]).ok();
        assert_eq!([rows(format), rows("t")], [&*expected; 2], "{format}");
    }
    let csv = "id,f,d\n4,Infinity,-infinity\n";
    node.run_with(&["import", "t", "-", "--format", "csv"], csv.as_bytes()).ok();
    assert_eq!(select(&node, "select id, f, d from t where id = 4"), csv);
}

#[test]
fn an_import_creates_a_typed_table_or_nothing() {
    let (folder, node) = Node::alone();
    let file = folder.path().join("shops.csv").display().to_string();
    let import = |table: &str, text: &str, key: &str| {
        std::fs::write(&file, text).expect("writes");
        node.run(&["import", table, &file, "--key", key, "--typed"])
    };
    let shops = "land,id,note,opened,price\nde,10,,2026-02-01T10:00:00+01:00,1.5\nde,9,,,2\n";
    import("t", shops, "{land}-{id}").ok();
    import("t", "land,id,note,opened,price\nfr,1,new,,\n", "{land}-{id}").ok();
    let expected =
        "land,id,note,opened,price\nde,9,,,2\nde,10,,2026-02-01 09:00:00+00,1.5\nfr,1,new,,\n";
    assert_eq!(
        select(&node, "select land, id, note, opened::text, price from t order by _key"),
        expected
    );
    assert_eq!(write(&node, "update t set id = id + 2 where land = 'fr'").trim(), "UPDATE 1");
    let lines = folder.path().join("nulls.ndjson").display().to_string();
    std::fs::write(&lines, r#"{"id":1,"note":null}"#).expect("writes");
    node.run(&["import", "nulls", &lines, "--key", "{id}", "--typed"]).ok();
    assert_eq!(write(&node, "update nulls set note = 'text'").trim(), "UPDATE 1");
    import("lines", "n\n1\n1\n", "{_line}").ok();
    assert_eq!(write(&node, "update lines set n = 2").trim(), "UPDATE 2");

    for (text, key, cause) in [
        (shops, "{land}", "repeats the key of line 2"),
        (shops, "{price}", "a primary key of type double precision"),
        ("id\n", "{id}", "at least one row"),
    ] {
        let failed = import("u", text, key);
        assert!(failed.code != 0 && failed.err.contains(cause), "{failed:?}");
        assert_ne!(node.run(&["table", "describe", "u"]).code, 0);
    }
    let piped = node.run_with(&["import", "u", "-", "--key", "{id}", "--typed"], b"{\"id\":1}");
    assert!(piped.err.contains("pipe"), "{piped:?}");
    node.run(&["table", "create", "untyped"]).ok();
    assert!(import("untyped", shops, "{id}").err.contains("set (typed = true)"));
}

#[test]
fn an_export_restores_the_rows_that_precede_an_unvalidated_check() {
    let (folder, node) = Node::alone();
    write(&node, "create table t as select -1 as n");
    write(&node, "alter table t add constraint positive check (n > 0) not valid");
    let place = folder.path().join("export").display().to_string();
    node.run(&["export", "t", "--to", &place]).ok();
    node.run(&["import", "u", &place]).ok();
    node.run(&["import", "v", &place, "--replace"]).ok();
    assert_eq!(select(&node, "select n from u union all select n from v"), "n\n-1\n-1\n");
    let checks =
        "select count(*) from pg_constraint where conname = 'positive' and not convalidated";
    assert_eq!(select(&node, checks), "count\n3\n");
}
