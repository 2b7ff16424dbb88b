//! Assigns to a part of an array or of a `jsonb` document.

use breccia_postgres_values::{
    Body, Call, Context, Error, Pattern, Result, SqlState, Type, Value, meter,
};

use crate::tree::RoutineRef;

/// The most nulls that one assignment may add before its subscript.
const PADDING_MAX: usize = 1 << 20;
const PATH: Type = Type::TEXT.array();

/// The part of a column that gets a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Whole,
    /// An element of an array, which has one subscript.
    Element,
    /// A range of an array, which has a subscript for each bound.
    Slice {
        has_lower: bool,
        has_upper: bool,
    },
    /// A member of a document, which has a text for each step.
    Path,
}

impl Place {
    /// Returns the column's value after the assignment.
    pub(super) fn assign(self, old: Value, subscripts: &[Value], new: Value) -> Result<Value> {
        if subscripts.iter().any(Value::is_null) {
            let kind = if self == Self::Path { "jsonb" } else { "array" };
            let message = format!("{kind} subscript in assignment must not be null");
            return Err(Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, message));
        }
        let subscript = |found: Option<&Value>| found.map(Value::int).transpose();
        match self {
            Self::Whole => Ok(new),
            Self::Path => set_member(old, subscripts, new),
            Self::Element => splice(&old, subscript(subscripts.first())?.unwrap_or(1), &[new]),
            Self::Slice { .. } if new.is_null() => Ok(old),
            Self::Slice { has_lower, has_upper } => {
                let length = i64::try_from(items(&old).len()).map_err(Error::internal)?;
                if length == 0 && !(has_lower && has_upper) {
                    return Err(bad_subscript(
                        "array slice subscript must provide both boundaries",
                    ));
                }
                let lower = subscript(subscripts.first().filter(|_| has_lower))?.unwrap_or(1);
                let upper = subscript(subscripts.last().filter(|_| has_upper))?.unwrap_or(length);
                let last = usize::try_from(upper - lower)
                    .map_err(|_| bad_subscript("upper bound cannot be less than lower bound"))?;
                let source = items(&new).get(..=last);
                splice(&old, lower, source.ok_or_else(|| bad_subscript("source array too small"))?)
            }
        }
    }
}

fn items(array: &Value) -> &[Value] {
    if let Value::Array(items) = array { items } else { &[] }
}

/// Overwrites the elements from a subscript on, and extends the array as needed.
fn splice(array: &Value, first: i64, new: &[Value]) -> Result<Value> {
    let mut all = items(array).to_vec();
    let start = usize::try_from(first - 1).ok().filter(|start| *start == 0 || !all.is_empty());
    let start = start.ok_or_else(|| Error::unsupported("an array that does not start at 1"))?;
    check_padding(start.saturating_sub(all.len()))?;
    all.resize(all.len().max(start + new.len()), Value::Null);
    for (slot, value) in all.iter_mut().skip(start).zip(new) {
        slot.clone_from(value);
    }
    Ok(Value::Array(all.into()))
}

/// Unlike `jsonb_set`, this creates the missing containers, and pads arrays.
fn set_member(mut document: Value, path: &[Value], new: Value) -> Result<Value> {
    let Some((step, rest)) = path.split_first() else {
        return Ok(if new.is_null() { Value::from("null") } else { new });
    };
    let index = step.text()?.parse::<i32>().ok();
    if document.is_null() {
        document = Value::from(if index.is_some() { "[]" } else { "{}" });
    }
    if !document.text()?.starts_with(['{', '[']) {
        return Err(Error::invalid_parameter("cannot replace existing key")
            .with_detail("The path assumes key is a composite object, but it is a scalar value."));
    }
    if let Some(index) = index.filter(|_| document.text().is_ok_and(|it| it.starts_with('['))) {
        let length = call("jsonb_array_length", &[Type::JSONB], &[document.clone()])?.int()?;
        if i64::from(index) < -length {
            return Err(Error::invalid_parameter(format!("path element is out of range: {index}")));
        }
        if let Ok(missing @ 1..) = usize::try_from(i64::from(index) - length) {
            check_padding(missing)?;
            let nulls = Value::from(&*format!("[{}]", vec!["null"; missing].join(", ")));
            document = call("||", &[Type::JSONB; 2], &[document, nulls])?;
        }
    }
    let step = Value::Array([step.clone()].into());
    let member = call("#>", &[Type::JSONB, PATH], &[document.clone(), step.clone()])?;
    let member = set_member(member, rest, new)?;
    call("jsonb_set", &[Type::JSONB, PATH, Type::JSONB], &[document, step, member])
}

/// Calls a function that has no overload with other arguments of the first type.
fn call(name: &str, types: &[Type], values: &[Value]) -> Result<Value> {
    let fits = |routine: &&RoutineRef| {
        routine.arguments.len() == types.len()
            && routine.arguments.first() == Some(&Pattern::Exact(Type::JSONB))
    };
    let Some(Body::Scalar(function)) =
        RoutineRef::named(name).iter().find(fits).map(|it| &it.0.body)
    else {
        return Err(Error::internal(format_args!("there is no function {name}")));
    };
    function(&Call { values, types, result: Type::JSONB, context: &Context::default() })
}

fn check_padding(count: usize) -> Result<()> {
    if count > PADDING_MAX {
        let message =
            format!("a subscript can be at most {PADDING_MAX} beyond the end of its array");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    meter::retain(count * size_of::<Value>())
}

fn bad_subscript(message: &str) -> Error {
    Error::new(SqlState::ARRAY_SUBSCRIPT_ERROR, message)
}
