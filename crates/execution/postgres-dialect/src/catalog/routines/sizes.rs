//! The functions that estimate the size of a relation or a database. An unknown size gives null.

use breccia_postgres_values::{Call, Pattern as P, Result, SqlState, Value};

use super::{AN_OID, Function, Overloads, first_oid, function};
use crate::catalog::contents::UNKNOWN_ROW_COUNT;
use crate::catalog::{IndexRelation, Relation, Scope, TableSize, names, oids};

const A_RELATION: Overloads = &[&[P::REGCLASS]];

pub(super) const FUNCTIONS: &[Function] = &[
    function(
        "pg_relation_size",
        &[&[P::REGCLASS], &[P::REGCLASS, P::TEXT]],
        P::INT8,
        |scope, call| {
            let is_main = call.text(1).ok().is_none_or(|fork| fork == "main");
            measure(scope, call, &|size| if is_main { size.table_bytes } else { 0 })
        },
    ),
    function("pg_table_size", A_RELATION, P::INT8, |scope, call| {
        measure(scope, call, &|size| size.table_bytes)
    }),
    function("pg_indexes_size", A_RELATION, P::INT8, |scope, call| {
        measure(scope, call, &|size| size.index_bytes)
    }),
    function("pg_total_relation_size", A_RELATION, P::INT8, |scope, call| {
        measure(scope, call, &total)
    }),
    function("pg_stat_get_live_tuples", AN_OID, P::INT8, |scope, call| {
        measure(scope, call, &|size| size.rows)
    }),
    function("pg_estimated_rows", AN_OID, P::FLOAT4, estimated_rows),
    function("pg_database_size", &[&[P::OID], &[P::NAME]], P::INT8, database),
];

fn total(size: TableSize) -> u64 {
    size.table_bytes.saturating_add(size.index_bytes)
}

fn measure(scope: &Scope<'_>, call: &Call<'_>, part: &dyn Fn(TableSize) -> u64) -> Result<Value> {
    Ok(size(scope, call)?.and_then(|size| i64::try_from(part(size)).ok()).into())
}

fn size(scope: &Scope<'_>, call: &Call<'_>) -> Result<Option<TableSize>> {
    Ok(match scope.relation_with_oid(first_oid(call)?) {
        None | Some(Relation::System(_)) => None,
        Some(relation @ Relation::Table(table)) if !relation.is_view() => {
            scope.session.size(table)?
        }
        // Only the sum of a table's indexes is measured.
        Some(Relation::Index(index)) => scope.session.size(&index.table)?.map(|size| {
            let count = IndexRelation::all_of(&index.table).len().max(1) as u64;
            TableSize { table_bytes: size.index_bytes / count, index_bytes: 0, ..size }
        }),
        Some(_) => Some(TableSize::default()),
    })
}

/// Computes `reltuples` of `pg_class`.
#[expect(clippy::cast_precision_loss, reason = "the number is an estimate")]
fn estimated_rows(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    Ok(size(scope, call)?.map_or(UNKNOWN_ROW_COUNT, |size| f64::from(size.rows as f32)).into())
}

/// Adds up the tables that the user may see.
fn database(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let wanted = match call.value(0)? {
        Value::Text(name) => scope
            .database_oid(name)
            .ok_or_else(|| names::missing(SqlState::INVALID_CATALOG_NAME, "database", name))?,
        oid => names::oid_of(oid)?,
    };
    let wanted = if wanted == oids::DATABASE_ALIAS { oids::DATABASE } else { wanted };
    let mut sum =
        scope.databases().iter().any(|it| scope.database_oid(it) == Some(wanted)).then_some(0_u64);
    for table in scope.catalog.tables() {
        if table.object().is_none_or(|object| object.has_rows())
            && scope.database_oid(&table.sql_name().database) == Some(wanted)
        {
            let size = scope.session.size(table)?;
            sum = sum.zip(size).map(|(sum, size)| sum.saturating_add(total(size)));
        }
    }
    Ok(sum.and_then(|sum| i64::try_from(sum).ok()).into())
}
