//! Recognizes dates that are not in ISO form. They are imported as text, and the user is told so.

use jiff::civil::Date;

/// Common date formats, in the notation that SQL's `to_date` accepts.
const FORMATS: [&str; 9] = [
    "%d/%m/%Y",
    "%m/%d/%Y",
    "%d.%m.%Y",
    "%Y/%m/%d",
    "%d-%m-%Y",
    "%m-%d-%Y",
    "%d %b %Y",
    "%d-%b-%Y",
    "%b %d, %Y",
];
/// The number of fields of a column that are examined.
const SAMPLE_FIELDS: usize = 1_000;
/// Earlier years are more likely to be parts of version numbers.
const YEAR_MIN: i16 = 1_000;

/// The date formats that fit all examined fields of a column.
#[derive(Debug, Clone)]
pub(super) struct DateFormats {
    fitting: Vec<&'static str>,
    fields: usize,
}

impl Default for DateFormats {
    fn default() -> Self {
        Self { fitting: FORMATS.into(), fields: 0 }
    }
}

impl DateFormats {
    pub(super) fn observe(&mut self, text: &str) {
        if self.fields < SAMPLE_FIELDS {
            self.fields += 1;
            let fits = |format| Date::strptime(format, text).is_ok_and(|it| it.year() >= YEAR_MIN);
            self.fitting.retain(|format| fits(*format));
        }
    }

    /// Returns advice for the user if the column holds dates.
    pub(super) fn note(&self, column: &str) -> Option<String> {
        let formats: Vec<_> = self.fitting.iter().map(|format| format!("'{format}'")).collect();
        (self.fields > 0 && !formats.is_empty()).then(|| {
            format!(
                "column {column} is text, because its dates are not written like 2026-01-31; to \
                 compare or sort them in SQL, use to_date with the format {}",
                formats.join(" or ")
            )
        })
    }
}
