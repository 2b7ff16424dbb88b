//! Functions and operators of arrays.

use std::ops::Range;

use super::{collect, element_type, items, lower_bound, record};
use crate::Pattern::{AnyArray, AnyElement};
use crate::strings::{append, count};
use crate::{Call, Error, Items, Pattern, Result, Routine, SqlState, Type, Value, order, text};

const ARRAY: Pattern = Pattern::AnyCompatibleArray;
const ELEMENT: Pattern = Pattern::AnyCompatible;
const BOOL: Pattern = Pattern::BOOL;
const INT4: Pattern = Pattern::INT4;
const TEXT: Pattern = Pattern::TEXT;

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("||", &[ARRAY, ARRAY], ARRAY, concatenate).accepting_nulls(),
    Routine::scalar("||", &[ARRAY, ELEMENT], ARRAY, push_back).accepting_nulls(),
    Routine::scalar("||", &[ELEMENT, ARRAY], ARRAY, push_front).accepting_nulls(),
    Routine::scalar("array_cat", &[ARRAY, ARRAY], ARRAY, concatenate).accepting_nulls(),
    Routine::scalar("array_append", &[ARRAY, ELEMENT], ARRAY, push_back).accepting_nulls(),
    Routine::scalar("array_prepend", &[ELEMENT, ARRAY], ARRAY, push_front).accepting_nulls(),
    Routine::scalar("@>", &[AnyArray; 2], BOOL, |call| {
        Ok(call.array(1)?.iter().all(member_of(call, 0)?).into())
    }),
    Routine::scalar("<@", &[AnyArray; 2], BOOL, |call| {
        Ok(call.array(0)?.iter().all(member_of(call, 1)?).into())
    }),
    Routine::scalar("&&", &[AnyArray; 2], BOOL, |call| {
        Ok(call.array(0)?.iter().any(member_of(call, 1)?).into())
    }),
    Routine::scalar("cardinality", &[AnyArray], INT4, |call| Ok(count(call.array(0)?.len()))),
    Routine::scalar("array_ndims", &[AnyArray], INT4, |call| {
        Ok(subscripts(call)?.map(|_| 1).into())
    }),
    Routine::scalar("array_dims", &[AnyArray], TEXT, |call| {
        Ok(subscripts(call)?.map(|range| format!("[{}:{}]", range.start, range.end - 1)).into())
    }),
    Routine::scalar("array_length", &[AnyArray, INT4], INT4, |call| {
        Ok(subscripts(call)?.map(|range| range.end - range.start).into())
    }),
    Routine::scalar("array_lower", &[AnyArray, INT4], INT4, |call| {
        Ok(subscripts(call)?.map(|range| range.start).into())
    }),
    Routine::scalar("array_upper", &[AnyArray, INT4], INT4, |call| {
        Ok(subscripts(call)?.map(|range| range.end - 1).into())
    }),
    Routine::scalar("array_position", &[ARRAY, ELEMENT], INT4, position).accepting_nulls(),
    Routine::scalar("array_position", &[ARRAY, ELEMENT, INT4], INT4, position).accepting_nulls(),
    Routine::scalar("array_positions", &[ARRAY, ELEMENT], Pattern::INT4_ARRAY, positions)
        .accepting_nulls(),
    Routine::scalar("array_remove", &[ARRAY, ELEMENT], ARRAY, replace).accepting_nulls(),
    Routine::scalar("array_replace", &[ARRAY, ELEMENT, ELEMENT], ARRAY, replace).accepting_nulls(),
    Routine::scalar("array_reverse", &[AnyArray], AnyArray, |call| {
        collect(&mut call.array(0)?.iter().rev().cloned().map(Ok))
    }),
    Routine::scalar("array_sort", &[AnyArray], AnyArray, |call| Ok(sorted(call, 0)?.into())),
    Routine::scalar("array_to_string", &[AnyArray, TEXT], TEXT, join),
    Routine::scalar("array_to_string", &[AnyArray, TEXT, TEXT], TEXT, join).accepting_nulls(),
    Routine::set("unnest", &[AnyArray], AnyElement, |call| Ok(items(call.value(0)?.clone()))),
    Routine::set("generate_subscripts", &[AnyArray, INT4], INT4, generate_subscripts),
    Routine::set("generate_subscripts", &[AnyArray, INT4, BOOL], INT4, generate_subscripts),
    Routine::set("_pg_expandarray", &[AnyArray], Pattern::RECORD, expand)
        .with_fields(&[("x", AnyElement), ("n", INT4)]),
];

/// Returns the elements of an argument. Null has none.
fn elements<'a>(call: &Call<'a>, index: usize) -> Result<&'a [Value]> {
    if call.value(index)?.is_null() { Ok(&[]) } else { call.array(index) }
}

fn chain(front: &[Value], back: &[Value]) -> Result<Value> {
    collect(&mut front.iter().chain(back).cloned().map(Ok))
}

fn concatenate(call: &Call<'_>) -> Result<Value> {
    if call.values.iter().all(Value::is_null) {
        return Ok(Value::Null);
    }
    chain(elements(call, 0)?, elements(call, 1)?)
}

fn push_back(call: &Call<'_>) -> Result<Value> {
    chain(elements(call, 0)?, std::slice::from_ref(call.value(1)?))
}

fn push_front(call: &Call<'_>) -> Result<Value> {
    chain(std::slice::from_ref(call.value(0)?), elements(call, 1)?)
}

fn comparable_element_type(call: &Call<'_>) -> Result<Type> {
    let ty = element_type(call.ty(0)?);
    if !ty.is_ordered() {
        return Err(Error::new(
            SqlState::UNDEFINED_FUNCTION,
            format!("values of type {ty} cannot be compared"),
        ));
    }
    Ok(ty)
}

fn sorted(call: &Call<'_>, index: usize) -> Result<Vec<Value>> {
    let ty = comparable_element_type(call)?;
    let mut elements = call.array(index)?.to_vec();
    elements.sort_by(|a, b| order::compare(a, b, ty));
    Ok(elements)
}

fn member_of(call: &Call<'_>, index: usize) -> Result<impl Fn(&Value) -> bool> {
    let ty = comparable_element_type(call)?;
    let members = sorted(call, index)?;
    Ok(move |value: &Value| {
        !value.is_null()
            && members.binary_search_by(|member| order::compare(member, value, ty)).is_ok()
    })
}

/// Returns the subscripts in the requested dimension. An empty array has no dimension.
fn subscripts(call: &Call<'_>) -> Result<Option<Range<i64>>> {
    let ty = call.ty(0)?;
    let start = i64::from(lower_bound(ty));
    let length = count(call.array(0)?.len()).int()?;
    let dimension = call.values.get(1).map_or(Ok(1), Value::int)?;
    Ok((dimension == 1 && (length > 0 || !ty.is_array)).then_some(start..start + length))
}

fn occurrences<'a>(call: &Call<'a>) -> Result<impl Iterator<Item = i64> + use<'a>> {
    let ty = comparable_element_type(call)?;
    let wanted = call.value(1)?;
    let numbered = elements(call, 0)?.iter().zip(i64::from(lower_bound(call.ty(0)?))..);
    Ok(numbered.filter_map(move |(element, index)| {
        order::compare(element, wanted, ty).is_eq().then_some(index)
    }))
}

fn position(call: &Call<'_>) -> Result<Value> {
    let start = match call.values.get(2) {
        Some(Value::Int(start)) => *start,
        Some(_) if !elements(call, 0)?.is_empty() => {
            return Err(Error::new(
                SqlState::NULL_VALUE_NOT_ALLOWED,
                "initial position must not be null",
            ));
        }
        _ => 0,
    };
    Ok(occurrences(call)?.find(|&index| index >= start).into())
}

fn positions(call: &Call<'_>) -> Result<Value> {
    if call.value(0)?.is_null() {
        return Ok(Value::Null);
    }
    collect(&mut occurrences(call)?.map(|index| Ok(index.into())))
}

/// Replaces the second argument with the third, or removes it if there is no third.
fn replace(call: &Call<'_>) -> Result<Value> {
    let Value::Array(elements) = call.value(0)? else { return Ok(Value::Null) };
    let ty = comparable_element_type(call)?;
    let old = call.value(1)?;
    let replaced = elements.iter().filter_map(|element| {
        if order::compare(element, old, ty).is_eq() { call.values.get(2) } else { Some(element) }
    });
    collect(&mut replaced.cloned().map(Ok))
}

fn join(call: &Call<'_>) -> Result<Value> {
    let [Value::Array(elements), Value::Text(separator), rest @ ..] = call.values else {
        return Ok(Value::Null);
    };
    let mut result = String::new();
    let mut before = "";
    for element in elements.iter() {
        let part = match (element, rest) {
            (Value::Null, [Value::Text(substitute)]) => substitute.to_string(),
            (Value::Null, _) => continue,
            _ => text::to_string(element, element_type(call.ty(0)?), call.context)?,
        };
        append(&mut result, before)?;
        append(&mut result, &part)?;
        before = separator;
    }
    Ok(result.into())
}

fn generate_subscripts(call: &Call<'_>) -> Result<Items> {
    let subscripts = subscripts(call)?.unwrap_or_default().map(|index| Ok(Value::Int(index)));
    let is_reversed = call.values.get(2) == Some(&Value::Bool(true));
    Ok(if is_reversed { Box::new(subscripts.rev()) } else { Box::new(subscripts) })
}

fn expand(call: &Call<'_>) -> Result<Items> {
    let ty = element_type(call.ty(0)?);
    let numbered = items(call.value(0)?.clone()).zip(1..);
    Ok(Box::new(numbered.map(move |(element, number)| {
        Ok(record(&[("x", ty, element?), ("n", Type::INT4, Value::Int(number))]))
    })))
}
