//! The closed list of functions, operators and casts that programs may use.
//!
//! Nothing on the list depends on a session, Unicode tables, time zones, a math library or regular
//! expressions, all of which can differ between the builds in one cluster. `lower` and `upper` are the
//! exceptions: Unicode keeps case pairs stable, so builds differ only for newly assigned letters.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use breccia_postgres_values::cast::coercion;
use breccia_postgres_values::{Body, Call, Pattern, Routine, Scalar, routines};

use crate::column::is_storable;
use crate::{CONTEXT, Error, Result, Type, Value};

/// The most arguments that a function on the list takes.
pub(super) const ARGUMENTS_MAX: usize = 4;

const COMPARISONS: [&str; 6] = ["=", "<>", "<", "<=", ">", ">="];
const OTHERS: &str = "+ - * / % & | # << >> abs ceil ceiling div floor mod round sign trunc \
    || ~~ !~~ btrim char_length character_length left length ltrim octet_length position replace \
    right rtrim split_part starts_with strpos substr substring \
    -> ->> #> #>> ? @> <@ json_typeof jsonb_array_length jsonb_set jsonb_typeof \
    && array_append array_length array_remove cardinality num_nonnulls num_nulls";

/// The functions that only the definition of a table may call.
const FOR_DEFINITIONS: [&str; 4] = ["lower", "md5", "reverse", "upper"];

/// The permitted overloads of each name.
static LIST: LazyLock<BTreeMap<&str, Vec<&Routine>>> = LazyLock::new(|| {
    let overloads = |name: &str| -> Vec<&'static Routine> {
        routines::named(name).iter().copied().filter(|routine| is_permitted(routine)).collect()
    };
    let names = COMPARISONS.into_iter().chain(OTHERS.split(' ')).chain(FOR_DEFINITIONS);
    names.map(|name| (name, overloads(name))).collect()
});

/// One overload from the closed list, which its name and the types of its arguments identify.
#[derive(Clone, Debug)]
pub struct Function {
    routine: &'static Routine,
    types: [Type; ARGUMENTS_MAX],
    arity: usize,
    result: Type,
}

impl Function {
    /// Returns the function for a resolved call, or `None` if it is not on the list.
    pub fn new(routine: &'static Routine, types: &[Type], result: Type) -> Option<Self> {
        let mut types = types.to_vec();
        for (ty, pattern) in types.iter_mut().zip(routine.arguments) {
            if let Pattern::Exact(declared) = pattern {
                *ty = *declared;
            }
        }
        Self::named(routine.name, &types)
            .filter(|found| found.routine.arguments == routine.arguments && found.result == result)
    }

    /// Finds the function on the list that takes exactly these types.
    pub fn named(name: &str, types: &[Type]) -> Option<Self> {
        let routine = *LIST.get(name)?.iter().find(|routine| accepts(routine, types))?;
        let result = match routine.result {
            Pattern::Exact(ty) => ty,
            // Every other function on the list returns an array like its argument.
            _ => *types.iter().find(|ty| ty.is_array)?,
        };
        let mut padded = [Type::UNKNOWN; ARGUMENTS_MAX];
        padded.get_mut(..types.len())?.copy_from_slice(types);
        Some(Self { routine, types: padded, arity: types.len(), result })
    }

    /// The name, such as `+` or `length`.
    pub fn name(&self) -> &'static str {
        self.routine.name
    }

    /// The types of the arguments.
    pub fn types(&self) -> &[Type] {
        self.types.get(..self.arity).unwrap_or_default()
    }

    /// The type of the result.
    pub fn result(&self) -> Type {
        self.result
    }

    /// Whether only the definition of a table may call the function, and not a write.
    pub fn is_for_definitions(&self) -> bool {
        FOR_DEFINITIONS.contains(&self.name())
    }

    /// Whether the worst case takes the product of the arguments' sizes.
    pub(super) fn is_search(&self) -> bool {
        matches!(self.name(), "~~" | "!~~" | "@>" | "<@")
    }

    #[inline]
    pub(super) fn call(&self, values: &[Value]) -> Result<Value> {
        if self.routine.is_strict && values.iter().any(Value::is_null) {
            return Ok(Value::Null);
        }
        match self.routine.body {
            Body::Scalar(body) if values.len() == self.arity => {
                body(&Call { values, types: self.types(), result: self.result, context: &CONTEXT })
            }
            _ => Err(Error::internal("a call does not match its function")),
        }
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name() && self.types == other.types
    }
}

impl Eq for Function {}

fn is_permitted(routine: &Routine) -> bool {
    let Routine { name, arguments, .. } = *routine;
    let uses_zone = arguments.contains(&Pattern::TIMESTAMPTZ)
        && arguments.iter().any(|pattern| *pattern != Pattern::TIMESTAMPTZ);
    let uses_regex = name == "substring" && arguments.get(1) == Some(&Pattern::TEXT);
    matches!(routine.body, Body::Scalar(_)) && !uses_zone && !uses_regex
}

fn accepts(routine: &Routine, types: &[Type]) -> bool {
    let fits = |(pattern, ty): (&Pattern, &Type)| match pattern {
        Pattern::Exact(declared) => declared == ty,
        Pattern::Any => true,
        Pattern::AnyEnum => false,
        Pattern::AnyArray | Pattern::AnyCompatibleArray => ty.is_array,
        Pattern::AnyElement | Pattern::AnyCompatible => !ty.is_array,
        // `||` converts such an argument to text.
        Pattern::AnyNonArray => !ty.is_array && *ty != Type::TEXT && allows_cast(*ty, Type::TEXT),
    };
    (routine.is_variadic || routine.arguments.len() == types.len())
        && routine.arguments.iter().zip(types).all(fits)
        && types.iter().copied().all(is_storable)
}

pub(super) fn allows_cast(from: Type, to: Type) -> bool {
    let source = Type::of(from.scalar);
    let target = Type::of(to.scalar);
    let needs_session = (from.scalar == Scalar::Timestamptz) != (to.scalar == Scalar::Timestamptz)
        || (source.category() == 'S' && target.is_datetime())
        || (source.is_float() && target.category() == 'S');
    is_storable(from) && is_storable(to) && !needs_session && coercion(from, to).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_overload_joins_the_list_unnoticed() {
        let overloads: usize = LIST.keys().map(|name| routines::named(name).len()).sum();
        let advice = "older replicas lack a new overload, so exclude it in `is_permitted`";
        assert_eq!(overloads, 421, "{advice}");
    }
}
