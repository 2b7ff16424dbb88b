//! Restores and exports of tables that other SQL objects refer to.

use breccia_testkit::process::Node;

use super::tables::start;
use crate::lines::run;

const SCHEMA: &str = "
    create schema app;
    create table parent (id int primary key);
    create table app.child (id int primary key, parent int references parent, n int);
    create unique index on app.child (abs(n)) where n <> 0;
    create view linked as select id from app.child;
    create sequence counter;
    insert into parent values (1);
    insert into app.child values (1, 1, -1);
    alter table app.child add constraint positive check (n >= 0) not valid";

/// Returns the error of a statement, or nothing.
fn attempt(node: &Node, sql: &str) -> String {
    let outcome = node.run(&["sql", "--write", sql]);
    if outcome.code == 0 { String::new() } else { outcome.err }
}

#[test]
fn no_restore_or_import_of_one_table_leaves_an_orphan_or_a_dangling_foreign_key() {
    let (_folder, node) = start();
    assert_eq!(attempt(&node, SCHEMA), "");
    run(&node, "backup now").ok();
    let export = run(&node, "export app~child").ok();
    let replace =
        "delete from app.child; update parent set id = 2; insert into app.child values (2, 2)";
    assert_eq!(attempt(&node, replace), "");

    for outcome in [
        run(&node, "backup restore parent --replace"),
        run(&node, "backup restore app~child --replace"),
        node.run_with(
            &["import", "app~child", "-", "--format", "ndjson"],
            br#"{"id":9,"parent":9}"#,
        ),
        run(&node, "table stage app~child"),
    ] {
        assert!(outcome.code != 0 && outcome.err.contains("foreign key"), "{outcome:?}");
    }
    assert!(attempt(&node, "delete from parent").contains("violates foreign key"));

    for outcome in [
        run(&node, "backup restore app~child --as app~restored"),
        node.run_with(&["import", "app~imported", "-"], export.as_bytes()),
    ] {
        let warns = outcome.err.contains("lacks the foreign key child_parent_fkey");
        assert!(outcome.code == 0 && warns, "{outcome:?}");
    }
    for table in ["app.restored", "app.imported"] {
        let insert = |row| attempt(&node, &format!("insert into {table} values {row}"));
        assert_eq!(insert("(3, 99, 0)"), "", "{table}");
        assert!(insert("(4, 2, 1)").contains("duplicate key"), "{table}");
        assert!(insert("(5, 2, -5)").contains("positive"), "{table}");
    }
}

#[test]
fn an_object_without_rows_does_not_come_back_as_an_empty_table() {
    let (_folder, node) = start();
    assert_eq!(attempt(&node, SCHEMA), "");
    run(&node, "backup now").ok();
    for line in ["export linked", "backup export linked", "backup restore counter --as other"] {
        let outcome = run(&node, line);
        assert!(outcome.code != 0 && outcome.err.contains("is a SQL object"), "{outcome:?}");
    }
}

#[test]
fn an_import_rejects_a_check_that_would_add_actions_to_its_statement() {
    let (_folder, node) = start();
    assert_eq!(attempt(&node, SCHEMA), "");
    let export = run(&node, "export app~child").ok();
    let altered = export.replace("n >= 0", "true)), drop column id, add check ((true");
    assert_ne!(altered, export);
    let outcome = node.run_with(&["import", "copy", "-"], altered.as_bytes());
    assert!(outcome.code != 0 && outcome.err.contains("not one expression"), "{outcome:?}");
}

#[test]
fn a_restored_table_gets_the_present_types_and_needed_tables_are_not_dropped() {
    let (_folder, node) = start();
    let schema = "create type kept as enum ('a'); create type lost as enum ('x'); create sequence s;
        create table t (id serial primary key, k kept, l lost default 'x', n int default nextval('s'));
        insert into t (k) values ('a')";
    assert_eq!(attempt(&node, schema), "");
    run(&node, "backup now").ok();
    let changes = "alter type kept add value 'b'; drop type lost cascade; drop sequence s cascade";
    assert_eq!(attempt(&node, changes), "");
    run(&node, "backup restore t --as restored").ok();
    assert_eq!(attempt(&node, "insert into restored (k, l) values ('b'::kept, 'any')"), "");
    assert_eq!(attempt(&node, "insert into restored default values"), "");

    assert_eq!(attempt(&node, "create table other (id int default nextval('t_id_seq'))"), "");
    let outcome = run(&node, "table drop t");
    assert!(outcome.code != 0 && outcome.err.contains("depends on"), "{outcome:?}");
}
