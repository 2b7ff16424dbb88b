//! Converts a comparison in a plan into one with a value of the column's own type.

use std::cmp::Ordering;

use breccia_shard::cells::Scalar;
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;

use super::{Comparison, Condition};

/// Below this many units, adjacent integers or decimals are many floats apart.
const DISTINCT_AS_FLOATS_MAX: u128 = 1 << 48;

/// A column of a table, perhaps below a cast that keeps the order of its values.
#[derive(Debug, Clone)]
pub(super) struct Operand {
    pub(super) name: String,
    pub(super) stored: DataType,
    pub(super) cast: Option<DataType>,
}

impl Operand {
    /// Returns `None` for a cast that may reorder or round values.
    pub(super) fn cast_to(self, target: &DataType) -> Option<Self> {
        use DataType::{Date32, Decimal128, Decimal256, Float64, Int64, Timestamp};
        if self.data_type() == target {
            return Some(self);
        }
        let keeps_order = match (&self.stored, target) {
            (Int64 | Decimal128(..), Float64) => true,
            (Int64, Decimal128(_, scale) | Decimal256(_, scale)) => *scale >= 0,
            (Decimal128(_, own), Decimal128(_, scale) | Decimal256(_, scale)) => scale >= own,
            (Date32 | Timestamp(..), Timestamp(TimeUnit::Microsecond, zone)) => {
                matches!(zone.as_deref(), None | Some("UTC" | "+00:00"))
            }
            _ => false,
        };
        (keeps_order && self.cast.is_none()).then(|| Self { cast: Some(target.clone()), ..self })
    }

    fn data_type(&self) -> &DataType {
        self.cast.as_ref().unwrap_or(&self.stored)
    }

    /// Returns the condition for a comparison with a constant, or `None` if the constant is null or
    /// has no counterpart in the column's type.
    pub(super) fn compared(
        &self,
        comparison: Comparison,
        constant: &ScalarValue,
    ) -> Option<Condition> {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
        if constant.data_type() != *self.data_type() {
            return None;
        }
        let column = self.name.clone();
        let Some(cast) = &self.cast else {
            return Some(Condition::Compare { column, comparison, value: scalar(constant)? });
        };
        // No value of the column lies between this one and the constant.
        let nearest = constant.cast_to(&self.stored).ok()?;
        let value = scalar(&nearest)?;
        let side = match (nearest.cast_to(cast).ok()?, constant) {
            (ScalarValue::Float64(nearest), ScalarValue::Float64(constant)) => {
                nearest.partial_cmp(constant).filter(|_| is_distinct_as_float(&value))?
            }
            (nearest, constant) => nearest.partial_cmp(constant)?,
        };
        let comparison = match (side, comparison) {
            (Ordering::Equal, _) => comparison,
            (_, Equal) => return Some(Condition::Any(Vec::new())),
            (Ordering::Less, Less | LessOrEqual) => LessOrEqual,
            (Ordering::Less, Greater | GreaterOrEqual) => Greater,
            (Ordering::Greater, Less | LessOrEqual) => Less,
            (Ordering::Greater, Greater | GreaterOrEqual) => GreaterOrEqual,
        };
        Some(Condition::Compare { column, comparison, value })
    }
}

fn scalar(constant: &ScalarValue) -> Option<Scalar<'static>> {
    match constant {
        ScalarValue::Boolean(value) => value.map(Scalar::Boolean),
        ScalarValue::Int64(value) => value.map(Scalar::Integer),
        ScalarValue::Float64(value) => value.filter(|it| !it.is_nan()).map(Scalar::Float),
        ScalarValue::Decimal128(units, ..) => units.map(Scalar::Decimal),
        ScalarValue::Date32(days) => days.map(Scalar::Date),
        ScalarValue::TimestampMicrosecond(micros, _) => micros.map(Scalar::Instant),
        ScalarValue::Utf8(text) => text.clone().map(|text| Scalar::Text(text.into())),
        _ => None,
    }
}

fn is_distinct_as_float(value: &Scalar<'_>) -> bool {
    match value {
        Scalar::Integer(units) => u128::from(units.unsigned_abs()) < DISTINCT_AS_FLOATS_MAX,
        Scalar::Decimal(units) => units.unsigned_abs() < DISTINCT_AS_FLOATS_MAX,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constant_of_another_type_becomes_the_nearest_value_of_the_column() {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
        let compare = |comparison, number| Condition::Compare {
            column: "a".into(),
            comparison,
            value: Scalar::Integer(number),
        };
        let float = |value: f64| ScalarValue::Float64(Some(value));
        let tenths = |units: i128| ScalarValue::Decimal128(Some(units), 21, 1);
        let operand = |stored: DataType| Operand { name: "a".into(), stored, cast: None };
        for (comparison, constant, expected) in [
            (Greater, tenths(12), Some(compare(Greater, 1))),
            (Less, tenths(12), Some(compare(LessOrEqual, 1))),
            (Greater, float(-1.2), Some(compare(GreaterOrEqual, -1))),
            (Less, float(-1.2), Some(compare(Less, -1))),
            (GreaterOrEqual, tenths(20), Some(compare(GreaterOrEqual, 2))),
            (Equal, float(-0.0), Some(compare(Equal, 0))),
            (Equal, tenths(15), Some(Condition::Any(Vec::new()))),
            (Equal, float(1e17), None),
            (Less, float(1e300), None),
            (Less, float(f64::NAN), None),
        ] {
            let cast = operand(DataType::Int64).cast_to(&constant.data_type()).unwrap();
            assert_eq!(cast.compared(comparison, &constant), expected, "{comparison:?} {constant}");
        }
        for (stored, target) in [
            (DataType::Int64, DataType::Utf8),
            (DataType::Float64, DataType::Int64),
            (DataType::Decimal128(9, 2), DataType::Decimal128(9, 1)),
            (DataType::Timestamp(TimeUnit::Microsecond, None), DataType::Date32),
        ] {
            assert!(operand(stored).cast_to(&target).is_none(), "{target}");
        }
    }
}
