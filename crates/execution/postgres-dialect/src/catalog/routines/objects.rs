//! The functions that find an object or print its definition. An unknown OID gives null.

use breccia_postgres_values::{Call, Pattern as P, Result, SqlState, Value, quote_identifier};

use super::{A_TEXT, AN_OID, AN_OID_AND_FLAG, Function, Overloads, first_oid, flag, function};
use crate::catalog::constraint::Constraint;
use crate::catalog::procedure::Procedure;
use crate::catalog::role::Role;
use crate::catalog::{Relation, Schema, Scope, Sequence, SystemTable, names, oids};
use crate::ddl;

const AN_EXPRESSION: Overloads = &[&[P::NODE_TREE, P::OID], &[P::NODE_TREE, P::OID, P::BOOL]];

pub(super) const FUNCTIONS: &[Function] = &[
    function("to_regclass", A_TEXT, P::REGCLASS, find),
    function("to_regtype", A_TEXT, P::REGTYPE, find),
    function("to_regproc", A_TEXT, P::REGPROC, find),
    function("to_regnamespace", A_TEXT, P::REGNAMESPACE, find),
    function("to_regrole", A_TEXT, P::REGROLE, find),
    function("pg_table_is_visible", AN_OID, P::BOOL, |scope, call| {
        Ok(relation(scope, call)?.map(|relation| scope.is_visible(relation)).into())
    }),
    function("pg_type_is_visible", AN_OID, P::BOOL, |scope, call| {
        is_listed(scope, call, "pg_type")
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
        Ok(relation(scope, call)?.map(|relation| matches!(relation, Relation::Table(_))).into())
    }),
    function("pg_get_userbyid", AN_OID, P::NAME, user_name),
    function("pg_get_indexdef", &[&[P::OID], &[P::OID, P::INT4, P::BOOL]], P::TEXT, index),
    function("pg_get_constraintdef", AN_OID_AND_FLAG, P::TEXT, constraint),
    function("pg_get_serial_sequence", &[&[P::TEXT, P::TEXT]], P::TEXT, |scope, call| {
        let table = names::relation(scope, call.text(0)?)?;
        table.require_column(call.text(1)?)?;
        let sequence = Sequence::of(scope.catalog, table, call.text(1)?);
        Ok(sequence.map(|sequence| Relation::Sequence(sequence).qualified_name()).into())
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
    let Some(table) = SystemTable::named(Schema::Catalog, table) else { return Ok(Value::Null) };
    Ok(scope.rows_where(table, 0, call.value(0)?)?.first().map(|_| true).into())
}

fn user_name(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let oid = first_oid(call)?;
    Ok(match Role::with_oid(scope.session, oid) {
        Some(role) => role.name.into(),
        None => format!("unknown (OID={oid})").into(),
    })
}

fn index(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let Some(Relation::Index(index)) = relation(scope, call)? else { return Ok(Value::Null) };
    let number = call.values.get(1).map_or(Ok(0), Value::int)?;
    if number != 0 {
        let column =
            usize::try_from(number - 1).ok().and_then(|position| index.columns.get(position));
        return Ok(column
            .map(|column| quote_identifier(&column.name).to_string())
            .unwrap_or_default()
            .into());
    }
    let table = Relation::Table(&index.table);
    let is_pretty = flag(call, 2);
    let name = if is_pretty { names::relation_name(scope, table) } else { table.qualified_name() };
    Ok(index.definition(&name).into())
}

fn constraint(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let oid = first_oid(call)?;
    let table = match oids::table_of_part(oid) {
        Some(table) => scope.relation_with_oid(table),
        None => scope.objects().find(|it| oids::is_in_long_block(oid, it.id)).map(Relation::Table),
    };
    let all = table.map(|table| Constraint::all_of(table, scope.catalog)).unwrap_or_default();
    let Some(found) = all.iter().find(|it| it.oid == oid) else { return Ok(Value::Null) };
    Ok(found.definition(scope, flag(call, 1))?.into())
}

/// A `pg_node_tree` holds the text of its expression.
fn expression(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let sql = call.text(0)?;
    match scope.relation_with_oid(names::oid_of(call.value(1)?)?) {
        Some(Relation::Table(table)) if flag(call, 2) && !sql.starts_with("nextval(") => {
            Ok(ddl::prettify(sql, table, scope)?.into())
        }
        _ => Ok(sql.into()),
    }
}

fn arguments(_: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    Ok(Procedure::with_oid(first_oid(call)?).map(Procedure::format_arguments).into())
}
