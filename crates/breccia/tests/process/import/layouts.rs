//! Files without a header or a key, concatenated files, and rows inside a JSON object.

use breccia_testkit::process::Node;
use serde_json::json;

use super::{documents_of, import, types_of, write};

#[test]
fn repeated_headers_are_skipped_and_reordered_ones_are_rejected() {
    let (_dir, node) = Node::alone();
    let text = "id,amount\n1,9.5\nid,amount\n2,100\n\u{feff}\"id\",\"amount\"\n3,20\n";
    let said = import(&node, "t", text, &["--key", "{id}"]);
    assert!(said.code == 0 && said.out.contains("3 rows"), "{said:?}");
    assert!(said.err.contains("skipped line 3: a repeated header (2 in total)"), "{said:?}");
    assert_eq!(types_of(&node, "t"), ["integer", "float"]);

    let said = import(&node, "u", "id,amount\n1,9.5\namount,id\n100,2\n", &["--key", "{id}"]);
    assert!(said.code == 4 && said.err.contains("line 3 is a header"), "{said:?}");
    assert_eq!(node.run(&["table", "describe", "u"]).code, 4);
    let said = import(&node, "words", "word\nverb\nword\n", &["--key", "{word}"]).ok();
    assert!(said.contains("2 rows"), "{said}");
}

#[test]
fn a_file_without_a_header_gets_numbered_or_named_columns() {
    let (_dir, node) = Node::alone();
    let text = "1|ALGERIA|0|\n2|BRAZIL|1|\n3|CANADA|1|\n";
    let said = import(&node, "t", text, &["--key", "{id}"]);
    assert!(said.code == 4 && said.err.contains("--columns or --no-header"), "{said:?}");
    import(&node, "t", text, &["--key", "{column_1}", "--no-header"]).ok();
    let row = node.run(&["get", "t", "1"]).ok();
    assert_eq!(row, "{\"column_1\":1,\"column_2\":\"ALGERIA\",\"column_3\":0}\n");
    let named = ["--key", "{id}", "--columns", "id,name,region"];
    assert!(import(&node, "u", text, &named).ok().contains("3 rows"));
    assert_eq!(node.run(&["get", "u", "3"]).ok(), "{\"id\":3,\"name\":\"CANADA\",\"region\":1}\n");
    let sparse = import(&node, "v", "1,,\n2,BRAZIL,1\n", &named).ok();
    assert!(sparse.contains("2 rows"), "the first row is not a title: {sparse}");
}

#[test]
fn line_numbers_keep_equal_rows_apart() {
    let (_dir, node) = Node::alone();
    let text = "species,mass\nAdelie,3750\nAdelie,3750\nGentoo,5000\n";
    let said = import(&node, "t", text, &[]);
    assert!(said.code == 2 && said.err.contains("--key '{_line}'"), "{said:?}");
    import(&node, "t", text, &["--key", "{_line}"]).ok();
    let keys: Vec<_> = documents_of(&node, "t").into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["0000000002", "0000000003", "0000000004"]);
}

#[test]
fn rows_inside_an_object_are_read_with_the_option_that_the_error_names() {
    let (dir, node) = Node::alone();
    let document = json!({ "count": 2, "result": { "rows": [{ "id": 1 }, { "id": 2 }] } });
    for (table, text) in [("indented", format!("{document:#}")), ("flat", document.to_string())] {
        write(dir.path(), "wrapped.json", text);
        let command = ["import", table, "wrapped.json", "--key", "{id}"];
        let said = node.run(&command);
        assert!(said.code == 4 && said.err.contains("--rows \"result.rows\""), "{said:?}");
        assert_eq!(node.run(&["table", "describe", table]).code, 4);
        let said = node.run(&[&command[..], &["--rows", "result.rows"]].concat()).ok();
        assert!(said.contains("2 rows"), "{said}");
        assert_eq!(node.run(&["get", table, "2"]).ok().replace(' ', ""), "{\"id\":2}\n");
    }
}
