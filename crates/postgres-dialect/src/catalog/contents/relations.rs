//! The rows of `pg_catalog` that describe a table, a view or an index.

use crate::catalog::relation::Constraint;
use crate::catalog::role::OWNER;
use crate::catalog::rows::{Builder, array, count};
use crate::catalog::{Relation, Schema, Scope, oids, types};

/// The `reltuples` of a relation whose size is not known.
const UNKNOWN_ROW_COUNT: f64 = -1.0;

pub(super) fn class(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let is_user_table = matches!(relation, Relation::Table(_));
    rows.row().set("oid", relation.oid()).set("relname", relation.name());
    rows.set("relnamespace", relation.schema().oid()).set("relowner", OWNER.oid);
    rows.set("reltuples", UNKNOWN_ROW_COUNT).set("relnatts", count(relation.attributes().count()));
    rows.set("relpersistence", "p").set("relispopulated", true).set("relhasindex", is_user_table);
    rows.set("relreplident", if is_user_table { "d" } else { "n" });
    match relation {
        Relation::Index(_) => rows.set("relkind", "i").set("relam", oids::BTREE),
        _ if relation.is_view() => rows.set("relkind", "v"),
        _ => rows.set("relkind", "r").set("relam", oids::HEAP),
    };
}

pub(super) fn attributes(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for (number, column) in relation.attributes() {
        let Some(ty) = types::with_oid(column.ty.oid()) else { continue };
        rows.row().set("attrelid", relation.oid()).set("attnum", number);
        rows.set("attname", column.name.as_str()).set("attnotnull", !column.is_nullable);
        rows.set("atttypid", ty.oid).set("atttypmod", column.modifier.0);
        rows.set("attlen", column.ty.length()).set("attndims", i32::from(column.ty.is_array));
        rows.set("attbyval", ty.is_by_value).set("attalign", ty.alignment);
        rows.set("attstorage", ty.storage).set("attislocal", true);
        rows.set("attcollation", relation.collation(column));
    }
}

pub(super) fn index(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Index(index) = relation else { return };
    let key_types = || index.columns.iter().map(|column| column.ty);
    rows.row().set("indexrelid", index.oid).set("indrelid", index.table.oid());
    rows.set_all(&["indnatts", "indnkeyatts"], count(index.columns.len()));
    rows.set_all(&["indisunique", "indisprimary"], index.is_primary);
    rows.set_all(&["indimmediate", "indisvalid", "indisready", "indislive"], true);
    rows.set("indkey", array(index.numbers.iter().copied()));
    rows.set("indcollation", array(key_types().map(types::collation)));
    rows.set("indclass", array(key_types().map(types::operator_class)));
    rows.set("indoption", array(key_types().map(|_| 0)));
}

pub(super) fn constraints(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for constraint in Constraint::all_of(relation, scope.catalog) {
        rows.row().set("oid", constraint.oid).set("conname", constraint.name);
        rows.set("connamespace", Schema::Public.oid()).set("conrelid", relation.oid());
        rows.set("conkey", array([constraint.number]));
        rows.set_all(&["conenforced", "convalidated", "conislocal"], true);
        rows.set_all(&["confupdtype", "confdeltype", "confmatchtype"], " ");
        match constraint.index {
            Some(index) => {
                rows.set("contype", "p").set("conindid", index).set("connoinherit", true)
            }
            None => rows.set("contype", "n"),
        };
    }
}

pub(super) fn table(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if !relation.is_view() && !relation.is_index() {
        rows.row().set("schemaname", relation.schema().name()).set("tablename", relation.name());
        rows.set("tableowner", OWNER.name)
            .set("hasindexes", matches!(relation, Relation::Table(_)));
        rows.set_all(&["hasrules", "hastriggers", "rowsecurity"], false);
    }
}

pub(super) fn view(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if relation.is_view() {
        rows.row().set("schemaname", relation.schema().name()).set("viewname", relation.name());
        rows.set("viewowner", OWNER.name);
    }
}

/// Fills `pg_indexes` and the views of statistics about indexes, whose counters stay null.
pub(super) fn index_summary(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Index(index) = relation else { return };
    let table = Relation::Table(&index.table);
    rows.row().set("schemaname", table.schema().name());
    rows.set("relid", table.oid()).set_all(&["tablename", "relname"], table.name());
    rows.set("indexrelid", index.oid).set_all(&["indexname", "indexrelname"], relation.name());
    rows.set("indexdef", index.definition(&table.qualified_name()));
}

/// Clients list tables through these views. The counters are not measured, so they stay null.
pub(super) fn table_statistics(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if matches!(relation, Relation::Table(_)) {
        rows.row().set("schemaname", relation.schema().name());
        rows.set("relid", relation.oid()).set("relname", relation.name());
    }
}
