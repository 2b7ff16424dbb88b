//! Typed tables and SQL writes during and after an upgrade.

use breccia_testkit::process::Node;

use crate::lines::assert_fails;

/// One statement for each new kind of command: a definition, an edit, a pass and a claim.
const STATEMENTS: [&str; 4] = [
    "create table orders (id serial primary key)",
    "delete from shops where _key = '1'",
    "alter table shops set (typed = true)",
    "create table members (email text unique)",
];

/// Creates the untyped table that the assertions use.
pub(super) fn import(node: &Node) {
    let arguments = ["import", "shops", "-", "--format", "csv", "--key", "{id}"];
    node.run_with(&arguments, b"id,n\n1,10\n2,20\n3,30\n").ok();
}

/// Asserts that an upgraded node rejects SQL until the upgrade is finished.
pub(super) fn assert_rejected(node: &Node) {
    for sql in STATEMENTS.into_iter().chain(["truncate shops", "drop table shops"]) {
        assert_fails(&node.run(&["sql", "--write", sql]), 6, &["breccia upgrade"]);
    }
    let create = node.run(&["table", "create", "blocks", "--partition", "integer"]);
    assert_fails(&create, 4, &["finish the upgrade"]);
    assert_fails(&node.run(&["sql", "select * from shops"]), 6, &["breccia upgrade"]);
    assert_fails(
        &node.run(&["sql", "select n from shops where _key = '1'"]),
        6,
        &["breccia upgrade"],
    );
    assert!(node.run(&["get", "shops", "1"]).ok().contains("10"));
}

/// Asserts that the statements succeed, and that another node follows the new schemas.
pub(super) fn assert_accepted(node: &Node, other: &Node) {
    for sql in STATEMENTS {
        node.run(&["sql", "--write", sql]).ok();
    }
    let write = |sql: &str| other.run(&["sql", "--write", sql]).ok();
    assert_eq!(write("insert into orders default values").trim(), "INSERT 0 1");
    assert_eq!(write("update shops set n = n + 1").trim(), "UPDATE 2");
    let insert = "insert into members values ('a') on conflict do nothing";
    assert_eq!(write(insert).trim(), "INSERT 0 1");
    assert_eq!(write(insert).trim(), "INSERT 0 0");
    let said = other.run(&["put", "shops", "2", r#"{"id":2,"n":"high"}"#]);
    assert!(said.err.contains("22P02"), "{said:?}");
}
