//! Breccia's own functions, which PostgreSQL lacks.
//!
//! Some add an overload to one of PostgreSQL's names. It is chosen only if no overload of
//! PostgreSQL's fits.

pub(crate) mod aggregates;
pub mod json;
pub mod path;
mod scalars;
pub mod states;

use breccia_postgres_values::Routine;

use crate::tree::RoutineRef;

pub(crate) fn routines() -> impl Iterator<Item = &'static Routine> {
    [aggregates::ROUTINES, json::ROUTINES, scalars::ROUTINES, states::ROUTINES]
        .into_iter()
        .flatten()
}

pub(crate) fn is_own(routine: RoutineRef) -> bool {
    routines().any(|own| RoutineRef(own) == routine)
}
