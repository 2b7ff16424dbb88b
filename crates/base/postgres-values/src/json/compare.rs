//! The order of `jsonb`, and the operators for containment and existence.

use std::borrow::Cow;
use std::collections::HashSet;

use super::access::argument;
use super::scan::{Json, Kind, Scanner};
use super::{BOOL, JSONB, TEXT, TEXTS};
use crate::limits::Effort;
use crate::{Call, Numeric, Result, Routine, Type, Value, order};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("@>", &[JSONB, JSONB], BOOL, |call| containment(call, 0, 1)),
    Routine::scalar("<@", &[JSONB, JSONB], BOOL, |call| containment(call, 1, 0)),
    Routine::scalar("?", &[JSONB, TEXT], BOOL, has_any),
    Routine::scalar("?|", &[JSONB, TEXTS], BOOL, has_any),
    Routine::scalar("?&", &[JSONB, TEXTS], BOOL, has_all),
    // JDBC users call these, because `?` marks a parameter there.
    Routine::scalar("jsonb_exists", &[JSONB, TEXT], BOOL, has_any),
    Routine::scalar("jsonb_exists_any", &[JSONB, TEXTS], BOOL, has_any),
    Routine::scalar("jsonb_exists_all", &[JSONB, TEXTS], BOOL, has_all),
];

/// Appends bytes that sort as the `jsonb` does, and that are no prefix of another value's.
pub(crate) fn write_key(text: &str, key: &mut Vec<u8>) {
    // PostgreSQL sorts an empty array before all scalars, but only at the top level.
    if text == "[]" {
        key.push(0);
        return;
    }
    // Containers sort by size first. These are the offsets of the open containers' counters.
    let mut counters: Vec<usize> = Vec::new();
    let mut scanner = Scanner::new(text);
    while let Some(token) = scanner.token() {
        if matches!(token, "]" | "}") {
            counters.pop();
            continue;
        }
        if let Some(counter) = counters.last().and_then(|&at| key.get_mut(at..)?.first_chunk_mut())
        {
            *counter = u32::from_be_bytes(*counter).saturating_add(1).to_be_bytes();
        }
        let json = Json { text: token };
        key.push(json.kind() as u8);
        match json.kind() {
            Kind::Null => {}
            Kind::String => {
                key.extend_from_slice(json.string().unwrap_or_default().as_bytes());
                key.push(0);
            }
            Kind::Number => {
                order::write_key(&Numeric::parse(token).ok().into(), Type::NUMERIC, key)
            }
            Kind::Boolean => key.push((token == "true").into()),
            Kind::Array | Kind::Object => {
                counters.push(key.len());
                key.extend_from_slice(&[0; 4]);
            }
        }
    }
}

fn containment(call: &Call<'_>, whole: usize, part: usize) -> Result<Value> {
    let whole = argument(call, whole)?;
    let part = argument(call, part)?;
    if part.is_scalar() {
        let wanted = identity(part);
        return Ok(whole.elements().any(|element| identity(element) == wanted).into());
    }
    let mut effort = Effort::new("the jsonb containment", whole.text.len() + part.text.len());
    Ok(contains(whole, part, &mut effort)?.into())
}

/// Returns a text that is the same for equal scalars, such as `1` and `1.0`.
fn identity(json: Json<'_>) -> &str {
    if json.kind() == Kind::Number && json.text.contains('.') {
        return json.text.trim_end_matches('0').trim_end_matches('.');
    }
    json.text
}

fn contains(whole: Json<'_>, part: Json<'_>, effort: &mut Effort) -> Result<bool> {
    effort.spend(whole.text.len() + part.text.len())?;
    match (whole.kind(), part.kind()) {
        (Kind::Object, Kind::Object) => {
            // The keys of both objects are in the same order.
            let mut members = whole.members();
            for wanted in part.members() {
                match members.find(|member| member.key.text == wanted.key.text) {
                    Some(member) if contains(member.value, wanted.value, effort)? => {}
                    _ => return Ok(false),
                }
            }
            Ok(true)
        }
        (Kind::Array, Kind::Array) => {
            let identities: HashSet<_> = whole.elements().map(identity).collect();
            for wanted in part.elements().filter(|&wanted| !identities.contains(identity(wanted))) {
                if wanted.is_scalar() || !any_element_contains(whole, wanted, effort)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        _ => Ok(identity(whole) == identity(part)),
    }
}

fn any_element_contains(array: Json<'_>, part: Json<'_>, effort: &mut Effort) -> Result<bool> {
    for element in array.elements() {
        if contains(element, part, effort)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the keys of an object, or the strings among the elements of another value.
fn present_keys(json: Json<'_>) -> Result<HashSet<Cow<'_, str>>> {
    let strings = json.elements().filter(|element| element.kind() == Kind::String);
    json.members().map(|member| member.key).chain(strings).map(Json::string).collect()
}

/// Returns the second argument, which is one key or an array of keys, without nulls.
pub(super) fn listed_keys<'a>(call: &Call<'a>) -> Result<HashSet<Cow<'a, str>>> {
    let keys = match call.value(1)? {
        Value::Array(keys) => keys,
        key => std::slice::from_ref(key),
    };
    keys.iter().filter(|key| !key.is_null()).map(|key| key.text().map(Cow::from)).collect()
}

fn has_any(call: &Call<'_>) -> Result<Value> {
    Ok((!listed_keys(call)?.is_disjoint(&present_keys(argument(call, 0)?)?)).into())
}

fn has_all(call: &Call<'_>) -> Result<Value> {
    Ok(listed_keys(call)?.is_subset(&present_keys(argument(call, 0)?)?).into())
}
