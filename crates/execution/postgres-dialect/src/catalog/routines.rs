//! The functions that describe the catalog or the session.

mod absent;
mod connection;
mod locks;
mod numbers;
mod objects;
mod privileges;
mod pure;
pub(crate) mod sequences;
mod sizes;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use breccia_postgres_values::{Call, Error, Pattern, Result, Routine, Value};

pub(super) use self::pure::time_zones;
use super::Scope;

type Implementation = fn(&Scope<'_>, &Call<'_>) -> Result<Value>;
type Overloads = &'static [&'static [Pattern]];

const NO_ARGUMENTS: Overloads = &[&[]];
const AN_OID: Overloads = &[&[Pattern::OID]];
const A_TEXT: Overloads = &[&[Pattern::TEXT]];
/// The second argument asks for pretty printing.
const AN_OID_AND_FLAG: Overloads = &[&[Pattern::OID], &[Pattern::OID, Pattern::BOOL]];

/// A function that needs a scope. Its overloads share one implementation.
struct Function {
    /// The properties of all overloads, except their arguments.
    template: Routine,
    overloads: Overloads,
    implementation: Implementation,
}

const fn function(
    name: &'static str,
    overloads: Overloads,
    result: Pattern,
    implementation: Implementation,
) -> Function {
    Function { template: Routine::session(name, &[], result), overloads, implementation }
}

impl Function {
    const fn volatile(self) -> Self {
        Self { template: self.template.volatile(), ..self }
    }

    const fn accepting_nulls(self) -> Self {
        Self { template: self.template.accepting_nulls(), ..self }
    }
}

#[derive(Default)]
struct Entry {
    routines: Vec<Routine>,
    implementation: Option<Implementation>,
}

static BY_NAME: LazyLock<BTreeMap<&str, Entry>> = LazyLock::new(|| {
    let mut by_name = BTreeMap::<_, Entry>::new();
    let lists = [
        absent::FUNCTIONS,
        connection::FUNCTIONS,
        locks::FUNCTIONS,
        objects::FUNCTIONS,
        privileges::FUNCTIONS,
        sizes::FUNCTIONS,
        sequences::FUNCTIONS,
    ];
    for &Function { template, overloads, implementation } in lists.into_iter().flatten() {
        let routines =
            overloads.iter().map(|&arguments| Routine { arguments, ..template }).collect();
        by_name.insert(template.name, Entry { routines, implementation: Some(implementation) });
    }
    for routine in absent::ROUTINES
        .iter()
        .chain(pure::ROUTINES)
        .chain(numbers::ROUTINES)
        .chain(super::extension::ROUTINES)
        .chain(crate::analyze::ENUM_COMPARISONS)
        .chain(crate::own::routines())
    {
        by_name.entry(routine.name).or_default().routines.push(*routine);
    }
    by_name
});

/// Returns the overloads of a function.
pub(crate) fn named(name: &str) -> std::slice::Iter<'static, Routine> {
    BY_NAME.get(name).map(|entry| entry.routines.iter()).unwrap_or_default()
}

pub(crate) fn all() -> impl Iterator<Item = &'static Routine> {
    BY_NAME.values().flat_map(|entry| &entry.routines)
}

pub(super) fn call(scope: &Scope<'_>, routine: &Routine, call: &Call<'_>) -> Result<Value> {
    match BY_NAME.get(routine.name).and_then(|entry| entry.implementation) {
        Some(implementation) => implementation(scope, call),
        None => Err(Error::internal(format_args!("{} is not a session function", routine.name))),
    }
}

fn first_oid(call: &Call<'_>) -> Result<u32> {
    super::names::oid_of(call.value(0)?)
}

/// Returns an optional boolean argument, whose default is false.
fn flag(call: &Call<'_>, index: usize) -> bool {
    matches!(call.values.get(index), Some(Value::Bool(true)))
}
