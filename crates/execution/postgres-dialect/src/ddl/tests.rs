//! Runs statements against a catalog of empty tables.

use std::collections::BTreeMap;

use breccia_postgres_values::Context;
use breccia_schema::{Column, DefaultKind, Schema};
use breccia_types::{Partition, TableKind};

use super::*;
use crate::analyze::stored::RowScope;
use crate::catalog::TableIndex;
use crate::catalog::tests::ANN;
use crate::{Catalog, TableColumn};

#[derive(Default)]
struct Tables {
    by_name: BTreeMap<String, UserTable>,
    last_id: u32,
    context: Context,
}

impl Tables {
    fn catalog(&self) -> Catalog {
        Catalog::new(self.by_name.values().cloned().map(Arc::new).collect())
    }

    fn plan(&self, sql: &str) -> Result<Ddl> {
        let scope = Scope { catalog: &self.catalog(), session: &ANN, context: &self.context };
        analyze(&DdlSyntax::parse(sql)?, &[], &scope)
    }

    fn run(&mut self, sql: &str) -> Result<Vec<String>> {
        if sql.starts_with("select") {
            return Ok(ANN.query(&self.catalog(), sql));
        }
        let Ddl { steps, notices } = self.plan(sql)?;
        steps.into_iter().for_each(|step| self.apply(step.action));
        Ok(notices.iter().map(|notice| format!("notice {}", notice.state())).collect())
    }

    fn apply(&mut self, action: Action) {
        self.last_id += 1;
        match action {
            Action::DropTables(names) => self.by_name.retain(|name, _| !names.contains(name)),
            Action::CreateTable(table) => {
                self.install(&table.name, table.schema, table.options.partition)
            }
            Action::Alter(change) => self.install(
                &change.table.name,
                change.schema.advanced().advanced(),
                change.partition,
            ),
            Action::CreateIndex { index: IndexName { table, name }, columns } => {
                let index = TableIndex { id: self.last_id, name, columns };
                self.by_name.get_mut(&table).unwrap().indexes.push(index);
            }
            Action::DropIndexes(indexes) => {
                for IndexName { table, name } in indexes {
                    self.by_name.get_mut(&table).unwrap().indexes.retain(|it| it.name != name);
                }
            }
            Action::Analyze(_)
            | Action::Use(_)
            | Action::Freeze(_)
            | Action::CarryCounter { .. } => {}
            other => panic!("{other:?}"),
        }
    }

    fn install(&mut self, name: &str, schema: Schema, partition: Partition) {
        let new = UserTable { id: self.last_id, name: name.to_owned(), ..UserTable::default() };
        let table = self.by_name.entry(name.to_owned()).or_insert(new);
        let describe = |column: &Column| TableColumn {
            modifier: column.modifier,
            is_nullable: !column.is_not_null,
            ..TableColumn::new(&column.name, column.ty)
        };
        table.columns = schema.columns.iter().map(describe).collect();
        table.schema = Some(Arc::new(schema));
        table.partition = partition;
    }
}

fn new_table(sql: &str) -> NewTable {
    let mut steps = Tables::default().plan(sql).unwrap().steps;
    let Action::CreateTable(table) = steps.remove(0).action else { panic!() };
    *table
}

/// Each paragraph of the file has a statement, and the response of PostgreSQL 18.
#[test]
fn errors_notices_and_the_catalog_are_those_of_postgresql() {
    check_answers(include_str!("answers.txt"));
}

#[test]
fn unique_constraints_and_dumped_identities_are_those_of_postgresql() {
    check_answers(include_str!("constraints.txt"));
}

fn check_answers(answers: &str) {
    let mut tables = Tables::default();
    for paragraph in answers.split("\n\n") {
        let lines: Vec<_> = paragraph.lines().collect();
        let answer =
            tables.run(lines[0]).unwrap_or_else(|it| vec![format!("error {}", it.state())]);
        assert_eq!(answer, lines[1..], "{}", lines[0]);
    }
}

/// Returns the table `t`, and a copy of it whose indexes have the same names.
fn table_and_copy(name: &str) -> Tables {
    let mut tables = Tables::default();
    tables.run("create table t (id int primary key, a int, b int)").unwrap();
    tables.run("create index plain on t (a)").unwrap();
    tables.run("create unique index one on t (b)").unwrap();
    let mut copy = UserTable { id: 100, name: name.to_owned(), ..tables.by_name["t"].clone() };
    copy.indexes[0].id = 101;
    tables.by_name.insert(name.to_owned(), copy);
    tables
}

#[test]
fn an_index_name_that_two_tables_share_is_rejected_with_a_name_for_each() {
    // A publish or a `truncate` makes the original newer than its copy.
    for original_id in [1, 200] {
        for sql in ["drop index if exists plain", "drop index one", "alter index one rename to x"] {
            for (chosen, other) in [("t", "copy"), ("copy", "t")] {
                let mut tables = table_and_copy("copy");
                tables.by_name.get_mut("t").unwrap().id = original_id;
                let before = tables.by_name.clone();
                let error = tables.run(sql).unwrap_err();
                assert_eq!(error.state(), SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, "{sql}");

                let hint = error.hint().unwrap();
                let (start, _) = hint.split_once(&format!("\" for table \"{chosen}\"")).unwrap();
                let (_, suggested) = start.rsplit_once('"').unwrap();
                let (shared, _) = suggested.split_once('_').unwrap();
                tables.run(&sql.replace(shared, suggested)).unwrap();
                assert_ne!(tables.by_name[chosen], before[chosen], "{sql}");
                assert_eq!(tables.by_name[other], before[other], "{sql}");
            }
        }
    }
}

#[test]
fn a_staged_copy_does_not_make_an_index_name_ambiguous() {
    for live_id in [1, 200] {
        let mut tables = table_and_copy("t:next");
        tables.by_name.get_mut("t").unwrap().id = live_id;
        tables.run("drop index plain").unwrap();
        assert_eq!(tables.by_name["t"].indexes, []);
    }
}

#[test]
fn a_staged_copy_does_not_hold_the_name_of_an_index_that_its_table_has_dropped() {
    for statements in [
        &["create unique index if not exists one on t (a, b)"][..],
        &["alter table t add constraint one unique (a, b)"],
        &["create unique index rebuilt on t (a, b)", "alter index rebuilt rename to one"],
        &[
            "alter table t add constraint c unique (a, b)",
            "alter table t rename constraint c to one",
        ],
    ] {
        let mut tables = table_and_copy("t:next");
        let staged = tables.by_name["t:next"].clone();
        tables.run("drop index one").unwrap();
        for sql in statements {
            assert_eq!(tables.run(sql).unwrap(), [""; 0], "{sql}");
        }
        let found = tables.run("select indexdef from pg_indexes where indexname = 'one'").unwrap();
        assert_eq!(found, ["CREATE UNIQUE INDEX one ON public.t USING btree (a, b)"]);
        assert_eq!(tables.by_name["t:next"], staged);

        let error = tables.run("create unique index one on t (a)").unwrap_err();
        assert_eq!(error.state(), SqlState::DUPLICATE_TABLE);
    }

    let mut tables = table_and_copy("t:next");
    tables.run("drop index one").unwrap();
    assert_eq!(tables.run("drop index one").unwrap_err().state(), SqlState::UNDEFINED_OBJECT);
    tables.run("create table other (id int primary key, a int)").unwrap();
    tables.run("create unique index if not exists one on other (a)").unwrap();
    assert_eq!(tables.by_name["other"].uniques().len(), 1);
    tables.run("drop index one").unwrap();
}

#[test]
fn sequences_get_distinct_names_and_keep_them() {
    let mut tables = Tables::default();
    tables.run("create table cart_item (id serial)").unwrap();
    tables.run("create table cart (item_id serial)").unwrap();
    tables.run("create table shelf (n serial)").unwrap();
    tables.run("alter table shelf rename n to item_id").unwrap();
    let names = tables.run("select relname from pg_class where relkind = 'S' order by 1").unwrap();
    assert_eq!(names, ["cart_item_id_seq", "cart_item_id_seq1", "shelf_n_seq"]);
}

#[test]
fn unsupported_features_are_rejected_by_name() {
    let mut tables = Tables::default();
    tables.run("create table t (id int primary key, n int, w timestamp)").unwrap();
    for (sql, feature) in [
        ("create table u (a int references t match partial)", "MATCH PARTIAL"),
        ("create table u (a int references t not enforced)", "NOT ENFORCED"),
        ("create table u (a int unique deferrable)", "DEFERRABLE"),
        ("create table u (a int primary key deferrable)", "DEFERRABLE"),
        ("create table u (a int primary key references u) with (ttl = '1d')", "expiring"),
        ("create table u (a text collate \"de-x-icu\")", "collation"),
        ("create table u (a timestamptz check (a < now()))", "now"),
        ("create table u (a int) partition by hash (a)", "PARTITION BY"),
        ("create table u (a int) inherits (t)", "INHERITS"),
        ("create view v as table t with check option", "CHECK OPTION"),
        ("create view v with (security_barrier) as table t", "security_barrier"),
        ("create type pair as (a int, b int)", "composite"),
        ("create trigger g after insert on t execute function f()", "TRIGGER"),
        ("create index on t using gin (n)", "gin"),
        ("create extension postgis", "postgis"),
        ("create database d template other", "template"),
        ("create role r valid until 'tomorrow'", "VALID UNTIL"),
        ("alter table t add not null n not valid", "NOT VALID"),
        ("alter table t disable trigger all", "DISABLE"),
        ("alter table t enable row level security", "ROW LEVEL SECURITY"),
        ("alter table t set (ttl = '1d')", "ttl"),
        ("alter table t set (changes = '1d'), drop n", "options"),
        ("alter table t reset (typed)", "typed"),
        ("grant insert on t to ann", "INSERT"),
        ("grant select (n) on t to ann", "columns"),
        ("grant select on t to public", "PUBLIC"),
        ("grant select on t to ann with grant option", "GRANT OPTION"),
    ] {
        let error = tables.plan(sql).unwrap_err();
        assert_eq!(error.state(), SqlState::FEATURE_NOT_SUPPORTED, "{sql}: {error}");
        assert!(error.message().contains(feature), "{sql}: {error}");
    }
}

#[test]
fn options_select_versions_expiry_a_feed_and_the_partition() {
    let NewTable { options, feed, .. } = new_table(
        "create table t (a int) with (versioned, keep_versions = 3, keep_for = '2 days',
            ttl = '1h30m', changes = '1d', partition = 'before:/')",
    );
    assert_eq!(options.kind, TableKind::Versioned);
    assert_eq!(options.partition, Partition::Before(b'/'));
    assert_eq!(options.retention.keep_versions, Some(3));
    let durations = [options.retention.keep_for, options.ttl, feed];
    assert_eq!(durations.map(|it| it.unwrap().as_secs()), [172_800, 5_400, 86_400]);
    for bad in
        ["ttl = 30", "ttl = '1 month'", "ttl = '-1d'", "changes = '1ms'", "keep_versions = 1"]
    {
        let error = Tables::default().plan(&format!("create table t (a int) with ({bad})"));
        assert_eq!(error.unwrap_err().state(), SqlState::INVALID_PARAMETER_VALUE, "{bad}");
    }
}

#[test]
fn the_shard_key_follows_the_first_key_column_and_shows_unless_it_is_the_default() {
    let columns = r#"i int, s smallint, x text, d date, "U" uuid"#;
    for (key, options, change, expected) in [
        ("i", "", "", "integer"),
        ("s", "", "", "integer"),
        ("x", "", "", "key"),
        ("i, x", "", "", "integer"),
        ("x, i", "", "", "columns:1"),
        ("s, i", "", "", "key"),
        ("d, i", "", "", "key"),
        ("s, i", "shard_key = s", "", "integer shard_key=s"),
        ("i, x", "shard_key = 'I, x'", "", "key shard_key=i, x"),
        (r#""U", d, i"#, r#"shard_key = ("U", d)"#, "", r#"columns:2 shard_key="U", d"#),
        ("i", "partition = 'key'", "", "key partition=key"),
        ("i", "partition = 'key'", "set (shard_key = i)", "integer"),
        ("i", "partition = 'key'", "add n int", "key partition=key"),
        ("x, i", "partition = 'before:/'", "reset (shard_key)", "columns:1"),
        ("", "", "add primary key (i, x)", "integer"),
        ("", "partition = 'first:2'", "add primary key (x)", "first:2 partition=first:2"),
        ("i, x", "shard_key = x", "", "22023"),
        ("i", "shard_key = (i, x)", "", "22023"),
        ("i", "shard_key = ''", "", "22023"),
        ("", "shard_key = i", "", "22023"),
        ("i", "shard_key = i, partition = 'key'", "", "22023"),
        ("i", "", "set (partition = 'key')", "0A000"),
    ] {
        let key = if key.is_empty() { String::new() } else { format!(", primary key ({key})") };
        let options = if options.is_empty() { "fillfactor = 100" } else { options };
        let change = if change.is_empty() { "reset (fillfactor)" } else { change };
        let mut tables = Tables::default();
        let shown = tables
            .run(&format!("create table t ({columns}{key}) with ({options})"))
            .and_then(|_| tables.run(&format!("alter table t {change}")))
            .and_then(|_| {
                tables.run("select unnest(reloptions) from pg_class where relname = 't'")
            });
        let found = match shown {
            Ok(shown) => format!("{} {}", tables.by_name["t"].partition, shown.concat()),
            Err(error) => error.state().to_string(),
        };
        assert_eq!(found.trim_end(), expected, "{key} {options} {change}");
    }
}

#[test]
fn only_a_default_that_never_varies_is_stored_as_a_constant() {
    for (column, kind) in [
        ("bigint default 1 + 2", DefaultKind::Constant("3".to_owned())),
        ("timestamptz default now()", DefaultKind::Now),
        ("uuid default gen_random_uuid()", DefaultKind::Uuid),
        ("text default now()::text", DefaultKind::Expression),
        ("text default current_user", DefaultKind::Expression),
        ("float8 default random()", DefaultKind::Expression),
        ("varchar(1) default 'long'", DefaultKind::Expression),
    ] {
        let table = new_table(&format!("create table t (a {column})"));
        assert_eq!(table.schema.columns[0].default.as_ref().unwrap().kind, kind, "{column}");
    }
}

#[test]
fn a_printed_expression_keeps_its_meaning() {
    let columns = &new_table("create table t (a int, \"select\" text, c char(2))").schema.columns;
    let scope = Scope { catalog: &Catalog::default(), session: &ANN, context: &Context::default() };
    let read = |sql: &str| {
        let node = syntax::ddl::expression(sql).unwrap();
        RowScope { scope, table: "t", columns }.value(&node).unwrap()
    };
    for sql in [
        "a - (a - 1) - -a * 2::bigint / (a % 3000000000)",
        "(a > 1.0 or a is not null) and not (a = 1) is true",
        "case a when 1 then 'it''s \\' else left(t.\"select\", 2) end",
        "coalesce(nullif(a, 0), greatest(a, -1)) is distinct from 0.1::float8",
        "c = 'long' or c::varchar(1) like 'x%'",
        "extract(year from current_date + interval '1 day')",
    ] {
        let expr = read(sql);
        for is_pretty in [false, true] {
            let text = printer::Printer { columns: printer::Columns::Table(columns), is_pretty }
                .print(&expr)
                .unwrap();
            assert_eq!(read(&text), expr, "{text}");
        }
    }
}
