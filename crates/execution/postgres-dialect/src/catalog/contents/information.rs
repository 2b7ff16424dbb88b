//! The rows of `information_schema`.

use std::collections::BTreeSet;

use breccia_postgres_values::{Modifier, Type};
use breccia_schema::{Column, IdentityKind, Object, Timing};

use super::view_text;
use crate::catalog::constraint::{Constraint, ConstraintKind, reaction};
use crate::catalog::procedure::Procedure;
use crate::catalog::rows::{Builder, count};
use crate::catalog::sequence::stored_default;
use crate::catalog::{Relation, Schema, Scope, UserTable, acl, definitions, oids, shown, types};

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
    let kind = if relation.is_temporary() { "LOCAL TEMPORARY" } else { "BASE TABLE" };
    rows.set("table_type", if relation.is_view() { "VIEW" } else { kind });
    if rows.table.name == "views" {
        rows.set("view_definition", view_text(scope, relation));
    }
    rows.set("is_insertable_into", yes_or_no(!relation.is_view())).set("check_option", "NONE");
    rows.set_all(&["is_typed", "is_updatable", "is_trigger_updatable"], "NO");
    rows.set_all(&["is_trigger_deletable", "is_trigger_insertable_into"], "NO");
}

pub(super) fn view_tables(scope: &Scope<'_>, view: Relation<'_>, rows: &mut Builder<'_>) {
    let Some(Object::View(query)) = view.stored_table().and_then(|it| it.object()) else { return };
    let targets = BTreeSet::from_iter(query.references.iter().map(|it| &it.target));
    let targets = targets.into_iter().filter_map(|name| scope.catalog.stored_relation(name));
    for target in targets.filter(|target| target.is_table_or_view()) {
        start_row(scope, target, rows);
        rows.set("view_catalog", scope.session.database());
        rows.set("view_schema", &*view.schema()).set("view_name", &*view.name());
    }
}

pub(super) fn domains(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for domain in scope.objects().filter(|it| it.object() == Some(&Object::Domain)) {
        let [column] = domain.typed_columns() else { continue };
        let default = column.effective_default().map(|it| shown::expression(scope, &it.sql));
        rows.row().set("domain_default", default).set("dtd_identifier", "1");
        set_domain(scope, domain, rows);
        set_type(scope, column.ty.oid(), rows);
        set_precision(column.ty, column.modifier, rows);
    }
}

fn set_domain(scope: &Scope<'_>, domain: &UserTable, rows: &mut Builder<'_>) {
    rows.set("domain_catalog", scope.session.database());
    rows.set("domain_schema", &*domain.shown_schema()).set("domain_name", &*domain.bare_name());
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
            let sql = stored_default(scope.catalog, relation, column);
            let sql = sql.map(|sql| shown::expression(scope, &sql));
            if column.generation.is_some() {
                rows.set("is_generated", "ALWAYS").set("generation_expression", sql);
            } else {
                rows.set("column_default", sql);
            }
            if let Some(domain) = &column.domain {
                rows.set("is_nullable", yes_or_no(!column.is_not_null && !domain.is_not_null));
                scope
                    .catalog
                    .table(&domain.name)
                    .into_iter()
                    .for_each(|it| set_domain(scope, it, rows));
            }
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
    rows.set("identity_minimum", identity.steps.min(column.ty).to_string());
    rows.set("identity_maximum", identity.steps.max(column.ty).to_string());
    rows.set("identity_increment", identity.steps.increment.to_string());
    rows.set("identity_cycle", yes_or_no(identity.steps.cycles));
}

/// The standard does not count the counter of an identity as a sequence.
pub(super) fn sequence(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    if let Relation::Sequence(sequence) = relation
        && (sequence.is_serial || sequence.is_standalone())
    {
        rows.row().set("sequence_catalog", scope.session.database());
        rows.set("sequence_schema", &*relation.schema()).set("sequence_name", &*relation.name());
        set_type(scope, sequence.ty.oid(), rows);
        set_precision(sequence.ty, Modifier::NONE, rows);
        let steps = sequence.identity.steps;
        rows.set("start_value", sequence.identity.start.to_string());
        rows.set("minimum_value", steps.min(sequence.ty).to_string());
        rows.set("maximum_value", steps.max(sequence.ty).to_string());
        rows.set("increment", steps.increment.to_string());
        rows.set("cycle_option", yes_or_no(steps.cycles));
    }
}

fn set_type(scope: &Scope<'_>, oid: u32, rows: &mut Builder<'_>) {
    rows.set("data_type", data_type(oid)).set("udt_name", types::with_oid(oid).map(|ty| ty.name));
    rows.set("udt_catalog", scope.session.database()).set("udt_schema", Schema::Catalog.name());
    if let Some(own) = scope.type_with_oid(oid) {
        let (prefix, kind) =
            if own.type_oid() == Some(oid) { ("", "USER-DEFINED") } else { ("_", "ARRAY") };
        rows.set("data_type", kind).set("udt_schema", &*own.shown_schema());
        rows.set("udt_name", format!("{prefix}{}", own.bare_name()));
    }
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
    for constraint in relation.constraints(scope.catalog) {
        let link = match constraint.kind {
            ConstraintKind::ForeignKey(link) => Some(link),
            _ => None,
        };
        let (table, columns) = match link.filter(|_| rows.table.name.starts_with("constraint_")) {
            Some(link) => (Relation::Table(link.parent), link.parent.names_at(&link.positions())),
            None => (relation, constraint.column_names()),
        };
        let is_key = !matches!(constraint.kind, ConstraintKind::NotNull | ConstraintKind::Check(_));
        let row_count = match rows.table.name {
            "check_constraints" if is_key => 0,
            "referential_constraints" => link.is_some().into(),
            "key_column_usage" | "constraint_table_usage" if !is_key => 0,
            "key_column_usage" | "constraint_column_usage" => columns.len(),
            _ => 1,
        };
        for position in 0..row_count {
            start_row(scope, table, rows);
            rows.set("constraint_catalog", scope.session.database());
            rows.set("constraint_schema", &*relation.schema());
            rows.set("constraint_name", constraint.name.as_str());
            rows.set_all(&["is_deferrable", "initially_deferred"], "NO").set("enforced", "YES");
            rows.set("column_name", columns.get(position).copied());
            rows.set("ordinal_position", count(position + 1));
            set_kind(scope, &constraint, position, rows);
        }
    }
}

fn set_kind(
    scope: &Scope<'_>,
    constraint: &Constraint<'_>,
    position: usize,
    rows: &mut Builder<'_>,
) {
    let kind = match constraint.kind {
        ConstraintKind::PrimaryKey { .. } => "PRIMARY KEY",
        ConstraintKind::Unique { unique, .. } => {
            rows.set("nulls_distinct", yes_or_no(!unique.to_form().nulls_not_distinct));
            "UNIQUE"
        }
        ConstraintKind::NotNull => {
            rows.set("check_clause", format!("{} IS NOT NULL", constraint.column_names().concat()));
            "CHECK"
        }
        ConstraintKind::Check(check) => {
            rows.set("check_clause", shown::expression(scope, &check.sql));
            "CHECK"
        }
        ConstraintKind::ForeignKey(link) => {
            rows.set("is_deferrable", yes_or_no(link.key.timing != Timing::NotDeferrable));
            rows.set("initially_deferred", yes_or_no(link.key.timing == Timing::Deferred));
            rows.set("match_option", if link.key.matches_fully { "FULL" } else { "NONE" });
            rows.set("update_rule", reaction(link.key.on_update).1);
            rows.set("delete_rule", reaction(link.key.on_delete).1);
            if let Some((_, name, key)) = link.index() {
                let referenced = link.positions().get(position).copied();
                let place = key.iter().position(|own| Some(*own) == referenced);
                rows.set("position_in_unique_constraint", place.map(|at| count(at + 1)));
                rows.set("unique_constraint_catalog", scope.session.database());
                rows.set("unique_constraint_schema", &*link.parent.shown_schema());
                rows.set("unique_constraint_name", name);
            }
            "FOREIGN KEY"
        }
    };
    rows.set("constraint_type", kind);
}

/// Returns the users and the privileges on a relation. The connection's user can read it.
fn privileges(scope: &Scope<'_>, relation: Relation<'_>) -> BTreeSet<(String, &'static str)> {
    const NAMES: [(char, &str); 5] =
        [('r', "SELECT"), ('a', "INSERT"), ('w', "UPDATE"), ('d', "DELETE"), ('D', "TRUNCATE")];
    if !relation.is_table_or_view() {
        return BTreeSet::new();
    }
    let mut all = BTreeSet::from([(scope.session.user().to_owned(), "SELECT")]);
    for (user, letters) in acl::grants(&scope.session.users(), relation) {
        let own = NAMES.iter().filter(|(letter, _)| letters.contains(*letter));
        all.extend(own.map(|(_, name)| (user.to_owned(), *name)));
    }
    all
}

fn start_privilege(
    scope: &Scope<'_>,
    relation: Relation<'_>,
    (user, name): &(String, &str),
    rows: &mut Builder<'_>,
) {
    start_row(scope, relation, rows);
    rows.set("grantor", relation.owner()).set("grantee", user.as_str()).set("is_grantable", "NO");
    rows.set("privilege_type", *name).set("with_hierarchy", yes_or_no(*name == "SELECT"));
}

pub(super) fn table_privilege(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    privileges(scope, relation).iter().for_each(|it| start_privilege(scope, relation, it, rows));
}

pub(super) fn column_privileges(scope: &Scope<'_>, relation: Relation<'_>, rows: &mut Builder<'_>) {
    let mut privileges = privileges(scope, relation);
    privileges.retain(|(_, name)| !matches!(*name, "DELETE" | "TRUNCATE"));
    for (_, column) in relation.attributes() {
        for privilege in &privileges {
            start_privilege(scope, relation, privilege, rows);
            rows.set("column_name", column.name.as_str());
        }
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
