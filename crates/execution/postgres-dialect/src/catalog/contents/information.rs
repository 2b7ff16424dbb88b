//! The rows of `information_schema`.

use breccia_postgres_values::{Modifier, Type};
use breccia_schema::{Column, IdentityKind};

use crate::catalog::constraint::{Constraint, ConstraintKind};
use crate::catalog::procedure::Procedure;
use crate::catalog::role::OWNER;
use crate::catalog::rows::{Builder, count};
use crate::catalog::sequence::{identity_max, shown_default};
use crate::catalog::{Relation, Schema, Scope, definitions, oids, types};

/// The `character_octet_length` of a string type without a declared length.
const UNLIMITED_OCTETS: i32 = 1 << 30;

fn yes_or_no(truth: bool) -> &'static str {
    if truth { "YES" } else { "NO" }
}

fn start_row(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    rows.row().set("table_catalog", scope.session.database());
    rows.set("table_schema", &*relation.schema()).set("table_name", &*relation.name());
}

pub(super) fn table(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if !relation.is_table_or_view() || (rows.table.name == "views" && !relation.is_view()) {
        return;
    }
    start_row(scope, relation, rows);
    rows.set("table_type", if relation.is_view() { "VIEW" } else { "BASE TABLE" });
    rows.set("is_insertable_into", yes_or_no(!relation.is_view())).set("check_option", "NONE");
    rows.set_all(&["is_typed", "is_updatable", "is_trigger_updatable"], "NO");
    rows.set_all(&["is_trigger_deletable", "is_trigger_insertable_into"], "NO");
}

pub(super) fn columns(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for (number, column) in relation.attributes().filter(|_| relation.is_table_or_view()) {
        start_row(scope, relation, rows);
        rows.set("column_name", column.name.as_str()).set("ordinal_position", number);
        rows.set("is_nullable", yes_or_no(column.is_nullable));
        rows.set("dtd_identifier", number.to_string()).set("is_generated", "NEVER");
        rows.set_all(&["is_self_referencing", "is_identity", "identity_cycle"], "NO");
        rows.set("is_updatable", yes_or_no(!relation.is_view()));
        set_type(scope, column.ty.oid(), rows);
        set_precision(column.ty, column.modifier, rows);
        if relation.collation(column) == oids::C_COLLATION {
            set_collation(scope, "C", rows);
        }
        if let Some(column) = relation.typed_column(number) {
            rows.set("column_default", shown_default(scope.catalog, relation, column));
            set_identity(column, rows);
        }
    }
}

fn set_identity(column: &Column, rows: &mut Builder<'_>) {
    let Some(identity) = &column.identity else { return };
    let generation = match identity.kind {
        IdentityKind::Always => "ALWAYS",
        IdentityKind::ByDefault => "BY DEFAULT",
        IdentityKind::Serial => return,
    };
    rows.set("is_identity", "YES").set("identity_generation", generation);
    rows.set("identity_start", identity.start.to_string());
    rows.set("identity_maximum", identity_max(column.ty).to_string());
    rows.set_all(&["identity_increment", "identity_minimum"], "1");
}

/// The standard does not count the counter of an identity as a sequence.
pub(super) fn sequence(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if let Relation::Sequence(sequence) = relation
        && sequence.is_serial
    {
        rows.row().set("sequence_catalog", scope.session.database());
        rows.set("sequence_schema", &*relation.schema()).set("sequence_name", &*relation.name());
        set_type(scope, sequence.ty.oid(), rows);
        set_precision(sequence.ty, Modifier::NONE, rows);
        rows.set_all(&["start_value", "minimum_value", "increment"], "1");
        rows.set("maximum_value", identity_max(sequence.ty).to_string()).set("cycle_option", "NO");
    }
}

fn set_type(scope: &Scope<'_>, oid: u32, rows: &mut Builder<'_>) {
    rows.set("data_type", data_type(oid)).set("udt_name", types::with_oid(oid).map(|ty| ty.name));
    rows.set("udt_catalog", scope.session.database()).set("udt_schema", Schema::Catalog.name());
}

fn data_type(oid: u32) -> Option<String> {
    let is_vector = oid == Type::INT2_VECTOR.oid() || oid == Type::OID_VECTOR.oid();
    let name = types::format(oid, None)?;
    Some(if is_vector || name.ends_with("[]") { "ARRAY".to_owned() } else { name })
}

fn set_precision(ty: Type, modifier: Modifier, rows: &mut Builder<'_>) {
    match ty {
        Type::TEXT | Type::VARCHAR | Type::BPCHAR => {
            let octets =
                modifier.length().map_or(UNLIMITED_OCTETS, |length| length.saturating_mul(4));
            rows.set("character_maximum_length", modifier.length());
            rows.set("character_octet_length", octets);
        }
        Type::INT2 | Type::INT4 | Type::INT8 => {
            rows.set("numeric_precision", ty.length() * 8);
            rows.set("numeric_precision_radix", 2).set("numeric_scale", 0);
        }
        Type::FLOAT4 | Type::FLOAT8 => {
            let bits = if ty == Type::FLOAT4 { f32::MANTISSA_DIGITS } else { f64::MANTISSA_DIGITS };
            rows.set("numeric_precision", bits).set("numeric_precision_radix", 2);
        }
        Type::NUMERIC => {
            rows.set("numeric_precision", modifier.numeric_precision());
            rows.set("numeric_precision_radix", 10).set("numeric_scale", modifier.numeric_scale());
        }
        _ if ty.is_datetime() => {
            let digits = if ty == Type::DATE { 0 } else { modifier.time_precision().unwrap_or(6) };
            rows.set("datetime_precision", digits);
            if let Some(fields) = modifier.interval_fields() {
                let digits = modifier.time_precision().map(|digits| format!("({digits})"));
                rows.set("interval_type", fields.to_uppercase() + &digits.unwrap_or_default());
            }
        }
        _ => {}
    }
}

fn set_collation(scope: &Scope<'_>, name: &str, rows: &mut Builder<'_>) {
    rows.set("collation_catalog", scope.session.database());
    rows.set("collation_schema", Schema::Catalog.name()).set("collation_name", name);
}

pub(super) fn constraints(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for constraint in Constraint::all_of(relation, scope.catalog) {
        let columns = constraint.column_names();
        let clause = match constraint.kind {
            ConstraintKind::PrimaryKey { .. } | ConstraintKind::Unique { .. } => None,
            ConstraintKind::NotNull => Some(format!("{} IS NOT NULL", columns.concat())),
            ConstraintKind::Check(check) => Some(check.sql.clone()),
        };
        let is_key = clause.is_none();
        let row_count = match rows.table.name {
            "check_constraints" if is_key => 0,
            "key_column_usage" | "constraint_table_usage" if !is_key => 0,
            "key_column_usage" | "constraint_column_usage" => columns.len(),
            _ => 1,
        };
        for position in 0..row_count {
            start_row(scope, relation, rows);
            rows.set("constraint_catalog", scope.session.database());
            rows.set("constraint_schema", &*relation.schema());
            rows.set("constraint_name", constraint.name.as_str());
            if matches!(constraint.kind, ConstraintKind::Unique { .. }) {
                rows.set("constraint_type", "UNIQUE").set("nulls_distinct", "YES");
            } else {
                rows.set("constraint_type", if is_key { "PRIMARY KEY" } else { "CHECK" });
            }
            rows.set_all(&["is_deferrable", "initially_deferred"], "NO").set("enforced", "YES");
            rows.set("column_name", columns.get(position).copied());
            rows.set("ordinal_position", count(position + 1))
                .set("check_clause", clause.as_deref());
        }
    }
}

pub(super) fn table_privilege(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if relation.is_table_or_view() {
        start_row(scope, relation, rows);
        rows.set("grantor", OWNER.name).set("grantee", scope.session.user());
        rows.set("privilege_type", "SELECT").set("is_grantable", "NO").set("with_hierarchy", "YES");
    }
}

pub(super) fn column_privileges(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    for (_, column) in relation.attributes().filter(|_| relation.is_table_or_view()) {
        table_privilege(scope, relation, rows);
        rows.set("column_name", column.name.as_str());
    }
}

fn start_routine_row(scope: &Scope<'_>, procedure: &Procedure, rows: &mut Builder<'_>) {
    rows.row().set("specific_name", format!("{}_{}", procedure.name, procedure.oid));
    rows.set("specific_catalog", scope.session.database());
    rows.set("specific_schema", Schema::Catalog.name()).set("as_locator", "NO");
}

pub(super) fn routines(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for procedure in Procedure::all() {
        start_routine_row(scope, procedure, rows);
        rows.set_all(&["routine_catalog", "type_udt_catalog"], scope.session.database());
        rows.set_all(&["routine_schema", "type_udt_schema"], Schema::Catalog.name());
        rows.set("routine_name", procedure.name).set("data_type", data_type(procedure.result));
        rows.set("routine_type", (procedure.kind() == "f").then_some("FUNCTION"));
        rows.set("type_udt_name", types::with_oid(procedure.result).map(|ty| ty.name));
        rows.set("routine_body", "EXTERNAL").set("external_language", "INTERNAL");
        rows.set("dtd_identifier", "0").set("security_type", "INVOKER");
    }
}

pub(super) fn parameters(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for procedure in Procedure::all() {
        for (number, &oid) in (1_i32..).zip(&procedure.arguments) {
            start_routine_row(scope, procedure, rows);
            rows.set("ordinal_position", number).set("dtd_identifier", number.to_string());
            rows.set("parameter_mode", "IN").set("is_result", "NO");
            set_type(scope, oid, rows);
        }
    }
}

pub(super) fn character_set(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    rows.row().set_all(&["character_set_name", "form_of_use"], "UTF8");
    rows.set("character_repertoire", "UCS")
        .set("default_collate_catalog", scope.session.database());
}

pub(super) fn collations(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for collation in definitions::rows("pg_collation") {
        rows.row().set("pad_attribute", "NO PAD");
        set_collation(scope, collation.text("collname").unwrap_or_default(), rows);
    }
}
