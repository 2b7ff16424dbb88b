//! The filter, order and limit of a query, as far as an index can use them.

use breccia_shard::cells::Scalar;
use breccia_shard::entries::put_value;

/// A condition that holds for every row that passes a filter, and perhaps for others.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// May hold for any row.
    Unknown,
    /// Always holds if it is empty.
    All(Vec<Condition>),
    /// Never holds if it is empty.
    Any(Vec<Condition>),
    /// The value must have the column's type. A comparison with null never holds.
    Compare {
        /// The left operand.
        column: String,
        /// The operator.
        comparison: Comparison,
        /// The right operand.
        value: Scalar<'static>,
    },
    /// A column is null.
    IsNull(String),
    /// A column is not null.
    IsNotNull(String),
}

/// The relation of a column to a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `=`.
    Equal,
    /// `<`.
    Less,
    /// `<=`.
    LessOrEqual,
    /// `>`.
    Greater,
    /// `>=`.
    GreaterOrEqual,
}

/// The first rows in some order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Top {
    /// Empty if any rows will do.
    pub order: Vec<SortKey>,
    /// The sum of the limit and the offset.
    pub rows: usize,
}

/// An item of `order by`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SortKey {
    /// `None` for a computed value.
    pub column: Option<String>,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first, in either direction.
    pub nulls_first: bool,
}

impl Condition {
    /// A text column matches a pattern. A backslash escapes any character, and stands for itself at
    /// the end of the pattern.
    pub fn like(column: &str, pattern: &str) -> Self {
        let mut start = String::new();
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            start.push(match character {
                '%' | '_' => return Self::prefix(column, &start),
                '\\' => characters.next().unwrap_or('\\'),
                other => other,
            });
        }
        Self::text(column, Comparison::Equal, start)
    }

    /// A text column starts with a prefix.
    pub fn prefix(column: &str, prefix: &str) -> Self {
        if prefix.is_empty() {
            return Self::IsNotNull(column.to_owned());
        }
        let from = Self::text(column, Comparison::GreaterOrEqual, prefix.to_owned());
        let mut end = prefix.to_owned();
        while let Some(last) = end.pop() {
            if let Some(next) = (last..=char::MAX).nth(1) {
                end.push(next);
                return Self::All(vec![from, Self::text(column, Comparison::Less, end)]);
            }
        }
        from
    }

    /// Whether the condition can hold for a row. `value_of` returns `None` for an unknown value.
    pub fn may_hold<'v>(&self, value_of: &impl Fn(&str) -> Option<Scalar<'v>>) -> bool {
        match self {
            Self::Unknown => true,
            Self::All(parts) => parts.iter().all(|part| part.may_hold(value_of)),
            Self::Any(parts) => parts.iter().any(|part| part.may_hold(value_of)),
            Self::Compare { column, comparison, value } => {
                value_of(column).is_none_or(|own| comparison.holds(&own, value))
            }
            Self::IsNull(column) => value_of(column).is_none_or(|own| own == Scalar::Null),
            Self::IsNotNull(column) => value_of(column).is_none_or(|own| own != Scalar::Null),
        }
    }

    fn text(column: &str, comparison: Comparison, text: String) -> Self {
        Self::Compare { column: column.to_owned(), comparison, value: Scalar::Text(text.into()) }
    }
}

impl Comparison {
    /// Compares two values of one type, in the order of an index.
    fn holds(self, left: &Scalar<'_>, right: &Scalar<'_>) -> bool {
        let encoded = |value: &Scalar<'_>| {
            let mut bytes = Vec::new();
            put_value(&mut bytes, value);
            bytes
        };
        let ordering = match (left, right) {
            (Scalar::Null, _) | (_, Scalar::Null) => return false,
            // An entry has only the start of a text.
            (Scalar::Text(left), Scalar::Text(right)) => left.as_bytes().cmp(right.as_bytes()),
            _ => encoded(left).cmp(&encoded(right)),
        };
        match self {
            Self::Equal => ordering.is_eq(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }
}
