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
mod unordered;

use std::sync::Arc;

use breccia_types::Level;
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::sql::parser::Statement;

use crate::corrections::arithmetic::CheckArithmetic;
use crate::corrections::decimals::{self, Rounded};
use crate::corrections::instants::KeepInstants;
use crate::corrections::literals::FoldDecimals;
use crate::corrections::mixed::CompareMixed;
use numerals::Numerals;

/// Registers the rules that DataFusion applies itself, while it plans and analyzes a query.
pub(crate) fn register(state: &mut SessionState, level: Level) -> Result<()> {
    if level >= Level::SQL_PARAMETERS {
        state.register_expr_planner(Arc::new(dates::PlanOperands))?;
        return state.register_function_rewrite(Arc::new(CompareMixed));
    }
    state.register_function_rewrite(Arc::new(CheckArithmetic))?;
    state.register_function_rewrite(Arc::new(KeepInstants::new(state.config_options())))?;
    state.register_function_rewrite(Arc::new(CompareMixed))?;
    state.register_function_rewrite(Arc::new(FoldDecimals))
}

/// The rules for one statement, with what they need to know about its text.
pub(crate) enum Rules {
    Current(Numerals),
    /// The rules of nodes below [`Level::SQL_PARAMETERS`], which must arrive at the same plan.
    Earlier(Rounded),
}

impl Rules {
    /// Reads the literals of a statement, and marks what its plan would not show.
    pub(crate) fn prepare(statement: &mut Statement, level: Level) -> Self {
        match statement {
            _ if level < Level::SQL_PARAMETERS => Self::Earlier(Rounded::of(statement)),
            Statement::Statement(statement) => {
                lists::rewrite(statement);
                Self::Current(Numerals::of(statement))
            }
            _ => Self::Current(Numerals::default()),
        }
    }

    /// Rewrites the statement's plan, which must not have been analyzed yet.
    pub(crate) fn apply(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        match self {
            Self::Current(numerals) => plan::rewrite(plan, numerals),
            Self::Earlier(rounded) => decimals::rewrite(plan, rounded),
        }
    }
}
