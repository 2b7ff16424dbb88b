//! Tests of the catalog with user tables. `tests/answers/catalog.txt` covers built-in objects.

use std::collections::HashSet;
use std::time::Duration;

use breccia_postgres_values::{
    Context, Error, Modifier, Result, SqlState, Type, Value, binary, text,
};

use super::*;
use crate::tree::RoutineRef;
use crate::{Budget, Statement, analyze, local, parse};

pub(crate) struct Client {
    user: &'static str,
    database: &'static str,
    search_path: &'static str,
}

pub(crate) const ANN: Client = Client { user: "ann", database: "breccia", search_path: "public" };

impl Session for Client {
    fn user(&self) -> &str {
        self.user
    }

    fn database(&self) -> &str {
        self.database
    }

    fn may(&self, right: Right, _: &str) -> bool {
        self.user == "writer" && right == Right::Write
    }

    fn process_id(&self) -> i32 {
        7
    }

    fn setting(&self, name: &str) -> Option<String> {
        (name == "search_path").then(|| self.search_path.to_owned())
    }

    fn set_setting(&self, name: &str, _: Option<&str>, _: bool) -> Result<()> {
        Err(Error::unsupported(name))
    }

    fn settings(&self) -> Vec<SettingEntry> {
        vec![SettingEntry::default()]
    }

    fn sleep(&self, _: Duration) -> Result<()> {
        Ok(())
    }
}

impl Budget for Client {
    fn charge(&self, _: usize) -> Result<()> {
        Ok(())
    }

    fn release(&self, _: usize) {}

    fn check(&self) -> Result<()> {
        Ok(())
    }
}

impl Client {
    fn try_query(&self, catalog: &Catalog, sql: &str) -> Result<Vec<String>> {
        let context = &Context::default();
        let scope = Scope { catalog, session: self, context };
        let Statement::Query(syntax) = parse(sql)?.remove(0) else { panic!("{sql}") };
        let analyzed = analyze(&syntax, &[], &scope)?;
        let mut lines = Vec::new();
        for row in local::run(&analyzed, &[], &scope, self)? {
            let cells =
                row.iter().zip(&analyzed.query.outputs).map(|(value, output)| match value {
                    Value::Null => "null".to_owned(),
                    _ => text::to_string(value, output.ty, context).unwrap(),
                });
            lines.push(cells.collect::<Vec<_>>().join("|"));
        }
        Ok(lines)
    }

    pub(crate) fn query(&self, catalog: &Catalog, sql: &str) -> Vec<String> {
        self.try_query(catalog, sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
    }
}

fn table(id: u32, name: &str) -> Arc<UserTable> {
    let modifier = Modifier::new(Type::NUMERIC, &[10, 2]).unwrap();
    let columns = vec![
        TableColumn { is_nullable: false, ..TableColumn::new(UserTable::KEY, Type::TEXT) },
        TableColumn { modifier, ..TableColumn::new("Price", Type::NUMERIC) },
        TableColumn { is_hidden: true, ..TableColumn::new("_value", Type::BYTEA) },
    ];
    let indexes = vec![TableIndex { id, name: "Price".into(), columns: vec!["Price".into()] }];
    Arc::new(UserTable { id, name: name.into(), columns, indexes, ..UserTable::default() })
}

fn catalog(names: &[&str]) -> Catalog {
    Catalog::new((1..).zip(names).map(|(id, name)| table(id, name)).collect())
}

/// risingwave#17287
#[test]
fn every_column_can_be_selected_and_holds_values_of_its_type() {
    let catalog = &catalog(&["t"]);
    let context = &Context::default();
    let scope = Scope { catalog, session: &ANN, context };
    assert_eq!(SystemTable::all().len(), 214);
    for table in SystemTable::all() {
        let names: Vec<_> =
            table.columns.iter().map(|column| format!("t.{}", column.name)).collect();
        let from = Relation::System(table).qualified_name();
        ANN.query(catalog, &format!("select {} from {from} t limit 1", names.join(", ")));
        for row in scope.rows(table).unwrap().iter().take(10) {
            for (value, column) in row.iter().zip(&table.columns) {
                let is_valid = match value {
                    Value::Null => column.is_nullable,
                    Value::Object(_) => column.ty.is_object(),
                    // Lists of privileges can only be written as text.
                    _ if column.ty.name() == "_aclitem" => {
                        text::to_string(value, column.ty, context).unwrap().contains('=')
                    }
                    _ => {
                        binary::write(value, column.ty, context, &mut Vec::new()).unwrap();
                        let written = text::to_string(value, column.ty, context).unwrap();
                        text::parse(&written, column.ty, context).as_ref() == Ok(value)
                    }
                };
                assert!(is_valid, "{from}.{}: {value:?}", column.name);
            }
        }
    }
}

#[test]
fn a_lookup_finds_the_same_rows_as_a_scan() {
    let catalog = &catalog(&["tables", "pg_class"]);
    let scope = Scope { catalog, session: &ANN, context: &Context::default() };
    for table in SystemTable::all() {
        let all = scope.rows(table).unwrap();
        for row in all.first().into_iter().chain(all.last()) {
            for (column, value) in row.iter().enumerate().take(9) {
                let found = scope.rows_where(table, column, value).unwrap();
                let expected = all.iter().filter(|row| !value.is_null() && row[column] == *value);
                assert_eq!(found.len(), expected.count(), "{} {column}", table.name);
                assert!(found.iter().all(|row| row[column] == *value), "{} {column}", table.name);
            }
        }
    }
}

/// crate#12586
#[test]
fn a_quoted_name_cast_to_regclass_equals_its_oid() {
    let catalog = catalog(&["Mixed", "mixed", "a.b", "say@20@22hi@22", "select", "@312"]);
    let sql = "select oid::regclass from pg_class where relnamespace = 2200 and relkind = 'r'
        and oid = quote_ident(relname)::regclass and oid = format('public.%I', relname)::regclass";
    let expected = r#""Mixed" mixed "a.b" "say ""hi""" "select" "12""#;
    assert_eq!(ANN.query(&catalog, sql).join(" "), expected);
}

#[test]
fn a_name_is_qualified_unless_the_search_path_finds_it() {
    let catalog = catalog(&["pg_class"]);
    let sql = "select 'public.pg_class'::regclass, 1259::regclass, pg_table_is_visible(1259)";
    assert_eq!(ANN.query(&catalog, sql), ["public.pg_class|pg_class|t"]);
    let client = Client { search_path: "none, \"public\", PG_CATALOG", ..ANN };
    assert_eq!(client.query(&catalog, sql), ["pg_class|pg_catalog.pg_class|f"]);
}

#[test]
fn columns_keys_and_indexes_are_described() {
    let catalog = catalog(&["t"]);
    let sql = "select attname, format_type(atttypid, atttypmod), attnotnull from pg_attribute
        where attrelid = 't'::regclass";
    assert_eq!(ANN.query(&catalog, sql), ["_key|text|t", "Price|numeric(10,2)|f"]);
    let sql = "select conname, conindid::regclass, pg_get_constraintdef(oid) from pg_constraint";
    let expected = ["t__key_not_null|-|NOT NULL _key", "t_pkey|t_pkey|PRIMARY KEY (_key)"];
    assert_eq!(ANN.query(&catalog, sql), expected);
    let expected = [
        "1|CREATE UNIQUE INDEX t_pkey ON public.t USING btree (_key)",
        r#"2|CREATE INDEX "t_Price_idx" ON public.t USING btree ("Price")"#,
    ];
    assert_eq!(
        ANN.query(&catalog, "select indkey, pg_get_indexdef(indexrelid) from pg_index"),
        expected
    );
}

#[test]
fn an_index_does_not_take_the_name_of_a_table() {
    let catalog = catalog(&["t", "t_pkey"]);
    assert_eq!(
        ANN.query(&catalog, "select relkind from pg_class where relname like 't_pkey'"),
        ["r"]
    );
    assert_eq!(ANN.query(&catalog, "select count(*) from pg_index where indisprimary"), ["2"]);
}

#[test]
fn a_table_outside_the_catalog_is_not_disclosed_and_changes_no_oid() {
    let both = catalog(&["secret", "open"]);
    let one = Catalog::new(vec![table(2, "open")]);
    let sql = "select relid, relname from pg_stat_user_tables";
    assert_eq!(ANN.query(&both, sql), ["16448|secret", "16512|open"]);
    assert_eq!(ANN.query(&one, sql), ["16512|open"]);
    let sql =
        "select 16448::regclass, pg_get_indexdef(16449), has_table_privilege(16448, 'select')";
    assert_eq!(ANN.query(&one, sql), ["16448|null|null"]);
    let error = ANN.try_query(&one, "select 'secret'::regclass").unwrap_err();
    assert_eq!(error.state(), SqlState::UNDEFINED_TABLE);
}

#[test]
fn connections_that_share_a_catalog_see_their_own_names() {
    let catalog = catalog(&["t"]);
    let sql = "select grantee, table_catalog from information_schema.table_privileges limit 1";
    assert_eq!(ANN.query(&catalog, sql), ["ann|breccia"]);
    assert_eq!(Client { user: "bob", ..ANN }.query(&catalog, sql), ["bob|breccia"]);
    assert_eq!(Client { database: "postgres", ..ANN }.query(&catalog, sql), ["ann|postgres"]);
}

#[test]
fn writing_privileges_follow_the_permissions() {
    let sql =
        "select has_table_privilege('t', 'insert, SELECT'), has_table_privilege('t', 'insert'),
        has_column_privilege('ann', 't', 'Price', 'select with grant option')";
    assert_eq!(ANN.query(&catalog(&["t"]), sql), ["t|f|f"]);
    let sql = "select has_table_privilege('t', 'insert'), has_table_privilege('t', 'truncate')";
    assert_eq!(Client { user: "writer", ..ANN }.query(&catalog(&["t"]), sql), ["t|f"]);
}

#[test]
fn the_tables_of_redis_are_found_but_belong_to_no_application() {
    let sql =
        r#"select '"redis:0"'::regclass, count(*) from pg_tables where schemaname = 'public'"#;
    assert_eq!(ANN.query(&catalog(&["redis:0"]), sql), [r#"pg_breccia."redis:0"|0"#]);
}

#[test]
fn a_connection_sees_only_the_relations_of_its_database() {
    let catalog = catalog(&["t", "ann~t", "shop~public~t"]);
    let sql = "select 't'::regclass::oid, 16448::regclass, count(*) from pg_stat_user_tables";
    let client = Client { search_path: r#""$user", public"#, ..ANN };
    assert_eq!(client.query(&catalog, sql), ["16512|public.t|2"]);
    assert_eq!(Client { database: "shop", ..client }.query(&catalog, sql), ["16576|16448|1"]);
}

#[test]
fn the_parts_of_a_wide_table_have_distinct_oids() {
    let column =
        |at| TableColumn { is_nullable: false, ..TableColumn::new(&format!("c{at}"), Type::INT4) };
    let wide = UserTable { columns: (0..1_600).map(column).collect(), ..(*table(1, "t")).clone() };
    let sql = "select count(distinct oid), pg_get_constraintdef(max(oid)) from pg_constraint";
    assert_eq!(ANN.query(&Catalog::new(vec![wide.into()]), sql), ["1600|NOT NULL c1599"]);
}

#[test]
fn sizes_and_statistics_are_unknown() {
    let sql = "select reltuples, pg_table_size(oid), n_live_tup
        from pg_class join pg_stat_user_tables on relid = oid";
    assert_eq!(ANN.query(&catalog(&["t"]), sql), ["-1|null|null"]);
}

#[test]
fn functions_have_distinct_oids_and_signatures() {
    assert!(procedure::Procedure::all().is_sorted_by(|left, right| left.oid < right.oid));
    for routine in routines::all() {
        let overloads = RoutineRef::named(routine.name);
        let distinct: HashSet<_> = overloads.iter().map(|overload| overload.arguments).collect();
        assert_eq!(distinct.len(), overloads.len(), "{}", routine.name);
    }
}

#[test]
fn a_long_name_is_not_mistaken_for_its_first_63_bytes() {
    let name = "n".repeat(128);
    let catalog = catalog(&[&name[..63], &name]);
    let sql = format!(
        "select length(relname), oid = '{name}'::regclass from pg_class where relname = '{name}'"
    );
    assert_eq!(ANN.query(&catalog, &sql), ["128|t"]);
}

#[test]
fn psql_15_can_list_databases() {
    let sql = "select datname, daticulocale from pg_database";
    assert_eq!(ANN.query(&catalog(&[]), sql), ["breccia|null"]);
}
