//! Decides how to read one column of a CSV or TSV file, from all of its fields.

use std::borrow::Cow;

use anyhow::Result;
use breccia_transfer::field::{Field, integer, number};
use breccia_types::ColumnType;

use super::separators::{Hints, Notation, Separators, readings};
use super::survey::Fields;
use super::tally::Tally;
use crate::amounts::{Amounts, amount};
use crate::dates::{DateFormat, DateSample};
use crate::format::Decimal;
use crate::inference::Evidence;
use crate::local_days::Days;
use crate::rule::{Rule, is_numeric};
use crate::schema::Schema;

/// The text that R writes for a missing value.
const NA: &str = "NA";
/// The texts that may or may not stand for a missing value. They do not make a column text.
#[rustfmt::skip]
const PLACEHOLDERS: [&str; 25] = [
    "N/A", "n/a", "n.a.", "#N/A", "<NA>", "NaN", "nan", "-nan", "NaT", "NULL", "null", "None",
    "\\N", "-", "\u{2013}", "\u{2014}", "?",
    "#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!", "#NULL!", "#SPILL!", "#CALC!",
];
/// A column with more fields of text than this is not reported as a column of numbers.
const STRAY_TEXTS_MAX: u64 = 1_000;
/// The relative tolerance when a total is compared with a sum of floats.
const SUM_ERROR: f64 = 1e-9;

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
    /// Whether the column is part of the key or holds the version, so that every field matters.
    pub(super) is_key: bool,
    /// Whether the table, or the other files, have numbers in this column.
    expects_numbers: bool,
    /// Whether the node parses the text, as that of a UUID.
    is_parsed: bool,
    /// Whether fields in quotes are the text cells of a workbook. The others need no guessing.
    has_cells: bool,
    pub(super) separators: Separators,
    /// The sums with a decimal point and with a decimal comma, while all values are numbers.
    sums: Option<[f64; 2]>,
    /// The number of values other than zero in those sums.
    summands: u64,
    /// The fields `NA`, the number of those in quotes, and whether the others are null.
    na: Tally,
    quoted_na: u64,
    is_na_null: bool,
    empty_strings: u64,
    placeholders: u64,
    /// The fields that are not numbers, and the number of those that are.
    texts: Tally,
    numbers: u64,
    /// Those of `texts` that would be numbers with `--decimal comma`.
    comma_numbers: Tally,
    text_cells: Tally,
    /// The accounting spellings that were stored; `None` if the column has no such field.
    pub(super) amounts: Option<Amounts>,
    dates: DateSample,
    days: Days,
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
        let is_numeric_text = schema.numerics.contains(&stored);
        let expects_numbers = is_numeric_text || declared.is_some_and(is_numeric);
        let is_text = declared == Some(ColumnType::Text) && !is_numeric_text;
        Ok(Self {
            name: name.to_owned(),
            label: serde_json::to_string(&stored)? + ":",
            rule: schema.rule(&stored).filter(|_| !is_text),
            evidence: Evidence::of_column(declared),
            column_type: ColumnType::Text,
            is_key: false,
            expects_numbers,
            is_parsed: schema.is_typed && declared.is_some() && !schema.fixed.contains(&stored),
            has_cells: fields.has_text_cells,
            separators: Separators::new(decimal, delimiter != b',' || expects_numbers),
            sums: Some([0.0; 2]),
            summands: 0,
            na: Tally::default(),
            quoted_na: 0,
            is_na_null: false,
            empty_strings: 0,
            placeholders: 0,
            texts: Tally::default(),
            numbers: 0,
            comma_numbers: Tally::default(),
            text_cells: Tally::default(),
            amounts: None,
            dates: DateSample::new(schema.date_format(&stored)),
            days: Days::default(),
            stored,
        })
    }

    /// Takes a field into account.
    pub(super) fn observe(&mut self, line: u64, Field { text, quoted }: Field<'_>) {
        if text.is_empty() {
            self.empty_strings += u64::from(quoted);
        } else if self.is_key || !is_placeholder(text) {
            self.observe_value(line, text, quoted);
        } else if text == NA {
            self.na.add(line, text);
            self.quoted_na += u64::from(quoted);
        } else {
            self.placeholders += 1;
        }
    }

    fn observe_value(&mut self, line: u64, text: &str, quoted: bool) {
        if self.has_cells && quoted {
            self.text_cells.add(line, text);
        }
        if self.rule.is_none() {
            self.dates.observe(text);
            self.days.observe(text);
        }
        // Most fields of most files are integers, which have only one reading.
        if let Some(integer) = integer(text) {
            self.evidence.present += 1;
            self.sums = self.sums.map(|sums| sums.map(|sum| sum + integer as f64));
            self.summands += u64::from(integer != 0);
            if self.rule.is_none() {
                self.evidence.widen_for_integer(integer, text);
                let is_counted =
                    self.evidence.declared.is_none() && self.texts.count <= STRAY_TEXTS_MAX;
                self.numbers += u64::from(is_counted);
            }
            return;
        }
        let amount = self.expects_numbers.then(|| amount(text)).flatten();
        if amount.is_some() {
            self.amounts.get_or_insert_default();
        }
        let spelled = amount.as_ref().map_or(text, |(plain, _)| plain);
        let plain = if self.has_cells && !quoted {
            Some(spelled.into())
        } else {
            self.separators.observe(line, text, spelled)
        };
        self.evidence.present += 1;
        let value = plain.as_ref().and_then(|plain| self.evidence.widen(plain));
        if let Some([point, comma]) = self.sums {
            let values = value.map(|value| [value; 2]).or_else(|| readings(text));
            self.sums = values.map(|[one, other]| [point + one, comma + other]);
            self.summands += u64::from(values.is_some_and(|[one, _]| one != 0.0));
        }
        if self.evidence.declared.is_some() || self.texts.count > STRAY_TEXTS_MAX {
            return;
        }
        if value.is_some() || plain.is_none_or(|plain| number(&plain).is_some()) {
            self.numbers += 1;
        // Digits with leading zeros, or too many for a number, are identifiers.
        } else if !text.bytes().all(|byte| byte.is_ascii_digit()) {
            self.texts.add(line, text);
            if Notation::of(text) == Notation::Clear(Decimal::Comma) {
                self.comma_numbers.add(line, text);
            }
        }
    }

    /// Whether the column is read as numbers, once all fields have been seen.
    pub(super) fn has_numbers(&self) -> bool {
        self.expects_numbers || self.looks_like_numbers() && self.text_cells.count == 0
    }

    fn looks_like_numbers(&self) -> bool {
        self.rule.is_none() && self.evidence.has_only_numbers() && !self.separators.seen.is_mixed()
    }

    /// Whether the column is text only because its numbers have decimal commas.
    pub(super) const fn has_comma_numbers(&self) -> bool {
        self.comma_numbers.count > 0 && self.comma_numbers.count == self.texts.count
    }

    pub(super) fn has_na_among_numbers(&self) -> bool {
        self.na.count > 0 && self.has_numbers()
    }

    /// Returns `None` if a field of the first record may be a value, and otherwise whether it is a
    /// unit rather than a placeholder.
    pub(super) fn compare_unit(&self, text: &str) -> Option<bool> {
        let has_no_text = self.has_numbers() || self.evidence.type_of_texts() != ColumnType::Text;
        let mut own = Evidence::default();
        own.observe_text(text);
        let is_value = own.type_of_texts() != ColumnType::Text
            || text.starts_with(|c: char| c.is_ascii_digit())
            || amount(text).is_some()
            || !self.is_parsed && self.rule.clone().is_some_and(|mut rule| rule.fit(text).is_ok());
        (has_no_text && !is_value).then(|| !is_placeholder(text))
    }

    /// Compares a field of the last line with the sum of the others. Returns `None` if they
    /// differ, and otherwise whether the field is the sum of several numbers, and not zero.
    pub(super) fn compare_total(&self, total: &str) -> Option<bool> {
        if is_placeholder(total) {
            return Some(false);
        }
        let mut pairs = self.sums?.into_iter().zip(readings(total)?);
        let equal = pairs.find(|(sum, total)| (sum - total).abs() <= total.abs() * SUM_ERROR);
        equal.map(|(_, total)| total != 0.0 && self.summands > 1)
    }

    /// Decides the type and how to read the fields. Returns notes on what the user may not expect,
    /// or the reason to reject the file. `numbers_use_na` applies to the whole file.
    pub(super) fn decide(
        &mut self,
        hints: Hints,
        numbers_use_na: bool,
        schema: &Schema,
    ) -> Result<Vec<String>, String> {
        let has_numbers = self.has_numbers();
        if has_numbers {
            self.separators.decide(&self.name, hints)?;
        }
        for number in self.separators.extremes() {
            self.evidence.widen(&number);
        }
        self.column_type = self.evidence.type_of_texts();
        let is_new = schema.type_in_table(&self.stored).is_none();
        if is_new && self.rule.is_none() && self.dates.has_given_format() {
            self.rule = Some(schema.rule_of_type(&self.stored, ColumnType::Date));
        }
        // A guess must not change keys, by which clients already read the rows of such files.
        if is_new && self.rule.is_none() && self.days == Days::Local && !self.is_key {
            self.rule = schema.rule_for_guessed_dates(&self.stored);
        }
        let step = schema.retyping_step();
        let mut notes = Vec::new();
        if let Some(rule) = &self.rule {
            self.column_type = rule.column_type;
        } else if is_numeric(self.column_type) && !has_numbers {
            self.column_type = ColumnType::Text;
            notes.extend(self.text_cells.first.as_ref().map(|(line, text)| {
                format!(
                    "line {line}: column {} is text, because {text:?} is a text cell; to read it \
                     as a number, {step} and import the file with --decimal point or comma",
                    self.name
                )
            }));
        }
        if !has_numbers {
            self.separators = Separators::default();
        } else if is_new {
            notes.extend(self.separators.check_groups(&self.name)?);
        }
        let is_declared = schema.fixed.contains(&self.stored);
        self.is_na_null = !self.is_key && (!self.is_text() || numbers_use_na && !is_declared);
        notes.extend(self.count_missing_values());
        if is_new && self.column_type == ColumnType::Text {
            notes.extend(self.dates.note(&self.name, step).or_else(|| self.note_on_numbers(step)));
        }
        Ok(notes)
    }

    fn is_text(&self) -> bool {
        self.column_type == ColumnType::Text && !self.is_parsed
    }

    /// Counts the fields that have turned out to be values. Returns a note on those that have not.
    fn count_missing_values(&mut self) -> Option<String> {
        let mut nulls = if self.is_na_null { self.na.count } else { 0 };
        if self.is_text() {
            nulls = nulls.saturating_sub(self.quoted_na);
            self.evidence.present += self.empty_strings + self.placeholders + self.na.count - nulls;
        }
        let (line, _) = self.na.first.as_ref().filter(|_| nulls > 0)?;
        Some(format!("line {line}: NA in column {} is read as null ({nulls} in total)", self.name))
    }

    /// Returns advice if a new column of text appears to be meant as numbers.
    fn note_on_numbers(&self, step: &str) -> Option<String> {
        if self.looks_like_numbers() && self.text_cells.count == 0 && !self.is_key {
            return Some(format!(
                "column {} is text, because neither float nor decimal holds all of its numbers; to \
                 round them, declare its type with `breccia table alter`, and import the file \
                 with --round",
                self.name
            ));
        }
        let has_decimal_commas = self.comma_numbers.count * 2 > self.texts.count;
        let texts = if has_decimal_commas { &self.comma_numbers } else { &self.texts };
        let (line, text) = texts.first.as_ref().filter(|_| !self.is_key)?;
        let advice = if has_decimal_commas {
            &format!("to read it as one, {step} and import the file with --decimal comma")
        } else if amount(text).is_some() {
            "to read it as an amount, declare the column as a decimal with `breccia table alter`, \
             and import the file again"
        } else if self.texts.count <= STRAY_TEXTS_MAX.min(self.numbers / 2)
            || self.numbers > 0 && text.parse().is_ok_and(f64::is_infinite)
        {
            &format!("if that stands for a missing value, {step} and import the file with --null")
        } else {
            return None;
        };
        let name = &self.name;
        Some(format!(
            "line {line}: column {name} is text, because {text:?} is not a number; {advice}"
        ))
    }

    /// Whether a field stands for a missing value, once the type is decided. Some programs quote
    /// every field, so quotes count only in a column of text.
    pub(super) fn is_null(&self, field: Field<'_>) -> bool {
        (field.text.is_empty() || self.is_na_null && field.text == NA)
            && !(field.quoted && self.is_text())
    }

    /// Rejects a placeholder that the column cannot store, once the type is decided.
    pub(super) fn check_placeholder(&self, text: &str) -> Result<(), String> {
        let is_stored = || match self.column_type {
            // A `numeric` without a precision can be NaN.
            ColumnType::Text => !self.expects_numbers || text.eq_ignore_ascii_case("nan"),
            _ => false,
        };
        if self.placeholders == 0 || is_stored() || !is_placeholder(text) {
            return Ok(());
        }
        Err(format!(
            "{text} does not fit the other values of column {}; if it stands for a missing value, \
             use --null='{text}'; to keep it, declare the column as text",
            self.name
        ))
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

    /// A field in the notation of JSON if it is a number, once the type is decided.
    pub(super) fn plain<'t>(&self, Field { text, quoted }: Field<'t>) -> Cow<'t, str> {
        if self.amounts.is_some()
            && let Some((amount, _)) = amount(text)
        {
            let plain = self.separators.plain(&amount);
            if plain.parse::<f64>().is_ok() {
                return plain.into_owned().into();
            }
        }
        let is_cell = self.has_cells && !quoted;
        if self.separators.rewrites() && !is_cell {
            self.separators.plain(text)
        } else {
            text.into()
        }
    }

    /// Whether no rule or notation changes the fields, once the type is decided.
    pub(super) fn is_verbatim(&self) -> bool {
        self.rule.is_none() && self.amounts.is_none() && !self.separators.rewrites()
    }
}

fn is_placeholder(text: &str) -> bool {
    // No placeholder ends with a digit, so numbers and dates need no comparisons.
    !text.as_bytes().last().is_some_and(u8::is_ascii_digit)
        && (text == NA || PLACEHOLDERS.contains(&text))
}
