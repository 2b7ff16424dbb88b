//! Converts the parameters of a Bind message, and the arguments of `execute`.

use breccia_postgres_dialect::{Catalog, Environment, Scope};
use breccia_postgres_values::{
    Coercion, Context, Error, Result, SqlState, Type, Value, binary, cast, text,
};

use crate::request::violation;

/// Returns the type that a Parse message declares, or `None` if it must be inferred.
pub(crate) fn declared_type(oid: u32, catalog: Option<&Catalog>) -> Result<Option<Type>> {
    if oid == 0 || oid == Type::UNKNOWN.oid() {
        return Ok(None);
    }
    Type::from_oid(oid)
        .or_else(|| catalog?.enumeration(oid))
        .map(Some)
        .ok_or_else(|| Error::unsupported(format_args!("the type with OID {oid}")))
}

pub(crate) fn decode(bytes: &[u8], ty: Type, is_binary: bool, scope: &Scope<'_>) -> Result<Value> {
    // Only the catalog can resolve a type such as `regclass`.
    let carrier = if is_binary { Type::OID } else { Type::TEXT };
    let sent =
        if Type::of(ty.scalar).is_object() { Type { scalar: carrier.scalar, ..ty } } else { ty };
    let value = parse(bytes, sent, is_binary, scope.context)?;
    if sent == ty { Ok(value) } else { resolve(value, carrier, Type::of(ty.scalar), scope) }
}

/// Like [`decode`], for a type that needs no catalog.
pub(crate) fn parse(bytes: &[u8], ty: Type, is_binary: bool, context: &Context) -> Result<Value> {
    if !is_binary {
        return text::parse(text::utf8(bytes)?, ty, context);
    }
    // PostgreSQL reports too few bytes as a fault of the message, and too many as a bad value.
    if !matches!(ty.category(), 'S' | 'P')
        && usize::try_from(ty.length()).is_ok_and(|length| bytes.len() < length)
    {
        return Err(violation(format!("a binary parameter of type {ty} is too short")));
    }
    binary::parse(bytes, ty, context)
}

/// Converts an argument of `execute`. Without a type, it is read as a literal of the parameter's type.
pub(crate) fn assign(value: Value, from: Type, to: Type, scope: &Scope<'_>) -> Result<Value> {
    if value.is_null() || from == to {
        Ok(value)
    } else if let (Type::UNKNOWN, Value::Text(text)) = (from, &value) {
        decode(text.as_bytes(), to, false, scope)
    } else if cast::coercion(from, to).is_none_or(|coercion| coercion == Coercion::Explicit) {
        Err(Error::new(
            SqlState::DATATYPE_MISMATCH,
            format!("a parameter of type {to} cannot take a value of type {from}"),
        ))
    } else if Type::of(to.scalar).is_object() {
        resolve(value, Type::of(from.scalar), Type::of(to.scalar), scope)
    } else {
        cast::cast(value, from, to, scope.context)
    }
}

fn resolve(value: Value, from: Type, to: Type, scope: &Scope<'_>) -> Result<Value> {
    match value {
        Value::Null => Ok(value),
        Value::Array(items) => {
            let items = items.iter().map(|item| resolve(item.clone(), from, to, scope));
            items.collect::<Result<Vec<_>>>().map(Value::from)
        }
        _ => scope.cast_object(value, from, to),
    }
}
