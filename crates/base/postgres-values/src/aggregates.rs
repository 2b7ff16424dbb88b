//! Aggregates, whose states can be computed in parts, sent to another node and merged.

mod lists;
pub(crate) mod signatures;
mod statistics;

use serde::{Deserialize, Serialize};

use crate::comparisons::checked_compare;
use crate::limits::check_size;
use crate::numbers::{floats, integer};
use crate::{Call, Error, Result, Type, Value, cast};
use lists::{Joined, List};
use statistics::{Moments, Squares};

/// An aggregate function, regardless of the types of its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names are PostgreSQL's")]
pub enum Aggregate {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    AnyValue,
    BoolAnd,
    BoolOr,
    BitAnd,
    BitOr,
    BitXor,
    StringAgg,
    ArrayAgg,
    JsonAgg,
    JsonObjectAgg,
    VarPop,
    VarSamp,
    StddevPop,
    StddevSamp,
    Corr,
    CovarPop,
    CovarSamp,
    RegrCount,
    RegrAvgx,
    RegrAvgy,
    RegrSxx,
    RegrSyy,
    RegrSxy,
    RegrSlope,
    RegrIntercept,
    RegrR2,
    PercentileCont,
    PercentileDisc,
    Mode,
}

impl Aggregate {
    /// Whether the aggregate requires `within group (order by …)`.
    pub fn is_ordered_set(self) -> bool {
        matches!(self, Self::PercentileCont | Self::PercentileDisc | Self::Mode)
    }

    fn skips(self, arguments: &[Value]) -> bool {
        match self {
            Self::ArrayAgg | Self::JsonAgg | Self::JsonObjectAgg => false,
            Self::StringAgg => matches!(arguments, [Value::Null, ..]),
            _ => arguments.iter().any(Value::is_null),
        }
    }
}

/// The state of an aggregate over some rows.
///
/// The caller applies `filter`, `distinct` and `order by`, and accounts for the memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Accumulator {
    aggregate: Aggregate,
    /// The number of rows that were not skipped.
    count: i64,
    state: State,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum State {
    Empty,
    /// One value of the result's type, such as a sum or a minimum.
    Reduced {
        value: Value,
        ty: Type,
    },
    Squares(Squares),
    Moments(Moments),
    Joined(Joined),
    List(List),
}

impl Accumulator {
    /// Creates the state for no rows.
    pub fn new(aggregate: Aggregate) -> Self {
        Self { aggregate, count: 0, state: State::Empty }
    }

    /// Adds a row, whose arguments may be null.
    pub fn push(&mut self, call: &Call<'_>) -> Result<()> {
        use Aggregate as A;
        let aggregate = self.aggregate;
        if aggregate.skips(call.values) {
            return Ok(());
        }
        let ty = call.result;
        let state = match aggregate {
            A::Count | A::RegrCount => State::Empty,
            A::Sum | A::Avg if ty == Type::NUMERIC => {
                State::Reduced { value: cast::to_numeric(call.value(0)?)?.into(), ty }
            }
            A::Sum
            | A::Avg
            | A::Min
            | A::Max
            | A::AnyValue
            | A::BoolAnd
            | A::BoolOr
            | A::BitAnd
            | A::BitOr
            | A::BitXor => State::Reduced { value: call.value(0)?.clone(), ty },
            A::StringAgg => State::Joined(Joined::string(call)?),
            A::JsonAgg => State::Joined(Joined::json_element(call)?),
            A::JsonObjectAgg => State::Joined(Joined::json_member(call)?),
            A::ArrayAgg => State::List(List::of_item(call)?),
            A::PercentileCont | A::PercentileDisc | A::Mode => State::List(List::of(call)?),
            _ if ty == Type::NUMERIC => State::Squares(Squares::of(call)?),
            _ => State::Moments(Moments::of(call)?),
        };
        self.merge(Self { aggregate, count: 1, state })
    }

    /// Adds the rows of another state of the same call, as if they followed this state's rows.
    pub fn merge(&mut self, other: Self) -> Result<()> {
        match (&mut self.state, other.state) {
            (_, State::Empty) => {}
            (state @ State::Empty, first) => *state = first,
            (State::Reduced { value, ty }, State::Reduced { value: next, .. }) => {
                reduce(self.aggregate, value, next, *ty)?
            }
            (State::Squares(squares), State::Squares(next)) => squares.merge(&next)?,
            (State::Moments(moments), State::Moments(next)) => {
                moments.merge(self.count, &next, other.count)?
            }
            (State::Joined(joined), State::Joined(next)) => joined.merge(&next)?,
            (State::List(list), State::List(next)) => {
                if self.aggregate == Aggregate::ArrayAgg {
                    check_size(list.size_bytes() + next.size_bytes())?;
                }
                list.merge(next);
            }
            _ => return Err(Error::internal("the states belong to different aggregates")),
        }
        self.count = self.count.saturating_add(other.count);
        Ok(())
    }

    /// The result for the rows so far. The values of `call` are not read.
    pub fn finish(&self, call: &Call<'_>) -> Result<Value> {
        match (&self.state, self.aggregate) {
            (_, Aggregate::Count | Aggregate::RegrCount) => Ok(self.count.into()),
            (State::Empty, _) => Ok(Value::Null),
            (State::Reduced { value, .. }, Aggregate::Avg) => average(value, self.count),
            (State::Reduced { value, .. }, _) => Ok(value.clone()),
            (State::Squares(squares), aggregate) => squares.finish(aggregate, self.count),
            (State::Moments(moments), aggregate) => {
                Ok(moments.finish(aggregate, self.count).into())
            }
            (State::Joined(joined), aggregate) => joined.finish(aggregate, call.result),
            (State::List(list), aggregate) => list.finish(aggregate, call.result),
        }
    }

    /// The approximate size in memory. The cost of this call does not grow with the rows.
    pub fn size_bytes(&self) -> usize {
        let heap_bytes = match &self.state {
            State::Empty | State::Moments(_) => 0,
            State::Reduced { value, .. } => value.size_bytes(),
            State::Squares(squares) => squares.size_bytes(),
            State::Joined(joined) => joined.size_bytes(),
            State::List(list) => list.size_bytes(),
        };
        size_of::<Self>() + heap_bytes
    }
}

fn reduce(aggregate: Aggregate, value: &mut Value, next: Value, ty: Type) -> Result<()> {
    *value = match aggregate {
        Aggregate::Sum | Aggregate::Avg => match next {
            Value::Int(next) => integer(i128::from(value.int()?) + i128::from(next), ty)?,
            Value::Float(next) => floats::add(value.float()?, next, ty)?,
            Value::Numeric(next) => value.numeric()?.plus(&next)?.into(),
            _ => value.interval()?.plus(next.interval()?)?.into(),
        },
        Aggregate::Min | Aggregate::Max => {
            let ordering = checked_compare(value, &next, ty)?;
            let ordering = if aggregate == Aggregate::Max { ordering.reverse() } else { ordering };
            // Of equal values such as 1.0 and 1.00, PostgreSQL keeps the last, except for `bpchar`.
            if ordering.is_lt() || (ordering.is_eq() && ty == Type::BPCHAR) {
                return Ok(());
            }
            next
        }
        Aggregate::BoolAnd => (value.bool()? && next.bool()?).into(),
        Aggregate::BoolOr => (value.bool()? || next.bool()?).into(),
        Aggregate::BitAnd => (value.int()? & next.int()?).into(),
        Aggregate::BitOr => (value.int()? | next.int()?).into(),
        Aggregate::BitXor => (value.int()? ^ next.int()?).into(),
        _ => return Ok(()),
    };
    Ok(())
}

fn average(sum: &Value, count: i64) -> Result<Value> {
    match sum {
        // Adding zero removes the sign of a negative zero.
        Value::Float(sum) => Ok(((sum + 0.0) / count as f64).into()),
        Value::Numeric(sum) => sum.divided_by(&count.into()).map(Value::Numeric),
        _ => sum.interval()?.divided_by(count as f64).map(Value::Interval),
    }
}
