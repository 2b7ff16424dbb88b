//! The rows of `pg_catalog` that describe a table, a view, an index or a sequence.

use breccia_postgres_values::{Modifier, Type, Value};
use breccia_schema::{IdentityKind, IndexKey, KeySource, Timing, View};

use crate::analyze::view_definition;
use crate::catalog::constraint::{Constraint, ConstraintKind, Link, reaction};
use crate::catalog::rows::{Builder, array, count};
use crate::catalog::sequence::stored_default;
use crate::catalog::{
    Counter, IndexKind, Relation, Scope, acl, definitions, names, oids, role, types,
};

/// The `reltuples` of a relation whose size is not known.
pub(in crate::catalog) const UNKNOWN_ROW_COUNT: f64 = -1.0;

pub(super) fn class(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let kind = relation.kind();
    rows.row().set("oid", relation.oid()).set("relname", &*relation.name()).set("relkind", kind);
    rows.set("relnamespace", scope.schema_oid(&relation.schema()));
    rows.set("relowner", role::oid(relation.owner()))
        .set("relacl", acl::of_relation(scope, relation));
    rows.set("reltuples", UNKNOWN_ROW_COUNT).set("relnatts", count(relation.attributes().count()));
    rows.set("relpersistence", if relation.is_temporary() { "t" } else { "p" });
    rows.set("relispopulated", is_populated(relation)).set("relreplident", "n");
    rows.set("relhasindex", relation.has_indexes())
        .set("relhasrules", query_of(relation).is_some());
    if let Relation::Table(table) = relation {
        rows.set("relchecks", count(table.checks().len()));
        rows.set("relreplident", if kind == "v" { "n" } else { "d" });
        let schema = table.schema.as_deref();
        // Clients look for foreign keys only in tables with triggers.
        rows.set("relhastriggers", schema.is_some_and(breccia_schema::Schema::has_links));
        let option = schema.and_then(|it| it.partition_option(table.partition));
        rows.set("reloptions", option.map(|option| array([option])));
    }
    match kind {
        "i" => rows.set("relam", oids::BTREE),
        "r" | "m" => rows.set("relam", oids::HEAP),
        _ => rows,
    };
}

fn query_of(relation: Relation<'_>) -> Option<&View> {
    let Relation::Table(table) = relation else { return None };
    table.object()?.view()
}

fn is_populated(relation: Relation<'_>) -> bool {
    relation.is_view() || query_of(relation).is_none_or(|view| view.is_populated)
}

/// Returns the query of a user's view, as `pg_get_viewdef` does.
pub(in crate::catalog) fn view_text(scope: &Scope<'_>, relation: Relation<'_>) -> Option<String> {
    query_of(relation)?;
    Some(format!(" {};", view_definition(relation.stored_table()?, scope).ok()?))
}

pub(super) fn attributes(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for (number, column) in relation.attributes() {
        let Some(ty) = types::like(column.ty) else { continue };
        let typed = relation.typed_column(number);
        let (oid, modifier) = types::domain_oid(scope, typed)
            .map_or((column.ty.oid(), column.modifier), |domain| (domain, Modifier::NONE));
        rows.row().set("attrelid", relation.oid()).set("attnum", number);
        rows.set("attname", column.name.as_str()).set("attnotnull", !column.is_nullable);
        rows.set("atttypid", oid).set("atttypmod", modifier.0);
        rows.set("attlen", column.ty.length()).set("attndims", i32::from(column.ty.is_array));
        rows.set("attbyval", ty.is_by_value).set("attalign", ty.alignment);
        rows.set("attstorage", ty.storage).set("attislocal", true);
        rows.set("attcollation", relation.collation(column));
        let Some(column) = typed else { continue };
        match column.identity.as_ref().map(|identity| &identity.kind) {
            Some(IdentityKind::Always) => rows.set("attidentity", "a"),
            Some(IdentityKind::ByDefault) => rows.set("attidentity", "d"),
            Some(IdentityKind::Serial) => rows.set("atthasdef", true),
            None => rows.set("atthasdef", column.default.is_some()),
        };
        if let Some(generation) = &column.generation {
            rows.set("attgenerated", if generation.is_virtual { "v" } else { "s" });
            rows.set("atthasdef", true);
        }
    }
}

pub(super) fn defaults(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Table(table) = relation else { return };
    for (position, column) in table.typed_columns().iter().enumerate() {
        let Some(sql) = stored_default(scope.catalog, relation, column) else { continue };
        rows.row().set("oid", table.default_oid(position)).set("adrelid", relation.oid());
        rows.set("adnum", count(position + 1)).set("adbin", sql);
    }
}

pub(super) fn sequence(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Sequence(sequence) = relation else { return };
    let (steps, ty) = (sequence.identity.steps, sequence.ty);
    rows.row().set("seqrelid", sequence.oid).set("seqtypid", ty.oid());
    rows.set("schemaname", &*relation.schema()).set("sequencename", &*relation.name());
    rows.set("sequenceowner", relation.owner()).set_all(&["seqcycle", "cycle"], steps.cycles);
    rows.set("data_type", names::reference(scope, ty.oid(), Type::REGTYPE));
    rows.set_all(&["seqstart", "start_value"], sequence.identity.start);
    rows.set_all(&["seqmin", "min_value"], steps.min(ty));
    rows.set_all(&["seqmax", "max_value"], steps.max(ty));
    rows.set_all(&["seqincrement", "increment_by"], steps.increment);
    rows.set_all(&["seqcache", "cache_size"], steps.cache);
}

/// Fills `pg_sequences`, in which a value that cannot be read is null.
pub(super) fn sequence_states(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for relation in scope.user_relations() {
        let Relation::Sequence(own) = relation else { continue };
        sequence(scope, relation, rows);
        let counter = Counter { table: &own.table.name, column: &own.column };
        let state = scope.session.sequence_state(counter).ok().filter(|it| it.is_called);
        rows.set("last_value", state.map(|state| state.last_value));
    }
}

pub(super) fn index(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Index(index) = relation else { return };
    let form = index.form().unwrap_or_default();
    let keys = || {
        let columns = index.columns.iter().take(index.key_count()).enumerate();
        columns.map(|(at, column)| (column.ty, form.keys.get(at)))
    };
    rows.row().set("indexrelid", index.oid).set("indrelid", index.table.oid());
    rows.set("indnatts", count(index.columns.len())).set("indnkeyatts", count(index.key_count()));
    rows.set("indisunique", index.is_unique()).set("indnullsnotdistinct", form.nulls_not_distinct);
    rows.set("indisprimary", index.kind == IndexKind::Primary);
    rows.set_all(&["indimmediate", "indisvalid", "indisready", "indislive"], true);
    rows.set("indkey", array(index.numbers.iter().copied()));
    rows.set("indcollation", array(keys().map(|(ty, key)| collation(ty, key))));
    rows.set("indclass", array(keys().map(|(ty, key)| operator_class(ty, key))));
    let option = |key: &IndexKey| i32::from(key.is_descending) + 2 * i32::from(key.nulls_first);
    rows.set("indoption", array(keys().map(|(_, key)| key.map_or(0, option))));
    let expressions = Vec::from_iter(form.keys.iter().filter_map(|key| match &key.source {
        KeySource::Expression(formula) => Some(formula.sql.as_str()),
        KeySource::Column(_) => None,
    }));
    rows.set("indexprs", (!expressions.is_empty()).then(|| expressions.join(", ")));
    rows.set("indpred", form.predicate.as_ref().map(|predicate| predicate.sql.as_str()));
}

fn collation(ty: Type, key: Option<&IndexKey>) -> u32 {
    let named = key.and_then(|key| key.collation.as_deref()).and_then(|name| {
        definitions::rows("pg_collation").into_iter().find(|it| it.text("collname") == Some(name))
    });
    named.map_or_else(|| types::collation(ty), |row| row.oid("oid"))
}

fn operator_class(ty: Type, key: Option<&IndexKey>) -> u32 {
    let name = key.and_then(|key| key.class.as_deref());
    let named = types::PATTERN_CLASSES.into_iter().find(|class| Some(class.1) == name);
    named.map_or_else(|| types::operator_class(ty), |class| class.0)
}

pub(super) fn constraints(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for own in relation.constraints(scope.catalog) {
        constraint(scope, &own, rows);
        rows.set("conrelid", relation.oid()).set("conkey", numbers(&own.positions));
    }
}

/// Adds a row to `pg_constraint`, without the columns that name its table or its domain.
pub(super) fn constraint(scope: &Scope<'_>, constraint: &Constraint<'_>, rows: &mut Builder<'_>) {
    rows.row().set("oid", constraint.oid).set("conname", constraint.name.as_str());
    rows.set("connamespace", scope.schema_oid(&constraint.table.shown_schema()));
    rows.set_all(&["conenforced", "convalidated", "conislocal"], true);
    rows.set_all(&["confupdtype", "confdeltype", "confmatchtype"], " ");
    match constraint.kind {
        ConstraintKind::PrimaryKey { index_oid } => {
            rows.set("contype", "p").set("conindid", index_oid).set("connoinherit", true)
        }
        ConstraintKind::Unique { index_oid, .. } => {
            rows.set("contype", "u").set("conindid", index_oid).set("connoinherit", true)
        }
        ConstraintKind::NotNull => rows.set("contype", "n"),
        ConstraintKind::Check(check) => {
            rows.set("convalidated", !check.is_not_valid);
            rows.set("contype", "c").set("conbin", check.sql.as_str())
        }
        ConstraintKind::ForeignKey(link @ Link { key, parent }) => {
            rows.set("contype", "f").set("connoinherit", true).set("confrelid", parent.oid());
            rows.set("conindid", link.index().map_or(oids::INVALID, |index| index.0));
            rows.set("confkey", numbers(&link.positions())).set("convalidated", !key.is_not_valid);
            rows.set("condeferrable", key.timing != Timing::NotDeferrable);
            rows.set("condeferred", key.timing == Timing::Deferred);
            rows.set("confupdtype", reaction(key.on_update).0);
            rows.set("confdeltype", reaction(key.on_delete).0);
            rows.set("confmatchtype", if key.matches_fully { "f" } else { "s" });
            let cleared = constraint.table.positions(&key.cleared);
            rows.set("confdelsetcols", (!cleared.is_empty()).then(|| numbers(&cleared)))
        }
    };
}

fn numbers(positions: &[usize]) -> Value {
    array(positions.iter().map(|position| count(position + 1)))
}

pub(super) fn table(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if relation.kind() == "r" {
        rows.row().set("schemaname", &*relation.schema()).set("tablename", &*relation.name());
        rows.set("tableowner", relation.owner()).set("hasindexes", relation.has_indexes());
        let schema = relation.stored_table().and_then(|table| table.schema.as_ref());
        rows.set("hastriggers", schema.is_some_and(|schema| schema.has_links()));
        rows.set_all(&["hasrules", "rowsecurity"], false);
    }
}

/// Fills `pg_views` and `pg_matviews`.
pub(super) fn view(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if relation.kind() == if rows.table.name == "pg_views" { "v" } else { "m" } {
        rows.row().set("schemaname", &*relation.schema());
        rows.set_all(&["viewname", "matviewname"], &*relation.name());
        rows.set_all(&["viewowner", "matviewowner"], relation.owner());
        rows.set("hasindexes", relation.has_indexes()).set("ispopulated", is_populated(relation));
        rows.set("definition", view_text(scope, relation));
    }
}

pub(super) fn rule(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if let (Relation::Table(table), Some(_)) = (relation, query_of(relation)) {
        rows.row().set("oid", oids::rule(table.id)).set("ev_class", table.oid());
        rows.set("rulename", "_RETURN").set("ev_type", "1").set("ev_enabled", "O");
        rows.set("is_instead", true).set_all(&["ev_qual", "ev_action"], "<>");
    }
}

/// Fills `pg_indexes` and the views of statistics about indexes, whose counters stay null.
pub(super) fn index_summary(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let Relation::Index(index) = relation else { return };
    let table = Relation::Table(&index.table);
    rows.row().set("schemaname", &*table.schema());
    rows.set("relid", table.oid()).set_all(&["tablename", "relname"], &*table.name());
    rows.set("indexrelid", index.oid).set_all(&["indexname", "indexrelname"], &*relation.name());
    rows.set("indexdef", index.definition(scope, false));
}

/// Clients list tables through these views. The counters are not measured, so they stay null.
pub(super) fn table_statistics(_: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if matches!(relation, Relation::Table(_)) && !relation.is_view() {
        rows.row().set("schemaname", &*relation.schema());
        rows.set("relid", relation.oid()).set("relname", &*relation.name());
    }
}
