//! Dates, times, timestamps, intervals and time zones.
//!
//! Text follows `DateStyle = 'ISO, MDY'` and `IntervalStyle = postgres`.

mod calendar;
mod types;
mod zone;

mod input;
mod interval_input;
mod output;
mod scanner;

mod arithmetic;
mod constructors;
mod conversions;
mod fields;
mod intervals;
mod routines;
mod units;

mod from_char;
mod number_template;
mod template;
mod to_char;

#[cfg(test)]
mod tests;

pub(crate) use conversions::{apply_precision, cast, coercion, parse_binary, write_binary};
pub(crate) use input::parse_text;
pub(crate) use interval_input::parse as parse_interval;
pub(crate) use intervals::keep_fields;
pub(crate) use output::{write_json, write_text};
pub(crate) use routines::ROUTINES;
pub use types::{Date, Interval, Time, Timestamp};
pub use zone::{Zone, ZoneState};
