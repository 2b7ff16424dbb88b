//! Tells apart rows that have the same key, but other values in the columns of that key.

use std::borrow::Cow;
use std::mem::discriminant;

use breccia_transfer::exported::parquet::text_of;
use breccia_types::{Timestamp, instant};

use super::amounts::digits;
use super::object::RawObject;

/// A value, apart from its spelling.
#[derive(PartialEq, Eq)]
enum Meaning<'j> {
    /// Whether the number is negative, and its digits unless it is zero.
    Number(Option<(bool, (String, i64))>),
    Instant(Timestamp),
    Bool(bool),
    Text(Cow<'j, str>),
}

impl<'j> Meaning<'j> {
    fn of(row: &RawObject<'j>, name: &str) -> Option<Self> {
        let text = text_of(row.get(name).copied()?.get().as_bytes())?;
        Some(if let Some(digits) = digits(&text) {
            Self::Number((!digits.0.is_empty()).then_some((text.starts_with('-'), digits)))
        } else if let Some(written) = instant::parse(&text) {
            Self::Instant(written.instant)
        } else if let Ok(value) = text.parse() {
            Self::Bool(value)
        } else {
            Self::Text(text)
        })
    }
}

/// Returns a column of the key which shows that these are two different rows.
pub(super) fn differing<'n>(
    columns: impl Iterator<Item = &'n String>,
    new: &RawObject<'_>,
    stored: &RawObject<'_>,
) -> Option<&'n String> {
    let mut has_conversion = false;
    for name in columns {
        let Some(one) = Meaning::of(new, name) else { continue };
        let Some(other) = Meaning::of(stored, name).filter(|it| *it != one) else { continue };
        // A column whose type was changed has `5` for `$5`. A shifted separator changes two.
        if has_conversion || discriminant(&one) == discriminant(&other) {
            return Some(name);
        }
        has_conversion = true;
    }
    None
}
