//! Parsing and formatting of the sizes, durations and timestamps that appear on the command line
//! and in `breccia.toml`.

mod duration;
mod instant;
mod size;

pub(crate) use duration::{parse_duration, show_duration};
pub(crate) use instant::{parse_instant, parse_moment, show_instant, show_second};
pub(crate) use size::{parse_size, show_size};

use thiserror::Error;

/// A text that is not a valid size, duration or timestamp.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("{text:?} is not a valid {quantity}: use {examples}")]
pub(crate) struct UnitError {
    /// The invalid text.
    text: String,
    /// The kind of value that was expected.
    quantity: &'static str,
    /// A description of the valid forms.
    examples: &'static str,
}
