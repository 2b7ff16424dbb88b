//! Selects the function that fills each system table. Tables without one are empty.

mod activity;
mod built_in;
mod connection;
mod dependencies;
mod information;
mod objects;
mod relations;

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, Value};

pub(super) use self::relations::{UNKNOWN_ROW_COUNT, view_text};
use super::cache::Key;
use super::rows::{Builder, Rows};
use super::{Relation, Schema, Scope, SystemRow, SystemTable};

type Describe = fn(&Scope<'_>, Relation<'_>, &mut Builder<'_>);

#[derive(Clone, Copy)]
enum Filler {
    /// Rows that describe one relation at a time. The listed columns hold its OID or its name.
    Relations(Describe, &'static [&'static str]),
    /// Rows that are not looked up by relation.
    Fixed(fn(&Scope<'_>, &mut Builder<'_>)),
    /// Rows that depend on the connection, and are never cached.
    Connection(fn(&Scope<'_>, &mut Builder<'_>)),
    /// The connections to all nodes.
    Activity,
    /// Their locks.
    Locks,
}

fn filler(table: &SystemTable) -> Option<Filler> {
    use Filler::{Connection, Fixed, Relations};
    Some(match table.name {
        "pg_class" => Relations(relations::class, &["oid", "relname"]),
        "pg_attribute" => Relations(relations::attributes, &["attrelid"]),
        "pg_index" => Relations(relations::index, &["indexrelid"]),
        "pg_constraint" => Relations(relations::constraints, &["conrelid"]),
        "pg_attrdef" => Relations(relations::defaults, &["adrelid"]),
        "pg_sequence" => Relations(relations::sequence, &["seqrelid"]),
        "pg_sequences" => Connection(relations::sequence_states),
        "pg_rewrite" => Relations(relations::rule, &["ev_class"]),
        "sequences" => Relations(information::sequence, &["sequence_name"]),
        "pg_tables" => Relations(relations::table, &["tablename"]),
        "pg_views" | "pg_matviews" => Relations(relations::view, &["viewname", "matviewname"]),
        "pg_indexes"
        | "pg_stat_all_indexes"
        | "pg_stat_user_indexes"
        | "pg_statio_all_indexes"
        | "pg_statio_user_indexes" => Relations(relations::index_summary, &[]),
        "pg_stat_all_tables"
        | "pg_stat_user_tables"
        | "pg_statio_all_tables"
        | "pg_statio_user_tables" => Relations(relations::table_statistics, &["relid", "relname"]),
        "pg_namespace" | "schemata" => Fixed(objects::schemas),
        "pg_type" => Fixed(objects::types),
        "pg_enum" => Fixed(objects::labels),
        "pg_extension" | "pg_available_extensions" => Fixed(objects::extensions),
        "pg_description" => Fixed(objects::comments),
        "pg_shdescription" => Fixed(objects::database_comments),
        "pg_depend" => Fixed(dependencies::fill),
        "pg_am" | "pg_collation" | "pg_language" | "pg_tablespace" => Fixed(built_in::generated),
        "pg_opclass" => Fixed(built_in::operator_classes),
        "pg_cast" => Fixed(built_in::casts),
        "pg_proc" => Fixed(built_in::procedures),
        "pg_database" => Connection(connection::databases),
        "pg_auth_members" => Connection(connection::memberships),
        "pg_db_role_setting" => Connection(connection::role_settings),
        "pg_stat_statements" => Connection(connection::statement_statistics),
        "pg_roles" | "pg_authid" | "pg_user" => Connection(connection::roles),
        "pg_settings" => Connection(connection::settings),
        "pg_prepared_statements" => Connection(connection::prepared_statements),
        "pg_cursors" => Connection(connection::cursors),
        "pg_stat_activity" => Filler::Activity,
        "pg_locks" => Filler::Locks,
        "pg_timezone_names" => Connection(connection::time_zones),
        _ => return standard_filler(table),
    })
}

fn standard_filler(table: &SystemTable) -> Option<Filler> {
    use Filler::{Connection, Fixed, Relations};
    Some(match table.name {
        "information_schema_catalog_name" => Connection(connection::catalog_name),
        "enabled_roles" => Connection(connection::enabled_roles),
        "tables" | "views" => Relations(information::table, &["table_name"]),
        "view_table_usage" => Relations(information::view_tables, &["view_name"]),
        "columns" | "column_udt_usage" => Relations(information::columns, &["table_name"]),
        "domains" => Fixed(information::domains),
        "table_constraints"
        | "check_constraints"
        | "key_column_usage"
        | "referential_constraints" => Relations(information::constraints, &["table_name"]),
        // These name the parent of a foreign key.
        "constraint_column_usage" | "constraint_table_usage" => {
            Relations(information::constraints, &[])
        }
        "table_privileges" | "role_table_grants" => {
            Relations(information::table_privilege, &["table_name"])
        }
        "column_privileges" | "role_column_grants" => {
            Relations(information::column_privileges, &["table_name"])
        }
        "routines" => Fixed(information::routines),
        "parameters" => Fixed(information::parameters),
        "character_sets" => Fixed(information::character_set),
        "collations" => Fixed(information::collations),
        _ => return None,
    })
}

pub(super) fn rows(scope: &Scope<'_>, table: &SystemTable) -> Result<Arc<[SystemRow]>> {
    let Some(filler) = filler(table) else { return Ok(Arc::default()) };
    Ok(load(scope, table, filler, None)?.all())
}

pub(super) fn rows_where(
    scope: &Scope<'_>,
    table: &SystemTable,
    position: usize,
    value: &Value,
) -> Result<Arc<[SystemRow]>> {
    let Some(filler) = filler(table).filter(|_| !value.is_null()) else {
        return Ok(Arc::default());
    };
    let column = table.columns.get(position).ok_or_else(|| Error::internal("no such column"))?;
    if let (Filler::Activity | Filler::Locks, "pid", Value::Int(pid)) =
        (filler, column.name.as_str(), value)
    {
        let mut rows = Builder::new(table);
        match filler {
            Filler::Locks => activity::locks(scope, Some(*pid), &mut rows)?,
            _ => activity::find(scope, *pid, &mut rows)?,
        }
        return Ok(rows.finish().all());
    }
    // The constraints of domains have the relation zero.
    if !matches!(filler, Filler::Relations(_, keys) if keys.contains(&column.name.as_str()))
        || *value == Value::Int(0)
    {
        return Ok(load(scope, table, filler, None)?.matching(position, column.ty, value));
    }
    // Describing one table must not cost time or memory for all the others.
    if let Value::Text(name) = value {
        let mut rows = Vec::new();
        let found =
            |(schema, _)| scope.relation_in(schema, name).filter(|it| it.schema() == schema);
        for relation in scope.schemas().filter_map(found) {
            rows.extend_from_slice(&load(scope, table, filler, Some(relation))?.all());
        }
        return Ok(rows.into());
    }
    match u32::try_from(value.int()?).ok().and_then(|oid| scope.relation_with_oid(oid)) {
        Some(relation) => Ok(load(scope, table, filler, Some(relation))?.all()),
        None => Ok(Arc::default()),
    }
}

fn load(
    scope: &Scope<'_>,
    table: &SystemTable,
    filler: Filler,
    only: Option<Relation<'_>>,
) -> Result<Arc<Rows>> {
    let build = || build(scope, table, filler, only);
    if matches!(filler, Filler::Connection(_) | Filler::Activity | Filler::Locks) {
        return build().map(Arc::new);
    }
    let names_user = table.schema == Schema::Information && table.position("grantee").is_some();
    let has_grants = names_user || matches!(table.name, "pg_class" | "pg_namespace");
    let has_sql = table.schema == Schema::Information || table.is_view || table.name == "pg_type";
    let key = Key {
        table: table.oid,
        relation: only.map(Relation::oid),
        database: scope.session.database().to_owned(),
        grants: has_grants.then(|| super::acl::fingerprint(&scope.session.users())),
        search_path: has_sql.then(|| scope.search_path().join("\0")),
        user: names_user.then(|| scope.session.user().to_owned()),
    };
    scope.catalog.rows.get_or_build(key, scope.session.catalog_bytes_max(), &build)
}

fn build(
    scope: &Scope<'_>,
    table: &SystemTable,
    filler: Filler,
    only: Option<Relation<'_>>,
) -> Result<Rows> {
    let mut rows = Builder::new(table);
    match (filler, only) {
        (Filler::Fixed(fill) | Filler::Connection(fill), _) => fill(scope, &mut rows),
        (Filler::Activity, _) => activity::fill(scope, &mut rows)?,
        (Filler::Locks, _) => activity::locks(scope, None, &mut rows)?,
        (Filler::Relations(..), Some(relation)) if relation.oid() == super::oids::INVALID => {}
        (Filler::Relations(describe, _), Some(relation)) => describe(scope, relation, &mut rows),
        (Filler::Relations(describe, _), None) => {
            let system = SystemTable::all().iter().map(Relation::System);
            for relation in scope.user_relations().chain(system) {
                describe(scope, relation, &mut rows);
                // Both sides of a join must fit the cache.
                rows.check_size(scope.session.catalog_bytes_max() / 2)?;
            }
            if table.name == "pg_constraint" {
                objects::domain_constraints(scope, &mut rows);
            }
        }
    }
    Ok(rows.finish())
}
