//! Counts the values that an import stores in another form than their file has.

/// The values of one column that were converted for the same reason.
#[derive(Debug, Clone, Default)]
pub(super) struct Conversions {
    count: u64,
    /// The start of the first value, before and after its conversion.
    original: String,
    converted: String,
}

impl Conversions {
    pub(super) fn record(&mut self, original: &str, converted: &str) {
        if self.count == 0 {
            self.original = format!("{original:.40}");
            self.converted = format!("{converted:.40}");
        }
        self.count += 1;
    }

    /// Returns the first conversion and their number, if there were any.
    pub(super) fn describe(&self, column: &str) -> Option<String> {
        let Self { count, original, converted } = self;
        (*count > 0).then(|| {
            format!("{original} in column {column} is read as {converted} ({count} in total)")
        })
    }
}

/// Returns a number without the leading zeros or the plus sign that identifiers and phone numbers
/// have, or `None` if it has neither.
pub(super) fn without_padding(number: &str) -> Option<String> {
    let unsigned = number.strip_prefix(['+', '-']).unwrap_or(number);
    let mut plain = unsigned;
    while let Some(rest) = plain.strip_prefix('0')
        && rest.starts_with(|next: char| next.is_ascii_digit())
    {
        plain = rest;
    }
    let is_phone_number = number.starts_with('+') && plain.bytes().all(|it| it.is_ascii_digit());
    let sign = if number.starts_with('-') { "-" } else { "" };
    (is_phone_number || plain.len() < unsigned.len()).then(|| format!("{sign}{plain}"))
}
