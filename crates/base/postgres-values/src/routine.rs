//! The signature and the implementation of a function or an operator.

use serde::{Deserialize, Serialize};

use crate::{Aggregate, Error, Result, Timestamp, Type, Value, Zone};

/// One overload of a function or an operator. A prefix operator has one argument.
#[derive(Clone, Copy, Debug)]
pub struct Routine {
    /// The name, such as `lower` or `<>`.
    pub name: &'static str,
    /// The types of the arguments. `count(*)` has none.
    pub arguments: &'static [Pattern],
    /// The type of the result, or of each item of a set.
    pub result: Pattern,
    /// The implementation.
    pub body: Body,
    /// Whether a null argument gives null or an empty set. The caller then skips the body.
    pub is_strict: bool,
    /// Whether the last argument occurs one or more times.
    pub is_variadic: bool,
    /// Whether equal calls within one statement may give different results.
    pub is_volatile: bool,
    /// The names and types of the output columns, if they have names.
    pub fields: &'static [(&'static str, Pattern)],
}

/// The types that an argument or a result may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Pattern {
    /// One type.
    Exact(Type),
    /// Any type, regardless of the other arguments.
    Any,
    /// Any type, which is the same throughout the signature.
    AnyElement,
    /// An array of [`Pattern::AnyElement`].
    AnyArray,
    /// An [`Pattern::AnyElement`] that is not an array.
    AnyNonArray,
    /// An [`Pattern::AnyElement`] that is an enum.
    AnyEnum,
    /// The common type to which all such arguments are cast.
    AnyCompatible,
    /// An array of [`Pattern::AnyCompatible`].
    AnyCompatibleArray,
}

impl Pattern {
    /// Exactly `text[]`.
    pub const TEXT_ARRAY: Self = Self::Exact(Type::TEXT.array());
    /// Exactly `integer[]`.
    pub const INT4_ARRAY: Self = Self::Exact(Type::INT4.array());
}

/// The implementation of a routine.
#[derive(Clone, Copy, Debug)]
pub enum Body {
    /// A function that returns one value.
    Scalar(fn(&Call<'_>) -> Result<Value>),
    /// A function that returns a set.
    Set(fn(&Call<'_>) -> Result<Items>),
    /// An aggregate, which a [`crate::Accumulator`] computes.
    Aggregate(Aggregate),
    /// An aggregate that only the analytical engine computes, and implements by name.
    Analytical,
    /// A window function, which the executor implements by name.
    Window,
    /// A function that needs the session or the catalog, which implement it by name.
    Session,
}

/// The items of a set. If the routine has several fields, each item is a record.
pub type Items = Box<dyn Iterator<Item = Result<Value>> + Send>;

impl Routine {
    /// Defines a strict routine.
    pub const fn new(
        name: &'static str,
        arguments: &'static [Pattern],
        result: Pattern,
        body: Body,
    ) -> Self {
        Self {
            name,
            arguments,
            result,
            body,
            is_strict: true,
            is_variadic: false,
            is_volatile: false,
            fields: &[],
        }
    }

    /// Defines a strict function that returns one value.
    pub const fn scalar(
        name: &'static str,
        arguments: &'static [Pattern],
        result: Pattern,
        function: fn(&Call<'_>) -> Result<Value>,
    ) -> Self {
        Self::new(name, arguments, result, Body::Scalar(function))
    }

    /// Defines a strict function that returns a set.
    pub const fn set(
        name: &'static str,
        arguments: &'static [Pattern],
        result: Pattern,
        function: fn(&Call<'_>) -> Result<Items>,
    ) -> Self {
        Self::new(name, arguments, result, Body::Set(function))
    }

    /// Defines an aggregate. Its accumulator takes every row, and skips nulls where it must.
    pub const fn aggregate(
        name: &'static str,
        arguments: &'static [Pattern],
        result: Pattern,
        aggregate: Aggregate,
    ) -> Self {
        Self::new(name, arguments, result, Body::Aggregate(aggregate)).accepting_nulls()
    }

    /// Defines a strict function that needs the session or the catalog.
    pub const fn session(
        name: &'static str,
        arguments: &'static [Pattern],
        result: Pattern,
    ) -> Self {
        Self::new(name, arguments, result, Body::Session)
    }

    /// Lets null arguments reach the body.
    pub const fn accepting_nulls(self) -> Self {
        Self { is_strict: false, ..self }
    }

    /// Lets the last argument repeat.
    pub const fn variadic(self) -> Self {
        Self { is_variadic: true, ..self }
    }

    /// Marks the routine as volatile.
    pub const fn volatile(self) -> Self {
        Self { is_volatile: true, ..self }
    }

    /// Names the output columns.
    pub const fn with_fields(self, fields: &'static [(&'static str, Pattern)]) -> Self {
        Self { fields, ..self }
    }

    /// Whether the routine is an aggregate that requires `within group (order by …)`. The sorted
    /// expression is its last argument, and the caller pushes the rows in that order.
    pub fn is_ordered_set(&self) -> bool {
        matches!(self.body, Body::Aggregate(aggregate) if aggregate.is_ordered_set())
    }
}

/// The arguments of one call. Accessors such as [`Call::int`] return the content of an argument.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The arguments, already cast to the routine's types.
    pub values: &'a [Value],
    /// The actual type of each argument.
    pub types: &'a [Type],
    /// The actual type of the result.
    pub result: Type,
    /// The settings and times of the statement.
    pub context: &'a Context,
}

impl<'a> Call<'a> {
    /// The argument at `index`, or an internal error.
    pub fn value(&self, index: usize) -> Result<&'a Value> {
        self.values.get(index).ok_or_else(|| Error::internal("an argument is missing"))
    }

    /// The type of the argument at `index`, or an internal error.
    pub fn ty(&self, index: usize) -> Result<Type> {
        self.types.get(index).copied().ok_or_else(|| Error::internal("an argument has no type"))
    }
}

/// Everything besides its arguments on which the result of a routine may depend.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Context {
    /// The setting `TimeZone`.
    pub zone: Zone,
    /// The start of the transaction.
    pub transaction_time: Timestamp,
    /// The start of the statement.
    pub statement_time: Timestamp,
    /// The setting `extra_float_digits`. Above 0, floats are written without loss.
    pub extra_float_digits: i8,
    /// The setting `IntervalStyle`.
    #[serde(default, skip_serializing_if = "IntervalStyle::is_default")]
    pub interval_style: IntervalStyle,
}

/// The text forms of intervals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntervalStyle {
    /// `1 year 2 mons 03:00:00`.
    #[default]
    Postgres,
    /// `P1Y2MT3H`.
    Iso8601,
}

impl IntervalStyle {
    fn is_default(style: &Self) -> bool {
        *style == Self::Postgres
    }
}

impl Default for Context {
    fn default() -> Self {
        Self {
            zone: Zone::default(),
            transaction_time: Timestamp::default(),
            statement_time: Timestamp::default(),
            extra_float_digits: 1,
            interval_style: IntervalStyle::default(),
        }
    }
}
