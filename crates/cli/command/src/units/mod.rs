//! Parsing and formatting of the sizes, durations and timestamps that appear on the command line
//! and in `breccia.toml`.

mod bandwidth;
mod duration;
mod instant;
mod size;

pub use bandwidth::parse_bandwidth;
pub use duration::{parse_duration, show_duration};
pub use instant::{parse_instant, parse_moment, show_instant, show_second};
pub use size::{parse_size, show_size};

use thiserror::Error;

/// A text that is not a valid size, duration or timestamp.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("{text:?} is not a valid {quantity}: use {examples}")]
pub struct UnitError {
    /// The invalid text.
    text: String,
    /// The kind of value that was expected.
    quantity: &'static str,
    /// A description of the valid forms.
    examples: &'static str,
}
