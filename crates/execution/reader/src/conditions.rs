//! Converts the condition of a read into a filter, into bounds, and into the values that it lists.

use breccia_lookup::{self as lookup, Field, Filter};
use breccia_postgres_dialect::reading::{Access, Comparison, Condition, ROWS_MAX};
use breccia_postgres_values::{Context, Type, Value, order, text};
use breccia_shard::cells::Scalar;
use breccia_types::ColumnType;

/// The columns that a read returns.
#[derive(Clone, Copy)]
pub(crate) struct Columns<'a> {
    pub(crate) access: &'a Access,
    pub(crate) fields: &'a [Field],
}

impl<'a> Columns<'a> {
    /// Returns the exact condition, or `None` if it tests a column that is not read.
    pub(crate) fn filter(self, condition: &Condition) -> Option<Filter> {
        let all = |parts: &[Condition]| {
            parts.iter().map(|it| self.filter(it)).collect::<Option<Vec<_>>>()
        };
        Some(match condition {
            Condition::All(parts) => Filter::All(all(parts)?),
            Condition::Any(parts) => Filter::Any(all(parts)?),
            Condition::Compare { column, comparison, value } => {
                let passing = match comparison {
                    Comparison::Equal => [false, true, false],
                    Comparison::NotEqual => [true, false, true],
                    Comparison::Less => [true, false, false],
                    Comparison::LessOrEqual => [true, true, false],
                    Comparison::Greater => [false, false, true],
                    Comparison::GreaterOrEqual => [false, true, true],
                };
                Filter::Compare(self.position(*column)?, passing, value.clone())
            }
            Condition::In { column, values } => {
                let ty = self.ty(*column);
                let mut values = values.clone();
                values.sort_by(|left, right| order::compare(left, right, ty));
                Filter::In(self.position(*column)?, values)
            }
            Condition::Like { column, pattern } => {
                Filter::Like(self.position(*column)?, String::from(&**pattern))
            }
            Condition::IsNull(column) => Filter::IsNull(self.position(*column)?, true),
            Condition::IsNotNull(column) => Filter::IsNull(self.position(*column)?, false),
        })
    }

    /// Returns the condition from which key ranges and indexes are chosen, which may match more rows.
    pub(crate) fn bounds(self, condition: &Condition) -> lookup::Condition {
        let all = |parts: &[Condition]| Vec::from_iter(parts.iter().map(|it| self.bounds(it)));
        let name = |column: &usize| self.indexed(*column).map(|(name, _)| name);
        let known = match condition {
            Condition::All(parts) => Some(lookup::Condition::All(all(parts))),
            Condition::Any(parts) => Some(lookup::Condition::Any(all(parts))),
            Condition::Compare { column, comparison, value } => {
                self.bound(*column, *comparison, value)
            }
            Condition::In { column, values } => {
                let each = values.iter().map(|value| self.bound(*column, Comparison::Equal, value));
                each.collect::<Option<_>>().map(lookup::Condition::Any)
            }
            Condition::Like { column, pattern } => {
                name(column).map(|it| lookup::Condition::like(it, pattern))
            }
            Condition::IsNull(column) => {
                name(column).map(|it| lookup::Condition::IsNull(it.into()))
            }
            Condition::IsNotNull(column) => {
                name(column).map(|it| lookup::Condition::IsNotNull(it.into()))
            }
        };
        known.unwrap_or(lookup::Condition::Unknown)
    }

    /// Returns the name of a column and its type in keys and entries, if that has its order.
    pub(crate) fn indexed(self, column: usize) -> Option<(&'a str, ColumnType)> {
        let column_type = self.fields.get(self.position(column)?)?.indexed_type()?;
        Some((&self.access.table.columns.get(column)?.name, column_type))
    }

    /// Returns the combinations of values that some columns can have, if the condition lists them.
    pub(crate) fn tuples(
        self,
        condition: &Condition,
        columns: &[usize],
    ) -> Option<Vec<Vec<Value>>> {
        let is_complete = |tuple: &Vec<Value>| !tuple.iter().any(Value::is_null);
        self.partial_tuples(condition, columns).filter(|tuples| tuples.iter().all(is_complete))
    }

    /// A null stands for any value.
    fn partial_tuples(self, condition: &Condition, columns: &[usize]) -> Option<Vec<Vec<Value>>> {
        let (column, values) = match condition {
            Condition::All(parts) => {
                let parts = parts.iter().filter_map(|part| self.partial_tuples(part, columns));
                return parts.reduce(|left, right| self.product(left, right, columns));
            }
            Condition::Any(parts) => {
                return parts.iter().try_fold(Vec::new(), |mut all, part| {
                    all.extend(self.partial_tuples(part, columns)?);
                    Some(all)
                });
            }
            Condition::Compare { column, comparison: Comparison::Equal, value } => {
                (column, std::slice::from_ref(value))
            }
            Condition::In { column, values } => (column, values.as_slice()),
            _ => return None,
        };
        let tuple = |value: &Value| {
            let only = |other: &usize| if other == column { value.clone() } else { Value::Null };
            Vec::from_iter(columns.iter().map(only))
        };
        columns.contains(column).then(|| values.iter().map(tuple).collect())
    }

    /// Beyond the rows of a statement, keeps only the side with fewer tuples.
    fn product(
        self,
        left: Vec<Vec<Value>>,
        right: Vec<Vec<Value>>,
        columns: &[usize],
    ) -> Vec<Vec<Value>> {
        if left.len().saturating_mul(right.len()) > ROWS_MAX {
            return if left.len() <= right.len() { left } else { right };
        }
        let common = |((one, other), column): ((&Value, &Value), &usize)| match (one, other) {
            (Value::Null, value) | (value, Value::Null) => Some(value.clone()),
            _ => order::compare(one, other, self.ty(*column)).is_eq().then(|| one.clone()),
        };
        let mut both = Vec::new();
        for one in &left {
            for other in &right {
                both.extend(
                    one.iter().zip(other).zip(columns).map(common).collect::<Option<Vec<_>>>(),
                );
            }
        }
        both
    }

    fn bound(
        self,
        column: usize,
        comparison: Comparison,
        value: &Value,
    ) -> Option<lookup::Condition> {
        use lookup::Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
        let (name, column_type) = self.indexed(column)?;
        let mut comparison = match comparison {
            Comparison::Equal => Equal,
            Comparison::Less => Less,
            Comparison::LessOrEqual => LessOrEqual,
            Comparison::Greater => Greater,
            Comparison::GreaterOrEqual => GreaterOrEqual,
            Comparison::NotEqual => return None,
        };
        let value = match (value, column_type) {
            (Value::Numeric(number), ColumnType::Decimal(decimal)) => {
                // No value of the column lies between this one and the constant.
                let nearest = number.truncate(decimal.scale().into()).ok()?;
                comparison = match comparison {
                    Less if nearest != *number => LessOrEqual,
                    Greater if nearest != *number => GreaterOrEqual,
                    other => other,
                };
                Scalar::Decimal(nearest.to_mantissa(decimal.scale().into())?)
            }
            _ => scalar(value, self.ty(column), column_type)?,
        };
        Some(lookup::Condition::Compare { column: name.to_owned(), comparison, value })
    }

    fn position(self, column: usize) -> Option<usize> {
        self.access.columns.iter().position(|read| *read == column)
    }

    fn ty(self, column: usize) -> Type {
        self.access.table.columns.get(column).map_or(Type::TEXT, |column| at_shards(column.ty))
    }
}

/// Returns the type as which shards read a column. They know an enum only by its labels.
pub(crate) fn at_shards(ty: Type) -> Type {
    if ty.enumeration().is_some() { Type { scalar: Type::TEXT.scalar, ..ty } } else { ty }
}

fn scalar(value: &Value, ty: Type, column_type: ColumnType) -> Option<Scalar<'static>> {
    Some(match (value, column_type) {
        (Value::Bool(truth), ColumnType::Boolean) => Scalar::Boolean(*truth),
        (Value::Int(number), ColumnType::Integer) => Scalar::Integer(*number),
        (Value::Float(number), ColumnType::Float) if !number.is_nan() => Scalar::Float(*number),
        (Value::Date(date), ColumnType::Date) => Scalar::Date(date.to_unix()?),
        (Value::Timestamp(time), ColumnType::Timestamp) => Scalar::Instant(time.to_unix()?),
        (Value::Text(text), ColumnType::Text) => {
            let text = if ty == Type::BPCHAR { text.trim_end_matches(' ') } else { text };
            Scalar::Text(text.to_owned().into())
        }
        // A typed table allows only this spelling.
        (Value::Bytes(_) | Value::Time(_) | Value::Uuid(_), ColumnType::Text) => {
            Scalar::Text(text::to_string(value, ty, &Context::default()).ok()?.into())
        }
        _ => return None,
    })
}
