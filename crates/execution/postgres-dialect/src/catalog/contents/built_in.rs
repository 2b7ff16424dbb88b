//! The rows that describe types, functions and other built-in objects.

use breccia_postgres_values::cast::coercion;
use breccia_postgres_values::{Coercion, Type, Value};

use crate::catalog::procedure::Procedure;
use crate::catalog::rows::{Builder, array, count};
use crate::catalog::{Schema, Scope, definitions, names, oids, types};

/// Fills a table from its section of the generated definitions.
pub(super) fn generated(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    let table = rows.table;
    for definition in definitions::rows(table.name) {
        // The definitions omit these columns, because they are equal for all types.
        rows.row().set("typnamespace", Schema::Catalog.oid()).set("typowner", oids::OWNER);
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

pub(super) fn operator_classes(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    generated(scope, rows);
    for (oid, name, ty) in types::PATTERN_CLASSES {
        rows.row().set("oid", oid).set("opcname", name).set("opcintype", ty.oid());
        rows.set("opcmethod", oids::BTREE).set("opcnamespace", Schema::Catalog.oid());
        rows.set("opcowner", oids::OWNER);
    }
}

/// Fills `pg_cast`, which omits the conversions to and from strings through a type's text form.
pub(super) fn casts(_: &Scope<'_>, rows: &mut Builder<'_>) {
    let types = || Type::all().filter(|ty| !ty.is_array && *ty != Type::UNKNOWN);
    let pairs = types().flat_map(|from| types().map(move |to| (from, to)));
    for (oid, (from, to)) in (oids::FIRST_CAST..).zip(pairs) {
        let has_string = from.category() == 'S' || to.category() == 'S';
        let context = match coercion(from, to).filter(|_| from != to) {
            Some(Coercion::Implicit) => "i",
            Some(Coercion::Assignment) if !has_string => "a",
            Some(Coercion::Explicit) if !has_string => "e",
            _ => continue,
        };
        rows.row().set("oid", oid).set("castsource", from.oid()).set("casttarget", to.oid());
        rows.set("castcontext", context).set("castmethod", "i");
    }
}

pub(super) fn procedures(_: &Scope<'_>, rows: &mut Builder<'_>) {
    for procedure in Procedure::all() {
        let is_volatile = procedure.routine.is_some_and(|routine| routine.is_volatile);
        rows.row().set("oid", procedure.oid).set_all(&["proname", "prosrc"], procedure.name);
        rows.set("pronamespace", Schema::Catalog.oid()).set("proowner", oids::OWNER);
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
