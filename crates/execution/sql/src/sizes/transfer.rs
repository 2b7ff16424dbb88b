//! Takes bounded functions apart and puts them together again, so that they can cross nodes.

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use super::estimate::Size;
use super::internal::{JoinTexts, LambdaInput};
use super::{Bounded, Bounds, functions, whole_bytes};

/// What a bounded function has besides the function that it wraps.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bound {
    /// How often a lambda uses its item, or zero for other functions.
    pub(crate) item_uses: usize,
    /// Bytes that one call may produce.
    pub(crate) call_bytes: usize,
    /// Bytes that the constants of the query have taken from its budget.
    pub(crate) constant_bytes: usize,
}

/// Returns the parts of a function if it is bounded, and [`Wrapper::wrap`] can restore it.
pub(crate) fn unwrap(function: &ScalarUDF) -> Option<(&ScalarUDF, Bound)> {
    let Bounded { inner, size, budget } = function.inner().downcast_ref::<Bounded>()?;
    let item_uses = if let Size::Lambda(uses) = size { *uses } else { 0 };
    let budget = budget.0.lock();
    let bound = Bound {
        item_uses,
        call_bytes: whole_bytes(budget.of_call),
        constant_bytes: whole_bytes(budget.of_constants),
    };
    (growth(inner.name(), item_uses) == Some(*size)).then_some((inner.as_ref(), bound))
}

/// Restores the bounded functions of one stage, which share a budget.
#[derive(Default)]
pub(crate) struct Wrapper(Bounds);

impl Wrapper {
    /// Returns `None` if a function of this name is never bounded.
    pub(crate) fn wrap(&self, inner: Arc<ScalarUDF>, bound: Bound) -> Option<Arc<ScalarUDF>> {
        let size = growth(inner.name(), bound.item_uses)?;
        let Self(bounds @ Bounds(budget)) = self;
        let mut budget = budget.0.lock();
        budget.of_call = bound.call_bytes as f64;
        budget.of_constants = bound.constant_bytes as f64;
        Some(bounds.bounded(inner, size))
    }
}

/// Returns the function of this name that is inserted only to be bounded.
pub(crate) fn inserted(name: &str) -> Option<ScalarUDF> {
    match name {
        "join_texts" => Some(ScalarUDF::new_from_impl(JoinTexts::default())),
        "lambda_input" => Some(ScalarUDF::new_from_impl(LambdaInput::default())),
        _ => None,
    }
}

fn growth(name: &str, item_uses: usize) -> Option<Size> {
    match name {
        "join_texts" => Some(Size::Sum),
        "lambda_input" => Some(Size::Lambda(item_uses)),
        _ => functions::growth_of(name),
    }
}
