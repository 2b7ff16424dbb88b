//! An export carries its table's definition, and CSV has a form for spreadsheets.

use breccia_client::{Client, Expiry};
use breccia_testkit::process::{Node, run_with};

use crate::lines::{assert_fails, run, run_all};

fn write(node: &Node, sql: &str) -> String {
    node.run(&["sql", "--write", sql]).ok()
}

fn select(node: &Node, sql: &str, format: &str) -> String {
    node.run(&["sql", sql, "--format", format]).ok()
}

/// Copies a table in every way that carries its definition, and returns the names of the copies.
fn copies(node: &Node, table: &str) -> Vec<String> {
    let mut names = vec![format!("{table}_pipe")];
    let export = node.run(&["export", table]).ok();
    node.run_with(&["import", &names[0], "-"], export.as_bytes()).ok();
    for format in ["ndjson", "csv", "parquet"] {
        let name = format!("{table}_{format}");
        run(node, &format!("export {table} --format {format} --to {name}")).ok();
        run(node, &format!("import {name} {name}")).ok();
        names.push(name);
    }
    for name in &names {
        assert_eq!(node.run(&["export", name]).ok(), export, "{name}");
    }
    names
}

#[test]
fn a_copy_has_the_options_columns_indexes_and_rows_of_its_table() {
    let (_folder, node) = Node::alone();
    run_all(
        &node,
        &[
            "table create t --kind versioned --keep 5 --ttl 1d --partition first:1 --column p:decimal(20,2)",
            "index create t p --name by_price",
        ],
    );
    let file = b"{\"p\":1.00,\"id\":\"a\",\"s\":\"x\"}\n";
    node.run_with(&["import", "t", "-", "--key", "{id}"], file).ok();
    run(&node, r#"put t a {"p":12345678901234567.89,"id":"a","s":"","more":[1]}"#).ok();
    let export = run(&node, "export t").ok();
    for part in [r#""inferred":["id","s"]"#, "by_price", "{id}", "first:1", "1.00"] {
        assert!(export.contains(part), "{part}: {export}");
    }
    for copy in copies(&node, "t") {
        let price = select(&node, &format!("select p from {copy}"), "csv");
        assert_eq!(price, "p\n12345678901234567.89\n");
    }
    run(&node, "import replaced t_parquet --replace").ok();
    assert_eq!(run(&node, "export replaced").ok(), export);

    run_all(
        &node,
        &["table create floats --kind versioned --column p:float", "table create plain"],
    );
    assert_fails(&run(&node, "import floats t_csv"), 4, &["decimal(20,2)", "nothing was written"]);
    assert_fails(&run(&node, "import plain t_ndjson"), 4, &["versioned", "nothing was written"]);
}

#[test]
fn empty_tables_and_monoids_are_copied_but_not_into_another_monoid() {
    let (_folder, node) = Node::alone();
    run_all(
        &node,
        &[
            "table create empty --ttl 1h --column d:date",
            "table create sums --monoid sum:i64",
            "table create floats --monoid sum:f64",
            "merge sums k 5",
        ],
    );
    copies(&node, "empty");
    copies(&node, "sums");
    assert_fails(&run(&node, "import floats sums_ndjson"), 4, &["sum:i64", "sum:f64"]);
}

#[test]
fn a_row_that_is_exempt_from_the_time_to_live_does_not_expire_in_a_copy() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create t --ttl 1h", "put t brief 1"]);
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect([&node.http]).await.expect("connects");
        let table = client.table("t").await.expect("exists");
        table.put("lasting", "2").expiry(Expiry::Never).await.expect("writes");
    });
    copies(&node, "t");
    run_all(&node, &["export t --format csv --columns-only --to less", "import less less"]);
    assert_eq!(run(&node, "export less").ok().matches("expires_at").count(), 2);
}

#[test]
fn an_imported_state_replaces_the_stored_one() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create m --monoid sum:i64", "merge m a 5", "export m --to states"]);
    run_all(&node, &["merge m a 100", "import m states"]);
    assert_eq!(run(&node, "get m a").ok().trim(), "5");
}

#[test]
fn a_leap_second_survives_an_export_in_parquet() {
    let (_folder, node) = Node::alone();
    let row = br#"{"id":1,"at":"2016-12-31T23:59:60Z"}"#;
    node.run_with(&["import", "t", "-", "--key", "{id}"], row).ok();
    run_all(&node, &["export t --format parquet --to files", "import copy files"]);
    assert_eq!(run(&node, "get copy 1").ok(), run(&node, "get t 1").ok());
}

#[test]
fn concurrent_imports_widen_a_new_column_for_each_other() {
    let (_folder, node) = Node::alone();
    for table in ["a", "b", "c", "d", "e", "f"] {
        node.run(&["table", "create", table]).ok();
        std::thread::scope(|scope| {
            for file in ["id,z\n7,1.5\n", "id,z\n6,1\n"] {
                let import = ["import", table, "-", "--format", "csv", "--key", "{id}"];
                let node = &node;
                scope.spawn(move || node.run_with(&import, file.as_bytes()).ok());
            }
        });
        assert!(select(&node, &format!("select sum(z) from {table}"), "csv").contains("2.5"));
    }
}

#[test]
fn an_export_of_the_declared_columns_does_not_erase_the_other_fields() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create t --column n:integer", r#"put t k {"n":1,"more":2}"#]);
    let less = run(&node, "export t --format csv --columns-only").ok();
    assert_fails(&node.run_with(&["import", "t", "-"], less.as_bytes()), 4, &["more"]);
    assert_eq!(run(&node, "get t k").ok(), "{\"n\":1,\"more\":2}\n");
}

#[test]
fn parquet_keeps_what_its_columns_cannot_represent() {
    let (_folder, node) = Node::alone();
    run_all(
        &node,
        &[
            "table create t --column f:float --column at:timestamp",
            r#"put t absent {"f":1.5} --ttl 1h"#,
            r#"put t digits {"f":9007199254740993,"at":null}"#,
            r#"put t end {"f":1.5,"at":"9999-12-31T23:59:59-05:00"}"#,
            r#"put t null {"f":1.5,"at":null,"other":null}"#,
            r#"put t offset {"f":1.5,"at":"2026-02-01T10:00:00+01:00"}"#,
            "export t --format parquet --to out",
            "import copy out",
        ],
    );
    assert_eq!(run(&node, "export copy").ok(), run(&node, "export t").ok());
}

#[test]
fn a_prefix_of_integer_keys_needs_no_leading_zeros() {
    let (_folder, node) = Node::alone();
    write(&node, "create table t (a int, b int, primary key (a, b))");
    write(&node, "insert into t select i / 2 * 1000, i from generate_series(0, 19) i");
    for a in (0..10_000).step_by(1_000) {
        let rows = run(&node, &format!("export t --rows-only --prefix {a}/")).ok();
        assert_eq!(rows.lines().count(), 2, "{a}");
    }
}

#[test]
fn the_copy_of_a_typed_table_has_its_constraints_defaults_and_identities() {
    let folder = tempfile::tempdir().expect("a folder");
    let dev = "dev --memory 192MiB --http 127.0.0.1:0 --resp 127.0.0.1:0 --shards 2 --backup-url b";
    let node = Node::spawn(folder.path(), &dev.split(' ').collect::<Vec<_>>());
    write(
        &node,
        "create table t (id serial primary key, e text unique, n numeric(20,2) check (n > 0),
         s text default 'new')",
    );
    write(
        &node,
        "insert into t (e, n, s) values ('a', 12345678901234567.89, ''), ('b', 1.25, null)",
    );
    write(&node, "delete from t where e = 'b'");
    let mut names = copies(&node, "t");
    run(&node, "import replaced t_ndjson --replace").ok();
    run_all(&node, &[r#"put t 9 {"id":9}"#, "backup now"]);
    let offline = ["backup", "export", "t", "--backup-url", "b"];
    let export = run_with(folder.path(), &offline, b"").ok();
    node.run_with(&["import", "restored", "-"], export.as_bytes()).ok();
    assert_eq!(
        select(&node, "select id, s from restored order by id", "csv"),
        "id,s\n1,\"\"\n9,\n"
    );
    names.extend(["replaced", "restored"].map(str::to_owned));
    for name in names {
        for (values, state) in [("'a', 1", "23505"), ("'c', 0", "23514")] {
            let insert = format!("insert into {name} (e, n) values ({values})");
            assert_fails(&node.run(&["sql", "--write", &insert]), 4, &[state]);
        }
        write(&node, &format!("insert into {name} (e) values ('c')"));
        let new =
            select(&node, &format!("select id > 9 later, s from {name} where e = 'c'"), "csv");
        assert_eq!(new, "later,s\ntrue,new\n", "{name}");
    }
}

#[test]
fn no_text_in_the_form_for_spreadsheets_becomes_a_formula() {
    let (_folder, node) = Node::alone();
    node.run(&["table", "create", "t", "--column==s:text", "--column", "n:float"]).ok();
    run(&node, r#"put t @k {"=s":"=1+1","n":-1.5}"#).ok();
    let export = run(&node, "export t --format spreadsheet --columns-only").ok();
    assert_eq!(export, "\u{feff}row_key,'=s,n\n'@k,'=1+1,-1.5\n");
    let query = r#"select "=s", n, '' e, null z from t"#;
    assert_eq!(select(&node, query, "spreadsheet"), "\u{feff}'=s,n,e,z\n'=1+1,-1.5,\"\",\n");
    assert_eq!(select(&node, query, "csv"), "=s,n,e,z\n=1+1,-1.5,\"\",\n");
}

#[test]
fn an_export_that_is_cut_off_is_rejected_but_one_with_fewer_rows_is_not() {
    let (folder, node) = Node::alone();
    run_all(&node, &["table create t", "put t a 1", "put t b 2"]);
    let export = run(&node, "export t").ok();
    let lines: Vec<_> = export.split_inclusive('\n').collect();
    let cut = lines[..2].concat();
    let save = |text: &str| std::fs::write(folder.path().join("t.ndjson"), text).expect("writes");
    for text in [cut.clone(), cut.clone() + &export, export.clone() + &cut] {
        save(&text);
        for target in ["new", "t --replace"] {
            let said = run(&node, &format!("import {target} t.ndjson --on-duplicate last"));
            assert_fails(&said, 4, &["cut off", "--allow-incomplete-source"]);
        }
    }
    assert_eq!(run(&node, "export t").ok(), export);
    assert_eq!(run(&node, "table describe new").code, 4);
    assert_fails(&node.run_with(&["import", "piped", "-"], cut.as_bytes()), 4, &["cut off"]);
    save(&cut);
    run(&node, "import new t.ndjson --allow-incomplete-source").ok();
    save(&[lines[0], lines[1], lines[3], lines[0], lines[2], lines[3]].concat());
    run(&node, "import t t.ndjson --replace").ok();
    assert_eq!(run(&node, "export t").ok(), export);
}

#[test]
fn an_export_without_an_end_marker_is_rejected_wherever_a_cut_shows() {
    let (folder, node) = Node::alone();
    run_all(&node, &["table create t", "put t a 10", "put t b 20"]);
    let csv = run(&node, "export t --format csv --columns-only").ok();
    let said = node.run_with(&["import", "piped", "-"], csv.trim_end_matches("0\n").as_bytes());
    assert!(said.code == 4 && said.err.contains("may be cut off"), "{said:?}");
    assert_eq!(run(&node, "get piped b").code, 1);

    for format in ["csv", "ndjson"] {
        run(&node, &format!("export t --rows-only --format {format} --to {format}")).ok();
        let import = || run(&node, &format!("import new {format}"));
        let part = folder.path().join(format!("{format}/part-00000.{format}"));
        let text = std::fs::read_to_string(&part).expect("reads");
        let last_line = text.trim_end().rfind('\n').expect("several lines") + 1;
        std::fs::write(&part, &text[..last_line]).expect("writes");
        assert_fails(&import(), 4, &["cut off", "lacks 1 of", "--allow-incomplete-source"]);
        std::fs::remove_file(folder.path().join(format!("{format}/_SUCCESS"))).expect("removes");
        assert_fails(&import(), 4, &["no file _SUCCESS", "--allow-incomplete-source"]);
    }
    assert_eq!(run(&node, "table describe new").code, 4);
}

#[test]
fn an_unfit_row_enters_an_existing_table_only_as_a_copy_or_on_request() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create t --column v:integer", "table create u --column v:integer"]);
    let edited = b"_key,v\n1,abc\n";
    let said = node.run_with(&["import", "t", "-"], edited);
    assert!(said.code == 4 && said.err.contains("--allow-unfit-rows"), "{said:?}");
    assert_eq!(run(&node, "export t --rows-only").ok(), "");
    node.run_with(&["import", "t", "-", "--allow-unfit-rows"], edited).ok();
    let export = run(&node, "export t").ok();
    node.run_with(&["import", "u", "-"], export.as_bytes()).ok();
    assert!(run(&node, "get u 1").ok().contains("abc"));
}

#[test]
fn an_earlier_export_of_a_unique_column_asks_for_a_typed_table() {
    let (folder, node) = Node::alone();
    run_all(&node, &["table create t", r#"put t 1 {"e":"a"}"#, "export t --rows-only --to out"]);
    let summary = r#"{"files":["part-00000.ndjson"],"rows":1,
        "indexes":[{"name":"(unique) t_e_key","columns":["e"]}]}"#;
    std::fs::write(folder.path().join("out/_SUCCESS"), summary).expect("writes");
    for table in ["new", "t"] {
        let said = run(&node, &format!("import {table} out"));
        assert!(said.err.contains("`create table`") && !said.err.contains("index"), "{said:?}");
    }
}
