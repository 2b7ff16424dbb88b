//! Decides what the commas and periods in the numbers of a column mean.

use std::borrow::Cow;

use breccia_transfer::field::{Marks, has_thousands_commas, integer, marks};

use super::tally::Tally;
use crate::amounts::amount;
use crate::format::Decimal;

/// What the spelling of a number shows about its decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notation {
    /// The text has no separator, or is not a number.
    Plain,
    /// As in `2.5`, `0,125` or `1,234,567`.
    Clear(Decimal),
    /// As in `1.500` or `1,500`.
    Ambiguous,
}

impl Notation {
    pub(super) fn of(text: &str) -> Self {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let mut count = 0;
        let mut last = (0, 0);
        for (at, byte) in unsigned.bytes().enumerate() {
            if byte == b'.' || byte == b',' {
                count += 1;
                last = (at, byte);
            } else if !byte.is_ascii_digit() {
                return Self::Plain;
            }
        }
        match (count, last) {
            (0, _) => Self::Plain,
            (1, (at @ 1..=3, _)) if unsigned.len() == at + 4 && !unsigned.starts_with('0') => {
                Self::Ambiguous
            }
            (1, (_, b'.')) => Self::Clear(Decimal::Point),
            _ if marks(text) == Some(Marks::Decimal) => Self::Clear(Decimal::Comma),
            _ if has_thousands_commas(text) => Self::Clear(Decimal::Point),
            _ => Self::Plain,
        }
    }
}

/// Rewrites a number that has this decimal separator in the notation of JSON.
pub(super) fn normalize(number: &str, decimal: Decimal) -> Cow<'_, str> {
    match decimal {
        Decimal::Point if !number.as_bytes().contains(&b',') => number.into(),
        Decimal::Point => number.replace(',', "").into(),
        Decimal::Comma => number.replace('.', "").replace(',', ".").into(),
    }
}

/// Whether a number with separators starts with anything but three digits.
fn is_uneven(number: &str) -> bool {
    number.bytes().take_while(u8::is_ascii_digit).count() != 3
}

/// Returns the value of a number or an amount with a decimal point, and with a decimal comma.
pub(super) fn readings(text: &str) -> Option<[f64; 2]> {
    if let Some(integer) = integer(text) {
        return Some([integer as f64; 2]);
    }
    let amount = amount(text);
    let text = amount.as_ref().map_or(text, |(plain, _)| plain);
    match Notation::of(text) {
        Notation::Plain => Some([text.parse().ok()?; 2]),
        Notation::Clear(decimal) => Some([normalize(text, decimal).parse().ok()?; 2]),
        Notation::Ambiguous => {
            let digits = text.bytes().filter(u8::is_ascii_digit);
            let whole = digits.fold(0.0, |number, digit| number * 10.0 + f64::from(digit - b'0'));
            let whole = if text.starts_with('-') { -whole } else { whole };
            Some(if text.contains('.') { [whole / 1e3, whole] } else { [whole, whole / 1e3] })
        }
    }
}

/// The decimal separators of the numbers that have only one reading.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Seen {
    point: bool,
    comma: bool,
}

impl Seen {
    pub(super) const fn union(self, other: Self) -> Self {
        Self { point: self.point || other.point, comma: self.comma || other.comma }
    }

    pub(super) const fn is_mixed(self) -> bool {
        self.point && self.comma
    }

    const fn is_empty(self) -> bool {
        !self.point && !self.comma
    }

    fn agreed(self) -> Option<Decimal> {
        let decimal = if self.point { Decimal::Point } else { Decimal::Comma };
        (self.point != self.comma).then_some(decimal)
    }
}

/// What the whole file shows about its decimal separator.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hints {
    pub(super) seen: Seen,
    /// Whether commas separate the fields, and no column looks like numbers with decimal commas.
    pub(super) is_comma_separated: bool,
}

/// The separators in the numbers of one column.
#[derive(Debug, Clone, Default)]
pub(super) struct Separators {
    /// The argument of `--decimal`.
    given: Option<Decimal>,
    /// Whether `2,5` is a number.
    allows_commas: bool,
    pub(super) seen: Seen,
    /// Whether a number has a comma, whatever it means.
    has_commas: bool,
    /// The fields like `1.500` and like `1,500`.
    with_period: Tally,
    with_comma: Tally,
    /// Whether one of those is an amount, which is formatted for people whatever the delimiter is.
    has_ambiguous_amounts: bool,
    /// The fields like `1,234,567`, and whether a number certainly has a fraction.
    with_groups: Tally,
    has_fractions: bool,
    /// Whether a field starts like `1,234` or `-123,456`, unlike a list of equally long codes.
    has_uneven_groups: bool,
    decided: Option<Decimal>,
}

impl Separators {
    pub(super) fn new(given: Option<Decimal>, may_have_commas: bool) -> Self {
        let allows_commas = given.map_or(may_have_commas, |given| given == Decimal::Comma);
        Self { given, allows_commas, ..Self::default() }
    }

    /// Takes a field into account, which is `number` once its currency is removed. Returns that in
    /// the notation of JSON, or `None` if it has two readings.
    pub(super) fn observe<'t>(
        &mut self,
        line: u64,
        field: &str,
        number: &'t str,
    ) -> Option<Cow<'t, str>> {
        match Notation::of(number) {
            Notation::Clear(decimal) if self.allows(decimal, number) => {
                if number.contains(if decimal == Decimal::Point { '.' } else { ',' }) {
                    self.has_fractions = true;
                } else {
                    self.with_groups.add(line, field);
                    self.has_uneven_groups |= is_uneven(number);
                }
                self.seen.point |= decimal == Decimal::Point;
                self.seen.comma |= decimal == Decimal::Comma;
                let plain = normalize(number, decimal);
                self.has_commas |= matches!(plain, Cow::Owned(_));
                Some(plain)
            }
            Notation::Ambiguous => {
                let has_comma = number.as_bytes().contains(&b',');
                let tally = if has_comma { &mut self.with_comma } else { &mut self.with_period };
                tally.add(line, field);
                self.has_commas |= has_comma;
                self.has_uneven_groups |= is_uneven(number);
                self.has_ambiguous_amounts |= field != number;
                None
            }
            _ => Some(number.into()),
        }
    }

    fn allows(&self, decimal: Decimal, number: &str) -> bool {
        match decimal {
            Decimal::Comma => self.allows_commas,
            Decimal::Point => self.given != Some(Decimal::Comma) || !number.contains(','),
        }
    }

    /// Chooses the reading of the ambiguous numbers, or returns the reason to reject the file.
    pub(super) fn decide(&mut self, column: &str, hints: Hints) -> Result<(), String> {
        let examples = [&self.with_comma.first, &self.with_period.first];
        let Some((line, text)) = examples.into_iter().flatten().min() else { return Ok(()) };
        let seen = if self.seen.is_empty() { hints.seen } else { self.seen };
        let is_ordinary = hints.is_comma_separated
            && seen.is_empty()
            && !self.has_commas
            && !self.has_ambiguous_amounts;
        // Even among decimal commas, a column such as a latitude may have points.
        let has_only_points = self.seen.point && !self.has_commas;
        self.decided = (self.given.filter(|_| !has_only_points))
            .or(seen.agreed())
            .or(is_ordinary.then_some(Decimal::Point));
        if self.decided.is_some() {
            return Ok(());
        }
        let number = amount(text).map_or_else(|| text.clone(), |(plain, _)| plain);
        Err(format!(
            "line {line}: {text} in column {column} is ambiguous; use --decimal point for {}, or \
             --decimal comma for {}",
            normalize(&number, Decimal::Point),
            normalize(&number, Decimal::Comma),
        ))
    }

    /// Returns a note if only groups of digits suggest that a new column holds numbers, or the
    /// reason to reject the file if they look just as much like lists or codes.
    pub(super) fn check_groups(&self, column: &str) -> Result<Option<String>, String> {
        let is_comma = self.decided.map_or(self.seen.comma, |it| it == Decimal::Comma);
        let single = if is_comma { &self.with_period } else { &self.with_comma };
        let first = [&single.first, &self.with_groups.first].into_iter().flatten().min();
        let Some((line, text)) = first.filter(|_| self.given.is_none() && !self.has_fractions)
        else {
            return Ok(None);
        };
        let number = self.plain(text);
        if self.has_uneven_groups {
            return Ok(Some(format!(
                "line {line}: {text} in column {column} is read as {number}; to keep such values \
                 as written, declare the column as text with `breccia table alter`, and import \
                 the file again"
            )));
        }
        let decimal = if is_comma { "comma" } else { "point" };
        Err(format!(
            "line {line}: {text} in column {column} can be a number, a list or a code; use \
             --decimal {decimal} for {number}, or declare the column as text with `breccia table \
             create` or `alter`"
        ))
    }

    /// For each kind of ambiguous number in the column, the largest one as it is read.
    pub(super) fn extremes(&self) -> impl Iterator<Item = Cow<'static, str>> {
        let kinds = [(&self.with_period, "999.999"), (&self.with_comma, "999,999")];
        let found = kinds.into_iter().filter(|(tally, _)| tally.count > 0);
        found.map(|(_, number)| normalize(number, self.decided.unwrap_or(Decimal::Point)))
    }

    /// Whether [`Separators::plain`] changes any field of the column.
    pub(super) fn rewrites(&self) -> bool {
        self.has_commas || self.decided == Some(Decimal::Comma)
    }

    /// Returns a number in the notation of JSON, and any other text as it is.
    pub(super) fn plain<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match (Notation::of(text), self.decided) {
            (Notation::Clear(decimal), _) if self.allows(decimal, text) => normalize(text, decimal),
            (Notation::Ambiguous, Some(decimal)) => normalize(text, decimal),
            _ => text.into(),
        }
    }
}
