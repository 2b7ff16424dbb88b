//! Finds the key, or the range of keys, to which a filter confines a write.

use std::ops::Bound;

use breccia_postgres_values::{Modifier, Result, Type, Value};
use breccia_schema::{Change, KeyCodec, KeyRange};
use breccia_types::limits::KEY_BYTES_MAX;
use bytes::Bytes;

use super::compiler::is_invariant;
use super::{Insert, Operation, row_width};
use crate::tree::{Expr, ExprKind};
use crate::{Scope, UserTable, evaluate};

/// The key that a filter or an inserted row names.
#[derive(Debug)]
pub struct GivenKey {
    pub(super) values: Vec<Expr>,
    /// `None` if the only value is the `_key` itself.
    codec: Option<KeyCodec>,
}

/// A comparison of a column with a value that is the same for all rows.
struct Test<'a> {
    column: usize,
    operator: &'static str,
    value: &'a Expr,
}

impl GivenKey {
    /// Returns the only key that a write names, if its text and parameters determine that key.
    /// The form of the plan must not count, because a schema change can alter it before a retry.
    pub(crate) fn fixed(table: &UserTable, operation: &Operation) -> Option<Self> {
        let key = match operation {
            Operation::Insert(insert) => Self::inserted(insert),
            Operation::Modify(modify) => Self::extract(table, &mut modify.change.conditions()),
            Operation::Merge(_) => None,
        };
        key.filter(|key| !key.values.iter().any(|value| value.contains(&may_vary)))
    }

    fn inserted(insert: &Insert) -> Option<Self> {
        let [cells] = insert.rows.as_slice() else { return None };
        let layout = &insert.layout;
        if insert.query.is_some() || matches!(layout.schema.change, Some(Change::Convert)) {
            return None;
        }
        let codec = KeyCodec::new(&layout.schema);
        let cell =
            |column: &usize| cells.get(layout.given.iter().position(|it| it == column)?)?.clone();
        let values: Vec<Expr> = codec.positions().iter().map(cell).collect::<Option<_>>()?;
        (!values.is_empty()).then_some(Self { values, codec: Some(codec) })
    }

    /// Removes the conditions that determine a whole key.
    pub(super) fn extract(table: &UserTable, conditions: &mut Vec<&Expr>) -> Option<Self> {
        let mut take = |column: usize| {
            let is_equality = |test: Test<'_>| test.column == column && test.operator == "=";
            let index = conditions.iter().position(|it| Test::of(it).is_some_and(is_equality))?;
            Some(Test::of(conditions.remove(index))?.value.clone())
        };
        if let Some(key) = take(row_width(table) - 1) {
            return Some(Self { values: vec![key], codec: None });
        }
        // Until a conversion has checked the rows, their keys need not follow from their columns.
        let schema = table.schema.as_ref().filter(|it| !matches!(it.change, Some(Change::Convert)));
        let codec = KeyCodec::new(schema?);
        let values: Vec<_> = codec.positions().iter().copied().map(take).collect::<Option<_>>()?;
        (!values.is_empty()).then_some(Self { values, codec: Some(codec) })
    }

    /// Returns the stored key, or `None` if no row can match.
    pub fn bind(&self, parameters: &[Value], scope: &Scope<'_>) -> Result<Option<Bytes>> {
        let values = self.values.iter().map(|value| evaluate(value, &[], parameters, scope));
        let values: Vec<Value> = values.collect::<Result<_>>()?;
        Ok(match (&self.codec, values.as_slice()) {
            (Some(codec), values) => codec.of_values(values).map(Bytes::from),
            (None, [Value::Text(key)]) if key.len() <= KEY_BYTES_MAX => {
                Some(Bytes::copy_from_slice(key.as_bytes()))
            }
            (None, _) => None,
        })
    }
}

/// Even a constant date can differ in a retry, because it may be spelled `today`.
fn may_vary(expr: &Expr) -> bool {
    let is_plain = expr.ty.is_integer() || expr.ty == Type::UUID || expr.ty.category() == 'S';
    !is_plain
        || !matches!(expr.kind, ExprKind::Constant(_) | ExprKind::Parameter(_) | ExprKind::Cast(_))
}

/// Returns a range with every key for which the conditions hold. Their constants must be folded.
pub(super) fn range(table: &UserTable, conditions: &[&Expr]) -> KeyRange {
    let tests = Vec::from_iter(conditions.iter().copied().filter_map(Test::of));
    let mut range = match &table.schema {
        Some(schema) => range_of_columns(&KeyCodec::new(schema), &tests),
        None => KeyRange { from: Vec::new(), to: None },
    };
    for test in tests.iter().filter(|test| test.column == row_width(table) - 1) {
        let Some(Value::Text(text)) = test.constant() else { continue };
        let KeyRange { from, to } = range_of_text(test.operator, text);
        range.from = range.from.max(from);
        range.to = range.to.into_iter().chain(to).min();
    }
    range.to = range.to.map(|to| to.max(range.from.clone()));
    range
}

fn range_of_columns(codec: &KeyCodec, tests: &[Test<'_>]) -> KeyRange {
    let mut equal = Vec::new();
    for column in codec.positions() {
        let find = |operator: &str| {
            tests.iter().find(|it| it.column == *column && it.operator == operator)?.constant()
        };
        let bound = |strict: &str, lax: &str| {
            let excluded = find(strict).map(Bound::Excluded);
            excluded.or(find(lax).map(Bound::Included)).unwrap_or(Bound::Unbounded)
        };
        match find("=") {
            Some(value) => equal.push(value.clone()),
            None => return codec.range(&equal, bound(">", ">="), bound("<", "<=")),
        }
    }
    codec.range(&equal, Bound::Unbounded, Bound::Unbounded)
}

fn range_of_text(operator: &str, text: &str) -> KeyRange {
    let after = || Some([text.as_bytes(), &[0]].concat());
    match operator {
        "=" => KeyRange { from: text.into(), to: after() },
        ">" | ">=" => KeyRange { from: text.into(), to: None },
        "<" => KeyRange { from: Vec::new(), to: Some(text.into()) },
        "<=" => KeyRange { from: Vec::new(), to: after() },
        "~~" => range_of_text("starts_with", text.split(['%', '_', '\\']).next().unwrap_or("")),
        "starts_with" => {
            // No byte of UTF-8 is 255.
            let to = text.as_bytes().split_last().map(|(last, rest)| [rest, &[last + 1]].concat());
            KeyRange { from: text.into(), to }
        }
        _ => KeyRange { from: Vec::new(), to: None },
    }
}

impl<'a> Test<'a> {
    fn of(condition: &'a Expr) -> Option<Self> {
        let ExprKind::Call { routine, arguments } = &condition.kind else { return None };
        let [left, right] = arguments.as_slice() else { return None };
        Self::new(left, routine.name, right)
            .or_else(|| Self::new(right, crate::translate::mirrored(routine.name)?, left))
    }

    fn new(operand: &Expr, operator: &'static str, value: &'a Expr) -> Option<Self> {
        let is_text = |expr: &Expr| matches!(expr.ty, Type::TEXT | Type::VARCHAR);
        let is_relabeled = is_text(operand) && operand.modifier == Modifier::NONE;
        let column = match &operand.kind {
            ExprKind::Cast(inner) if is_relabeled && is_text(inner) => &**inner,
            _ => operand,
        };
        let ExprKind::Column(id) = column.kind else { return None };
        let are_alike =
            operand.ty == value.ty || (operand.ty.is_integer() && value.ty.is_integer());
        (are_alike && is_invariant(value)).then_some(Self { column: id.index(), operator, value })
    }

    fn constant(&self) -> Option<&'a Value> {
        let ExprKind::Constant(value) = &self.value.kind else { return None };
        (!value.is_null()).then_some(value)
    }
}
