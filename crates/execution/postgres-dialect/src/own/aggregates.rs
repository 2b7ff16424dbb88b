//! The signatures of the aggregates that only the analytical engine computes.
//!
//! The engine knows each by the same name. Except for [`FIRST`] and [`LAST`], they skip a row whose
//! first argument is null, and ignore the order of the rows.

use breccia_postgres_values::{Body, Error, Pattern as P, Result, Routine, SqlState, Value};

use crate::tree::{Aggregate, ExprKind};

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

/// Rejects an approximate percentile whose fraction, after folding, is out of range.
pub(crate) fn check_fraction(call: &Aggregate) -> Result<()> {
    let position = match call.routine.name {
        PERCENTILE => 1,
        WEIGHTED_PERCENTILE => 2,
        _ => return Ok(()),
    };
    match call.arguments.get(position).map(|argument| &argument.kind) {
        Some(ExprKind::Constant(Value::Float(fraction))) if !(0.0..=1.0).contains(fraction) => {
            let message = format!("percentile value {fraction} is not between 0 and 1");
            Err(Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message))
        }
        _ => Ok(()),
    }
}

pub(crate) fn needs_order(routine: &Routine) -> bool {
    routine.name == FIRST.name || routine.name == LAST.name
}
