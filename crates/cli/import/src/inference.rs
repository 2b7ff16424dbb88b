//! Infers the types of columns from all values in a file.
//!
//! A column gets a type only if every value in the file has that type and no information is lost:
//! `007` and a number with twenty digits stay text, because no number would reproduce them. Empty
//! fields and `NA` are missing values and do not affect the type.

use std::collections::HashSet;

use breccia_transfer::exported::Content;
use breccia_transfer::field::{
    Commas, Marks, boolean, fits, integer, marks, number, whole, with_point,
};
use breccia_types::{Column, ColumnType, date, instant};
use indexmap::IndexMap;
use serde_json::{Map, Value};

use super::schema::Rules;

/// The maximum number of columns that an import declares.
pub(super) const COLUMNS_MAX: usize = 4_096;
/// Integers up to this size are exact as floating-point numbers.
const EXACT_FLOAT_MAX: u64 = 1 << 53;
/// The relative tolerance when a total is compared with a sum of floats.
const SUM_ERROR: f64 = 1e-9;

/// What the values of one column have in common.
#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    /// The type that the table declares.
    pub(super) declared: Option<ColumnType>,
    /// How many values were seen.
    pub(super) present: u64,
    /// Whether a value is not of the declared type.
    pub(super) is_misfit: bool,
    kinds: Kinds,
    /// The sum of the values, as long as they are numbers.
    sum: Readings,
    /// The first JSON string or boolean.
    first_non_number: Option<String>,
    /// The first JSON integer that only an unsigned type could hold.
    first_unsigned: Option<u64>,
}

/// A number in two readings: a single point may stand before decimals, or between thousands.
type Readings = [f64; 2];

bitflags::bitflags! {
    /// The kinds of value that were seen.
    #[derive(Debug, Clone, Copy, Default)]
    struct Kinds: u16 {
        const BOOLEAN = 1;
        const INTEGER = 1 << 1;
        /// An integer that a floating-point number cannot hold exactly; also an integer.
        const WIDE = 1 << 2;
        const FLOAT = 1 << 3;
        const ZONED = 1 << 4;
        /// A date with time that says nothing of its zone.
        const CIVIL = 1 << 5;
        const TEXT = 1 << 6;
        const NESTED = 1 << 7;
        /// `2,50`, where a comma separates no fields.
        const COMMA = 1 << 8;
        /// `1.250`: a fraction, or thousands among numbers with decimal commas.
        const GROUPED = 1 << 9;
        /// Commas that separate no thousands: `2,5` and `0,125`, not `1,250`.
        const DECIMAL = 1 << 10;
        /// Decimals that are not all zeros, or an exponent; beside what else the number is.
        const FRACTION = 1 << 11;
        /// A date without a time.
        const DATE = 1 << 12;
    }
}

impl Evidence {
    /// Empty evidence for a column, with the type that the table declares for it, if any.
    pub(super) fn of_column(declared: Option<ColumnType>) -> Self {
        Self { declared, ..Self::default() }
    }

    /// Takes a field of CSV or TSV into account; `has_commas` where commas separate no fields.
    pub(super) fn observe_text(&mut self, text: &str, has_commas: bool) {
        use ColumnType::{Boolean, Decimal, Float, Integer, Text, Timestamp};
        self.present += 1;
        self.is_misfit |= self.declared.is_some_and(|declared| match declared {
            Integer | Float | Decimal(_) if has_commas => {
                !fits(&with_point(text, Commas::Usual), declared)
            }
            _ => !fits(text, declared),
        });
        if !matches!(self.declared, Some(Boolean | Text | Timestamp)) && !self.has(Kinds::TEXT) {
            let (kinds, numbers) = seen_in(text, has_commas);
            self.kinds |= kinds;
            self.sum.iter_mut().zip(numbers).for_each(|(sum, number)| *sum += number);
        }
    }

    fn observe_json(&mut self, value: &Value) {
        self.kinds |= match value {
            Value::Null => return,
            Value::Bool(_) => Kinds::BOOLEAN,
            Value::Number(number) => number.as_i64().map_or(Kinds::FLOAT, integer_kinds),
            Value::String(text) => text_kind(text),
            Value::Array(_) | Value::Object(_) => Kinds::NESTED,
        };
        self.present += 1;
        if value.is_string() || value.is_boolean() {
            self.first_non_number
                .get_or_insert_with(|| value.to_string().chars().take(40).collect());
        } else if !value.is_i64() {
            self.first_unsigned = self.first_unsigned.or(value.as_u64());
        }
    }

    /// Returns a note if queries will not treat the JSON numbers of a column as the user expects.
    fn note_on_numbers(&self, name: &str) -> Option<String> {
        let column_type = self.type_of_json();
        if column_type == ColumnType::Float {
            let number = self.first_unsigned?;
            return Some(format!(
                "warning: column {name} is float, so queries round {number}; to read every digit, \
                 declare it as a decimal with `breccia table alter`"
            ));
        }
        let has_numbers = self.has(Kinds::INTEGER | Kinds::WIDE | Kinds::FLOAT);
        if column_type != ColumnType::Json || !has_numbers {
            return None;
        }
        let reason = match &self.first_non_number {
            Some(value) => &format!("{value} is not a number"),
            None if self.has(Kinds::NESTED) => "it also has arrays or objects",
            None => "neither integer nor float holds all of its numbers",
        };
        Some(format!(
            "column {name} is json, because {reason}; queries sort it as text, also in min and \
             max, unless you correct its values and declare its type with `breccia table alter`"
        ))
    }

    /// Whether a number is the sum of those that were seen.
    pub(super) fn adds_up_to(&self, total: &str, has_commas: bool) -> bool {
        let (_, totals) = seen_in(total, has_commas);
        let mut readings = self.sum.iter().zip(totals);
        readings.any(|(sum, total)| total != 0.0 && (sum - total).abs() <= total.abs() * SUM_ERROR)
    }

    /// Whether the numbers have decimal commas.
    pub(super) fn has_decimal_commas(&self) -> bool {
        let marks = Kinds::GROUPED | Kinds::COMMA | Kinds::DECIMAL | Kinds::FRACTION;
        self.has(Kinds::COMMA) && self.has_only(Kinds::INTEGER | marks)
    }

    /// Whether a number was seen that may have a comma or a period between its thousands.
    pub(super) fn has_ambiguous_marks(&self) -> bool {
        self.has(Kinds::GROUPED | Kinds::COMMA)
    }

    /// Whether all values are numbers, in any notation.
    pub(super) fn has_only_numbers(&self) -> bool {
        !self.has(
            Kinds::BOOLEAN
                | Kinds::DATE
                | Kinds::ZONED
                | Kinds::CIVIL
                | Kinds::TEXT
                | Kinds::NESTED,
        )
    }

    /// Whether the numbers are whole if their points stand between thousands.
    pub(super) fn may_have_thousands(&self) -> bool {
        self.has(Kinds::GROUPED) && self.has_only(Kinds::INTEGER | Kinds::GROUPED)
    }

    /// The type of a CSV or TSV column: the declared type, widened to fit the fields, or else the
    /// type that all fields share, which may be text.
    pub(super) fn type_of_texts(&self) -> ColumnType {
        let has_point = self.has(Kinds::GROUPED) && !self.has_decimal_commas();
        match self.declared {
            None | Some(ColumnType::Json) => self.shared().unwrap_or(ColumnType::Text),
            Some(ColumnType::Timestamp) if self.is_misfit => ColumnType::Text,
            Some(ColumnType::Date) if self.is_misfit => {
                self.shared().filter(|it| *it == ColumnType::Timestamp).unwrap_or(ColumnType::Text)
            }
            // The lines that do not fit are rejected, because widening would lose exactness.
            Some(decimal @ ColumnType::Decimal(_)) => decimal,
            Some(_) if self.is_misfit => ColumnType::Json,
            Some(ColumnType::Integer) if has_point || self.has(Kinds::FRACTION) => {
                ColumnType::Float
            }
            Some(declared) => declared,
        }
    }

    /// The type of a column of JSON members: `Json` if they share nothing else.
    fn type_of_json(&self) -> ColumnType {
        let is_text = self.has_only(Kinds::TEXT | Kinds::DATE | Kinds::ZONED | Kinds::CIVIL);
        self.shared().unwrap_or(if is_text { ColumnType::Text } else { ColumnType::Json })
    }

    /// The description of the column in a file of `rows` rows; `None` if it has no value, and so no
    /// type yet.
    pub(super) fn column(&self, name: &str, column_type: ColumnType, rows: u64) -> Option<Column> {
        let nullable = self.present < rows;
        (self.present > 0).then(|| Column { name: name.to_owned(), column_type, nullable })
    }

    fn shared(&self) -> Option<ColumnType> {
        let float = Kinds::INTEGER | Kinds::FLOAT | Kinds::GROUPED | Kinds::FRACTION;
        if self.has_only(Kinds::BOOLEAN) {
            Some(ColumnType::Boolean)
        } else if self.has_only(Kinds::INTEGER | Kinds::WIDE) {
            Some(ColumnType::Integer)
        } else if self.has_decimal_commas() || self.has_only(float) {
            Some(ColumnType::Float)
        } else if self.has_only(Kinds::DATE) {
            Some(ColumnType::Date)
        } else {
            // Spreadsheets omit the time at midnight.
            let is_time = self.has_only(Kinds::ZONED) || self.has_only(Kinds::CIVIL | Kinds::DATE);
            is_time.then_some(ColumnType::Timestamp)
        }
    }

    fn has(&self, any: Kinds) -> bool {
        self.kinds.intersects(any)
    }

    fn has_only(&self, allowed: Kinds) -> bool {
        self.present > 0 && allowed.contains(self.kinds)
    }
}

/// The members of JSON objects as columns, in the order in which they first appear.
#[derive(Debug, Default)]
pub(super) struct Members {
    evidence: IndexMap<String, Evidence>,
    pub(super) rules: Rules,
    objects: u64,
    /// Whether a row was seen that no columns describe.
    is_irregular: bool,
}

impl Members {
    pub(super) fn with_rules(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    pub(super) fn observe(&mut self, object: &Map<String, Value>) {
        self.objects += 1;
        for (name, value) in object {
            let is_full = self.evidence.len() >= COLUMNS_MAX;
            match self.evidence.get_mut(name) {
                Some(evidence) => evidence.observe_json(value),
                None if is_full => self.is_irregular = true,
                None => self.evidence.entry(name.clone()).or_default().observe_json(value),
            }
        }
    }

    /// Takes a row of an export into account, after applying the rules to it.
    pub(super) fn observe_content(&mut self, content: &mut Content) {
        if !self.is_irregular || !self.rules.0.is_empty() {
            let mut object = serde_json::from_slice(content.bytes()).ok();
            self.observe_parsed(content, object.as_mut());
        }
    }

    /// Like [`Members::observe_content`], with the members of the value if it is an object.
    pub(super) fn observe_parsed(
        &mut self,
        content: &mut Content,
        object: Option<&mut Map<String, Value>>,
    ) {
        match (content, object) {
            (Content::Deleted, _) => {}
            (Content::Value(value), Some(object)) => {
                if let Ok(Some(fitted)) = self.rules.fit(object, value) {
                    *value = fitted;
                }
                self.observe(object);
            }
            _ => self.is_irregular = true,
        }
    }

    /// Returns notes on the numbers of all columns but those in `known`.
    pub(super) fn notes_on_numbers(&self, known: &HashSet<String>) -> Vec<String> {
        let others = self.evidence.iter().filter(|(name, _)| !known.contains(*name));
        others.filter_map(|(name, seen)| seen.note_on_numbers(name)).collect()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.evidence.keys().cloned().collect()
    }

    /// `None` if columns do not describe all that was seen, or there was nothing.
    pub(super) fn columns(&self) -> Option<Vec<Column>> {
        let all = self.evidence.iter();
        let all =
            all.filter_map(|(name, seen)| seen.column(name, seen.type_of_json(), self.objects));
        let all = all.map(|column| self.rules.typed(column));
        (!self.is_irregular && self.objects > 0).then(|| all.collect())
    }
}

/// Classifies a text, and returns its value if it is a number. `has_commas` means that the
/// delimiter is not a comma.
fn seen_in(text: &str, has_commas: bool) -> (Kinds, Readings) {
    let marks = if has_commas { marks(text) } else { None };
    let Some(marks) = marks else {
        let (kinds, number) = kinds_of(text);
        return (kinds, [number; 2]);
    };
    let readings = [Commas::Perhaps, Commas::Usual].map(|commas| with_point(text, commas));
    let fraction = || fraction_of(&readings[0]);
    let kinds = match marks {
        Marks::Point => Kinds::GROUPED,
        Marks::Comma => Kinds::COMMA | fraction(),
        Marks::Decimal => Kinds::COMMA | Kinds::DECIMAL | fraction(),
    };
    (kinds, readings.map(|text| number(&text).unwrap_or_default()))
}

fn fraction_of(number: &str) -> Kinds {
    if whole(number).is_some() { Kinds::default() } else { Kinds::FRACTION }
}

fn kinds_of(text: &str) -> (Kinds, f64) {
    let may_be_number = text.starts_with(|c: char| matches!(c, '0'..='9' | '-' | '+' | '.'));
    if !may_be_number {
        (boolean(text).map_or(Kinds::TEXT, |_| Kinds::BOOLEAN), 0.0)
    } else if let Some(integer) = integer(text) {
        (integer_kinds(integer), integer as f64)
    } else {
        let float = number(text).map(|number| (Kinds::FLOAT | fraction_of(text), number));
        float.unwrap_or_else(|| (text_kind(text), 0.0))
    }
}

const fn integer_kinds(value: i64) -> Kinds {
    if value.unsigned_abs() > EXACT_FLOAT_MAX { Kinds::WIDE } else { Kinds::INTEGER }
}

/// Distinguishes dates, and timestamps with and without a zone, from other text.
fn text_kind(text: &str) -> Kinds {
    if date::parse(text).is_some() {
        return Kinds::DATE;
    }
    // `2013-01-01T10:00` is the shortest form. Checking a few bytes avoids parsing most texts.
    let [_, _, _, _, b'-', _, _, b'-', _, _, b'T' | b't' | b' ', _, _, b':', _, _, ..] =
        text.as_bytes()
    else {
        return Kinds::TEXT;
    };
    let zone = |has_offset| if has_offset { Kinds::ZONED } else { Kinds::CIVIL };
    instant::parse(text).map_or(Kinds::TEXT, |written| zone(written.has_offset))
}

#[cfg(test)]
mod tests {
    use breccia_transfer::field::Field;
    use bytes::Bytes;

    use super::*;

    fn type_of(texts: &[&str]) -> ColumnType {
        let mut evidence = Evidence::default();
        let present = texts.iter().filter(|text| !Field { text, quoted: false }.is_missing());
        present.for_each(|text| evidence.observe_text(text, false));
        evidence.type_of_texts()
    }

    #[test]
    fn a_type_must_hold_every_value_without_loss() {
        use ColumnType::{Boolean, Date, Float, Integer, Text, Timestamp};
        for (texts, want) in [
            (&["1", "-2", "0", "NA", ""][..], Integer),
            (&["9223372036854775807"], Integer),
            (&["9223372036854775808"], Text),
            (&["1", "1.5", "-.5", "1e3", "+2.0", "-0"], Float),
            (&["9007199254740993", "1.5"], Text),
            (&["007", "1"], Text),
            (&["1.5", "01.5"], Text),
            (&["+5"], Text),
            (&["1e999"], Text),
            (&["inf", "nan"], Text),
            (&["true", "FALSE"], Boolean),
            (&["true", "1"], Text),
            (&["t"], Text),
            (&["2013-01-01T10:00:00Z", "2013-01-01 10:00:00+02:00"], Timestamp),
            (&["2013-01-01 10:00:00", "2013-01-01T10:00"], Timestamp),
            (&["2013-01-01 10:00:00", "2013-01-01T10:00:00Z"], Text),
            (&["2013-01-01T10:00:00Z", "9999-12-31T23:59:59Z"], Timestamp),
            (&["2013-01-01 10:00:00", "9999-12-31 23:59:59"], Timestamp),
            (&["2013-13-01T10:00:00Z"], Text),
            (&["2013-01-01"], Date),
            (&["2013-02-30"], Text),
            (&["1", "2013-01-01T10:00:00Z"], Text),
            (&["NA", ""], Text),
            (&[" 1"], Text),
        ] {
            assert_eq!(type_of(texts), want, "{texts:?}");
        }
    }

    #[test]
    fn numbers_may_have_decimal_commas_where_commas_separate_no_fields() {
        for (texts, want, number) in [
            (&["2,50", "10", "-1.234,5"][..], Some(true), "1234.5"),
            (&["1.250", "2"], Some(false), "1250"),
            (&["1.250", "2,5"], Some(true), "1250"),
            (&["3.664.088", "336.465"], Some(true), "336465"),
            (&["192.168.100.200"], None, ""),
            (&["1.25", "2,5"], None, ""),
            (&["1,2,3"], None, ""),
            (&["01,5"], None, ""),
        ] {
            let mut evidence = Evidence::default();
            texts.iter().for_each(|text| evidence.observe_text(text, true));
            let is_number = evidence.type_of_texts() == ColumnType::Float;
            assert_eq!(is_number.then(|| evidence.has_decimal_commas()), want, "{texts:?}");
            if want == Some(true) {
                let written = texts.iter().map(|text| with_point(text, Commas::Usual));
                assert!(written.map(|text| text.replace('-', "")).any(|text| text == number));
            }
        }
    }

    #[test]
    fn what_the_table_declares_is_the_type_but_that_fractions_follow_whole_numbers() {
        use ColumnType::{Boolean, Float, Integer, Json, Text, Timestamp};
        for (declared, texts, want) in [
            (Integer, &["5.0", "6"][..], Integer),
            (Integer, &["5,00", "1.234"], Integer),
            (Integer, &["5", "6.5"], Float),
            (Float, &["5"], Float),
            (Text, &["5"], Text),
            (Timestamp, &["2026-02-01"], Timestamp),
            (Json, &["5", "6"], Integer),
            (Boolean, &[], Boolean),
        ] {
            let mut evidence = Evidence::of_column(Some(declared));
            texts.iter().for_each(|text| evidence.observe_text(text, true));
            assert_eq!(evidence.type_of_texts(), want, "{texts:?}");
        }
        for (declared, text, want) in [
            (Integer, "x", Json),
            (Float, "01", Json),
            (Boolean, "1", Json),
            (Timestamp, "1", Text),
        ] {
            let mut evidence = Evidence::of_column(Some(declared));
            evidence.observe_text(text, true);
            assert_eq!(evidence.type_of_texts(), want, "{text}");
        }
    }

    #[test]
    fn a_sum_is_told_from_other_numbers() {
        let mut evidence = Evidence::default();
        ["0,10", "0,20", "1.000,00"].iter().for_each(|text| evidence.observe_text(text, true));
        assert!(evidence.adds_up_to("1.000,30", true));
        assert!(!evidence.adds_up_to("1.000,31", true) && !evidence.adds_up_to("x", true));
        let mut evidence = Evidence::default();
        ["3.664.088", "183.154"].iter().for_each(|text| evidence.observe_text(text, true));
        assert!(evidence.adds_up_to("3.847.242", true));
    }

    #[test]
    fn json_members_keep_the_types_they_have() {
        let type_of = |members: &str| {
            let mut evidence = Evidence::default();
            let members: Vec<Value> = serde_json::from_str(members).expect("JSON");
            members.iter().for_each(|member| evidence.observe_json(member));
            evidence.type_of_json()
        };
        assert_eq!(type_of("[1, null, -2]"), ColumnType::Integer);
        assert_eq!(type_of("[1, 2.5]"), ColumnType::Float);
        assert_eq!(type_of(r#"["1", "2"]"#), ColumnType::Text);
        assert_eq!(type_of(r#"["2013-01-01T10:00:00Z", "x"]"#), ColumnType::Text);
        assert_eq!(type_of(r#"["2013-01-01T10:00:00Z"]"#), ColumnType::Timestamp);
        assert_eq!(type_of(r#"[1, "x"]"#), ColumnType::Json);
        assert_eq!(type_of("[[1]]"), ColumnType::Json);
        assert_eq!(type_of("[]"), ColumnType::Json);
    }

    fn columns(values: &[&'static str]) -> Option<Vec<(String, ColumnType, bool)>> {
        let mut members = Members::default();
        for value in values {
            members.observe_content(&mut Content::Value(Bytes::from_static(value.as_bytes())));
            members.observe_content(&mut Content::Deleted);
        }
        let columns = members.columns()?.into_iter();
        Some(columns.map(|column| (column.name, column.column_type, column.nullable)).collect())
    }

    #[test]
    fn a_later_row_widens_the_type_and_a_value_without_members_ends_it() {
        let both = columns(&["{\"a\":1}", "{\"b\":\"x\",\"a\":1.5}"]).expect("columns");
        let want = [("a", ColumnType::Float, false), ("b", ColumnType::Text, true)];
        assert_eq!(both, want.map(|(name, found, nullable)| (name.to_owned(), found, nullable)));
        assert_eq!(columns(&["{\"a\":1}", "5", "{\"a\":1}"]), None);
        assert_eq!(columns(&[]), None);
    }

    #[test]
    fn more_members_than_a_description_may_have_are_not_described() {
        let mut members = Members::default();
        for name in 0..=COLUMNS_MAX {
            let object: Map<String, Value> =
                [(name.to_string(), Value::Null)].into_iter().collect();
            assert_eq!(members.columns().is_some(), name > 0);
            members.observe(&object);
        }
        assert_eq!(members.columns(), None);
    }
}
