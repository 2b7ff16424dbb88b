//! The registry of all functions and operators that need neither a session nor a catalog.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::{Aggregate, Body, Call, Pattern, Result, Routine, Value};
use crate::{aggregates, arrays, comparisons, datetime, json, numbers, strings, uuid};

const FAMILIES: &[&[Family]] = &[
    comparisons::FAMILIES,
    numbers::integers::FAMILIES,
    numbers::floats::FAMILIES,
    numbers::decimals::FAMILIES,
    numbers::ranges::FAMILIES,
    aggregates::signatures::AGGREGATES,
    aggregates::signatures::WINDOWS,
];

const LISTS: &[&[&[Routine]]] = &[
    &[comparisons::ROUTINES, crate::enums::ROUTINES, numbers::ranges::ROUTINES, uuid::ROUTINES],
    arrays::ROUTINES,
    datetime::ROUTINES,
    json::ROUTINES,
    strings::ROUTINES,
];

/// All overloads of a function or an operator.
pub fn named(name: &str) -> &'static [&'static Routine] {
    static BY_NAME: LazyLock<HashMap<&str, Vec<&Routine>>> = LazyLock::new(|| {
        let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
        for routine in all() {
            by_name.entry(routine.name).or_default().push(routine);
        }
        by_name
    });
    BY_NAME.get(name).map_or(&[], Vec::as_slice)
}

/// Every routine, in an order that is the same in each process of one build.
pub fn all() -> impl Iterator<Item = &'static Routine> {
    static ALL: LazyLock<Vec<Routine>> = LazyLock::new(|| {
        let mut all = LISTS.concat().concat();
        for family in FAMILIES.iter().copied().flatten() {
            family.expand(&mut all);
        }
        all
    });
    ALL.iter()
}

/// Each signature lists the types of the arguments, and then the type of the result.
pub(crate) type Signatures = &'static [&'static [Pattern]];

/// The overloads and synonyms that share one implementation.
pub(crate) struct Family {
    /// The names, separated by spaces.
    names: &'static str,
    signatures: Signatures,
    body: Body,
}

impl Family {
    pub(crate) const fn new(names: &'static str, signatures: Signatures, body: Body) -> Self {
        Self { names, signatures, body }
    }

    pub(crate) const fn scalar(
        names: &'static str,
        signatures: Signatures,
        function: fn(&Call<'_>) -> Result<Value>,
    ) -> Self {
        Self::new(names, signatures, Body::Scalar(function))
    }

    pub(crate) const fn aggregate(
        names: &'static str,
        signatures: Signatures,
        aggregate: Aggregate,
    ) -> Self {
        Self::new(names, signatures, Body::Aggregate(aggregate))
    }

    fn expand(&self, routines: &mut Vec<Routine>) {
        let is_strict = matches!(self.body, Body::Scalar(_) | Body::Set(_));
        for name in self.names.split(' ') {
            for (result, arguments) in self.signatures.iter().filter_map(|types| types.split_last())
            {
                routines.push(Routine {
                    is_strict,
                    ..Routine::new(name, arguments, *result, self.body)
                });
            }
        }
    }
}
