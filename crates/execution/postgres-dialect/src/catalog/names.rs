//! Converts between the names and the OIDs of objects, for `regclass` and similar types.

use breccia_postgres_values::{Error, Result, SqlState, Type, Value, quote_identifier, text};

use super::procedure::Procedure;
use super::role::Role;
use super::{Relation, Schema, Scope, oids, types};

/// The identifiers in a qualified name or a search path.
const IDENTIFIERS_MAX: usize = 1_000;

/// Casts a string, an integer or a reference to the `reg` type `to`.
pub(super) fn cast(scope: &Scope<'_>, value: &Value, from: Type, to: Type) -> Result<Value> {
    let oid = match value {
        Value::Text(name) => resolve(scope, name, to)?,
        // As in a cast to `oid`, a negative `integer` keeps its bits.
        Value::Int(number @ ..0) if from != Type::INT8 => oid_of(&Value::Int(number + (1 << 32)))?,
        _ => oid_of(value)?,
    };
    Ok(reference(scope, oid, to))
}

pub(super) fn oid_of(value: &Value) -> Result<u32> {
    u32::try_from(value.int()?).map_err(|_| Error::out_of_range(Type::OID))
}

/// Returns a value of the `reg` type `ty`. An OID without an object is displayed as a number.
pub(super) fn reference(scope: &Scope<'_>, oid: u32, ty: Type) -> Value {
    if oid == oids::INVALID {
        return Value::object(oid, "-");
    }
    Value::object(oid, name_of(scope, oid, ty).unwrap_or_else(|| oid.to_string()))
}

/// Returns the shortest name that identifies an object, or `None` if the object does not exist.
pub(super) fn name_of(scope: &Scope<'_>, oid: u32, ty: Type) -> Option<String> {
    Some(match ty {
        Type::REGCLASS => relation_name(scope, scope.relation_with_oid(oid)?),
        Type::REGTYPE => types::format_in(scope, oid, None)?,
        Type::REGNAMESPACE => {
            quote_identifier(scope.schemas().find(|it| it.1 == oid)?.0).to_string()
        }
        Type::REGROLE => quote_identifier(&Role::with_oid(scope, oid)?.name).to_string(),
        Type::REGPROCEDURE => {
            let procedure = Procedure::with_oid(oid)?;
            let types = procedure.arguments.iter().filter_map(|oid| types::format(*oid, None));
            format!("{}({})", quote_identifier(procedure.name), Vec::from_iter(types).join(","))
        }
        _ => {
            let Procedure { name, routine, .. } = Procedure::with_oid(oid)?;
            let is_overloaded = routine.is_some() && Procedure::named(name).len() > 1;
            let schema = if is_overloaded { "pg_catalog." } else { "" };
            format!("{schema}{}", quote_identifier(name))
        }
    })
}

pub(super) fn relation_name(scope: &Scope<'_>, relation: Relation<'_>) -> String {
    if scope.is_visible(relation) {
        quote_identifier(&relation.name()).to_string()
    } else {
        relation.qualified_name()
    }
}

/// Returns the OID that `name` denotes as a literal of the `reg` type `ty`.
pub(super) fn resolve(scope: &Scope<'_>, name: &str, ty: Type) -> Result<u32> {
    if name == "-" {
        return Ok(oids::INVALID);
    }
    if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit()) {
        return oid_of(&text::parse(name, Type::OID, scope.context)?);
    }
    let oid = match ty {
        Type::REGCLASS => Some(relation(scope, name)?.oid()),
        Type::REGTYPE => types::parse_in(scope, name),
        Type::REGNAMESPACE => scope.schema_oid(&unqualified(name)?),
        Type::REGROLE => Role::named(scope, &unqualified(name)?).map(|role| role.oid),
        Type::REGPROCEDURE => procedure(scope, name)?,
        _ => {
            let overloads = Procedure::named(&built_in(name).unwrap_or_default());
            if overloads.len() > 1 {
                let message = format!("more than one function is named \"{name:.200}\"");
                return Err(Error::new(SqlState::AMBIGUOUS_FUNCTION, message));
            }
            overloads.first().map(|procedure| procedure.oid)
        }
    };
    oid.ok_or_else(|| undefined(ty, name))
}

/// Finds a function by its name and the types of its arguments, such as `lower(text)`.
fn procedure(scope: &Scope<'_>, text: &str) -> Result<Option<u32>> {
    let parts = text.trim_end().strip_suffix(')').and_then(|text| text.split_once('('));
    let (name, list) = parts.ok_or_else(|| Error::invalid_text(Type::REGPROCEDURE, text))?;
    let ty = |name| types::parse_in(scope, name).ok_or_else(|| undefined(Type::REGTYPE, name));
    let arguments: Vec<_> = list.trim().split_terminator(',').map(ty).collect::<Result<_>>()?;
    let overloads = Procedure::named(&built_in(name).unwrap_or_default());
    Ok(overloads.iter().find(|it| it.arguments == arguments).map(|it| it.oid))
}

/// Finds a relation by a name that may be quoted or qualified.
pub(crate) fn relation<'a>(scope: &Scope<'a>, text: &str) -> Result<Relation<'a>> {
    let parts = split(text, '.').ok_or_else(invalid_name)?;
    let relation = match parts.as_slice() {
        [name] => scope.find_relation(None, name),
        [database, _, _] if database != scope.session.database() => {
            return Err(Error::unsupported("a reference to another database"));
        }
        [schema, name] | [_, schema, name] => scope.find_relation(Some(schema), name),
        _ => return Err(Error::new(SqlState::SYNTAX_ERROR, "a name has more than three parts")),
    };
    relation.ok_or_else(|| undefined(Type::REGCLASS, &parts.join(".")))
}

/// Returns the name of an object in `pg_catalog`, without its schema or quotes.
pub(super) fn built_in(text: &str) -> Option<String> {
    let mut parts = split(text, '.')?;
    parts.pop().filter(|_| parts.is_empty() || parts == [Schema::Catalog.name()])
}

/// Returns quoted names with commas between them.
pub(super) fn list(names: &[&str]) -> String {
    Vec::from_iter(names.iter().map(|name| quote_identifier(name))).join(", ")
}

fn unqualified(text: &str) -> Result<String> {
    let mut parts = split(text, '.').unwrap_or_default();
    parts.pop().filter(|_| parts.is_empty()).ok_or_else(invalid_name)
}

/// Splits a list of identifiers, and folds those without quotes to lower case. Returns `None` if
/// the list is empty, malformed or too long.
pub(super) fn split(text: &str, separator: char) -> Option<Vec<String>> {
    split_checking(text, separator, |_| true)
}

/// Splits a list like [`split`], and also rejects unquoted identifiers that fail `is_valid`.
pub(super) fn split_checking(
    text: &str,
    separator: char,
    is_valid: fn(&str) -> bool,
) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let mut rest = text.trim_ascii();
    while parts.len() < IDENTIFIERS_MAX {
        let mut part = String::new();
        if rest.starts_with('"') {
            while let Some(quoted) = rest.strip_prefix('"') {
                let (piece, after) = quoted.split_once('"')?;
                part.push_str(piece);
                part.extend(after.starts_with('"').then_some('"'));
                rest = after;
            }
        } else {
            let word =
                rest.split(|next: char| next == separator || next.is_ascii_whitespace()).next();
            let word = word.filter(|word| !word.is_empty() && is_valid(word))?;
            part = word.to_ascii_lowercase();
            rest = rest.strip_prefix(word)?;
        }
        parts.push(part);
        if rest.is_empty() {
            return Some(parts);
        }
        rest = rest.trim_ascii_start().strip_prefix(separator)?.trim_ascii_start();
    }
    None
}

fn invalid_name() -> Error {
    Error::new(SqlState::INVALID_NAME, "invalid name syntax")
}

/// Returns the error for a missing object of the kind to which the `reg` type `ty` refers.
pub(super) fn undefined(ty: Type, name: &str) -> Error {
    match ty {
        Type::REGCLASS => missing(SqlState::UNDEFINED_TABLE, "relation", name),
        Type::REGTYPE => missing(SqlState::UNDEFINED_OBJECT, "type", name),
        Type::REGNAMESPACE => missing(SqlState::INVALID_SCHEMA_NAME, "schema", name),
        Type::REGROLE => missing(SqlState::UNDEFINED_OBJECT, "role", name),
        _ => missing(SqlState::UNDEFINED_FUNCTION, "function", name),
    }
}

pub(super) fn missing(state: SqlState, kind: &str, name: &str) -> Error {
    Error::new(state, format!("{kind} \"{name:.200}\" does not exist"))
}
