//! Keeps a subquery from failing for the rows that `case` or `coalesce` does not pass to it.
//!
//! The engine runs a subquery as a join, for all outer rows. In an alternative that has one, each
//! operation that could fail therefore reads its outer columns as null unless the row reaches it.

use std::collections::HashSet;

use breccia_postgres_values::{Result, Type};

use super::fold::detach;
use super::literal::{mirrored, without_widening};
use crate::tree::{ColumnId, Expr, ExprKind, Part, Query, SubqueryKind, When};

/// The size of a guard, which is copied for each column that it protects.
const NODES_MAX: usize = 64;

/// Conditions that hold for every row that reaches an alternative.
#[derive(Clone)]
struct Guard<'a> {
    /// The columns of `let`, which exist only within their own expression.
    locals: &'a HashSet<ColumnId>,
    conditions: Vec<Expr>,
    nodes: usize,
    /// Whether a condition was left out. Later ones might fail without it.
    is_closed: bool,
}

pub(super) fn guard_subqueries(query: &mut Query) -> Result<()> {
    let mut locals = HashSet::new();
    let mut has_subquery = false;
    query.walk(&mut |expr| match expr.kind {
        ExprKind::Let { column, .. } => locals.extend([column]),
        ExprKind::Subquery(_) => has_subquery = true,
        _ => {}
    });
    if !has_subquery {
        return Ok(());
    }
    query.visit(&mut |part| {
        if let Part::Expr(expr) = part {
            Guard { locals: &locals, conditions: Vec::new(), nodes: 0, is_closed: false }
                .alternatives(expr)?;
        }
        Ok(true)
    })
}

impl Guard<'_> {
    fn alternatives(mut self, expr: &mut Expr) -> Result<()> {
        if !matches!(expr.kind, ExprKind::Case { .. } | ExprKind::Coalesce(_))
            || !expr.has_subquery()
        {
            return Ok(());
        }
        let test = |kind| Expr::new(kind, Type::BOOL);
        match &mut expr.kind {
            ExprKind::Case { branches, otherwise } => {
                for When { condition, result } in branches {
                    self.protect(condition)?;
                    let mut chosen = self.clone();
                    chosen.add(condition, |holds| *holds);
                    chosen.protect(result)?;
                    self.add(condition, |operand| {
                        let holds = test(ExprKind::IsTruth { operand, truth: true });
                        test(ExprKind::Not(Box::new(holds)))
                    });
                }
                self.protect(otherwise)
            }
            ExprKind::Coalesce(operands) => operands.iter_mut().try_for_each(|operand| {
                self.protect(operand)?;
                self.add(operand, |operand| test(ExprKind::IsNull(operand)));
                Ok(())
            }),
            _ => Ok(()),
        }
    }

    /// Adds a condition on an earlier operand, if that can be evaluated a second time.
    fn add(&mut self, operand: &Expr, condition: impl FnOnce(Box<Expr>) -> Expr) {
        operand.walk(&mut |part| {
            self.nodes += 1;
            self.is_closed |= match part.kind {
                ExprKind::Column(id) => self.locals.contains(&id),
                ExprKind::Subquery(_) => true,
                _ => part.is_volatile_call() || self.nodes > NODES_MAX,
            };
        });
        if !self.is_closed {
            self.conditions.push(condition(Box::new(operand.clone())));
        }
    }

    fn protect(&self, alternative: &mut Expr) -> Result<()> {
        if self.conditions.is_empty() || !alternative.has_subquery() {
            return Ok(());
        }
        let mut inner = HashSet::new();
        alternative.visit(&mut |part| {
            match part {
                Part::Select(select) => inner.extend(select.columns().iter().map(|it| it.id)),
                Part::Expr(Expr { kind: ExprKind::Subquery(subquery), .. }) => {
                    if let SubqueryKind::Quantified { columns, .. } = &subquery.kind {
                        inner.extend(columns.iter().map(|it| it.id));
                    }
                }
                Part::Expr(expr) => return Ok(self.protect_operands(expr, &inner)),
                _ => {}
            }
            Ok(true)
        })
    }

    /// Guards the outer columns in an operation that may fail and has no subquery. Returns whether
    /// its operands must still be visited.
    fn protect_operands(&self, expr: &mut Expr, inner: &HashSet<ColumnId>) -> bool {
        if !may_fail(expr) || expr.has_subquery() {
            return true;
        }
        let mut pending = expr.children_mut();
        while let Some(operand) = pending.pop() {
            match operand.kind {
                ExprKind::Column(id) if inner.contains(&id) || self.locals.contains(&id) => {}
                ExprKind::Column(_) => {
                    let ty = operand.ty;
                    let mut otherwise = Box::new(detach(operand));
                    let condition = Expr::new(ExprKind::And(self.conditions.clone()), Type::BOOL);
                    let branches = vec![When { condition, result: detach(&mut otherwise) }];
                    *operand = Expr::new(ExprKind::Case { branches, otherwise }, ty);
                }
                _ => pending.extend(operand.children_mut()),
            }
        }
        false
    }
}

/// Whether an operation can fail for some values, but not for nulls. Strings are left alone, because
/// a null could make an enclosing call fail, as the key of an object does.
fn may_fail(expr: &Expr) -> bool {
    expr.ty.category() != 'S'
        && match &expr.kind {
            ExprKind::Call { routine, .. } => routine.is_strict && mirrored(routine.name).is_none(),
            ExprKind::Cast(_) => std::ptr::eq(without_widening(expr), expr),
            _ => false,
        }
}
