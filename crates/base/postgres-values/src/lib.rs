//! PostgreSQL's types, with their text and binary forms, casts, operators and functions.
//!
//! A [`Value`] does not know its [`Type`], so most functions take both. The list of [`routines`] is
//! closed: each gives PostgreSQL's result or an error.
//!
//! Shards evaluate the routines and casts that `breccia-schema` lists while they apply their logs.
//! Changing the result of one of those needs a new feature level.
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

mod error;
mod sql_state;

mod modifier;
mod types;
mod value;

pub mod binary;
pub mod cast;
pub mod limits;
pub mod meter;
pub mod order;
pub mod text;

mod routine;
pub mod routines;

mod aggregates;
mod arrays;
mod comparisons;
pub mod datetime;
mod enums;
mod json;
mod numbers;
mod numeric;
mod strings;
mod uuid;

#[cfg(test)]
mod tests;

pub use aggregates::{Accumulator, Aggregate};
pub use cast::Coercion;
pub use datetime::{Date, Interval, Time, Timestamp, Zone};
pub use enums::{Enum, EnumRef};
pub use error::{Error, Result};
pub use json::{write as write_json, write_unquoted};
pub use modifier::Modifier;
pub use numeric::Numeric;
pub use routine::{Body, Call, Context, IntervalStyle, Items, Pattern, Routine};
pub use sql_state::SqlState;
pub use strings::{Keyword, keywords, matches_like, quote_identifier};
pub use types::{Scalar, Type};
pub use value::{Field, Object, Value};
