//! Decides how to read one column of a CSV or TSV file, from all of its fields.

use std::borrow::Cow;

use anyhow::Result;
use breccia_transfer::field::{Commas, has_thousands_commas, marks, number, with_point};
use breccia_types::ColumnType;

use super::survey::Fields;
use crate::amounts::{Amounts, Notation, amount, is_ambiguous};
use crate::dates::{DateFormat, DateSample};
use crate::format::Decimal;
use crate::inference::Evidence;
use crate::local_days::Days;
use crate::rule::Rule;
use crate::schema::Schema;

/// The texts that programs and people write for a missing number, boolean or timestamp. In a column
/// of text, they are values like any other.
const PLACEHOLDERS: [&str; 18] = [
    "NA", "N/A", "n/a", "n.a.", "#N/A", "<NA>", "NaN", "nan", "-nan", "NaT", "NULL", "null",
    "None", "\\N", "-", "\u{2013}", "\u{2014}", "?",
];
/// The results of spreadsheet formulas that have failed, which are treated as placeholders.
const FORMULA_ERRORS: [&str; 8] =
    ["#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!", "#NULL!", "#SPILL!", "#CALC!"];
/// A column with more fields of text than this is not reported as a column of numbers.
const STRAY_TEXTS_MAX: u64 = 1_000;
/// The number of characters of a field that a note shows.
const SHOWN_CHARS_MAX: usize = 40;

/// A column of the file.
#[derive(Debug, Clone)]
pub(super) struct Surveyed {
    pub(super) name: String,
    /// The name under which the column is stored.
    pub(super) stored: String,
    pub(super) rule: Option<Rule>,
    /// The stored name as JSON, and a colon.
    pub(super) label: String,
    pub(super) evidence: Evidence,
    /// How its fields are read, once all have been seen.
    pub(super) column_type: ColumnType,
    pub(super) commas: Commas,
    /// Whether the column is part of the key or holds the version, so that every field matters.
    pub(super) is_key: bool,
    /// Whether commas may be decimal separators.
    has_commas: bool,
    /// The decimal separator that the user has specified.
    decimal: Option<Decimal>,
    /// The evidence if commas separate thousands, from the first field that can be read that way.
    without_commas: Option<Evidence>,
    /// The first field whose separators can be read in two ways.
    ambiguous: Option<Example>,
    placeholders: Tally,
    /// The fields that are not numbers, and the number of those that are.
    texts: Tally,
    numbers: u64,
    /// Those of `texts` that would be numbers with `--decimal comma`.
    comma_numbers: Tally,
    text_cells: Tally,
    /// The accounting spellings that were stored; `None` if the column has no such field.
    pub(super) amounts: Option<Amounts>,
    notation: Notation,
    dates: DateSample,
    days: Days,
}

/// What the other columns and the delimiter indicate about ambiguous separators.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hints {
    /// Whether a column has commas that can only be decimal separators.
    pub(super) has_decimal_commas: bool,
    /// Whether the delimiter is one that spreadsheets use together with decimal commas.
    pub(super) has_semicolons: bool,
}

/// A field and its line, for a note.
#[derive(Debug, Clone)]
struct Example {
    line: u64,
    text: String,
}

/// The number of fields of some kind, and the earliest of them.
#[derive(Debug, Clone, Default)]
struct Tally {
    count: u64,
    first: Option<Example>,
}

impl Example {
    fn new(line: u64, text: &str) -> Self {
        Self { line, text: text.chars().take(SHOWN_CHARS_MAX).collect() }
    }
}

impl Tally {
    fn add(&mut self, line: u64, text: &str) {
        self.count += 1;
        if self.first.as_ref().is_none_or(|first| line < first.line) {
            self.first = Some(Example::new(line, text));
        }
    }
}

impl Surveyed {
    /// A column of which nothing has been seen.
    pub(super) fn new(
        name: &str,
        stored: String,
        delimiter: u8,
        fields: Fields<'_>,
    ) -> Result<Self> {
        let Fields { schema, decimal, .. } = fields;
        let declared = schema.expected_type(&stored);
        Ok(Self {
            name: name.to_owned(),
            label: serde_json::to_string(&stored)? + ":",
            rule: schema.rule(&stored),
            evidence: Evidence::of_column(declared),
            column_type: ColumnType::Text,
            commas: Commas::Never,
            is_key: false,
            has_commas: decimal.map_or(delimiter != b',', |decimal| decimal == Decimal::Comma),
            decimal,
            without_commas: None,
            ambiguous: None,
            placeholders: Tally::default(),
            texts: Tally::default(),
            numbers: 0,
            comma_numbers: Tally::default(),
            text_cells: Tally::default(),
            amounts: None,
            notation: Notation::default(),
            dates: DateSample::new(schema.date_format(&stored)),
            days: Days::default(),
            stored,
        })
    }

    /// Takes a field that is not empty into account.
    pub(super) fn observe(&mut self, line: u64, text: &str) {
        if self.is_placeholder(text) {
            return self.placeholders.add(line, text);
        }
        let expects_numbers = self.expects_numbers();
        let amount = expects_numbers.then(|| amount(text)).flatten();
        let (text, currency) = amount.as_ref().map_or((text, None), |it| (it.0.as_str(), it.1));
        if expects_numbers {
            self.notation.observe(text, currency);
        }
        if amount.is_some() {
            self.amounts.get_or_insert_default();
        }
        // A field that may be rejected says nothing about the type or the separators.
        if amount.is_some() && self.decimal.is_none() && is_ambiguous(text)
            || self.rule.is_some() && !(expects_numbers && self.is_number(text))
        {
            self.evidence.present += 1;
            return;
        }
        self.dates.observe(text);
        self.days.observe(text);
        let is_grouped = self.decimal != Some(Decimal::Comma) && has_thousands_commas(text);
        if is_grouped && self.without_commas.is_none() {
            self.without_commas = Some(self.evidence.clone());
            self.ambiguous = Some(Example::new(line, text));
        }
        if let Some(evidence) = &mut self.without_commas {
            evidence.observe_text(&with_point(text, Commas::Thousands), false);
        }
        self.evidence.observe_text(text, self.has_commas);
        if self.ambiguous.is_none() && self.evidence.has_ambiguous_marks() {
            self.ambiguous = Some(Example::new(line, text));
        }
        // Digits with leading zeros, or too many for a number, are identifiers.
        let is_digits = || text.bytes().all(|byte| byte.is_ascii_digit());
        if self.evidence.has_only_numbers() || is_grouped {
            self.numbers += 1;
        } else if self.texts.count <= STRAY_TEXTS_MAX {
            match number(&with_point(text, self.possible_commas())) {
                Some(_) => self.numbers += 1,
                None if is_digits() => {}
                None => {
                    self.texts.add(line, text);
                    if self.decimal.is_none() && marks(text).is_some() {
                        self.comma_numbers.add(line, text);
                    }
                }
            }
        }
    }

    /// Notes that a field, which has been observed, is a text cell of a workbook.
    pub(super) fn observe_text_cell(&mut self, line: u64, text: &str) {
        if !self.is_placeholder(text) {
            self.text_cells.add(line, text);
        }
    }

    fn is_number(&self, text: &str) -> bool {
        has_thousands_commas(text) || number(&with_point(text, self.possible_commas())).is_some()
    }

    /// The ISO form of a field if it is a date that the import may convert, or else the field.
    pub(super) fn in_given_format<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let iso = match &self.rule {
            Some(rule) if rule.is_temporal() => rule.iso(text),
            _ if self.dates.format == DateFormat::Unambiguous => None,
            _ => self.dates.format.read(text).map(Cow::Owned),
        };
        iso.unwrap_or(text.into())
    }

    /// A field in the notation of JSON if it is a number, once the type is decided. Fails for an
    /// amount that has two readings.
    pub(super) fn plain<'t>(&self, text: &'t str) -> Result<Cow<'t, str>, String> {
        if self.amounts.is_some()
            && let Some((amount, _)) = amount(text)
        {
            let commas = match self.decimal {
                Some(Decimal::Comma) => Some(Commas::Usual),
                Some(Decimal::Point) => Some(Commas::Thousands),
                None if !is_ambiguous(&amount) => Some(self.commas_of(&amount)),
                // The number cells of a workbook have points, whatever its text cells have.
                None => self.notation.commas().filter(|_| self.text_cells.count == 0),
            };
            let commas = commas.ok_or_else(|| {
                format!(
                    "{text:.40} in column {} is ambiguous; use --decimal point for {}, or \
                     --decimal comma for {}",
                    self.name,
                    with_point(&amount, Commas::Thousands),
                    with_point(&amount, Commas::Usual),
                )
            })?;
            let plain = with_point(&amount, commas);
            if number(&plain).is_some() {
                return Ok(plain.into_owned().into());
            }
        }
        Ok(with_point(text, self.commas_of(text)))
    }

    /// Whether no rule or notation changes the fields, once the type is decided.
    pub(super) fn is_verbatim(&self) -> bool {
        self.rule.is_none()
            && self.amounts.is_none()
            && self.commas == Commas::Never
            && self.column_type != ColumnType::Json
    }

    /// The meaning of commas in a field. A stray text does not turn the numbers into text too.
    fn commas_of(&self, text: &str) -> Commas {
        let is_grouped = self.column_type == ColumnType::Json
            && self.expects_numbers()
            && !self.is_key
            && has_thousands_commas(text)
            && (!is_ambiguous(text) || self.decimal == Some(Decimal::Point));
        if is_grouped { Commas::Thousands } else { self.commas }
    }

    fn expects_numbers(&self) -> bool {
        self.evidence.declared.is_some_and(is_numeric)
    }

    fn has_null_placeholders(&self) -> bool {
        is_typed(self.column_type) || self.expects_numbers()
    }

    const fn possible_commas(&self) -> Commas {
        if self.has_commas { Commas::Perhaps } else { Commas::Never }
    }

    fn is_placeholder(&self, text: &str) -> bool {
        // No placeholder ends with a digit, so numbers and dates need no comparisons.
        !self.is_key
            && !text.as_bytes().last().is_some_and(u8::is_ascii_digit)
            && (PLACEHOLDERS.contains(&text) || FORMULA_ERRORS.contains(&text))
    }

    /// Whether a field that is not empty stands for a missing value, once the type is decided.
    pub(super) fn is_null(&self, text: &str) -> bool {
        self.placeholders.count > 0 && self.has_null_placeholders() && self.is_placeholder(text)
    }

    /// Whether the column has values, and they are numbers, booleans or timestamps.
    pub(super) fn has_no_text(&self) -> bool {
        let mut readings = self.without_commas.iter().chain([&self.evidence]);
        readings.any(|seen| seen.present > 0 && seen.type_of_texts() != ColumnType::Text)
    }

    /// Whether a number is the sum of the fields that were seen.
    pub(super) fn adds_up_to(&self, total: &str) -> bool {
        let without_commas = self.without_commas.as_ref().unwrap_or(&self.evidence);
        self.evidence.adds_up_to(total, self.has_commas)
            || without_commas.adds_up_to(&with_point(total, Commas::Thousands), false)
    }

    /// Whether the column has commas that can only be decimal separators.
    pub(super) fn has_clear_decimal_commas(&self) -> bool {
        self.evidence.has_decimal_commas() && self.with_thousands_commas().is_none()
    }

    /// The evidence if commas separate thousands, provided that all fields are then numbers.
    fn with_thousands_commas(&self) -> Option<&Evidence> {
        let seen = self.without_commas.as_ref()?;
        (is_numeric(seen.type_of_texts()) && !seen.is_misfit && !seen.has_decimal_commas())
            .then_some(seen)
    }

    /// Decides the type and how to read separators. Returns notes on what the user may not expect.
    pub(super) fn decide(&mut self, hints: Hints, schema: &Schema) -> Vec<String> {
        let mut guess = self.decide_separators(hints).filter(|_| self.decimal.is_none());
        let (name, is_new) = (&self.name, schema.type_in_table(&self.stored).is_none());
        let (mut notes, step) = (Vec::new(), schema.retyping_step());
        if is_new && self.rule.is_none() && self.dates.has_given_format() {
            self.rule = Some(schema.rule_of_type(&self.stored, ColumnType::Date));
        }
        // A guess must not change keys, by which clients already read the rows of such files.
        if is_new && self.rule.is_none() && self.days == Days::Local && !self.is_key {
            self.rule = schema.rule_for_guessed_dates(&self.stored);
        }
        if let Some(rule) = &self.rule {
            self.column_type = rule.column_type;
        } else if let Some(Example { line, text }) = &self.text_cells.first
            && matches!(self.evidence.declared, None | Some(ColumnType::Json))
            && is_numeric(self.column_type)
        {
            (self.column_type, self.commas, guess) = (ColumnType::Text, Commas::Never, None);
            notes.push(format!(
                "line {line}: column {name} is text, because {text:?} is a text cell; to read it \
                 as a number, {step} and import the file with --decimal point or comma"
            ));
        }
        if let Some(((meaning, other), Example { line, text })) = guess.zip(self.ambiguous.as_ref())
        {
            let first = if schema.columns.is_empty() { "drop the table and " } else { "" };
            notes.push(format!(
                "line {line}: {text} in column {name} is read with {meaning}; if that is wrong, \
                 {first}import the file with --decimal {other}"
            ));
        }
        if let Some(Example { line, text }) = &self.placeholders.first {
            let count = self.placeholders.count;
            if self.has_null_placeholders() {
                notes.push(format!(
                    "line {line}: {text:?} in column {name} is read as null ({count} in total)"
                ));
            } else {
                self.evidence.present += count;
            }
        }
        if is_new && self.column_type == ColumnType::Text {
            notes.extend(self.dates.note(name, step).or_else(|| self.note_on_numbers(step)));
        }
        notes
    }

    /// Returns advice if a new column of text appears to be meant as numbers.
    fn note_on_numbers(&self, step: &str) -> Option<String> {
        let has_decimal_commas = self.comma_numbers.count * 2 > self.texts.count;
        let texts = if has_decimal_commas { &self.comma_numbers } else { &self.texts };
        let Example { line, text } = texts.first.as_ref().filter(|_| !self.is_key)?;
        let advice = if has_decimal_commas {
            &format!("to read it as one, {step} and import the file with --decimal comma")
        } else if amount(text).is_some() {
            "to read it as an amount, declare the column as a decimal with `breccia table alter`, \
             and import the file again"
        } else if self.texts.count <= STRAY_TEXTS_MAX.min(self.numbers / 2) {
            &format!("if that stands for a missing value, {step} and import the file with --null")
        } else {
            return None;
        };
        let name = &self.name;
        Some(format!(
            "line {line}: column {name} is text, because {text:?} is not a number; {advice}"
        ))
    }

    /// Sets the type and the meaning of commas. If that involves a guess, returns the meaning that
    /// was chosen and the argument of `--decimal` that selects the other one.
    fn decide_separators(&mut self, hints: Hints) -> Option<(&'static str, &'static str)> {
        let prefers_decimal_commas = hints.has_decimal_commas || hints.has_semicolons;
        let may_be_decimal = self.evidence.has_decimal_commas();
        if let Some(seen) = self.with_thousands_commas().cloned()
            && !(may_be_decimal && prefers_decimal_commas)
        {
            (self.column_type, self.commas) = (seen.type_of_texts(), Commas::Thousands);
            let is_guess = may_be_decimal || self.column_type == ColumnType::Integer;
            self.evidence = seen;
            return is_guess.then_some(("a thousands separator", "comma"));
        }
        let seen = &self.evidence;
        let is_whole = seen.declared == Some(ColumnType::Integer);
        // A file with decimal commas in one column has periods between thousands in the others.
        let has_thousands = seen.may_have_thousands() && (hints.has_decimal_commas || is_whole);
        self.column_type = if has_thousands { ColumnType::Integer } else { seen.type_of_texts() };
        if has_thousands || seen.has_decimal_commas() {
            self.commas = Commas::Usual;
        } else if seen.declared.is_some_and(is_numeric) {
            self.commas = self.possible_commas();
        }
        if has_thousands {
            Some(("a thousands separator", "point"))
        } else if seen.may_have_thousands() {
            Some(("a decimal point", "comma"))
        } else {
            let is_guess = self.with_thousands_commas().is_some() && !hints.has_decimal_commas;
            is_guess.then_some(("a decimal comma", "point"))
        }
    }
}

const fn is_numeric(column_type: ColumnType) -> bool {
    matches!(column_type, ColumnType::Integer | ColumnType::Float | ColumnType::Decimal(_))
}

/// Whether a column of this type cannot hold arbitrary text.
const fn is_typed(column_type: ColumnType) -> bool {
    !matches!(column_type, ColumnType::Text | ColumnType::Json)
}
