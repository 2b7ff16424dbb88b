//! The rules by which numbers, dates and literals of different types are combined.
//!
//! DataFusion reads `1.19` as a float, converts a float that meets a decimal to a decimal, and
//! drops the hours that are added to a date. Its `parse_float_as_decimal` setting does not help: it
//! makes the second fault affect every float column, renames result columns, and rejects recursive
//! queries that multiply by a fraction. So DataFusion plans a query with float literals, and the
//! plan then gets the types of `docs/sql-types.md`, from its scans upward. Wherever DataFusion's
//! own coercion would be wrong, it finds that the operands have been cast already.

mod dates;
mod expression;
mod frames;
pub(super) mod lists;
mod numerals;
mod operands;
mod plan;

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::sql::parser::Statement;

use crate::corrections::mixed::CompareMixed;
use numerals::Numerals;
pub(crate) use plan::rewrite;

/// Registers the rules that DataFusion applies itself, while it plans and analyzes a query.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    state.register_expr_planner(Arc::new(dates::PlanOperands))?;
    state.register_function_rewrite(Arc::new(CompareMixed))
}

/// Returns the function of this name that [`rewrite`] inserts.
pub(super) fn inserted(name: &str, arguments: usize, result: &DataType) -> Option<ScalarUDF> {
    match name {
        "identity" => Some(expression::identity(result)),
        "longest" | "shortest" => Some(dates::extreme(name == "longest", arguments)),
        _ => dates::named(name),
    }
}

/// Reads the literals of a statement for [`rewrite`], and marks what its plan would not show.
pub(crate) fn prepare(statement: &mut Statement) -> Numerals {
    let Statement::Statement(statement) = statement else { return Numerals::default() };
    lists::rewrite(statement);
    Numerals::of(statement)
}
