//! The exact key ranges that a stage must read.
//!
//! The bounds of a scan (`keys`) are one range. These ranges are derived from the finished plan.

use std::iter::successors;
use std::sync::Arc;

pub(crate) use breccia_lookup::{KeySet, hull};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::{BinaryExpr, Column, InListExpr, LikeExpr, Literal};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;

use crate::lookup::Comparison;
use crate::relation::{Scan, Source};

/// The keys that can pass the filters of a stage. `top` is its topmost operator.
pub(crate) fn of_stage(top: &Arc<dyn ExecutionPlan>, scan: &Scan) -> KeySet {
    let operators: Vec<_> = successors(Some(top), |plan| plan.children().pop()).collect();
    let mut keys = KeySet::of(&scan.keys);
    let mut key_at = scan.sources.iter().position(|source| *source == Source::Key);
    for operator in operators.into_iter().rev() {
        let Some(at) = key_at else { break };
        if let Some(filter) = operator.downcast_ref::<FilterExec>() {
            keys = keys.and(&matching(filter.predicate(), at));
            if let Some(columns) = filter.projection() {
                key_at = columns.iter().position(|column| *column == at);
            }
        } else if let Some(projection) = operator.downcast_ref::<ProjectionExec>() {
            key_at = projection.expr().iter().position(|made| is_column(&made.expr, at));
        }
        // A filter above a limit must not change which rows the limit counts.
        key_at = key_at.filter(|_| operator.fetch().is_none());
    }
    keys
}

/// A superset of the keys for which a condition is true, where the key is column `at`.
fn matching(condition: &Arc<dyn PhysicalExpr>, at: usize) -> KeySet {
    bounded_by(condition, at).unwrap_or_else(KeySet::all)
}

fn bounded_by(condition: &Arc<dyn PhysicalExpr>, at: usize) -> Option<KeySet> {
    if let Some(binary) = condition.downcast_ref::<BinaryExpr>() {
        let (left, right) = (binary.left(), binary.right());
        return match *binary.op() {
            Operator::And => Some(matching(left, at).and(&matching(right, at))),
            Operator::Or => Some(KeySet::any([left, right].map(|it| matching(it, at)))),
            operator if is_column(left, at) => compared(operator, text(right)?),
            operator if is_column(right, at) => compared(operator.swap()?, text(left)?),
            _ => None,
        };
    }
    if is_null(condition) {
        return Some(KeySet::any([]));
    }
    if let Some(list) = condition.downcast_ref::<InListExpr>() {
        (!list.negated() && is_column(list.expr(), at)).then_some(())?;
        let items = list.list().iter().filter(|item| !is_null(item));
        let keys = items.map(|item| compared(Operator::Eq, text(item)?));
        return keys.collect::<Option<Vec<_>>>().map(KeySet::any);
    }
    if let Some(like) = condition.downcast_ref::<LikeExpr>() {
        let bounds = !like.negated() && !like.case_insensitive() && is_column(like.expr(), at);
        return KeySet::like(text(like.pattern()).filter(|_| bounds)?);
    }
    let call = condition.downcast_ref::<ScalarFunctionExpr>()?;
    match (call.name(), call.args()) {
        ("starts_with", [key, prefix]) if is_column(key, at) => {
            Some(KeySet::prefix(text(prefix)?.as_bytes()))
        }
        _ => None,
    }
}

fn compared(operator: Operator, key: &str) -> Option<KeySet> {
    let comparison = match operator {
        Operator::Eq | Operator::IsNotDistinctFrom => Comparison::Equal,
        Operator::Lt => Comparison::Less,
        Operator::LtEq => Comparison::LessOrEqual,
        Operator::Gt => Comparison::Greater,
        Operator::GtEq => Comparison::GreaterOrEqual,
        _ => return None,
    };
    KeySet::compared(comparison, key)
}

fn is_column(expr: &Arc<dyn PhysicalExpr>, at: usize) -> bool {
    expr.downcast_ref::<Column>().is_some_and(|column| column.index() == at)
}

fn is_null(expr: &Arc<dyn PhysicalExpr>) -> bool {
    expr.downcast_ref::<Literal>().is_some_and(|literal| literal.value().is_null())
}

fn text(expr: &Arc<dyn PhysicalExpr>) -> Option<&str> {
    expr.downcast_ref::<Literal>()?.value().try_as_str().flatten()
}

#[cfg(test)]
mod tests {
    use breccia_types::limits::KEY_BYTES_MAX;
    use breccia_types::reduce::KeyRange;
    use datafusion::arrow::array::{AsArray, RecordBatch, StringArray};
    use datafusion::physical_plan::expressions::lit;
    use proptest::prelude::*;

    use super::*;

    fn condition() -> impl Strategy<Value = Arc<dyn PhysicalExpr>> {
        let key = || Arc::new(Column::new("_key", 0)) as Arc<dyn PhysicalExpr>;
        let operators = [Operator::Eq, Operator::NotEq, Operator::Lt, Operator::LtEq, Operator::Gt];
        let operator = proptest::sample::select([&operators[..], &[Operator::GtEq]].concat());
        let compared = (operator, "[ab_]{0,2}", any::<bool>()).prop_map(move |(op, text, swap)| {
            let (left, right) = if swap { (lit(text), key()) } else { (key(), lit(text)) };
            Arc::new(BinaryExpr::new(left, op, right)) as Arc<dyn PhysicalExpr>
        });
        let like = (r"[ab_%\\]{0,4}", any::<bool>()).prop_map(move |(pattern, is_negated)| {
            Arc::new(LikeExpr::new(is_negated, false, key(), lit(pattern))) as Arc<dyn PhysicalExpr>
        });
        prop_oneof![compared, like].prop_recursive(3, 8, 2, |inner| {
            (inner.clone(), any::<bool>(), inner).prop_map(|(left, is_and, right)| {
                let operator = if is_and { Operator::And } else { Operator::Or };
                Arc::new(BinaryExpr::new(left, operator, right)) as Arc<dyn PhysicalExpr>
            })
        })
    }

    fn contains(range: &KeyRange, key: &str) -> bool {
        key.as_bytes().starts_with(&range.prefix)
            && range.from.as_ref().is_none_or(|from| from <= key.as_bytes())
            && range.to.as_ref().is_none_or(|to| key.as_bytes() < to.as_ref())
    }

    proptest! {
        #[test]
        fn every_matching_key_is_in_exactly_one_range(
            condition in condition(),
            keys in proptest::collection::vec(r"[ab_%\\\x00]{0,3}", 50),
        ) {
            let column = Arc::new(StringArray::from(keys.clone()));
            let batch = RecordBatch::try_from_iter([("_key", column as _)]).expect("a batch");
            let matches = condition.evaluate(&batch).and_then(|it| it.into_array(keys.len()));
            let matches = matches.expect("evaluates");
            let ranges = matching(&condition, 0).ranges();
            for (key, _) in keys.iter().zip(matches.as_boolean()).filter(|it| it.1 == Some(true)) {
                prop_assert_eq!(ranges.iter().filter(|range| contains(range, key)).count(), 1);
                prop_assert!(contains(&hull(&ranges), key));
            }
        }
    }

    #[test]
    fn a_text_that_is_too_long_for_a_key_gives_valid_bounds() {
        let (longest, longer) = ("k".repeat(KEY_BYTES_MAX), "k".repeat(KEY_BYTES_MAX + 1));
        for (operator, text) in
            [(Operator::Eq, &longest), (Operator::GtEq, &longest), (Operator::Lt, &longer)]
        {
            let range = hull(&compared(operator, text).expect("bounds").ranges());
            assert!(contains(&range, &longest), "{operator}");
            assert!(range.from.iter().chain(&range.to).all(|key| key.len() <= KEY_BYTES_MAX));
        }
    }
}
