//! The signatures of the aggregates that only the analytical engine computes.
//!
//! The engine knows each by the same name. Except for [`FIRST`] and [`LAST`], they skip a row whose
//! first argument is null, and ignore the order of the rows.

use breccia_postgres_values::{Body, Pattern as P, Routine};

pub(super) const ROUTINES: &[Routine] = &[
    aggregate("median", &[P::FLOAT8], P::FLOAT8),
    aggregate("approx_distinct", &[P::Any], P::INT8),
    aggregate("approx_median", &[P::FLOAT8], P::FLOAT8),
    aggregate(PERCENTILE, &[P::FLOAT8; 2], P::FLOAT8),
    aggregate(PERCENTILE, &[P::FLOAT8, P::FLOAT8, P::INT8], P::FLOAT8),
    aggregate(WEIGHTED_PERCENTILE, &[P::FLOAT8; 3], P::FLOAT8),
    aggregate(WEIGHTED_PERCENTILE, &[P::FLOAT8, P::FLOAT8, P::FLOAT8, P::INT8], P::FLOAT8),
    aggregate("merge", &[P::BYTEA], P::BYTEA),
];

/// Takes a value, a fraction, and optionally the number of centroids.
pub(crate) const PERCENTILE: &str = "approx_percentile_cont";
/// Like [`PERCENTILE`], with a weight after the value.
pub(crate) const WEIGHTED_PERCENTILE: &str = "approx_percentile_cont_with_weight";

/// `first_value(x order by y)`. Without `order by`, the name means PostgreSQL's window function.
pub(crate) static FIRST: Routine = aggregate("first_value", &[P::AnyElement], P::AnyElement);
/// The counterpart of [`FIRST`].
pub(crate) static LAST: Routine = aggregate("last_value", &[P::AnyElement], P::AnyElement);

/// A reduce function in WebAssembly, whose name follows its arguments as a constant. A plan holds
/// no version, so each execution uses the current one.
pub(crate) static DEPLOYED: Routine =
    aggregate("a reduce function", &[P::TEXT], P::TEXT).variadic();

const fn aggregate(name: &'static str, arguments: &'static [P], result: P) -> Routine {
    Routine::new(name, arguments, result, Body::Analytical).accepting_nulls()
}

pub(crate) fn is_analytical(routine: &Routine) -> bool {
    matches!(routine.body, Body::Analytical)
}

pub(crate) fn needs_order(routine: &Routine) -> bool {
    routine.name == FIRST.name || routine.name == LAST.name
}
