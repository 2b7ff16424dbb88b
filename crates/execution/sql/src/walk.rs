//! Walks the syntax tree of a statement, through dynamic dispatch.
//!
//! sqlparser's walk covers hundreds of types, and is compiled once for each type of visitor. These
//! functions give all visitors the same type. Use them instead of sqlparser's own.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{self, Expr, Visit, VisitMut, VisitorMut};

/// Calls `visit` for each expression, outer ones first.
pub(crate) fn visit_expressions(
    node: &impl Visit,
    mut visit: impl FnMut(&Expr) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let visit: &mut dyn FnMut(&Expr) -> ControlFlow<()> = &mut visit;
    ast::visit_expressions(node, visit)
}

/// Calls `visit` for each expression, inner ones first.
pub(crate) fn visit_expressions_mut<B>(
    node: &mut impl VisitMut,
    visit: impl FnMut(&mut Expr) -> ControlFlow<B>,
) -> ControlFlow<B> {
    walk(node, &mut Expressions(visit))
}

/// Passes every part of `node` to `visitor`, like [`VisitMut::visit`].
pub(crate) fn walk<B>(
    node: &mut impl VisitMut,
    visitor: &mut dyn VisitorMut<Break = B>,
) -> ControlFlow<B> {
    node.visit(&mut Dynamic(visitor))
}

struct Expressions<F>(F);

impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Expressions<F> {
    type Break = B;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
        (self.0)(expr)
    }
}

struct Dynamic<'a, B>(&'a mut dyn VisitorMut<Break = B>);

macro_rules! forward {
    ($node:ty: $($method:ident),+) => {$(
        fn $method(&mut self, node: &mut $node) -> ControlFlow<B> {
            self.0.$method(node)
        }
    )+};
}

#[deny(clippy::missing_trait_methods, reason = "a method that is not forwarded is never called")]
impl<B> VisitorMut for Dynamic<'_, B> {
    type Break = B;

    forward!(Expr: pre_visit_expr, post_visit_expr);
    forward!(ast::GroupByExpr: pre_visit_group_by, post_visit_group_by);
    forward!(ast::Ident: pre_visit_ident, post_visit_ident);
    forward!(ast::ObjectName: pre_visit_relation, post_visit_relation);
    forward!(ast::OrderBy: pre_visit_order_by, post_visit_order_by);
    forward!(ast::OrderByExpr: pre_visit_order_by_expr, post_visit_order_by_expr);
    forward!(ast::Query: pre_visit_query, post_visit_query);
    forward!(ast::Select: pre_visit_select, post_visit_select);
    forward!(ast::Statement: pre_visit_statement, post_visit_statement);
    forward!(ast::TableFactor: pre_visit_table_factor, post_visit_table_factor);
    forward!(ast::ValueWithSpan: pre_visit_value, post_visit_value);
}
