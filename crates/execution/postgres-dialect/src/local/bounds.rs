//! The conditions that a read can test, with values that are computed for each read.

use std::collections::BTreeSet;

use breccia_postgres_values::{Result, Type, Value, order};

use super::index::have_same_keys;
use super::machine::Machine;
use super::memory::Keys;
use super::plan::ids;
use super::planner::{Planner, as_column};
use super::reads::Reads;
use crate::reading::{Comparison, Condition};
use crate::translate::{self, mirrored, without_widening};
use crate::tree::{Column, ColumnId, Expr, ExprKind, Subquery, SubqueryKind, conjuncts};

/// A condition that holds for every row that passes a filter, and perhaps for others.
#[derive(Clone)]
pub(super) enum Test<'q> {
    All(Vec<Test<'q>>),
    Any(Vec<Test<'q>>),
    Column(Column, Bound<'q>),
    /// A condition that reads none of the tested columns, as in `$1 is null or a = $1`.
    Holds(&'q Expr),
}

#[derive(Clone, Copy)]
pub(super) enum Bound<'q> {
    Compare(&'static str, &'q Expr),
    /// The column equals an element of an array.
    In(&'q Expr),
    /// The column equals the expression for some row of a quantified subquery.
    InRows(&'q Subquery, &'q Expr),
    Like(&'q Expr),
    StartsWith(&'q Expr),
    Is(bool),
    Null,
    NotNull,
}

/// The columns that a test may restrict, and those that its values must not read.
#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) own: &'a BTreeSet<ColumnId>,
    /// The columns that are not loaded yet, including `own`.
    pub(super) pending: &'a BTreeSet<ColumnId>,
}

impl<'q> Planner<'_, 'q> {
    /// Returns `None` if the condition says nothing about the columns that a read could use.
    pub(super) fn test(&mut self, condition: &'q Expr, sides: Sides<'_>) -> Option<Test<'q>> {
        let own = |expr: &Expr| operand(expr).filter(|column| sides.own.contains(&column.id));
        let on = |expr: &Expr, bound| Some(Test::Column(own(expr)?, bound));
        match &condition.kind {
            ExprKind::And(parts) => all(parts.iter().filter_map(|part| self.test(part, sides))),
            ExprKind::Or(parts) => {
                let parts = parts.iter().map(|part| {
                    self.test(part, sides).or_else(|| self.value(part, sides).map(Test::Holds))
                });
                parts.collect::<Option<_>>().map(Test::Any)
            }
            ExprKind::Column(_) => on(condition, Bound::Is(true)),
            ExprKind::IsTruth { operand, truth } => on(operand, Bound::Is(*truth)),
            ExprKind::IsNull(operand) => on(operand, Bound::Null),
            ExprKind::Not(negated) => match &negated.kind {
                ExprKind::IsNull(operand) => on(operand, Bound::NotNull),
                _ => on(negated, Bound::Is(false)),
            },
            ExprKind::Call { routine, arguments } => match arguments.as_slice() {
                [left, right] if own(left).is_some() => {
                    self.binary(own(left)?, routine.name, right, sides)
                }
                [left, right] => self.binary(own(right)?, mirrored(routine.name)?, left, sides),
                _ => None,
            },
            ExprKind::Quantified { operator, is_all: false, left, array }
                if operator.name == "=" && are_alike(own(left)?.ty, array.ty.element()?) =>
            {
                on(left, Bound::In(self.value(array, sides)?))
            }
            ExprKind::Subquery(subquery) => self.membership(subquery, sides),
            _ => None,
        }
    }

    fn binary(
        &mut self,
        column: Column,
        operator: &'static str,
        value: &'q Expr,
        sides: Sides<'_>,
    ) -> Option<Test<'q>> {
        let value = self.value(value, sides).filter(|value| are_alike(column.ty, value.ty))?;
        let is_text = matches!(column.ty, Type::TEXT | Type::VARCHAR);
        let bound = match operator {
            "~~" if is_text => Bound::Like(value),
            "starts_with" if is_text => Bound::StartsWith(value),
            _ => mirrored(operator).map(|_| Bound::Compare(operator, value))?,
        };
        Some(Test::Column(column, bound))
    }

    fn membership(&mut self, subquery: &'q Subquery, sides: Sides<'_>) -> Option<Test<'q>> {
        let SubqueryKind::Quantified { is_all: false, columns, test } = &subquery.kind else {
            return None;
        };
        let reads = self.plans.survey.query(&subquery.query);
        if reads.is_volatile || !reads.columns.is_disjoint(sides.pending) {
            return None;
        }
        let outputs = ids(columns);
        all(conjuncts(Some(test)).into_iter().filter_map(|part| {
            let (left, right) = equality(part)?;
            let column = operand(left).filter(|column| sides.own.contains(&column.id))?;
            (are_alike(column.ty, right.ty) && self.reads(right).is_function_of(&outputs))
                .then_some(Test::Column(column, Bound::InRows(subquery, right)))
        }))
    }

    /// Returns the expression, or a constant that it equals, if it can be computed before the read.
    fn value(&mut self, expr: &'q Expr, sides: Sides<'_>) -> Option<&'q Expr> {
        let column = operand(expr).filter(|column| have_same_keys(column.ty, expr.ty));
        let constant = column.and_then(|column| self.constants.get(&column.id).copied());
        constant.or_else(|| self.is_independent(expr, sides.pending).then_some(expr))
    }

    /// Records the constants that some of these columns equal, directly or through each other.
    pub(super) fn find_constants(&mut self, conditions: &[&'q Expr], columns: &BTreeSet<ColumnId>) {
        const LINKS_MAX: usize = 4;
        let pairs = conditions.iter().filter_map(|condition| equality(condition));
        let pairs: Vec<_> =
            pairs.flat_map(|(left, right)| [(left, right), (right, left)]).collect();
        for &(left, right) in pairs.iter().cycle().take(LINKS_MAX * pairs.len()) {
            let Some(column) = operand(left).filter(|it| columns.contains(&it.id)) else {
                continue;
            };
            let constant = match operand(right) {
                _ if !have_same_keys(column.ty, right.ty) => None,
                Some(other) if !have_same_keys(other.ty, right.ty) => None,
                Some(other) => self.constants.get(&other.id).copied(),
                None if right.reads_columns() || right.has_subquery() || right.is_volatile() => {
                    None
                }
                None => Some(right),
            };
            if let Some(constant) = constant {
                self.constants.entry(column.id).or_insert(constant);
            }
        }
    }

    /// Returns the inputs of the values of some tests.
    pub(super) fn inputs(&mut self, tests: &[Test<'q>]) -> Inputs {
        let mut inputs = Inputs::default();
        tests.iter().for_each(|test| self.add_inputs(test, &mut inputs));
        inputs
    }

    fn add_inputs(&mut self, test: &Test<'q>, inputs: &mut Inputs) {
        match test {
            Test::All(parts) | Test::Any(parts) => {
                parts.iter().for_each(|part| self.add_inputs(part, inputs))
            }
            Test::Column(_, Bound::Is(_) | Bound::Null | Bound::NotNull) => {}
            Test::Column(_, Bound::InRows(subquery, _)) => {
                inputs.reads.add(&self.plans.survey.query(&subquery.query));
                inputs.has_subquery = true;
            }
            Test::Holds(value)
            | Test::Column(
                _,
                Bound::Compare(_, value)
                | Bound::In(value)
                | Bound::Like(value)
                | Bound::StartsWith(value),
            ) => {
                inputs.reads.add(&self.reads(value));
                inputs.has_subquery |= value.has_subquery();
            }
        }
    }
}

/// What the values of some tests depend on, besides parameters.
#[derive(Default)]
pub(super) struct Inputs {
    pub(super) reads: Reads,
    pub(super) has_subquery: bool,
}

impl Test<'_> {
    /// Returns what the test implies for other columns, which equal some of its own.
    pub(super) fn renamed(&self, rename: &dyn Fn(Column) -> Option<Column>) -> Option<Self> {
        self.mapped(&|column, _| rename(column))
    }

    /// Like [`Test::renamed`], for a replacement that depends on the bound.
    pub(super) fn mapped(&self, map: &dyn Fn(Column, Bound<'_>) -> Option<Column>) -> Option<Self> {
        match self {
            Self::All(parts) => all(parts.iter().filter_map(|part| part.mapped(map))),
            Self::Any(parts) => {
                parts.iter().map(|part| part.mapped(map)).collect::<Option<_>>().map(Self::Any)
            }
            Self::Column(column, bound) => Some(Self::Column(map(*column, *bound)?, *bound)),
            Self::Holds(_) => Some(self.clone()),
        }
    }

    /// Whether every alternative has such a bound on the column. One that reads no column is
    /// assumed to be false.
    pub(super) fn has(&self, column: ColumnId, accepts: &dyn Fn(Bound<'_>) -> bool) -> bool {
        match self {
            Self::All(parts) => parts.iter().any(|part| part.has(column, accepts)),
            Self::Any(parts) => {
                let mut tested = parts.iter().filter(|it| !matches!(it, Self::Holds(_))).peekable();
                tested.peek().is_some() && tested.all(|part| part.has(column, accepts))
            }
            Self::Column(own, bound) => own.id == column && accepts(*bound),
            Self::Holds(_) => false,
        }
    }
}

impl<'q> Machine<'q> {
    /// Computes the values of tests on a table's columns. A value that fails restricts nothing,
    /// because the filter may never evaluate it.
    pub(super) fn condition(&self, tests: &'q [Test<'q>], columns: &[Column]) -> Condition {
        let mut parts = Vec::with_capacity(tests.len());
        for test in tests {
            match self.bind(test, columns) {
                Ok(Some(Condition::All(inner))) => parts.extend(inner),
                Ok(Some(part)) if part == NEVER => return NEVER,
                Ok(Some(part)) => parts.push(part),
                Ok(None) | Err(_) => {}
            }
        }
        only_or(parts, Condition::All)
    }

    fn bind(&self, test: &'q Test<'q>, columns: &[Column]) -> Result<Option<Condition>> {
        match test {
            Test::All(parts) => Ok(Some(self.condition(parts, columns))),
            Test::Any(parts) => {
                let parts =
                    parts.iter().map(|it| self.condition(std::slice::from_ref(it), columns));
                let parts: Vec<_> = parts.filter(|part| *part != NEVER).collect();
                Ok((!parts.contains(&ALWAYS)).then(|| only_or(parts, Condition::Any)))
            }
            Test::Holds(condition) => Ok((!self.holds(Some(condition))?).then_some(NEVER)),
            Test::Column(column, bound) => match columns.iter().position(|it| it.id == column.id) {
                Some(position) => self.bind_column(position, column.ty, *bound),
                None => Ok(None),
            },
        }
    }

    fn bind_column(&self, column: usize, ty: Type, bound: Bound<'q>) -> Result<Option<Condition>> {
        Ok(match bound {
            Bound::Compare(operator, expr) => match self.value(expr)? {
                Value::Null => Some(NEVER),
                value => translate::Test { operand: ty, operator, constant: expr.ty }
                    .adapt(&value, self.scope.context)
                    .map(|value| Condition::Compare { column, comparison: named(operator), value }),
            },
            Bound::In(array) => match self.value(array)? {
                Value::Array(items) => self.list(column, ty, &items, Type::of(array.ty.scalar))?,
                _ => Some(NEVER),
            },
            Bound::InRows(subquery, value) => {
                self.list(column, ty, &self.values_in(subquery, value)?, value.ty)?
            }
            Bound::Like(pattern) => Some(match self.value(pattern)? {
                Value::Text(pattern) => Condition::Like { column, pattern },
                _ => NEVER,
            }),
            Bound::StartsWith(prefix) => Some(match self.value(prefix)? {
                Value::Text(prefix) => {
                    let escaped =
                        prefix.replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_");
                    Condition::Like { column, pattern: format!("{escaped}%").into() }
                }
                _ => NEVER,
            }),
            Bound::Is(truth) => Some(Condition::Compare {
                column,
                comparison: Comparison::Equal,
                value: truth.into(),
            }),
            Bound::Null => Some(Condition::IsNull(column)),
            Bound::NotNull => Some(Condition::IsNotNull(column)),
        })
    }

    fn list(
        &self,
        column: usize,
        operand: Type,
        items: &[Value],
        constant: Type,
    ) -> Result<Option<Condition>> {
        let test = translate::Test { operand, operator: "=", constant };
        let mut seen = Keys::new(self.budget);
        let mut values = Vec::with_capacity(items.len());
        for item in items.iter().filter(|item| !item.is_null()) {
            self.check()?;
            let Some(value) = test.adapt(item, self.scope.context) else { return Ok(None) };
            if seen.insert(order::key(&value, operand))? {
                values.push(value);
            }
        }
        Ok(Some(match values.len() {
            0 => NEVER,
            1 => Condition::Compare {
                column,
                comparison: Comparison::Equal,
                value: values.remove(0),
            },
            _ => Condition::In { column, values },
        }))
    }
}

pub(super) const NEVER: Condition = Condition::Any(Vec::new());
const ALWAYS: Condition = Condition::All(Vec::new());

fn only_or(parts: Vec<Condition>, combine: fn(Vec<Condition>) -> Condition) -> Condition {
    <[Condition; 1]>::try_from(parts).map_or_else(combine, |[only]| only)
}

fn all<'q>(parts: impl Iterator<Item = Test<'q>>) -> Option<Test<'q>> {
    let mut parts: Vec<_> = parts.collect();
    if parts.len() > 1 { Some(Test::All(parts)) } else { parts.pop() }
}

/// Returns the column that an operand is, apart from a cast to a wider type.
pub(super) fn operand(expr: &Expr) -> Option<Column> {
    as_column(without_widening(expr))
}

pub(super) fn equality(condition: &Expr) -> Option<(&Expr, &Expr)> {
    let ExprKind::Call { routine, arguments } = &condition.kind else { return None };
    let [left, right] = arguments.as_slice() else { return None };
    (routine.name == "=").then_some((left, right))
}

/// Whether [`translate::Test::adapt`] converts a value for a comparison with a column.
pub(super) fn are_alike(column: Type, value: Type) -> bool {
    let is_float = |ty| matches!(ty, Type::FLOAT4 | Type::FLOAT8);
    let is_instant = |ty| matches!(ty, Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ);
    have_same_keys(column, value)
        || (is_float(column) && is_float(value))
        || (is_instant(column) && is_instant(value))
}

fn named(operator: &str) -> Comparison {
    match operator {
        "=" => Comparison::Equal,
        "<" => Comparison::Less,
        "<=" => Comparison::LessOrEqual,
        ">" => Comparison::Greater,
        ">=" => Comparison::GreaterOrEqual,
        _ => Comparison::NotEqual,
    }
}
