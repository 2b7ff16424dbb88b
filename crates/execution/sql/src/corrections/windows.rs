//! Gives a window its partition keys in a form whose order DataFusion recognizes.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, Window, ident};

/// Computes the casts among several partition keys in the window's input. DataFusion would omit the
/// sort if the input is sorted by the uncast columns, and then find the rows unsorted.
pub(crate) fn precompute_casts(plan: LogicalPlan) -> Result<LogicalPlan> {
    let name = |at: usize| format!("__partition_key_{at}");
    let rewrite = |node: LogicalPlan| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        let (mut casts, mut calls) = (Vec::new(), Vec::new());
        for call in &window.window_expr {
            let saved = NamePreserver::new_for_projection().save(call);
            let mut call = call.clone().unalias_nested().data;
            if let Expr::WindowFunction(function) = &mut call
                && let keys @ [_, _, ..] = function.params.partition_by.as_mut_slice()
            {
                for key in keys.iter_mut().filter(|key| matches!(key, Expr::Cast(_))) {
                    let at = casts.iter().position(|cast| cast == key).unwrap_or(casts.len());
                    let cast = std::mem::replace(key, ident(name(at)));
                    casts.extend((at == casts.len()).then_some(cast));
                }
            }
            calls.push(saved.restore(call));
        }
        if casts.is_empty() {
            return Ok(Transformed::no(node));
        }
        let casts = casts.into_iter().enumerate().map(|(at, cast)| cast.alias(name(at)));
        let columns = window.input.schema().iter().map(Expr::from).chain(casts).collect();
        let input =
            LogicalPlan::Projection(Projection::try_new(columns, Arc::clone(&window.input))?);
        let wider = Arc::new(LogicalPlan::Window(Window::try_new(calls, Arc::new(input))?));
        let result = Projection::new_from_schema(wider, Arc::clone(&window.schema));
        Ok(Transformed::yes(LogicalPlan::Projection(result)))
    };
    plan.transform_up(rewrite).data()
}
