//! Converts values to the type of one column, or rejects them, in the same way for every format.

use std::borrow::Cow;

use breccia_schema::{Type, parse_extreme};
use breccia_transfer::exported::parquet::text_of;
use breccia_transfer::field::{boolean, fits, integer, write_json};
use breccia_types::decimal::DecimalError;
use breccia_types::{ColumnType, DecimalType, date, instant};

use super::amounts::{Amounts, amount, decimal_type, is_ambiguous, round};
use super::conversions::{Conversions, without_padding};
use super::dates::{DateFormat, advice, round_to_micros};
use super::floats::{self, EXACT_INTEGER_MAX};
use super::local_days;
use super::object::Member;

/// A decimal type that holds every integer.
const INTEGERS: Option<DecimalType> = DecimalType::new(19, 0);

/// The rule for a column whose type is known before the file is read.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) name: String,
    /// The type, as far as the values have widened it.
    pub(super) column_type: ColumnType,
    /// Whether a user declared the type, so that it cannot be widened.
    pub(super) is_fixed: bool,
    pub(super) rounds: bool,
    /// Whether the file is an export, whose values are changed only as an option requests.
    pub(super) is_export: bool,
    /// Whether the import has only guessed that a new column holds dates.
    pub(super) is_guess: bool,
    /// Whether the column is a `numeric` that has no decimal type, so that it is sent as text.
    pub(super) is_numeric_text: bool,
    /// Whether the table is typed, so that its timestamps have only microseconds.
    pub(super) is_typed: bool,
    /// Whether a float is a `real`, or a timestamp has no time zone.
    pub(super) is_narrow: bool,
    pub(super) drops_padding: bool,
    /// Whether a value must keep its JSON type.
    pub(super) is_strict: bool,
    pub(super) format: DateFormat,
    pub(super) changes: Changes,
}

pub(super) const fn is_numeric(column_type: ColumnType) -> bool {
    matches!(column_type, ColumnType::Integer | ColumnType::Float | ColumnType::Decimal(_))
}

/// What a rule has done that the user must be told.
#[derive(Debug, Clone, Default)]
pub(super) struct Changes {
    amounts: Amounts,
    rounded: u64,
    /// The numbers that have lost leading zeros or a plus sign.
    unpadded: Conversions,
    guessed_dates: Conversions,
    /// The note on the first date whose year did not have four digits.
    implied_year: Option<String>,
    /// The first value of an export that does not fit, and the number of such values.
    misfits: Option<(String, u64)>,
}

impl Rule {
    pub(super) const fn is_temporal(&self) -> bool {
        matches!(self.column_type, ColumnType::Date | ColumnType::Timestamp)
    }

    /// Whether a parsed value certainly fits as it is. A decimal must be checked by its digits.
    pub(super) fn accepts(&self, value: &Member<'_>) -> bool {
        match (value, self.column_type) {
            (Member::Number(number), ColumnType::Integer) => number.is_i64(),
            (Member::Number(number), ColumnType::Float) if !self.is_narrow => {
                let is_exact = |integer: i64| integer.unsigned_abs() <= EXACT_INTEGER_MAX;
                number.is_f64() || number.as_i64().is_some_and(is_exact)
            }
            (Member::Text(text), _) if self.is_temporal() => {
                self.is_iso(text) && self.rounded_time(text).is_none() && !self.loses_offset(text)
            }
            (Member::Text(_), ColumnType::Text) => !self.is_numeric_text,
            (Member::Number(_), ColumnType::Text) => self.is_numeric_text,
            (Member::Null, _) | (Member::Bool(_), ColumnType::Boolean) => true,
            _ => false,
        }
    }

    /// Whether a text is NaN, an infinity or a distant date, as a typed table spells it.
    pub(super) fn is_extreme(&self, text: &str) -> bool {
        let has_usual_year = text.as_bytes().get(4) == Some(&b'-') && !text.ends_with("BC");
        let ty = match self.column_type {
            _ if !self.is_typed || has_usual_year => return false,
            ColumnType::Float if text.ends_with(['N', 'y']) => Type::FLOAT8,
            ColumnType::Date => Type::DATE,
            ColumnType::Timestamp if self.is_narrow => Type::TIMESTAMP,
            ColumnType::Timestamp => Type::TIMESTAMPTZ,
            _ => return false,
        };
        text.trim_start_matches('-') == "Infinity" || parse_extreme(text, ty).is_some()
    }

    /// Whether the column is a timestamp that has only microseconds.
    pub(super) fn rounds_times(&self) -> bool {
        self.is_typed && self.column_type == ColumnType::Timestamp
    }

    /// Whether a timestamp has an offset other than zero, although the column has no time zone.
    fn loses_offset(&self, iso: &str) -> bool {
        let time = iso.get(10..).filter(|_| self.is_narrow);
        let offset = time.and_then(|time| time.split_once(['+', '-']));
        offset.is_some_and(|(_, offset)| offset.contains(|c| matches!(c, '1'..='9')))
    }

    fn rounded_time(&self, iso: &str) -> Option<String> {
        self.rounds_times().then(|| round_to_micros(iso)).flatten()
    }

    fn is_iso(&self, text: &str) -> bool {
        // A pattern such as %Y-%d-%m gives ISO dates another meaning.
        !matches!(self.format, DateFormat::Pattern(_)) && fits(text, self.column_type)
    }

    /// Returns the JSON that must replace a value, if any, or the reason to reject its row.
    pub(super) fn fit_json(&mut self, json: &[u8]) -> Result<Option<Vec<u8>>, String> {
        // Any 18 digits fit an integer, and a typed file has little else.
        if self.column_type == ColumnType::Integer
            && json.len() <= 18
            && json.iter().all(u8::is_ascii_digit)
        {
            return Ok(None);
        } else if self.is_guess && json != b"null" {
            let text = text_of(json).unwrap_or_else(|| String::from_utf8_lossy(json));
            return Ok(self.guess_date(&text)?.map(|iso| format!("\"{iso}\"").into()));
        } else if !self.is_export {
            return self.convert_json(json);
        }
        let has_format = self.format != DateFormat::Unambiguous;
        let may_change = if self.is_temporal() { has_format } else { self.rounds };
        // Queries read 5.0 as an integer, and any scalar as text.
        let is_readable = match self.column_type {
            ColumnType::Integer => text_of(json).is_some() && !json.starts_with(b"\""),
            ColumnType::Text => text_of(json).is_some(),
            _ => false,
        };
        match self.convert_json(json) {
            Ok(changed) if may_change || changed.is_none() => Ok(changed),
            Ok(_) if is_readable => Ok(None),
            _ => {
                let first = || (format!("{:.60}", String::from_utf8_lossy(json)), 0);
                self.changes.misfits.get_or_insert_with(first).1 += 1;
                Ok(None)
            }
        }
    }

    /// Rejects a value of an export that queries could not read.
    pub(super) fn check_exported(&mut self, json: &[u8]) -> Result<(), String> {
        self.fit_json(json)?;
        let Some((value, _)) = self.changes.misfits.take() else { return Ok(()) };
        let Self { name, column_type, .. } = self;
        let option = match column_type {
            _ if !value.contains(|char: char| char.is_ascii_digit()) => "",
            ColumnType::Date | ColumnType::Timestamp => "use --date-format, ",
            ColumnType::Integer | ColumnType::Decimal(_) => "use --round, ",
            _ => "",
        };
        Err(format!(
            "{value} does not fit column {name}, which is {column_type}; correct it, \
             {option}change the type of the column, or keep it with --allow-unfit-rows"
        ))
    }

    fn convert_json(&mut self, json: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let is_string = json.starts_with(b"\"");
        let is_text = self.column_type == ColumnType::Text;
        if json == b"null" || is_string && is_text && !self.is_numeric_text {
            return Ok(None);
        } else if json == b"\"\"" {
            return self.retype(json, b"null".into());
        }
        let text = text_of(json).unwrap_or_else(|| String::from_utf8_lossy(json));
        if is_string && self.is_extreme(&text) {
            return Ok(None);
        }
        if is_text && !self.is_fixed && matches!(json, [b'[' | b'{', ..]) {
            return Err(self.misfit(&text, "is an array or an object", ""));
        }
        let needs_string = is_text || self.is_temporal();
        let may_be_amount = is_string && !needs_string && !self.is_export;
        let plain = may_be_amount.then(|| amount(&text)).flatten().map(|(plain, _)| plain);
        if plain.as_deref().is_some_and(is_ambiguous) {
            let remedy = "write it as a plain number, or import it from CSV with --decimal";
            return Err(self.misfit(&text, "is ambiguous", remedy));
        }
        let spelling = plain.as_deref().unwrap_or(&text);
        let fitted = self.fit(spelling)?;
        if plain.is_some() {
            self.changes.amounts.record(&self.name, &text, &fitted)?;
        }
        let takes_both = self.is_numeric_text || matches!(self.column_type, ColumnType::Decimal(_));
        if fitted == text && (takes_both || is_string == needs_string) {
            return Ok(None);
        }
        let mut out = Vec::new();
        if !write_json(&mut out, self.column_type, &fitted) {
            return Err(self.misfit(&text, "is not valid", ""));
        }
        // JSON has no types of its own for dates and decimals.
        let keeps_type = match self.column_type {
            ColumnType::Integer | ColumnType::Float => !is_string,
            ColumnType::Boolean | ColumnType::Text => false,
            _ => true,
        };
        if keeps_type { Ok(Some(out)) } else { self.retype(json, out) }
    }

    /// Returns a value that has got another JSON type, unless the user has forbidden that.
    fn retype(&self, original: &[u8], converted: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
        if self.is_strict {
            let original = String::from_utf8_lossy(original);
            return Err(self.misfit(
                &original,
                "has another type",
                "correct it, or omit --strict-types",
            ));
        }
        Ok(Some(converted))
    }

    /// Returns the ISO form of a date that has another spelling, or rejects any other text.
    fn guess_date(&mut self, text: &str) -> Result<Option<String>, String> {
        let iso = local_days::read(text);
        if let Some(iso) = &iso {
            self.changes.guessed_dates.record(text, iso);
        } else if date::parse(text).is_none() {
            let remedy = "to keep all its values as written, declare it as text";
            return Err(self.misfit(text, "is not a date", remedy));
        }
        Ok(iso)
    }

    /// Returns the spelling of a value in the column's type, or the reason to reject its row.
    pub(super) fn fit<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, String> {
        if self.is_guess {
            return Ok(self.guess_date(text)?.map_or(text.into(), Cow::Owned));
        }
        let fitted = self.convert(text)?;
        if (is_numeric(self.column_type) || self.is_numeric_text)
            && !self.is_export
            && let Some(number) = without_padding(text)
        {
            if !self.drops_padding {
                let remedy = "to allow that, use --drop-padding, or declare the column as text";
                return Err(self.misfit(text, &format!("would become {number:.60}"), remedy));
            }
            self.changes.unpadded.record(text, &number);
        }
        Ok(fitted)
    }

    fn convert<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, String> {
        match self.column_type {
            ColumnType::Text | ColumnType::Json => Ok(text.into()),
            ColumnType::Date | ColumnType::Timestamp => {
                let iso = self.fit_date(text)?;
                if self.loses_offset(&iso) {
                    let remedy = "remove the offset, or use a timestamptz column";
                    return Err(self.misfit(text, "has a time zone", remedy));
                }
                Ok(self.rounded_time(&iso).map_or(iso, Cow::Owned))
            }
            ColumnType::Decimal(decimal) => Ok(self.fit_decimal(text, decimal)?.0),
            ColumnType::Integer if integer(text).is_some() => Ok(text.into()),
            ColumnType::Integer => self.fit_integer(text),
            ColumnType::Float => self.fit_float(text),
            ColumnType::Boolean if boolean(text).is_some() => Ok(text.into()),
            ColumnType::Boolean => match text.to_lowercase().as_str() {
                "1" | "t" | "y" | "yes" => Ok("true".into()),
                "0" | "f" | "n" | "no" => Ok("false".into()),
                _ => Err(self.misfit(text, "is neither true nor false", "")),
            },
        }
    }

    /// An inferred column is widened to a decimal, because a float may not hold its old values.
    fn fit_integer<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, String> {
        let fitted = INTEGERS.map(|all| self.fit_decimal(text, all)).transpose()?;
        match fitted.map(|(text, units)| (text, i64::try_from(units))) {
            Some((text, _)) if self.column_type != ColumnType::Integer => Ok(text),
            Some((_, Ok(whole))) => Ok(whole.to_string().into()),
            Some((text, Err(_))) if !self.is_fixed => {
                self.column_type = INTEGERS.map_or(self.column_type, ColumnType::Decimal);
                Ok(text)
            }
            _ => Err(self.misfit(text, "is too large", "")),
        }
    }

    fn fit_float<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, String> {
        let fitted = match text.parse::<f64>() {
            Ok(number) if number.is_finite() && without_padding(text).is_some() => {
                number.to_string().into()
            }
            Ok(number) if number.is_finite() => text.into(),
            _ => return Err(self.misfit(text, "is not a number", "")),
        };
        let holds = if self.is_narrow { floats::real_holds } else { floats::holds };
        if !self.is_export && !holds(text) {
            if !self.rounds {
                let remedy = "to round it, use --round, or declare the column as a decimal";
                return Err(self.misfit(text, "has too many digits", remedy));
            }
            self.changes.rounded += 1;
        }
        Ok(fitted)
    }

    /// Returns the spelling of a number, and its value in units of the last decimal place.
    fn fit_decimal<'t>(
        &mut self,
        text: &'t str,
        decimal: DecimalType,
    ) -> Result<(Cow<'t, str>, i128), String> {
        let error = match decimal.parse(text) {
            Ok(units) => return Ok((text.into(), units)),
            Err(error) => error,
        };
        let is_inexact = error == DecimalError::Inexact;
        if is_inexact
            && self.rounds
            && let Some(rounded) = round(text, decimal.scale())
        {
            let (_, units) = self.fit_decimal(&rounded, decimal)?;
            self.changes.rounded += 1;
            return Ok((rounded.into(), units));
        }
        if !self.is_fixed
            && let Some(wider) = decimal_type(text).and_then(|own| own.union(decimal))
            && let Ok(units) = wider.parse(text)
        {
            self.column_type = ColumnType::Decimal(wider);
            return Ok((text.into(), units));
        }
        let may_round = self.is_fixed && !self.rounds;
        let remedy = if is_inexact && may_round { "to round it, use --round" } else { "" };
        Err(self.misfit(text, &error.to_string(), remedy))
    }

    fn fit_date<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, String> {
        if self.is_iso(text) {
            return Ok(text.into());
        }
        let Some(iso) = self.iso(text) else {
            return Err(self.misfit(text, "is ambiguous or not a valid date", &advice(text)));
        };
        if self.column_type == ColumnType::Date && date::parse(&iso).is_none() {
            if self.is_fixed {
                return Err(self.misfit(text, "has a time or a zone", ""));
            }
            self.column_type = ColumnType::Timestamp;
        }
        if iso.get(..4).is_some_and(|year| !text.contains(year)) {
            let note = || format!("{text:?} in column {} is read as {iso}", self.name);
            self.changes.implied_year.get_or_insert_with(note);
        }
        Ok(iso)
    }

    /// Returns the ISO form of a date or a timestamp.
    pub(super) fn iso<'t>(&self, text: &'t str) -> Option<Cow<'t, str>> {
        let is_timestamp = || text.contains(':') && instant::parse(text).is_some();
        let iso = match self.format {
            _ if self.is_iso(text) => return Some(text.into()),
            DateFormat::Pattern(_) => Cow::Owned(self.format.read(text)?),
            _ if is_timestamp() => text.into(),
            _ => self.format.read(text)?.into(),
        };
        // pandas and spreadsheets write a date as its midnight.
        if self.is_fixed
            && self.column_type == ColumnType::Date
            && let Some((day, time)) = iso.split_at_checked(10)
            && time.chars().all(|c| "T 0:.+Z".contains(c))
        {
            return Some(day.to_owned().into());
        }
        Some(iso)
    }

    fn misfit(&self, text: &str, problem: &str, remedy: &str) -> String {
        let Self { name, column_type, .. } = self;
        let may_be_missing = !text.contains(|c: char| c.is_ascii_digit());
        let general = if may_be_missing {
            "if it stands for a missing value, pass it to --null; otherwise correct it, or change \
             the type of the column"
        } else {
            "correct it, or change the type of the column"
        };
        let remedy = if remedy.is_empty() { general } else { remedy };
        let shown = format!("{text:.60}").replace(char::is_control, " ");
        format!(
            "{shown} {problem}, so it does not fit column {name}, which is {column_type}; {remedy}"
        )
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let Self { name, column_type, changes, .. } = self;
        let rounded = Some(changes.rounded).filter(|count| *count > 0).map(|count| {
            format!("rounded the values of column {name} to {column_type} ({count} in total)")
        });
        let misfits = changes.misfits.as_ref().map(|(first, count)| {
            format!(
                "warning: {first} does not fit column {name}, which is {column_type} ({count} in \
                 total), and queries fail on such a value: correct it, or change the type with \
                 `breccia table alter`"
            )
        });
        let dates = changes.guessed_dates.describe(name).map(|it| {
            format!(
                "{it}; to keep such values as written, declare the column as text with `breccia \
                 table alter`, and import the file again"
            )
        });
        let amounts = changes.amounts.note(name);
        let unpadded = changes.unpadded.describe(name);
        [amounts, changes.implied_year.clone(), rounded, misfits, unpadded, dates]
            .into_iter()
            .flatten()
    }
}
