//! An import keeps every row and field, or says why not before it writes.

use std::process::Stdio;

use breccia_testkit::process::{Node, Process, Signal, breccia};
use breccia_testkit::waiting::{PATIENCE, wait_for};
use serde_json::{Value, json};

use super::{import, write};
use crate::lines::{assert_fails, run, run_all};

const NOTHING: &str = "nothing was written";

fn select(node: &Node, sql: &str) -> String {
    node.run(&["sql", sql, "--format", "csv"]).ok().split_once('\n').expect("a header").1.into()
}

#[test]
fn rows_with_the_same_key_are_rejected_unless_a_winner_is_chosen_or_all_are_kept() {
    const ROWS: &str = "id,item\n1,tea\n2,salt\n1,milk\n";
    let (_folder, node) = Node::alone();
    let said = import(&node, "t", ROWS, &["--key={id}", "--skip-invalid"]);
    assert_fails(
        &said,
        4,
        &[NOTHING, "line 4 (key 1) repeats the key of line 2", "--on-duplicate"],
    );
    assert_eq!(run(&node, "table describe t").code, 4);
    for (table, options, item) in [
        ("t", &["--on-duplicate=first"][..], "tea"),
        ("t", &["--on-duplicate=last"], "milk"),
        ("u", &["--on-duplicate=last", "--if-absent"], "milk"),
    ] {
        let said = import(&node, table, ROWS, &[&["--key={id}"], options].concat()).ok();
        assert!(said.contains("2 rows") && said.contains("; 1 superseded"), "{said}");
        assert!(node.run(&["get", table, "1"]).ok().contains(item), "{options:?}");
    }

    run_all(&node, &["table create v --kind versioned", "table create sums --monoid sum:i64"]);
    import(&node, "v", ROWS, &["--key={id}"]).ok();
    assert_eq!(run(&node, "history v 1 --json").ok().lines().count(), 2);
    run(&node, "merge sums k 5").ok();
    let export = run(&node, "export sums --rows-only").ok();
    let state = export.lines().last().expect("a row");
    for _ in 0..2 {
        node.run_with(&["import", "sums", "-"], format!("{state}\n").repeat(3).as_bytes()).ok();
        assert_eq!(run(&node, "get sums k").ok(), "15\n");
    }
}

#[test]
fn line_numbers_as_keys_replace_the_rows_of_another_file_only_on_request() {
    let (_folder, node) = Node::alone();
    for _ in 0..2 {
        import(&node, "t", "month,n,p\njan,1,1.50\njan,2,3\n", &["--key={_line}"]).ok();
    }
    let before = run(&node, "scan t").ok();
    let february = "month,n,p\nfeb,1,1.50\n";
    let said = import(&node, "t", february, &["--key={_line}"]);
    let texts = ["overwrite month in", "{_file}", "--overwrite", "--replace"];
    assert_fails(&said, 4, &texts);
    assert_eq!(run(&node, "scan t").ok(), before);
    import(&node, "t", february, &["--key={_line}", "--overwrite"]).ok();
}

#[test]
fn a_field_that_the_file_lacks_is_erased_only_on_request() {
    let (_folder, node) = Node::alone();
    import(&node, "t", "id,price,name\n1,1,Tea\n2,2,\n", &["--key={id}"]).ok();
    run(&node, r#"put t 3 {"id":3,"note":"undeclared"}"#).ok();
    let before = run(&node, "scan t").ok();
    let many: String = (4..5_000).map(|id| format!("{id},1\n")).collect();
    for (text, options, cause) in [
        (format!("id,price\n{many}1,25\n"), &["--key={id}"][..], "line 4998 would erase name"),
        ("id,price,name\n3,1,x\n".to_owned(), &["--key={id}", "--skip-invalid"], "erase note"),
        ("_key,price\n1,25\n".to_owned(), &[], "erase id, name from the row 1"),
    ] {
        assert_fails(&import(&node, "t", &text, options), 4, &[cause, "--overwrite"]);
        assert_eq!(run(&node, "scan t").ok(), before);
    }
    import(&node, "t", "id,price\n2,3\n7,1\n", &["--key={id}"]).ok();
    import(&node, "t", "id,price\n1,25\n", &["--key={id}", "--overwrite"]).ok();
    assert_eq!(run(&node, "get t 1").ok(), "{\"id\":1,\"price\":25}\n");
    node.run_with(&["import", "t", "-"], br#"{"key":"3","value":{"id":3}}"#).ok();
    assert_eq!(run(&node, "get t 3").ok(), "{\"id\":3}\n", "an export replaces whole rows");
}

#[test]
fn the_rows_for_a_typed_table_are_checked_as_its_node_would_check_them() {
    let (_folder, node) = Node::alone();
    let sql = |sql: &str| node.run(&["sql", "--write", sql]).ok();
    sql("create table t (a text, b text, n int2 not null check (n > 0), email text unique,
         state text default 'new', primary key (a, b))");
    sql("insert into t values ('old', 'row', 1, 'taken', 'paid')");
    for (text, cause) in [
        ("a,b,n\nx,y,1\nx,z,40000\n", "22003"),
        ("a,b,n\nx,y,1\nx,z,\n", "23502"),
        ("a,b,n\nx,y,1\nx,z,0\n", "23514"),
        ("a,b,n\nx,y,1\nx,y,2\n", "repeats the key of line 2"),
        ("a,b,n,email\nx,y,1,e\nx,z,1,e\n", "repeats the unique value of line 2"),
        ("a,b,n,email\nx,y,1,\nold,row,2,taken\n", "line 3 would erase state"),
    ] {
        assert_fails(&import(&node, "t", text, &[]), 4, &[NOTHING, cause]);
        assert_eq!(select(&node, "select count(*), max(n) from t"), "1,1\n", "{text}");
    }
    // These keys differ, and a default that is applied again erases nothing.
    for _ in 0..2 {
        import(&node, "t", "a,b,n\nx/y,z,1\nx,y/z,1\n", &[]).ok();
    }
    sql("create table ids (id serial primary key check (id > 1), n int unique)");
    sql("create table log (n int)");
    import(&node, "ids", "id,n\n5,1\n,2\n,3\n", &[]).ok();
    import(&node, "log", "n\n1\n1\n", &[]).ok();
    assert_eq!(select(&node, "select (select count(*) from ids), count(*) from log"), "3,2\n");
}

#[test]
fn an_import_stops_when_the_node_rejects_a_row_and_says_what_it_wrote() {
    let (folder, node) = Node::alone();
    node.run(&["sql", "--write", "create table t (id int primary key, n int unique)"]).ok();
    node.run(&["sql", "--write", "insert into t values (0, 1)"]).ok();
    let rows: String = (1..100_000).map(|id| format!("{id},{id}\n")).collect();
    write(folder.path(), "rows.csv", format!("id,n\n{rows}"));
    let said = run(&node, "import t rows.csv --bandwidth 64KiB/s --json");
    assert!(said.code == 4 && said.err.contains("the import stopped after"), "{said:?}");
    let report: Value = serde_json::from_str(&said.out).expect("JSON");
    let last = report["stopped_after"]["line"].as_u64().expect("a line");
    assert_eq!(json!([report["rows"], report["refused_rows"]]), json!([last - 2, 1]));
    assert_eq!(select(&node, "select count(*), max(id) from t"), format!("{0},{0}\n", last - 1));
}

#[test]
fn a_pipe_is_written_up_to_its_first_failure() {
    let (_folder, node) = Node::alone();
    for (table, third, cause) in [
        ("invalid", "nope", "line 3 is invalid; correct it, or use --skip-invalid"),
        ("repeated", r#"{"id":1}"#, "line 3 (key 1) repeats the key"),
        ("erasing", r#"{"id":0}"#, "line 3 would erase name"),
    ] {
        run_all(
            &node,
            &[&format!("table create {table}"), &format!(r#"put {table} 0 {{"name":1}}"#)],
        );
        let lines = format!("{{\"id\":1}}\n{{\"id\":2}}\n{third}\n{{\"id\":4}}\n");
        let said = node.run_with(&["import", table, "-", "--key={id}"], lines.as_bytes());
        let written = "stopped after writing 2 rows (every row up to line 2";
        assert!(
            said.code == 4 && said.err.contains(cause) && said.err.contains(written),
            "{said:?}"
        );
        assert_eq!(select(&node, &format!("select max(_key), count(*) from {table}")), "2,3\n");
    }
}

#[test]
fn an_interrupted_import_says_exactly_what_it_wrote() {
    let (folder, node) = Node::alone();
    let rows: String = (0..5_000).map(|id| format!("{id}\n")).collect();
    write(folder.path(), "rows.csv", format!("id\n{rows}"));
    let mut command = breccia(folder.path());
    command.args("import t rows.csv --key {id} --bandwidth 1KiB/s".split(' '));
    command.args(["--server", &node.http]).stderr(Stdio::piped());
    let mut import = Process::start(&mut command).expect("starts");
    wait_for("some rows are written", || run(&node, "get t 1999").code == 0);
    import.signal(Signal::INT).expect("signals");
    assert_eq!(import.wait(PATIENCE).expect("waits").and_then(|it| it.code()), Some(5));
    let said = std::io::read_to_string(import.pipes().stderr.take().expect("piped")).expect("text");
    let count = select(&node, "select count(*) from t").trim().parse::<u64>().expect("a number");
    let written = format!("writing {count} rows (every row up to line {})", count + 1);
    assert!(said.contains(&written), "{said}");
}

#[test]
fn a_check_without_space_for_its_rows_writes_nothing_and_names_the_remedy() {
    let (folder, node) = Node::alone();
    // Too many bytes to stay in memory, even when they are compressed.
    let mut noise = (1..).map(|at: u64| at.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(3));
    let mut value = || String::from_iter(noise.by_ref().take(1 << 14).map(|it| format!("{it:x}")));
    let rows = (0..80).map(|id| format!("{{\"id\":{id},\"v\":\"{}\"}}\n", value()));
    write(folder.path(), "rows.ndjson", String::from_iter(rows));
    // A limit on the size of files makes writes fail as a full disk does.
    let full = "trap '' XFSZ; ulimit -f 64; exec \"$@\"";
    let program = breccia(folder.path()).get_program().to_owned();
    let mut command = std::process::Command::new("sh");
    command.args(["-c", full, "sh"]).arg(program).current_dir(folder.path());
    command.args(["import", "t", "rows.ndjson", "--key={id}", "--server", &node.http]);
    let said = breccia_testkit::process::run(command.env("TMPDIR", folder.path()), b"");
    assert_fails(&said, 4, &[NOTHING, "cannot keep the checked rows", "TMPDIR", "--stream"]);
    assert_eq!(run(&node, "table describe t").code, 4);
    let said = breccia_testkit::process::run(command.arg("--stream"), b"");
    assert!(said.ok().starts_with("imported 80 rows"));
}
