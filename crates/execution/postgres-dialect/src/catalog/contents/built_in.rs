//! The rows that describe schemas, types, functions and other built-in objects.

use breccia_postgres_values::{Type, Value};

use crate::catalog::procedure::Procedure;
use crate::catalog::role::OWNER;
use crate::catalog::rows::{Builder, array, count};
use crate::catalog::{Schema, Scope, definitions, names, oids};

pub(super) fn schemas(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for (name, oid) in scope.schemas() {
        rows.row().set("oid", oid).set_all(&["nspname", "schema_name"], name);
        rows.set("nspowner", OWNER.oid).set("schema_owner", OWNER.name);
        rows.set("catalog_name", scope.session.database());
    }
}

/// Fills a table from its section of the generated definitions.
pub(super) fn generated(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    let table = rows.table;
    for definition in definitions::rows(table.name) {
        // The definitions omit these columns, because they are equal for all types.
        rows.row().set("typnamespace", Schema::Catalog.oid()).set("typowner", OWNER.oid);
        rows.set("typisdefined", true).set("typdelim", ",").set("typtypmod", -1);
        for column in &table.columns {
            let Some(text) = definition.text(&column.name) else { continue };
            let value = match column.ty {
                Type::BOOL => Value::Bool(text == "t"),
                Type::INT2 | Type::INT4 | Type::OID => text.parse::<i64>().ok().into(),
                Type::REGPROC => names::reference(scope, definition.oid(&column.name), column.ty),
                _ => text.into(),
            };
            rows.set(&column.name, value);
        }
    }
}

pub(super) fn procedures(_: &Scope<'_>, rows: &mut Builder<'_>) {
    for procedure in Procedure::all() {
        let is_volatile = procedure.routine.is_some_and(|routine| routine.is_volatile);
        rows.row().set("oid", procedure.oid).set_all(&["proname", "prosrc"], procedure.name);
        rows.set("pronamespace", Schema::Catalog.oid()).set("proowner", OWNER.oid);
        rows.set("prolang", oids::INTERNAL_LANGUAGE).set("prokind", procedure.kind());
        rows.set("proisstrict", procedure.routine.is_none_or(|routine| routine.is_strict));
        // A routine does not record whether it reads a setting, so none is declared immutable.
        rows.set("provolatile", if is_volatile { "v" } else { "s" }).set("proparallel", "s");
        rows.set("prorettype", procedure.result).set("proretset", procedure.returns_set());
        rows.set("pronargs", count(procedure.arguments.len()));
        rows.set("proargtypes", array(procedure.arguments.iter().copied()));
        rows.set("provariadic", procedure.variadic_type().unwrap_or(oids::INVALID));
    }
}
