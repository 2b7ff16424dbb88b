//! Replaces the parts of a query that are the same for all rows with their values.
//!
//! As in PostgreSQL, a constant that fails is an error even if no row reaches it, unless an earlier
//! constant makes it unreachable.

use std::mem::{replace, take};

use breccia_postgres_values::{Result, Type, Value, meter};

use crate::tree::{Expr, ExprKind, Query, When};
use crate::{Scope, evaluate};

pub(super) struct Folder<'a> {
    pub(super) parameters: &'a [Value],
    pub(super) scope: &'a Scope<'a>,
}

/// Returns a folded copy of an expression.
pub(crate) fn folded(expr: &Expr, parameters: &[Value], scope: &Scope<'_>) -> Result<Expr> {
    let mut copy = expr.clone();
    Folder { parameters, scope }.expr(&mut copy)?;
    Ok(copy)
}

/// Returns the value of an expression that has been folded to a constant.
pub(super) fn constant(expr: &Expr) -> Option<&Value> {
    match &expr.kind {
        ExprKind::Constant(value) => Some(value),
        _ => None,
    }
}

/// Moves an expression out, and leaves a null.
pub(super) fn detach(expr: &mut Expr) -> Expr {
    replace(expr, Expr::constant(Value::Null, expr.ty))
}

impl Folder<'_> {
    pub(super) fn query(&self, query: &mut Query) -> Result<()> {
        let mut roots = Vec::new();
        query.roots_mut(&mut roots);
        roots.into_iter().try_for_each(|root| self.expr(root))
    }

    fn expr(&self, expr: &mut Expr) -> Result<()> {
        let simpler = match &mut expr.kind {
            ExprKind::Constant(_) | ExprKind::Column(_) => return Ok(()),
            ExprKind::And(operands) => self.connective(operands, false)?,
            ExprKind::Or(operands) => self.connective(operands, true)?,
            ExprKind::Coalesce(operands) => self.coalesce(operands, expr.ty)?,
            ExprKind::Case { branches, otherwise } => self.case(branches, otherwise)?,
            _ => {
                for child in expr.children_mut() {
                    self.expr(child)?;
                }
                self.operation(expr)?.map(|value| Expr::constant(value, expr.ty))
            }
        };
        if let Some(simpler) = simpler {
            *expr = simpler;
        }
        Ok(())
    }

    /// Returns the value of an expression whose operands have been folded, if it is constant.
    fn operation(&self, expr: &mut Expr) -> Result<Option<Value>> {
        match &mut expr.kind {
            ExprKind::Subquery(subquery) => return self.query(&mut subquery.query).map(|()| None),
            ExprKind::Call { routine, .. } if routine.is_volatile => return Ok(None),
            ExprKind::Call { routine, arguments }
                if routine.is_strict
                    && arguments.iter().filter_map(constant).any(Value::is_null) =>
            {
                return Ok(Some(Value::Null));
            }
            _ => {}
        }
        let is_constant = expr.children().into_iter().all(|child| constant(child).is_some());
        if !is_constant {
            return Ok(None);
        }
        let value = evaluate(expr, &[], self.parameters, self.scope)?;
        meter::retain(value.size_bytes())?;
        Ok(Some(value))
    }

    /// Folds `and` or `or`, whose result is `decisive` as soon as one operand is.
    fn connective(&self, operands: &mut Vec<Expr>, decisive: bool) -> Result<Option<Expr>> {
        for mut operand in take(operands) {
            self.expr(&mut operand)?;
            match constant(&operand) {
                Some(Value::Bool(truth)) if *truth == decisive => return Ok(Some(operand)),
                Some(Value::Bool(_)) => {}
                _ => operands.push(operand),
            }
        }
        Ok(unless_several(operands, Expr::constant(Value::Bool(!decisive), Type::BOOL)))
    }

    fn coalesce(&self, operands: &mut Vec<Expr>, ty: Type) -> Result<Option<Expr>> {
        for mut operand in take(operands) {
            self.expr(&mut operand)?;
            match constant(&operand) {
                Some(Value::Null) => {}
                Some(_) => {
                    operands.push(operand);
                    break;
                }
                None => operands.push(operand),
            }
        }
        Ok(unless_several(operands, Expr::constant(Value::Null, ty)))
    }

    fn case(&self, branches: &mut Vec<When>, otherwise: &mut Expr) -> Result<Option<Expr>> {
        for mut branch in take(branches) {
            self.expr(&mut branch.condition)?;
            match constant(&branch.condition) {
                Some(Value::Bool(true)) => {
                    *otherwise = branch.result;
                    break;
                }
                Some(_) => {}
                None => {
                    self.expr(&mut branch.result)?;
                    branches.push(branch);
                }
            }
        }
        self.expr(otherwise)?;
        Ok(branches.is_empty().then(|| detach(otherwise)))
    }
}

fn unless_several(operands: &mut Vec<Expr>, neutral: Expr) -> Option<Expr> {
    (operands.len() < 2).then(|| operands.pop().unwrap_or(neutral))
}
