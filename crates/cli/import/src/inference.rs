//! Infers the types of columns from all values in a file.
//!
//! A column gets a type only if every value in the file has that type and no information is lost:
//! `007` and a number with twenty digits stay text, because no number would reproduce them.

use std::collections::HashSet;

use breccia_transfer::exported::Content;
use breccia_transfer::field::{boolean, integer, number};
use breccia_types::{Column, ColumnType, DecimalType, date, instant};
use indexmap::IndexMap;
use serde_json::{Number, Value};

use super::amounts::digits;
use super::floats::{self, EXACT_INTEGER_MAX, long_members, rounded_members};
use super::object::{Member, Object};
use super::schema::Rules;

/// The maximum number of columns that an import declares.
pub(super) const COLUMNS_MAX: usize = 4_096;

/// What the values of one column have in common.
#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    /// The type that the table declares.
    pub(super) declared: Option<ColumnType>,
    /// How many values were seen.
    pub(super) present: u64,
    kinds: Kinds,
    /// The most digits that a number has before its decimal point, and after it.
    whole_digits: usize,
    places: usize,
    /// The first JSON string or boolean.
    first_non_number: Option<String>,
}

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
        /// A date without a time.
        const DATE = 1 << 8;
        /// A JSON integer that only an unsigned type could hold.
        const UNSIGNED = 1 << 9;
        /// Any other number whose digits a floating-point number cannot hold.
        const LONG = 1 << 10;
        const NUMBERS = Self::INTEGER.bits() | Self::WIDE.bits() | Self::FLOAT.bits()
            | Self::UNSIGNED.bits() | Self::LONG.bits();
    }
}

impl Evidence {
    /// Empty evidence for a column, with the type that the table declares for it, if any.
    pub(super) fn of_column(declared: Option<ColumnType>) -> Self {
        Self { declared, ..Self::default() }
    }

    /// Takes a text into account.
    pub(super) fn observe_text(&mut self, text: &str) {
        self.present += 1;
        self.widen(text);
    }

    /// Widens an inferred type to hold a text, without counting it. Returns its value if it is a
    /// number in a column that may be inferred as numbers.
    pub(super) fn widen(&mut self, text: &str) -> Option<f64> {
        if !self.is_inferred() || self.has(Kinds::TEXT) {
            return None;
        }
        if !text.starts_with(|c: char| matches!(c, '0'..='9' | '-' | '+' | '.')) {
            self.kinds |= boolean(text).map_or(Kinds::TEXT, |_| Kinds::BOOLEAN);
            return None;
        }
        if let Some(integer) = integer(text) {
            self.widen_for_integer(integer, text);
            return Some(integer as f64);
        }
        let Some(float) = number(text) else {
            self.kinds |= text_kind(text);
            return None;
        };
        self.widen_for_fraction(text);
        Some(float)
    }

    /// Like [`Evidence::widen`], for a text that is known to be this integer.
    pub(super) fn widen_for_integer(&mut self, integer: i64, text: &str) {
        self.kinds |= integer_kinds(integer);
        self.whole_digits = self.whole_digits.max(text.len() - usize::from(integer < 0));
    }

    fn widen_for_fraction(&mut self, number: &str) {
        self.kinds |= if floats::holds(number) { Kinds::FLOAT } else { Kinds::LONG };
        self.count_digits(number);
    }

    fn count_digits(&mut self, number: &str) {
        let (whole_digits, places) = digit_counts(number).unwrap_or((usize::MAX, 0));
        self.whole_digits = self.whole_digits.max(whole_digits);
        self.places = self.places.max(places);
    }

    const fn is_inferred(&self) -> bool {
        matches!(self.declared, None | Some(ColumnType::Json))
    }

    fn observe_json(&mut self, value: &Member<'_>) {
        let shown = |value: Value| value.to_string().chars().take(40).collect();
        match value {
            Member::Null => return,
            Member::Bool(value) => {
                self.kinds |= Kinds::BOOLEAN;
                self.first_non_number.get_or_insert_with(|| shown((*value).into()));
            }
            Member::Number(number) => self.observe_number(number),
            Member::Text(_) if self.has(Kinds::TEXT) => {}
            Member::Text(text) => {
                self.kinds |= text_kind(text);
                self.first_non_number.get_or_insert_with(|| shown(Value::from(&**text)));
            }
            Member::Nested => self.kinds |= Kinds::NESTED,
        }
        self.present += 1;
    }

    fn observe_number(&mut self, number: &Number) {
        let signed = number.as_i64();
        if let Some(whole) = signed.map(i64::unsigned_abs).or_else(|| number.as_u64()) {
            self.kinds |= signed.map_or(Kinds::UNSIGNED, integer_kinds);
            let digits = whole.checked_ilog10().unwrap_or(0) as usize + 1;
            self.whole_digits = self.whole_digits.max(digits);
        } else if let Some(float) = number.as_f64() {
            self.kinds |= Kinds::FLOAT;
            self.count_digits(floats::shortest(float, &mut [0; 32]).unwrap_or_default());
        }
    }

    /// Returns a note if queries will not treat the JSON numbers of a column as the user expects.
    fn note_on_numbers(&self, name: &str) -> Option<String> {
        if self.type_of_json() != ColumnType::Json || !self.has(Kinds::NUMBERS) {
            return None;
        }
        let reason = match &self.first_non_number {
            Some(value) => &format!("{value} is not a number"),
            None if self.has(Kinds::NESTED) => "it also has arrays or objects",
            None => "neither float nor decimal holds all of its numbers",
        };
        Some(format!(
            "column {name} is json, because {reason}; queries sort it as text, also in min and \
             max, unless you correct its values and declare its type with `breccia table alter`"
        ))
    }

    /// Whether the type is inferred, and the column has values, all of which are numbers.
    pub(super) fn has_only_numbers(&self) -> bool {
        self.is_inferred() && self.has_only(Kinds::NUMBERS)
    }

    /// The type of a CSV or TSV column: the declared type, or else the type that all fields share,
    /// which may be text.
    pub(super) fn type_of_texts(&self) -> ColumnType {
        let declared = self.declared.filter(|_| !self.is_inferred());
        declared.or_else(|| self.shared()).or_else(|| self.decimal()).unwrap_or(ColumnType::Text)
    }

    /// The decimal type that holds all values, if there is one.
    fn decimal(&self) -> Option<ColumnType> {
        let precision = self.whole_digits.checked_add(self.places)?.try_into().ok()?;
        let decimal = DecimalType::new(precision, self.places.try_into().ok()?)?;
        self.has_only(Kinds::NUMBERS).then_some(ColumnType::Decimal(decimal))
    }

    /// The type of a column of JSON members: `Json` if they share nothing else.
    fn type_of_json(&self) -> ColumnType {
        let is_text = self.has_only(Kinds::TEXT | Kinds::DATE | Kinds::ZONED | Kinds::CIVIL);
        let is_whole = self.has_only(Kinds::INTEGER | Kinds::WIDE | Kinds::UNSIGNED);
        let decimal = DecimalType::new(20, 0).filter(|_| is_whole).map(ColumnType::Decimal);
        self.shared().or(decimal).or_else(|| self.decimal()).unwrap_or(if is_text {
            ColumnType::Text
        } else {
            ColumnType::Json
        })
    }

    /// The description of the column in a file of `rows` rows; `None` if it has no value, and so no
    /// type yet.
    pub(super) fn column(&self, name: &str, column_type: ColumnType, rows: u64) -> Option<Column> {
        let nullable = self.present < rows;
        (self.present > 0).then(|| Column { name: name.to_owned(), column_type, nullable })
    }

    fn shared(&self) -> Option<ColumnType> {
        if self.has_only(Kinds::BOOLEAN) {
            Some(ColumnType::Boolean)
        } else if self.has_only(Kinds::INTEGER | Kinds::WIDE) {
            Some(ColumnType::Integer)
        } else if self.has_only(Kinds::INTEGER | Kinds::FLOAT) {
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

    /// Takes an object into account. `long` has its [`long_members`].
    pub(super) fn observe(&mut self, object: &Object<'_>, long: &[(String, String)]) {
        self.objects += 1;
        // Most objects have the order of the earlier ones, which saves the lookups.
        if self.has_order_of(object) {
            let members = self.evidence.values_mut().zip(object.iter());
            members.for_each(|(evidence, (_, value))| evidence.observe_json(value));
        } else {
            object.by_name().into_iter().for_each(|(name, value)| self.observe_member(name, value));
        }
        for (name, number) in long {
            self.evidence
                .get_mut(name)
                .into_iter()
                .for_each(|seen| seen.widen_for_fraction(number));
        }
    }

    /// Whether an object has the names of the earlier ones in their order, and thus each once.
    pub(super) fn has_order_of(&self, object: &Object<'_>) -> bool {
        object.follows(self.evidence.keys())
    }

    fn observe_member(&mut self, name: &str, value: &Member<'_>) {
        let is_full = self.evidence.len() >= COLUMNS_MAX;
        match self.evidence.get_mut(name) {
            Some(evidence) => evidence.observe_json(value),
            None if is_full => self.is_irregular = true,
            None => self.evidence.entry(name.to_owned()).or_default().observe_json(value),
        }
    }

    /// Takes a row of an export into account, after applying the rules to it.
    pub(super) fn observe_content(&mut self, content: &mut Content) {
        if self.is_irregular && self.rules.0.is_empty() || *content == Content::Deleted {
            return;
        }
        let object = Object::parse(content.bytes());
        let (Content::Value(value), Some(object)) = (&*content, object) else {
            self.is_irregular = true;
            return;
        };
        let long = long_members(value);
        if let Ok(Some(fitted)) = self.rules.fit(&object, value, &rounded_members(&long)) {
            self.observe(&Object::of(&fitted), &long);
            *content = Content::Value(fitted);
        } else {
            self.observe(&object, &long);
        }
    }

    /// Returns notes on the numbers of all columns but those in `known`.
    pub(super) fn notes_on_numbers(&self, known: &HashSet<String>) -> Vec<String> {
        let others = self.evidence.iter().filter(|(name, _)| !known.contains(*name));
        others.filter_map(|(name, seen)| seen.note_on_numbers(name)).collect()
    }

    /// The columns that have a number which a float cannot hold.
    pub(super) fn wide_columns(&self) -> Vec<String> {
        let wide = self
            .evidence
            .iter()
            .filter(|(_, seen)| seen.has(Kinds::WIDE | Kinds::UNSIGNED | Kinds::LONG));
        wide.map(|(name, _)| name.clone()).collect()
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

/// Counts the digits of a number before its decimal point, and after it.
fn digit_counts(number: &str) -> Option<(usize, usize)> {
    let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
    let whole = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    if !unsigned.bytes().any(|byte| byte.eq_ignore_ascii_case(&b'e')) {
        return Some((whole, unsigned.len().saturating_sub(whole + 1)));
    }
    let (digits, point) = digits(number)?;
    let places = i64::try_from(digits.len()).ok()? - point;
    Some((point.try_into().unwrap_or(0), places.try_into().unwrap_or(0)))
}

const fn integer_kinds(value: i64) -> Kinds {
    if value.unsigned_abs() > EXACT_INTEGER_MAX { Kinds::WIDE } else { Kinds::INTEGER }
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
    use bytes::Bytes;

    use super::*;

    fn type_of(texts: &[&str]) -> ColumnType {
        let mut evidence = Evidence::default();
        texts.iter().for_each(|text| evidence.observe_text(text));
        evidence.type_of_texts()
    }

    #[test]
    fn a_type_must_hold_every_value_without_loss() {
        use ColumnType::{Boolean, Date, Float, Integer, Text, Timestamp};
        for (texts, want) in [
            (&["1", "-2", "0"][..], Integer),
            (&["9223372036854775807"], Integer),
            (&["9223372036854775808"], Text),
            (&["1", "1.5", "-.5", "1e3", "+2.0", "-0"], Float),
            (&["9007199254740993", "1.5"], "decimal(17,1)".parse().expect("a type")),
            (&["12345678901234567.89", "1e-3"], "decimal(20,3)".parse().expect("a type")),
            (&["12345678901234567.89", "1e-30"], Text),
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
            (&[], Text),
            (&[" 1"], Text),
        ] {
            assert_eq!(type_of(texts), want, "{texts:?}");
        }
    }

    #[test]
    fn json_members_keep_the_types_they_have() {
        let type_of = |members: &str| {
            let mut evidence = Evidence::default();
            let members: Vec<Member<'_>> = serde_json::from_str(members).expect("JSON");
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
        let twice = columns(&[r#"{"a":"x","a":1}"#, "{}"]).expect("columns");
        assert_eq!(twice, [("a".to_owned(), ColumnType::Integer, true)]);
    }

    #[test]
    fn more_members_than_a_description_may_have_are_not_described() {
        let mut members = Members::default();
        for name in 0..=COLUMNS_MAX {
            let json = format!(r#"{{"{name}":null}}"#);
            assert_eq!(members.columns().is_some(), name > 0);
            members.observe(&Object::of(json.as_bytes()), &[]);
        }
        assert_eq!(members.columns(), None);
    }
}
