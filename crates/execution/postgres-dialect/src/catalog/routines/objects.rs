//! The functions that find an object or print its definition. An unknown OID gives null.

use std::sync::Arc;

use breccia_postgres_values::{Call, Modifier, Pattern as P, Result, SqlState, Type, Value};
use breccia_schema::Object;
use breccia_types::sql_name::TEMPORARY_PREFIX;

use super::{
    A_TEXT, AN_OID, AN_OID_AND_FLAG, Function, NO_ARGUMENTS, Overloads, first_oid, flag, function,
    pure,
};
use crate::catalog::constraint::Constraint;
use crate::catalog::procedure::Procedure;
use crate::catalog::role::Role;
use crate::catalog::{
    Relation, Schema, Scope, Sequence, SystemRow, SystemTable, acl, contents, names, oids, shown,
    types,
};

const A_VIEW: Overloads =
    &[&[P::OID], &[P::OID, P::BOOL], &[P::OID, P::INT4], &[P::TEXT], &[P::TEXT, P::BOOL]];
const AN_EXPRESSION: Overloads = &[&[P::NODE_TREE, P::OID], &[P::NODE_TREE, P::OID, P::BOOL]];

pub(super) const FUNCTIONS: &[Function] = &[
    function("to_regclass", A_TEXT, P::REGCLASS, find),
    function("to_regtype", A_TEXT, P::REGTYPE, find),
    function("to_regproc", A_TEXT, P::REGPROC, find),
    function("to_regprocedure", A_TEXT, P::Exact(Type::REGPROCEDURE), find),
    function("to_regnamespace", A_TEXT, P::REGNAMESPACE, find),
    function("to_regrole", A_TEXT, P::REGROLE, find),
    function("pg_table_is_visible", AN_OID, P::BOOL, |scope, call| {
        Ok(relation(scope, call)?.map(|relation| scope.is_visible(relation)).into())
    }),
    function("pg_type_is_visible", AN_OID, P::BOOL, |scope, call| {
        match scope.type_with_oid(first_oid(call)?) {
            Some(own) => Ok(scope.is_type_visible(own).into()),
            None => is_listed(scope, call, "pg_type"),
        }
    }),
    function("pg_function_is_visible", AN_OID, P::BOOL, |_, call| {
        Ok(Procedure::with_oid(first_oid(call)?).map(|_| true).into())
    }),
    function("pg_collation_is_visible", AN_OID, P::BOOL, |scope, call| {
        is_listed(scope, call, "pg_collation")
    }),
    function("pg_opclass_is_visible", AN_OID, P::BOOL, |scope, call| {
        is_listed(scope, call, "pg_opclass")
    }),
    function("pg_relation_is_publishable", &[&[P::REGCLASS]], P::BOOL, |scope, call| {
        Ok(relation(scope, call)?
            .map(|relation| matches!(relation, Relation::Table(it) if it.object().is_none()))
            .into())
    }),
    function("pg_get_userbyid", AN_OID, P::NAME, user_name),
    function("pg_get_indexdef", &[&[P::OID], &[P::OID, P::INT4, P::BOOL]], P::TEXT, index),
    function("pg_get_constraintdef", AN_OID_AND_FLAG, P::TEXT, constraint),
    function("pg_get_serial_sequence", &[&[P::TEXT, P::TEXT]], P::TEXT, serial_sequence),
    function("pg_get_viewdef", A_VIEW, P::TEXT, |scope, call| {
        let view = match call.value(0)? {
            Value::Text(name) => Some(names::relation(scope, name)?),
            _ => relation(scope, call)?,
        };
        Ok(view.and_then(|view| contents::view_text(scope, view)).into())
    }),
    function("format_type", &[&[P::OID, P::INT4]], P::TEXT, format_type).accepting_nulls(),
    function("obj_description", &[&[P::OID], &[P::OID, P::NAME]], P::TEXT, |scope, call| {
        comment(scope, call, call.text(1).ok(), 0)
    }),
    function("col_description", &[&[P::OID, P::INT4]], P::TEXT, |scope, call| {
        comment(scope, call, Some("pg_class"), call.int(1)?)
    }),
    function("shobj_description", &[&[P::OID, P::NAME]], P::TEXT, |scope, call| {
        let rows = lookup(scope, call, "pg_shdescription")?;
        let row = rows.first().filter(|_| call.text(1).is_ok_and(|it| it == "pg_database"));
        Ok(row.and_then(|row| row.get(2)).cloned().into())
    }),
    function(
        "acldefault",
        &[&[P::CHAR, P::OID]],
        P::Exact(Type::ACL_ITEM.array()),
        |scope, call| {
            let oid = names::oid_of(call.value(1)?)?;
            let owner =
                Role::with_oid(scope, oid).map_or_else(|| oid.to_string(), |role| role.name);
            acl::default(call.text(0)?, &owner)
        },
    ),
    function("pg_my_temp_schema", NO_ARGUMENTS, P::OID, |scope, _| {
        Ok(scope.schema_oid("pg_temp").unwrap_or(oids::INVALID).into())
    }),
    function("pg_is_other_temp_schema", AN_OID, P::BOOL, |scope, call| {
        let wanted = first_oid(call)?;
        let is_other = |name: &str| {
            name.starts_with(TEMPORARY_PREFIX) && Some(name) != scope.session.temporary_schema()
        };
        Ok(scope.schemas().any(|(name, oid)| oid == wanted && is_other(name)).into())
    }),
    function("pg_get_expr", AN_EXPRESSION, P::TEXT, expression),
    function("pg_get_function_arguments", AN_OID, P::TEXT, arguments),
    function("pg_get_function_identity_arguments", AN_OID, P::TEXT, arguments),
    function("pg_get_function_result", AN_OID, P::TEXT, |_, call| {
        Ok(Procedure::with_oid(first_oid(call)?).map(Procedure::format_result).into())
    }),
];

fn find(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let is_raised =
        |state| matches!(state, SqlState::SYNTAX_ERROR | SqlState::FEATURE_NOT_SUPPORTED);
    match names::resolve(scope, call.text(0)?, call.result) {
        Ok(oid) => Ok(names::reference(scope, oid, call.result)),
        Err(error) if is_raised(error.state()) => Err(error),
        Err(_) => Ok(Value::Null),
    }
}

fn relation<'a>(scope: &Scope<'a>, call: &Call<'_>) -> Result<Option<Relation<'a>>> {
    Ok(scope.relation_with_oid(first_oid(call)?))
}

/// A built-in object is visible if it exists, because users cannot create one that hides it.
fn is_listed(scope: &Scope<'_>, call: &Call<'_>, table: &str) -> Result<Value> {
    Ok(lookup(scope, call, table)?.first().map(|_| true).into())
}

/// Returns the rows of a system table whose first column equals the first argument.
fn lookup(scope: &Scope<'_>, call: &Call<'_>, table: &str) -> Result<Arc<[SystemRow]>> {
    let Some(table) = SystemTable::named(Schema::Catalog, table) else { return Ok(Arc::default()) };
    scope.rows_where(table, 0, call.value(0)?)
}

fn comment(scope: &Scope<'_>, call: &Call<'_>, class: Option<&str>, column: i64) -> Result<Value> {
    let class = class.map(|name| SystemTable::named(Schema::Catalog, name).map(|it| it.oid).into());
    let rows = lookup(scope, call, "pg_description")?;
    let texts = rows.iter().filter_map(|row| match &**row {
        [_, own, number, text, ..] if *number == Value::Int(column) => Some((own, text)),
        _ => None,
    });
    let mut texts = texts.filter(|(own, _)| class.as_ref().is_none_or(|it: &Value| it == *own));
    Ok(texts.next().map(|(_, text)| text.clone()).into())
}

fn format_type(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    if call.value(0)?.is_null() {
        return Ok(Value::Null);
    }
    let oid = first_oid(call)?;
    let modifier = call.int(1).ok().and_then(|bits| i32::try_from(bits).ok()).map(Modifier);
    Ok(types::format_in(scope, oid, modifier).unwrap_or_else(|| pure::missing_type(oid)).into())
}

fn user_name(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let oid = first_oid(call)?;
    Ok(Role::with_oid(scope, oid)
        .map_or_else(|| format!("unknown (OID={oid})"), |it| it.name)
        .into())
}

fn serial_sequence(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let (relation, name) = (names::relation(scope, call.text(0)?)?, call.text(1)?);
    relation.require_column(name)?;
    let owned = || {
        let table = relation.stored_table()?;
        let column = table.typed_columns().get(table.position(name)?)?.id;
        let sequence = scope.objects().find(|it| {
            matches!(it.object(), Some(Object::Sequence(Some(owner)))
                if owner.table == table.name && owner.column == column)
        });
        scope.catalog.stored_relation(&sequence?.name)
    };
    let sequence =
        Sequence::of(scope.catalog, relation, name).map(Relation::Sequence).or_else(owned);
    Ok(sequence.map(Relation::qualified_name).into())
}

fn index(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let Some(Relation::Index(index)) = relation(scope, call)? else { return Ok(Value::Null) };
    let is_pretty = flag(call, 2);
    Ok(match call.values.get(1).map_or(Ok(0), Value::int)? {
        0 => index.definition(scope, is_pretty),
        number => {
            index.column_text(scope, usize::try_from(number - 1).unwrap_or(usize::MAX), is_pretty)
        }
    }
    .into())
}

fn constraint(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let found = Constraint::with_oid(scope, first_oid(call)?);
    Ok(found.map(|found| found.definition(scope, flag(call, 1))).into())
}

/// A `pg_node_tree` holds the stored text of its expression.
fn expression(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let sql = call.text(0)?;
    Ok(match scope.relation_with_oid(names::oid_of(call.value(1)?)?) {
        Some(Relation::Table(table)) => shown::over(scope, table, sql, flag(call, 2)),
        _ => shown::expression(scope, sql),
    }
    .into())
}

fn arguments(_: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    Ok(Procedure::with_oid(first_oid(call)?).map(Procedure::format_arguments).into())
}
