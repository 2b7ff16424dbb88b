//! The rows of `pg_catalog` that describe a table, a view, an index or a sequence.

use breccia_postgres_values::Type;
use breccia_schema::IdentityKind;

use crate::catalog::constraint::{Constraint, ConstraintKind};
use crate::catalog::role::OWNER;
use crate::catalog::rows::{Builder, array, count};
use crate::catalog::sequence::{identity_max, shown_default};
use crate::catalog::{IndexKind, Relation, Scope, names, oids, types};

/// The `reltuples` of a relation whose size is not known.
const UNKNOWN_ROW_COUNT: f64 = -1.0;

pub(super) fn class(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let is_user_table = matches!(relation, Relation::Table(_));
    rows.row().set("oid", relation.oid()).set("relname", &*relation.name());
    rows.set("relnamespace", scope.schema_oid(&relation.schema())).set("relowner", OWNER.oid);
    rows.set("reltuples", UNKNOWN_ROW_COUNT).set("relnatts", count(relation.attributes().count()));
    rows.set("relpersistence", "p").set("relispopulated", true);
    rows.set("relhasindex", relation.has_indexes());
    if let Relation::Table(table) = relation {
        rows.set("relchecks", count(table.checks().len()));
        if let Some(option) =
            table.schema.as_ref().and_then(|it| it.partition_option(table.partition))
        {
            rows.set("reloptions", array([option]));
        }
    }
    rows.set("relreplident", if is_user_table { "d" } else { "n" });
    match relation {
        Relation::Index(_) => rows.set("relkind", "i").set("relam", oids::BTREE),
        Relation::Sequence(_) => rows.set("relkind", "S"),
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
        let Some(column) = relation.typed_column(number) else { continue };
        match column.identity.as_ref().map(|identity| &identity.kind) {
            Some(IdentityKind::Always) => rows.set("attidentity", "a"),
            Some(IdentityKind::ByDefault) => rows.set("attidentity", "d"),
            Some(IdentityKind::Serial) => rows.set("atthasdef", true),
            None => rows.set("atthasdef", column.default.is_some()),
        };
    }
}

pub(super) fn defaults(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Table(table) = relation else { return };
    let mut ordinal = 0;
    for (number, column) in (1_i32..).zip(table.typed_columns()) {
        let Some(sql) = shown_default(scope.catalog, relation, column) else { continue };
        rows.row().set("oid", oids::part(table.id, ordinal)).set("adrelid", relation.oid());
        rows.set("adnum", number).set("adbin", sql);
        ordinal += 1;
    }
}

pub(super) fn sequence(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Sequence(sequence) = relation else { return };
    rows.row().set("seqrelid", sequence.oid).set("seqtypid", sequence.ty.oid());
    rows.set("schemaname", &*relation.schema()).set("sequencename", &*relation.name());
    rows.set("sequenceowner", OWNER.name).set("cycle", false);
    rows.set("data_type", names::reference(scope, sequence.ty.oid(), Type::REGTYPE));
    rows.set_all(&["seqstart", "start_value"], sequence.identity.start);
    rows.set_all(&["seqmax", "max_value"], identity_max(sequence.ty));
    rows.set_all(&["seqmin", "min_value", "seqincrement", "increment_by"], 1);
    rows.set_all(&["seqcache", "cache_size"], 1);
}

pub(super) fn index(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Index(index) = relation else { return };
    let key_types = || index.columns.iter().map(|column| column.ty);
    rows.row().set("indexrelid", index.oid).set("indrelid", index.table.oid());
    rows.set_all(&["indnatts", "indnkeyatts"], count(index.columns.len()));
    rows.set("indisunique", index.is_unique());
    rows.set("indisprimary", index.kind == IndexKind::Primary);
    rows.set_all(&["indimmediate", "indisvalid", "indisready", "indislive"], true);
    rows.set("indkey", array(index.numbers.iter().copied()));
    rows.set("indcollation", array(key_types().map(types::collation)));
    rows.set("indclass", array(key_types().map(types::operator_class)));
    rows.set("indoption", array(key_types().map(|_| 0)));
}

pub(super) fn constraints(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for constraint in Constraint::all_of(relation, scope.catalog) {
        rows.row().set("oid", constraint.oid).set("conname", constraint.name.as_str());
        rows.set("connamespace", scope.schema_oid(&relation.schema()))
            .set("conrelid", relation.oid());
        rows.set("conkey", array(constraint.numbers().map(count)));
        rows.set_all(&["conenforced", "convalidated", "conislocal"], true);
        rows.set_all(&["confupdtype", "confdeltype", "confmatchtype"], " ");
        match constraint.kind {
            ConstraintKind::PrimaryKey { index_oid } => {
                rows.set("contype", "p").set("conindid", index_oid).set("connoinherit", true)
            }
            ConstraintKind::Unique { index_oid } => {
                rows.set("contype", "u").set("conindid", index_oid).set("connoinherit", true)
            }
            ConstraintKind::NotNull => rows.set("contype", "n"),
            ConstraintKind::Check(check) => {
                rows.set("convalidated", !check.is_not_valid);
                rows.set("contype", "c").set("conbin", check.sql.as_str())
            }
        };
    }
}

pub(super) fn table(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if relation.is_table_or_view() && !relation.is_view() {
        rows.row().set("schemaname", &*relation.schema()).set("tablename", &*relation.name());
        rows.set("tableowner", OWNER.name).set("hasindexes", relation.has_indexes());
        rows.set_all(&["hasrules", "hastriggers", "rowsecurity"], false);
    }
}

pub(super) fn view(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if relation.is_view() {
        rows.row().set("schemaname", &*relation.schema()).set("viewname", &*relation.name());
        rows.set("viewowner", OWNER.name);
    }
}

/// Fills `pg_indexes` and the views of statistics about indexes, whose counters stay null.
pub(super) fn index_summary(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Index(index) = relation else { return };
    let table = Relation::Table(&index.table);
    rows.row().set("schemaname", &*table.schema());
    rows.set("relid", table.oid()).set_all(&["tablename", "relname"], &*table.name());
    rows.set("indexrelid", index.oid).set_all(&["indexname", "indexrelname"], &*relation.name());
    rows.set("indexdef", index.definition(&table.qualified_name()));
}

/// Clients list tables through these views. The counters are not measured, so they stay null.
pub(super) fn table_statistics(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if matches!(relation, Relation::Table(_)) {
        rows.row().set("schemaname", &*relation.schema());
        rows.set("relid", relation.oid()).set("relname", &*relation.name());
    }
}
