//! Functions and operators that read parts of a JSON value.

use super::scan::{Json, Kind};
use super::{INT4, JSON, JSONB, TEXT, TEXTS};
use crate::limits::Effort;
use crate::strings::count;
use crate::{Call, Items, Pattern, Result, Routine, Type, Value, arrays};

const RECORD: Pattern = Pattern::RECORD;

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("->", &[JSON, TEXT], JSON, field),
    Routine::scalar("->", &[JSONB, TEXT], JSONB, field),
    Routine::scalar("->>", &[JSON, TEXT], TEXT, field),
    Routine::scalar("->>", &[JSONB, TEXT], TEXT, field),
    Routine::scalar("->", &[JSON, INT4], JSON, element),
    Routine::scalar("->", &[JSONB, INT4], JSONB, element),
    Routine::scalar("->>", &[JSON, INT4], TEXT, element),
    Routine::scalar("->>", &[JSONB, INT4], TEXT, element),
    Routine::scalar("#>", &[JSON, TEXTS], JSON, path),
    Routine::scalar("#>", &[JSONB, TEXTS], JSONB, path),
    Routine::scalar("#>>", &[JSON, TEXTS], TEXT, path),
    Routine::scalar("#>>", &[JSONB, TEXTS], TEXT, path),
    Routine::scalar("json_extract_path", &[JSON, TEXT], JSON, path).variadic(),
    Routine::scalar("jsonb_extract_path", &[JSONB, TEXT], JSONB, path).variadic(),
    Routine::scalar("json_extract_path_text", &[JSON, TEXT], TEXT, path).variadic(),
    Routine::scalar("jsonb_extract_path_text", &[JSONB, TEXT], TEXT, path).variadic(),
    Routine::scalar("json_typeof", &[JSON], TEXT, type_name),
    Routine::scalar("jsonb_typeof", &[JSONB], TEXT, type_name),
    Routine::scalar("json_array_length", &[JSON], INT4, length),
    Routine::scalar("jsonb_array_length", &[JSONB], INT4, length),
    Routine::set("json_object_keys", &[JSON], TEXT, keys),
    Routine::set("jsonb_object_keys", &[JSONB], TEXT, keys),
    Routine::set("json_array_elements", &[JSON], JSON, elements).with_fields(&[("value", JSON)]),
    Routine::set("jsonb_array_elements", &[JSONB], JSONB, elements)
        .with_fields(&[("value", JSONB)]),
    Routine::set("json_array_elements_text", &[JSON], TEXT, elements)
        .with_fields(&[("value", TEXT)]),
    Routine::set("jsonb_array_elements_text", &[JSONB], TEXT, elements)
        .with_fields(&[("value", TEXT)]),
    Routine::set("json_each", &[JSON], RECORD, |call| each(call, Type::JSON))
        .with_fields(&[("key", TEXT), ("value", JSON)]),
    Routine::set("jsonb_each", &[JSONB], RECORD, |call| each(call, Type::JSONB))
        .with_fields(&[("key", TEXT), ("value", JSONB)]),
    Routine::set("json_each_text", &[JSON], RECORD, |call| each(call, Type::TEXT))
        .with_fields(&[("key", TEXT), ("value", TEXT)]),
    Routine::set("jsonb_each_text", &[JSONB], RECORD, |call| each(call, Type::TEXT))
        .with_fields(&[("key", TEXT), ("value", TEXT)]),
];

pub(super) fn argument<'a>(call: &Call<'a>, index: usize) -> Result<Json<'a>> {
    call.text(index).map(Json::new)
}

/// Returns a part as JSON or as `text`. A part of a canonical text is itself canonical.
fn convert(part: Option<Json<'_>>, ty: Type) -> Result<Value> {
    let Some(part) = part else { return Ok(Value::Null) };
    Ok(match part.kind() {
        Kind::Null if ty == Type::TEXT => Value::Null,
        Kind::String if ty == Type::TEXT => part.string()?.as_ref().into(),
        _ => part.text.into(),
    })
}

fn field(call: &Call<'_>) -> Result<Value> {
    convert(argument(call, 0)?.field(call.text(1)?)?, call.result)
}

fn element(call: &Call<'_>) -> Result<Value> {
    let json = argument(call, 0)?;
    if json.kind() == Kind::Array || (json.is_scalar() && call.ty(0)? == Type::JSONB) {
        return convert(json.element(call.int(1)?), call.result);
    }
    Ok(Value::Null)
}

fn path(call: &Call<'_>) -> Result<Value> {
    let steps = match call.value(1)? {
        Value::Array(steps) => steps,
        _ => call.values.get(1..).unwrap_or_default(),
    };
    let mut effort = Effort::new("the JSON path", call.text(0)?.len());
    // A `json` can repeat a key, and the last value in which the path exists wins.
    let mut found = vec![argument(call, 0)?];
    for step in steps {
        let Value::Text(step) = step else { return Ok(Value::Null) };
        let index = parse_index(step);
        for json in std::mem::take(&mut found) {
            effort.spend(json.text.len())?;
            if json.kind() == Kind::Array {
                found.extend(index.and_then(|index| json.element(index)));
            }
            for member in json.members() {
                if *member.key.string()? == **step {
                    found.push(member.value);
                }
            }
        }
    }
    convert(found.pop(), call.result)
}

pub(super) fn parse_index(step: &str) -> Option<i64> {
    step.trim_ascii_start().parse::<i32>().ok().map(i64::from)
}

fn type_name(call: &Call<'_>) -> Result<Value> {
    Ok(argument(call, 0)?.kind().name().into())
}

fn length(call: &Call<'_>) -> Result<Value> {
    Ok(count(argument(call, 0)?.require(Kind::Array)?.elements().count()))
}

fn keys(call: &Call<'_>) -> Result<Items> {
    let members = argument(call, 0)?.require(Kind::Object)?.members();
    arrays::collect(&mut members.map(|member| convert(Some(member.key), Type::TEXT)))
        .map(arrays::items)
}

fn elements(call: &Call<'_>) -> Result<Items> {
    let elements = argument(call, 0)?.require(Kind::Array)?.elements();
    arrays::collect(&mut elements.map(|element| convert(Some(element), call.result)))
        .map(arrays::items)
}

fn each(call: &Call<'_>, ty: Type) -> Result<Items> {
    let mut records = argument(call, 0)?.require(Kind::Object)?.members().map(|member| {
        let key = convert(Some(member.key), Type::TEXT)?;
        let value = convert(Some(member.value), ty)?;
        Ok(arrays::record(&[("key", Type::TEXT, key), ("value", ty, value)]))
    });
    arrays::collect(&mut records).map(arrays::items)
}
