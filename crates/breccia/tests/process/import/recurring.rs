//! Imports into tables that already have columns or rows.

use breccia_testkit::process::{Node, Said};
use serde_json::{Value, json};

use super::{documents_of, import, types_of};

const KEY: [&str; 2] = ["--key", "{id}"];

/// Imports texts into the column `v`.
fn load(node: &Node, table: &str, format: &str, texts: &[&str], more: &[&str]) -> Said {
    let rows = texts.iter().enumerate().map(|(id, text)| match format {
        "csv" => format!("{id},\"{text}\"\n"),
        _ => format!("{}\n", json!({ "id": id, "v": text })),
    });
    let text = if format == "csv" { "id,v\n" } else { "" }.to_owned() + &rows.collect::<String>();
    let command = [&["import", table, "-", "--format", format][..], &KEY, more].concat();
    node.run_with(&command, text.as_bytes())
}

fn values(node: &Node, table: &str) -> Value {
    documents_of(node, table).into_iter().map(|(_, mut row)| row["v"].take()).collect()
}

#[test]
fn a_declared_column_keeps_its_type_and_rejects_the_lines_that_do_not_fit() {
    let (_dir, node) = Node::alone();
    let either = "--date-format dmy for 2026-02-01, or mdy for 2026-01-02";
    let days = ["2026-01-30 00:00:00", "31 Jan 2026", "1/2/2026", "2026-02-30", "2026-01-01 10:00"];
    let amounts = ["(45.05)", "−45.05", "$12.50", "0.125"];
    let cases = [
        ("integer", &["5.0", "2.5", "XL", "(7)"][..], json!([5, -7]), "XL is not a number"),
        ("float", &["€2.5", "$3", "x"], json!([2.5]), "has another currency"),
        ("boolean", &["yes", "0", "maybe"], json!([true, false]), "neither true nor false"),
        ("date", &days, json!(["2026-01-30", "2026-01-31"]), either),
        ("timestamp", &["2026/1/2 3:04 PM", "46053"], json!(["2026-01-02 15:04"]), "excel for"),
        ("decimal(9,2)", &amounts, json!([-45.05, -45.05, 12.5]), "use --round"),
    ];
    for (number, (declared, texts, stored, message)) in cases.into_iter().enumerate() {
        for format in ["csv", "ndjson"] {
            let table = format!("{format}{number}");
            node.run(&["table", "create", &table, "--column", &format!("v:{declared}")]).ok();
            // The first import must not make the column count as inferred.
            load(&node, &table, format, &texts[..1], &[]).ok();
            let said = load(&node, &table, format, texts, &["--skip-invalid"]);
            assert!(said.code == 4 && said.err.contains(message), "{table}: {said:?}");
            assert_eq!(values(&node, &table), stored, "{table}");
            assert_eq!(types_of(&node, &table)[0], declared);
        }
    }
}

#[test]
fn declaring_an_inferred_column_fixes_its_type_and_no_other() {
    let (_dir, node) = Node::alone();
    import(&node, "t", "id,v,w\n1,1,1\n", &KEY).ok();
    node.run(&["table", "alter", "t", "--column", "v:integer"]).ok();
    let said = import(
        &node,
        "t",
        "id,v,w\n2,\"1,200\",2.5\n3,x,3\n",
        &["--key", "{id}", "--skip-invalid"],
    );
    assert!(said.code == 4 && said.out.contains("; 1 invalid line"), "{said:?}");
    let export = "_key,id,v,w\n4,4,2.5,1\n";
    let said = import(&node, "t", export, &[]);
    assert!(said.code == 4 && said.err.contains("use --round"), "{said:?}");
    let said = import(&node, "t", export, &["--allow-unfit-rows"]);
    assert!(said.code == 0 && said.err.contains("warning: 2.5 does not fit column v"), "{said:?}");
    assert_eq!(types_of(&node, "t"), ["integer", "integer", "decimal(20,1)"]);
    let said = import(&node, "t", export, &["--round"]);
    assert!(said.err.contains("rounded the values of column v"), "{said:?}");
    assert_eq!(values(&node, "t"), json!([1, 1200, 3]));
    for format in ["csv", "ndjson"] {
        assert!(load(&node, "t", format, &[], &[]).ok().contains("imported 0 rows"));
    }
}

#[test]
fn local_and_serial_dates_are_read_with_the_option_that_the_note_names() {
    let (_dir, node) = Node::alone();
    for format in ["csv", "ndjson"] {
        let local = ["31.01.2026", "01.02.2026"];
        let said = load(&node, &format!("{format}-text"), format, &local, &[]);
        assert!(said.code == 0 && said.err.ends_with("--date-format dmy\n"), "{said:?}");
        for (name, texts, option) in [("a", local, "dmy"), ("b", ["46053", "46054"], "v=excel")] {
            let table = format!("{format}-{name}");
            load(&node, &table, format, &texts, &["--date-format", option, "--version", "v"]).ok();
            assert_eq!(values(&node, &table), json!(["2026-01-31", "2026-02-01"]));
            assert_eq!(types_of(&node, &table), ["integer", "date"]);
        }
        let said = load(&node, "new", format, &local, &["--date-format", "x=dmy"]);
        assert!(said.code == 4 && said.err.contains("names the column \"x\""), "{said:?}");
    }
    import(&node, "keys", "id\n31.01.2026\n", &["--key", "{id}", "--date-format", "dmy"]).ok();
    node.run(&["get", "keys", "2026-01-31"]).ok();
}

#[test]
fn an_ambiguous_amount_is_rejected_unless_its_column_or_the_option_decides() {
    let (_dir, node) = Node::alone();
    let cases = [
        ("id;v\n1;$1,500\n2;$20\n", "", 4, json!([]), "--decimal point for 1500, or"),
        ("id,v\n1,1.500 €\n2,20 €\n", "", 4, json!([]), "--decimal comma for 1500"),
        ("id;v\n1;€1.500\n2;€2,50\n", "", 0, json!([1500, 2.5]), "is read as 1500 (2 in"),
        ("id;v\n1;$1,500\n2;2.50\n", "", 0, json!([1500, 2.5]), "is read as 1500"),
        ("id,v\n1,1.500 €\n", "--decimal=comma", 0, json!([1500]), "is read as 1500"),
        ("id;v\n1;1.500\n", "", 4, json!([]), "line 2: 1.500 in column v is ambiguous"),
    ];
    for (number, (text, option, code, stored, message)) in cases.into_iter().enumerate() {
        let (declared, inferred) = (format!("d{number}"), format!("i{number}"));
        node.run(&["table", "create", &declared, "--column", "v:decimal(9,2)"]).ok();
        load(&node, &inferred, "csv", &["0.5"], &[]).ok();
        node.run(&["del", &inferred, "0"]).ok();
        let options: Vec<_> =
            KEY.into_iter().chain(["--skip-invalid"]).chain(option.split_whitespace()).collect();
        for table in [declared, inferred] {
            let said = import(&node, &table, text, &options);
            assert!(said.code == code && said.err.contains(message), "{table}: {said:?}");
            assert_eq!(values(&node, &table), stored, "{table}");
        }
    }
    let said = load(&node, "d0", "ndjson", &["1.500 €"], &[]);
    assert!(said.code == 4 && said.err.contains("is ambiguous"), "{said:?}");
}

#[test]
fn a_date_format_is_never_ignored_silently() {
    let (_dir, node) = Node::alone();
    for format in ["csv", "ndjson"] {
        for texts in [&["31.01.2026", "open", "open"][..], &["31.01.2026 10:00 EST"]] {
            let table = format!("{format}{}", texts.len());
            let said = load(&node, &table, format, texts, &["--date-format", "dmy"]);
            assert!(said.err.contains("warning: column v is text"), "{said:?}");
        }
        load(&node, format, format, &["2026-01-02"], &["--date-format", "%Y-%d-%m"]).ok();
        assert_eq!(values(&node, format), json!(["2026-02-01"]));
    }
}
