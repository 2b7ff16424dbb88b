//! Turns long lists of constants into sorted arrays, in which a program finds a value by bisection.
//!
//! ORMs send `in` with a value for each row, and `case` with a branch for each row. Testing them one
//! by one would take quadratic time.

use breccia_postgres_values::{Call, Pattern, Result, Routine, Type, Value, order};

use super::Translator;
use super::fold::{constant, detach};
use crate::local::have_same_keys;
use crate::tree::{Expr, ExprKind, RoutineRef, When};

/// Returns the position of a value in a sorted array, counted from 1, or 0. No query can call it.
pub(crate) static SORTED_POSITION: Routine =
    Routine::scalar("sorted_position", &[Pattern::Any, Pattern::AnyArray], Pattern::INT4, find);

/// Shorter lists stay as the client wrote them.
const ITEMS_MIN: usize = 64;

fn find(call: &Call<'_>) -> Result<Value> {
    let wanted = call.value(0)?;
    let ty = call.ty(0)?;
    let found = call.value(1)?.array()?.binary_search_by(|item| order::compare(item, wanted, ty));
    Ok(Value::Int(found.ok().and_then(|at| i64::try_from(at + 1).ok()).unwrap_or(0)))
}

impl Translator<'_> {
    /// Rewrites the long lists in a folded expression, except those in its subqueries.
    pub(super) fn sort_lists(&mut self, expr: &mut Expr) {
        if matches!(expr.kind, ExprKind::Subquery(_)) {
            return;
        }
        for child in expr.children_mut() {
            self.sort_lists(child);
        }
        if let Some(search) = membership(expr).or_else(|| self.choice(expr)) {
            *expr = search;
        }
    }

    /// Rewrites the first branches of a `case`, if they map the values of one operand to constants.
    fn choice(&mut self, case: &mut Expr) -> Option<Expr> {
        let ExprKind::Case { branches, .. } = &mut case.kind else { return None };
        let (subject, _, _) = mapping(branches.first().filter(|_| branches.len() >= ITEMS_MIN)?)?;
        let pairs = branches.iter().map_while(|branch| {
            let (_, key, result) = mapping(branch).filter(|(own, ..)| *own == subject)?;
            Some((key.clone(), result.clone()))
        });
        let mut pairs = Vec::from_iter(pairs);
        if pairs.len() < ITEMS_MIN || subject.is_volatile() || subject.has_subquery() {
            return None;
        }
        let subject = subject.clone();
        let replaced = pairs.len();
        // The sort is stable, so the first branch for a key remains.
        pairs.sort_by(|left, right| order::compare(&left.0, &right.0, subject.ty));
        pairs.dedup_by(|left, right| order::compare(&left.0, &right.0, subject.ty).is_eq());
        let (keys, results): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        let position = self.column(Type::INT4);
        let array = Box::new(Expr::constant(results.into(), case.ty.array()));
        let item = ExprKind::Subscript { array, index: Box::new(position.into()) };
        let found = When { condition: is_found(position.into()), result: Expr::new(item, case.ty) };
        branches.splice(..replaced, [found]);
        let value = Box::new(sorted_position(subject, keys));
        let body = Box::new(detach(case));
        Some(Expr::new(ExprKind::Let { column: position.id, value, body }, case.ty))
    }
}

/// Returns the operand, the constant that it must equal, and the constant result of a branch.
fn mapping(When { condition, result }: &When) -> Option<(&Expr, &Value, &Value)> {
    let ExprKind::Call { routine, arguments } = &condition.kind else { return None };
    let [subject, key] = arguments.as_slice() else { return None };
    (routine.name == "=" && have_same_keys(subject.ty, key.ty)).then_some(())?;
    Some((subject, constant(key)?, constant(result)?))
}

/// Rewrites `= any` or `<> all` of a constant array.
fn membership(expr: &mut Expr) -> Option<Expr> {
    let ExprKind::Quantified { operator, is_all, left, array } = &mut expr.kind else {
        return None;
    };
    let items = constant(array)?.array().ok().filter(|items| items.len() >= ITEMS_MIN)?;
    let equality = if *is_all { "<>" } else { "=" };
    (operator.name == equality && have_same_keys(left.ty, array.ty.element()?)).then_some(())?;
    let mut keys = Vec::from_iter(items.iter().filter(|item| !item.is_null()).cloned());
    let has_null = keys.len() < items.len();
    keys.sort_unstable_by(|first, second| order::compare(first, second, left.ty));
    let mut test = is_found(sorted_position(detach(left), keys));
    if has_null {
        let unknown = Expr::constant(Value::Null, Type::BOOL);
        test = Expr::new(ExprKind::Or(vec![test, unknown]), Type::BOOL);
    }
    Some(if *is_all { Expr::new(ExprKind::Not(Box::new(test)), Type::BOOL) } else { test })
}

fn sorted_position(value: Expr, keys: Vec<Value>) -> Expr {
    let keys = Expr::constant(keys.into(), value.ty.array());
    let routine = RoutineRef(&SORTED_POSITION);
    Expr::new(ExprKind::Call { routine, arguments: vec![value, keys] }, Type::INT4)
}

fn is_found(position: Expr) -> Expr {
    Expr::new(ExprKind::Cast(Box::new(position)), Type::BOOL)
}
