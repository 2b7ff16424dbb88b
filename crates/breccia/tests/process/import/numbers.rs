//! Numbers as people write them: with separators, and with placeholders for missing values.

use breccia_testkit::process::Node;
use serde_json::{Value, json};

use super::{documents_of, import, types_of};

/// Imports a column `n` beside a key. Returns its type, its values and the notes of the import.
#[track_caller]
fn read(node: &Node, table: &str, column: Column<'_>) -> (String, Value, String) {
    let (delimiter, fields, options) = column;
    let rows = fields.iter().enumerate().map(|(id, field)| format!("{id}{delimiter}{field}\n"));
    let text = format!("id{delimiter}n\n{}", rows.collect::<String>());
    let said = import(node, table, &text, &[&["--key", "{id}"][..], options].concat());
    assert_eq!(said.code, 0, "{text}: {said:?}");
    let values = documents_of(node, table).into_iter().map(|(_, mut row)| row["n"].take());
    (types_of(node, table).remove(1), values.collect(), said.err)
}

/// The delimiter, the fields and the options.
type Column<'a> = (&'a str, &'a [&'a str], &'a [&'a str]);
/// A column, its type and values, and a part of the notes; an empty part means that there are none.
type Case<'a> = (Column<'a>, &'a str, Value, &'a str);

fn check<const N: usize>(cases: [Case<'_>; N]) {
    let (_dir, node) = Node::alone();
    for (number, (column, column_type, values, note)) in cases.into_iter().enumerate() {
        let (found_type, found, notes) = read(&node, &format!("t{number}"), column);
        assert_eq!((found_type.as_str(), found), (column_type, values), "{column:?}");
        let is_noted = if note.is_empty() { !notes.contains("line") } else { notes.contains(note) };
        assert!(is_noted, "{column:?}: {notes}");
    }
}

#[test]
fn na_is_null_among_numbers_and_placeholders_are_text_among_text() {
    check([
        (
            (",", &["9.5", "NA", "\"NA\"", "20"], &[]),
            "float",
            json!([9.5, null, null, 20]),
            "line 3: NA in column n is read as null (2 in total)",
        ),
        ((",", &["true", "NA"], &[]), "boolean", json!([true, null]), "as null"),
        ((",", &["None", "Some", "-"], &[]), "text", json!(["None", "Some", "-"]), ""),
        ((",", &["N/A", "N/A"], &[]), "text", json!(["N/A", "N/A"]), ""),
        ((",", &["01234", "10001", "10002"], &[]), "text", json!(["01234", "10001", "10002"]), ""),
        (
            (",", &["1", "unknown", "3"], &[]),
            "text",
            json!(["1", "unknown", "3"]),
            "line 3: column n is text, because \"unknown\" is not a number",
        ),
        (
            (",", &["1", "unknown", "-999"], &["--null", "unknown", "--null", "-999"]),
            "integer",
            json!([1, null, null]),
            "",
        ),
    ]);
}

#[test]
fn thousands_separators_are_recognized_if_the_file_or_the_option_shows_them() {
    let (point, comma) = (&["--decimal", "point"][..], &["--decimal", "comma"][..]);
    check([
        ((",", &["9.5", "\"1,234.50\"", "NA"], &[]), "float", json!([9.5, 1234.5, null]), "null"),
        (("\t", &["-1,234,567.25", "1,500"], &[]), "float", json!([-1_234_567.25, 1500]), ""),
        (("\t", &["3", "1,500"], comma), "float", json!([3, 1.5]), ""),
        (("\t", &["2,5", "1,500"], &[]), "float", json!([2.5, 1.5]), ""),
        (("\t", &["1,500", "2,5"], &[]), "float", json!([1.5, 2.5]), ""),
        ((";", &["3", "1,500"], point), "integer", json!([3, 1500]), ""),
        ((";", &["3", "1.500"], comma), "integer", json!([3, 1500]), ""),
        ((",", &["3", "\"2,50\""], comma), "float", json!([3, 2.5]), ""),
        ((",", &["\"1,2\"", "\"1,500\""], &[]), "text", json!(["1,2", "1,500"]), "--decimal comma"),
    ]);
}

#[test]
fn declared_types_and_keys_are_kept() {
    let (_dir, node) = Node::alone();
    read(&node, "numbers", (",", &["1.5"], &[]));
    let (column_type, values, _) = read(&node, "numbers", (",", &["NA", "\"1,234.5\""], &[]));
    assert_eq!((column_type.as_str(), values), ("float", json!([null, 1234.5])));
    read(&node, "texts", (",", &["x"], &[]));
    let (column_type, values, _) = read(&node, "texts", (",", &["NaN", "\"1,500\""], &[]));
    assert_eq!((column_type.as_str(), values), ("text", json!(["NaN", "1,500"])));

    import(&node, "keys", "id,n\n1,1\n?,2\n", &["--key", "{id}"]).ok();
    assert_eq!(node.run(&["get", "keys", "?"]).ok(), "{\"id\":\"?\",\"n\":2}\n");
    let text = "name,n\nTea,\"1,000.50\"\nMilk,2\nTotal,\"1,002.50\"\n";
    let said = import(&node, "total", text, &["--key", "{name}"]);
    assert!(said.out.contains("2 rows") && said.err.contains("line 4: a total"), "{said:?}");
}
