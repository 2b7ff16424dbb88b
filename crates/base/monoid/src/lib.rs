//! Mergeable values: counts, sums, extremes, moments, top-K, distinct counts, frequencies,
//! quantiles and bitmaps, as bytes that merge.
//!
//! A [`Monoid`] is the kind of a table's values, with its parameters. It converts text operands to
//! encoded states, merges states, and presents a state as a human-readable value:
//!
//! ```
//! use breccia_monoid::{Monoid, merge_all};
//!
//! let mean: Monoid = "mean:f64".parse()?;
//! let one = mean.parse_operand(b"1.5")?;
//! let two = mean.parse_operand(b"2.5")?;
//! let state = merge_all([one.as_slice(), two.as_slice()])?;
//! assert_eq!(mean.present(&state)?.to_json()["mean"], 2.0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.
//!
//! # One state, one byte string
//!
//! Every monoid here is exactly associative and commutative, and every state has exactly one
//! encoding. RocksDB groups the operands of a row according to its compactions, so replicas merge
//! the same operands in different groupings. They still end up with the same bytes, and can be
//! compared by checksum. For this reason, floating-point sums are kept as wide integers
//! ([`Monoid::Sum`]), quantile bins never collapse, and sketches are stored in a canonical order
//! rather than in their library's format.
//!
//! Operands are validated once, before they enter the log ([`Monoid::check`]), and a validated
//! operand can always be merged. This crate never panics on malformed bytes, reads a clock, or uses
//! random numbers.

mod accumulator;
mod limits;
mod monoid;
mod name;
mod operand;
mod presented;

mod cursor;
mod state;
mod tag;

mod exact;

mod bitmap;
mod count;
mod distinct;
mod extreme;
mod frequencies;
mod last;
mod mean;
mod moments;
mod quantiles;
mod sum;
mod top;

pub use accumulator::Accumulator;
pub use distinct::LgK;
pub use frequencies::{Frequencies, LgWidth};
pub use limits::{
    LG_K_MAX, LG_K_MIN, LG_WIDTH_MAX, LG_WIDTH_MIN, RELATIVE_ERROR_MAX, RELATIVE_ERROR_MIN,
    STATE_BYTES_MAX, TOP_ITEM_BYTES_MAX, TOP_LENGTH_MAX, VALUE_BYTES_MAX,
};
pub use monoid::{Monoid, NumberType, ScalarType, merge, merge_all, present};
pub use name::ParseMonoidError;
pub use operand::OperandError;
pub use presented::{
    Distinct, Integers, LastValue, MeanValue, MomentsValue, Number, Presented, QuantilesValue,
    Scalar, Scored,
};
pub use quantiles::RelativeError;
pub use state::{MergeError, StateError};
pub use top::TopLength;
