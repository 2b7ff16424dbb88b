//! Reads the accounting spellings of numbers, and rounds numbers without converting them to floats.

use breccia_transfer::field::{Marks, marks};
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

/// The accounting spellings that were read in a column.
#[derive(Debug, Clone, Default)]
pub(super) struct Amounts {
    count: u64,
    first: Option<(String, String)>,
    currency: Option<&'static str>,
}

impl Amounts {
    /// Records the number that is stored for a text, if the text is an accounting spelling. Rejects
    /// a second currency, because currencies are not stored.
    pub(super) fn record(&mut self, column: &str, text: &str, plain: &str) -> Result<(), String> {
        let Some((_, currency)) = amount(text) else { return Ok(()) };
        self.currency = self.currency.or(currency);
        if let Some((first, _)) = self.currency.zip(currency).filter(|(first, own)| first != own) {
            return Err(format!(
                "{text:.40} has another currency than the {first} of earlier lines in column \
                 {column}; move the currencies to a column of their own, or declare it as text"
            ));
        }
        self.count += 1;
        self.first.get_or_insert_with(|| (format!("{text:.40}"), format!("{plain:.40}")));
        Ok(())
    }

    pub(super) fn note(&self, column: &str) -> Option<String> {
        let (text, plain) = self.first.as_ref()?;
        Some(format!("{text:?} in column {column} is read as {plain} ({} in total)", self.count))
    }
}

/// Returns the significant digits of a number, and how many digits precede its decimal point.
pub(super) fn digits(number: &str) -> Option<(String, i64)> {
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
