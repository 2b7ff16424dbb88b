//! Recognizes a new column of dates such as `2026/01/05` or `5 Jan 2026` without `--date-format`.

use std::ops::Range;

use breccia_types::date;

use super::dates::DateFormat;

/// Outside these years, a text such as `4711/1/2` is more likely a part number.
const YEARS: Range<&str> = "1800".."2200";

/// What the values of a column have been so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Days {
    /// All values, if any, are dates in ISO form.
    #[default]
    Iso,
    /// All values are dates, and some have another spelling.
    Local,
    /// A value is not clearly a date.
    Mixed,
}

impl Days {
    pub(super) fn observe(&mut self, text: &str) {
        if *self != Self::Mixed && date::parse(text).is_none() {
            *self = if read(text).is_some() { Self::Local } else { Self::Mixed };
        }
    }
}

/// Returns the ISO form of a text that can hardly be anything but a date. That excludes numbers
/// (`20260105`), versions (`2026.1.5`) and paths (`2026/01/05/`).
pub(super) fn read(text: &str) -> Option<String> {
    let has_slash_or_name = text.contains('/') || text.contains(char::is_alphabetic);
    if !has_slash_or_name || text.starts_with('/') || text.ends_with('/') {
        return None;
    }
    let iso = DateFormat::Unambiguous.read(text)?;
    (date::parse(&iso).is_some() && YEARS.contains(&iso.as_str())).then_some(iso)
}
