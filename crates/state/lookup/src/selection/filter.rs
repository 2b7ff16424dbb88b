//! The condition that shards test on decoded rows.

use std::cmp::Ordering;

use breccia_postgres_values::{Result, Value, matches_like, order};

use crate::Field;

/// A condition on the fields at some positions, by PostgreSQL's rules. It has no negation, so an
/// unknown result counts as false.
#[derive(Debug)]
pub enum Filter {
    /// Always holds if it is empty.
    All(Vec<Filter>),
    /// Never holds if it is empty.
    Any(Vec<Filter>),
    /// A comparison with a value. The flags say whether a smaller, an equal and a larger field pass.
    Compare(usize, [bool; 3], Value),
    /// A field equals one of some values, which are in ascending order.
    In(usize, Vec<Value>),
    /// A field matches a pattern of `like`.
    Like(usize, String),
    /// A field is null if the flag is set, and is not null otherwise.
    IsNull(usize, bool),
}

impl Filter {
    /// The filter that every row passes.
    pub const NONE: Self = Self::All(Vec::new());

    /// Tests the values of a row.
    ///
    /// # Errors
    /// A pattern is invalid, or takes too long.
    pub fn holds(&self, fields: &[Field], row: &[Value]) -> Result<bool> {
        let present = |at: &usize| row.get(*at).filter(|it| !it.is_null()).zip(fields.get(*at));
        Ok(match self {
            Self::All(parts) | Self::Any(parts) => {
                let is_all = matches!(self, Self::All(_));
                for part in parts {
                    if part.holds(fields, row)? != is_all {
                        return Ok(!is_all);
                    }
                }
                is_all
            }
            Self::Compare(at, [less, equal, greater], value) => {
                present(at).is_some_and(|(own, field)| {
                    match order::compare(own, value, field.ty()) {
                        Ordering::Less => *less,
                        Ordering::Equal => *equal,
                        Ordering::Greater => *greater,
                    }
                })
            }
            Self::In(at, values) => present(at).is_some_and(|(own, field)| {
                values.binary_search_by(|value| order::compare(value, own, field.ty())).is_ok()
            }),
            Self::Like(at, pattern) => match present(at) {
                Some((own, _)) => matches_like(own.text()?, pattern)?,
                None => false,
            },
            Self::IsNull(at, is_null) => present(at).is_none() == *is_null,
        })
    }

    /// The number of comparisons that patterns may repeat for each byte of a row.
    pub(super) fn retries(&self) -> usize {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().map(Self::retries).sum(),
            Self::Like(_, pattern) => pattern.split_once('%').map_or(0, |(_, rest)| rest.len()),
            _ => 0,
        }
    }

    /// The number of tests that a row may need.
    pub(super) fn tests(&self) -> usize {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().map(Self::tests).sum(),
            _ => 1,
        }
    }
}
