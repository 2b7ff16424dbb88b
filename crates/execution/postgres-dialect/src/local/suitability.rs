//! Decides whether a planned query may run in rounds, and whether it needs a worker thread.

use breccia_postgres_values::{Body as RoutineBody, Routine, Type};

use super::planner::Plans;
use crate::tree::{Body, Expr, ExprKind, Query};

/// Evaluating an expression of this depth needs little stack.
const LIGHT_DEPTH_MAX: usize = 24;

/// The properties of a query that the rounds depend on.
pub(super) struct Suitability<'q> {
    /// The outermost targets, if some of them are volatile. Only the last pass computes those.
    pub(super) volatile_targets: Option<&'q [Expr]>,
    /// The computations that no row affects. PostgreSQL reports their errors even without rows.
    pub(super) constants: Vec<&'q Expr>,
    /// Whether no single step takes long or needs much stack.
    pub(super) is_light: bool,
    /// Whether a step matches a pattern, which is quick only for the usual ones.
    pub(super) has_patterns: bool,
}

impl<'q> Suitability<'q> {
    /// Returns `None` if repeating a pass could change its course or repeat an effect, or if the
    /// query needs the analytical engine.
    pub(super) fn of(query: &'q Query, plans: &Plans<'q>) -> Option<Self> {
        if plans.survey.needs_engine() {
            return None;
        }
        let targets: &[Expr] = match &query.body {
            Body::Select(select) => &select.targets,
            _ => &[],
        };
        let mut roots = Vec::new();
        query.roots(&mut roots);
        let mut suitability = Self {
            volatile_targets: None,
            constants: Vec::new(),
            is_light: !plans.survey.reads_catalog,
            has_patterns: false,
        };
        for root in roots {
            if root.is_volatile() {
                let is_target = targets.as_ptr_range().contains(&std::ptr::from_ref(root));
                suitability.volatile_targets = Some(targets);
                (is_target && !root.has_subquery()).then_some(())?;
            }
            suitability.add(root, 0);
        }
        query.walk(&mut |expr| suitability.is_light &= is_light(expr));
        query.walk(&mut |expr| suitability.has_patterns |= matches_pattern(expr));
        suitability.is_light &= plans.survey.routines.iter().all(|it| is_light_routine(it));
        Some(suitability)
    }

    /// Collects the largest constant computations within `expr`, and returns whether it is one.
    fn add(&mut self, expr: &'q Expr, depth: usize) -> bool {
        self.is_light &= depth <= LIGHT_DEPTH_MAX;
        let found = self.constants.len();
        let children = expr.children();
        let mut is_constant = match &expr.kind {
            ExprKind::Column(_) => false,
            ExprKind::Call { routine, .. } => !routine.is_volatile,
            ExprKind::Subquery(subquery) => {
                let mut roots = Vec::new();
                subquery.query.roots(&mut roots);
                for root in roots {
                    self.add(root, depth + 1);
                }
                false
            }
            _ => true,
        };
        for child in &children {
            is_constant &= self.add(child, depth + 1);
        }
        if is_constant && !children.is_empty() {
            self.constants.truncate(found);
            self.constants.push(expr);
        }
        is_constant
    }
}

fn matches_pattern(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Call { routine, .. } | ExprKind::Quantified { operator: routine, .. } => {
            routine.name.contains("~~")
        }
        _ => false,
    }
}

fn is_light(expr: &Expr) -> bool {
    let scalar = Type::of(expr.ty.scalar);
    match &expr.kind {
        ExprKind::Call { routine, .. } | ExprKind::Quantified { operator: routine, .. } => {
            is_light_routine(routine)
        }
        // A short text can stand for a huge number or a deeply nested document.
        ExprKind::Cast(operand) if matches!(scalar, Type::NUMERIC | Type::JSON | Type::JSONB) => {
            operand.ty.category() == 'N'
        }
        _ => !scalar.is_object(),
    }
}

/// Whether the time of a call is about linear in the size of its arguments and its result.
fn is_light_routine(routine: &Routine) -> bool {
    const NAMES: &str = "= <> < <= > >= + - * / % || -> ->> ~~ !~~ ~~* starts_with abs round lower \
        upper length left substring concat now current_date date_trunc extract random \
        gen_random_uuid unnest generate_series count sum avg min max bool_and bool_or array_agg \
        string_agg json_agg jsonb_agg json_build_object jsonb_build_object row_to_json row_number \
        rank dense_rank lag lead json_text json_int json_float json_bool";
    !matches!(routine.body, RoutineBody::Session) && NAMES.split(' ').any(|it| it == routine.name)
}
