//! Which stored row an imported row replaces.

use breccia_testkit::process::{Node, Said};

use crate::lines::{assert_fails, run, run_all};

fn load(node: &Node, options: &str, lines: &str) -> Said {
    let command = format!("import t - --format ndjson --key {options}");
    node.run_with(&command.split(' ').collect::<Vec<_>>(), lines.as_bytes())
}

#[test]
fn a_row_under_the_spelling_of_a_float_is_replaced_only_by_the_same_number() {
    let (_folder, node) = Node::alone();
    load(&node, "{id}", r#"{"id":1700000000.123456703,"a":"own"}"#).ok();
    let stored = [("1.1", "1.10"), ("100.0", "1e2"), ("0.5", "0.500000000000000000001")];
    for (key, id) in stored {
        run(&node, &format!(r#"put t {key} {{"id":{id},"a":"old"}}"#)).ok();
    }
    load(&node, "{id}", r#"{"id":0.500000000000000000002,"a":"other"}"#).ok();
    assert!(run(&node, "get t 0.500000000000000000002").ok().contains("other"));
    for (key, id) in stored {
        assert!(run(&node, &format!("get t {key}")).ok().contains("old"));
        load(&node, "{id}", &format!(r#"{{"id":{id},"a":"new"}}"#)).ok();
        assert!(run(&node, &format!("get t {key}")).ok().contains("new"), "{id}");
        assert_ne!(run(&node, &format!("get t {id}")).code, 0, "{id}");
    }
}

#[test]
fn a_row_with_other_values_in_the_key_columns_is_replaced_only_on_request() {
    let (_folder, node) = Node::alone();
    load(&node, "{x}/{y}", r#"{"x":"a/b","y":"c"}"#).ok();
    let other = r#"{"x":"a","y":"b/c"}"#;
    assert_fails(&load(&node, "{x}/{y}", other), 4, &["key column x", "--overwrite"]);
    assert!(run(&node, "get t a/b/c").ok().contains("a/b"));
    load(&node, "{x}/{y} --overwrite", other).ok();
}

#[test]
fn a_value_that_is_not_an_object_is_replaced_only_on_request() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create t", "put t 1 text", "put t 2 [1]"]);
    for row in [r#"{"id":1}"#, r#"{"id":2}"#] {
        assert_fails(&load(&node, "{id}", row), 4, &["not a JSON object", "--overwrite"]);
        load(&node, "{id} --overwrite", row).ok();
    }
}
