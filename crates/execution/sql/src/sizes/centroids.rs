//! Limits the size of a t-digest, which DataFusion allocates at once and without accounting for it.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::Expr;

use crate::limits::CENTROIDS_MAX;

/// Rejects a call of an approximate percentile that may have too many centroids.
pub(super) fn check(expr: &Expr) -> Result<()> {
    let (name, arguments) = match expr {
        Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
        Expr::WindowFunction(call) => (call.fun.name(), &call.params.args),
        _ => return Ok(()),
    };
    let centroids = match name {
        "approx_percentile_cont" => arguments.get(2),
        "approx_percentile_cont_with_weight" => arguments.get(3),
        _ => None,
    };
    let Some(centroids) = centroids.cloned().map(Expr::unalias) else { return Ok(()) };
    match centroids.as_literal().map(|count| count.cast_to(&DataType::Int64)) {
        Some(Ok(ScalarValue::Int64(Some(1..=CENTROIDS_MAX)))) => Ok(()),
        _ => plan_err!("the centroids of {name} must be a constant from 1 to {CENTROIDS_MAX}"),
    }
}
