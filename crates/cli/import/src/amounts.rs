//! Reads the accounting spellings of numbers, and rounds numbers without converting them to floats.

use std::collections::BTreeSet;

use breccia_transfer::field::{Commas, Marks, has_thousands_commas, marks, number};
use breccia_types::DecimalType;

const CURRENCIES: [&str; 28] = [
    "US$", "R$", "$", "€", "£", "¥", "₹", "₩", "₽", "₺", "₪", "zł", "Kč", "kr", "USD", "EUR",
    "GBP", "CHF", "JPY", "CNY", "INR", "CAD", "AUD", "BRL", "SEK", "NOK", "DKK", "PLN",
];
const MINUSES: [char; 3] = ['-', '\u{2212}', '\u{2013}'];
/// The thousands separators that cannot be decimal separators.
const GAPS: [char; 6] = [' ', '\u{a0}', '\u{2009}', '\u{202f}', '\'', '\u{2019}'];

/// Converts a spelling such as `($1,045.05)` to `-1,045.05`, and returns its currency. Returns
/// `None` for a plain number and for other text.
pub(super) fn amount(text: &str) -> Option<(String, Option<&'static str>)> {
    let is_digits = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b','));
    if is_digits(text.strip_prefix('-').unwrap_or(text)) {
        return None;
    }
    let (mut rest, mut sign, mut currency) = (text.trim(), "", None);
    loop {
        let enclosed = rest.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
        let unsigned = enclosed.or(rest.strip_prefix(MINUSES)).or(rest.strip_suffix(MINUSES));
        let without = |own| Some((own, rest.strip_prefix(own).or(rest.strip_suffix(own))?));
        if let Some(unsigned) = unsigned.filter(|_| sign.is_empty()) {
            (rest, sign) = (unsigned.trim(), "-");
        } else if currency.is_none()
            && let Some((own, bare)) = CURRENCIES.into_iter().find_map(without)
        {
            (rest, currency) = (bare.trim(), Some(own));
        } else {
            break;
        }
    }
    let (whole, fraction) = rest.split_at(rest.find(['.', ',']).unwrap_or(rest.len()));
    let groups: Vec<_> = whole.split(GAPS).collect();
    let (first, others) = groups.split_first()?;
    let is_grouped = first.len() <= 3 && others.iter().all(|group| group.len() == 3);
    let digits = groups.concat() + fraction;
    // The period in `kr.50` belongs to the currency.
    let is_number = !first.is_empty() && is_digits(&digits) && (others.is_empty() || is_grouped);
    is_number.then(|| (format!("{sign}{digits}"), currency))
}

/// Whether the only separator of a number can precede either decimals or thousands.
pub(super) fn is_ambiguous(plain: &str) -> bool {
    matches!(marks(plain), Some(Marks::Point | Marks::Comma))
}

/// What the unambiguous numbers of a column show about its decimal separator.
#[derive(Debug, Clone, Default)]
pub(super) struct Notation {
    has_point: bool,
    has_comma: bool,
    currencies: BTreeSet<&'static str>,
}

impl Notation {
    pub(super) fn observe(&mut self, plain: &str, currency: Option<&'static str>) {
        self.currencies.extend(currency);
        if !plain.contains(['.', ',']) {
            return;
        }
        match marks(plain) {
            Some(Marks::Decimal) => self.has_comma = true,
            None if !self.has_point => {
                self.has_point = has_thousands_commas(plain) || number(plain).is_some();
            }
            _ => {}
        }
    }

    /// The meaning of commas, if the numbers agree on it. Each currency may have its own notation.
    pub(super) fn commas(&self) -> Option<Commas> {
        let commas = if self.has_comma { Commas::Usual } else { Commas::Thousands };
        (self.has_point != self.has_comma && self.currencies.len() <= 1).then_some(commas)
    }
}

/// The accounting spellings that were read in a column.
#[derive(Debug, Clone, Default)]
pub(super) struct Amounts {
    count: u64,
    first: Option<(String, String)>,
    currencies: BTreeSet<&'static str>,
}

impl Amounts {
    /// Records the number that was stored for a text, if the text is an accounting spelling.
    pub(super) fn record(&mut self, text: &str, plain: &str) {
        let Some((_, currency)) = amount(text) else { return };
        self.count += 1;
        self.first.get_or_insert_with(|| (format!("{text:.40}"), format!("{plain:.40}")));
        self.currencies.extend(currency);
    }

    pub(super) fn note(&self, column: &str) -> Option<String> {
        let ((text, plain), count) = (self.first.as_ref()?, self.count);
        let note = format!("{text:?} in column {column} is read as {plain} ({count} in total)");
        let currencies = Vec::from_iter(self.currencies.iter().copied()).join(", ");
        Some(match self.currencies.len() {
            0 | 1 => note,
            _ => format!("warning: {note}; its currencies differ and are not stored: {currencies}"),
        })
    }
}

/// Returns the significant digits of a number, and how many digits precede its decimal point.
fn digits(number: &str) -> Option<(String, i64)> {
    let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let digits = all.trim_start_matches('0');
    let point = i64::try_from(digits.len()).ok()? - i64::try_from(fraction.len()).ok()?
        + i64::from(exponent.parse::<i32>().ok()?);
    let is_number = !all.is_empty() && all.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| (digits.trim_end_matches('0').to_owned(), point))
}

/// Returns the smallest decimal type that holds a number other than zero.
pub(super) fn decimal_type(number: &str) -> Option<DecimalType> {
    let (digits, point) = digits(number)?;
    let scale = (i64::try_from(digits.len()).ok()? - point).max(0);
    DecimalType::new((point.max(0) + scale).try_into().ok()?, scale.try_into().ok()?)
}

/// Rounds a number half away from zero. Returns `None` unless it has more places than `scale`.
pub(super) fn round(number: &str, scale: u8) -> Option<String> {
    let (digits, point) = digits(number)?;
    let units = match usize::try_from(point + i64::from(scale)) {
        Err(_) => 0,
        Ok(kept) => {
            let (kept, dropped) = digits.split_at_checked(kept)?;
            let units: u128 = format!("0{kept}").parse().ok()?;
            units.checked_add((dropped.bytes().next()? >= b'5').into())?
        }
    };
    let sign = if number.starts_with('-') && units > 0 { "-" } else { "" };
    let mut text = format!("{sign}{units:0width$}", width = usize::from(scale) + 1);
    if scale > 0 {
        text.insert(text.len() - usize::from(scale), '.');
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounting_spellings_are_numbers_and_other_texts_are_not() {
        for text in
            ["(1045.05)", "−1045.05", "1045.05-", "-$1045.05", "$ (1045.05)", "CHF -1'045.05"]
        {
            assert_eq!(amount(text).expect(text).0, "-1045.05");
        }
        assert_eq!(amount("1\u{a0}234,50 €"), Some(("1234,50".to_owned(), Some("€"))));
        for text in
            ["-5", "(-5)", "--5", "$5€", "5%", "5 CR", "1 23", "1234 567", "$-", "1-2", "kr.5"]
        {
            assert_eq!(amount(text), None, "{text}");
        }
    }

    #[test]
    fn numbers_are_rounded_half_away_from_zero() {
        for (number, scale, rounded) in [
            ("0.100000000000023", 2, "0.10"),
            ("1.005", 2, "1.01"),
            ("-9.995", 2, "-10.00"),
            ("5e-3", 2, "0.01"),
            ("-5.5e-17", 2, "0.00"),
            ("2.5", 0, "3"),
        ] {
            assert_eq!(round(number, scale).as_deref(), Some(rounded));
        }
        assert_eq!(decimal_type("120.50"), DecimalType::new(4, 1));
        assert_eq!(decimal_type("0.001"), DecimalType::new(3, 3));
    }
}
