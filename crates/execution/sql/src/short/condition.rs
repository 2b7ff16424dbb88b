//! The conditions that the short path evaluates itself.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::datum::Datum;

/// A condition on a row, with constants of type `V`. It has no negation above its tests, so a test
/// whose result is null can count as false.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Condition<V> {
    All(Vec<Condition<V>>),
    Any(Vec<Condition<V>>),
    /// A test of the column with this index.
    Test(usize, Test<V>),
}

/// A test of one column. Once bound, its constants have the column's type and are not null, its
/// lists are sorted, and it is not `Like`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Test<V> {
    Compare(Comparison, V),
    In(Vec<V>),
    NotIn(Vec<V>),
    Like(V),
    StartsWith(V),
    IsNull,
    IsNotNull,
}

/// An operator that compares a column with a constant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl<V> Condition<V> {
    pub(super) fn into_conjuncts(self) -> Vec<Self> {
        match self {
            Self::All(parts) => parts,
            other => vec![other],
        }
    }

    pub(super) fn mentions(&self, column: usize) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().any(|part| part.mentions(column)),
            Self::Test(tested, _) => *tested == column,
        }
    }

    /// Returns the test, if the condition is a single test of this column.
    pub(super) fn test_of(&self, column: usize) -> Option<&Test<V>> {
        match self {
            Self::Test(tested, test) if *tested == column => Some(test),
            _ => None,
        }
    }
}

impl Condition<Datum> {
    pub(super) fn holds(&self, row: &[Datum]) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.holds(row)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(row)),
            Self::Test(column, test) => row.get(*column).is_some_and(|value| test.holds(value)),
        }
    }
}

impl Test<Datum> {
    pub(super) fn holds(&self, value: &Datum) -> bool {
        match (self, value) {
            (test, Datum::Null) => matches!(test, Self::IsNull),
            (Self::Compare(comparison, constant), _) => comparison.accepts(value.cmp(constant)),
            (Self::In(list), _) => list.binary_search(value).is_ok(),
            (Self::NotIn(list), _) => list.binary_search(value).is_err(),
            (Self::StartsWith(Datum::Text(prefix)), Datum::Text(text)) => text.starts_with(prefix),
            (Self::IsNotNull, _) => true,
            (Self::IsNull | Self::StartsWith(_) | Self::Like(_), _) => false,
        }
    }
}

impl Comparison {
    /// The operator that gives the same result if its operands are exchanged.
    pub(super) const fn swapped(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }

    const fn accepts(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }
}
