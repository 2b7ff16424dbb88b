//! Decides which columns have a [`Rule`], from the table and the options of an import.

use std::collections::HashSet;
use std::ops::Range;

use breccia_client::{Column, ColumnType, DecimalType};
use breccia_command::exit::Failure;
use bytes::Bytes;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::dates::{DateFormat, DateOption};
use super::keys::Keys;
use super::rule::{Changes, Rule, Strictness};

/// The names that SQL uses for the parts of every row.
const RESERVED: [&str; 3] = ["_key", "_version", "_value"];
/// More decimal places than these suggest the rounding error of a float, as in 0.1 + 0.2.
const USUAL_SCALE_MAX: u8 = 9;
/// The decimal places from which such a column is inferred again.
const RESET_SCALE: u8 = 2;

/// What the table and the options specify about columns.
#[derive(Debug, Clone, Default)]
pub(super) struct Schema {
    /// The columns of the table.
    pub(super) columns: Vec<Column>,
    /// The names of those that a user declared.
    pub(super) fixed: HashSet<String>,
    /// The new columns, with the types on which several files have agreed.
    pub(super) agreed: Vec<Column>,
    /// The names of the table's columns whose types are inferred again.
    pub(super) forgotten: HashSet<String>,
    pub(super) dates: Vec<DateOption>,
    pub(super) strictness: Strictness,
    pub(super) rounds: bool,
    pub(super) is_export: bool,
    /// Whether the table has a schema, so that it cannot get new columns.
    pub(super) is_typed: bool,
    /// The `json` and `jsonb` columns of a typed table.
    pub(super) json_columns: Vec<String>,
    /// The keys for a file that is not an export, if the node derives or generates the stored ones.
    pub(super) primary_key: Option<Keys>,
}

impl Schema {
    /// Forgets that an import has made a column `json`, or has given it a long fraction. Other
    /// types are not narrowed, because clients may write values that the new rows happen to lack.
    pub(super) fn forget_widened_types(&mut self) {
        self.columns.retain_mut(|column| {
            if self.fixed.contains(&column.name) {
                return true;
            }
            if column.column_type == ColumnType::Json {
                self.forgotten.insert(column.name.clone());
                return false;
            }
            // `--round` must not round to fewer places than the table shows.
            if let ColumnType::Decimal(long) = column.column_type
                && has_long_fraction(column.column_type)
                && !self.rounds
                && !self.is_export
                && let Some(short) =
                    DecimalType::new(long.precision() - long.scale() + RESET_SCALE, RESET_SCALE)
            {
                self.forgotten.insert(column.name.clone());
                column.column_type = ColumnType::Decimal(short);
            }
            true
        });
    }

    /// Whether the table has a column, even if its type is inferred again.
    pub(super) fn is_in_table(&self, name: &str) -> bool {
        self.type_in_table(name).is_some() || self.forgotten.contains(name)
    }

    /// Whether an export with these columns has whole values, or else every column of the table.
    pub(super) fn is_covered_by(&self, names: &[String]) -> bool {
        names.iter().any(|name| name == "_value")
            || self.columns.iter().all(|column| names.contains(&column.name))
    }

    pub(super) fn type_in_table(&self, name: &str) -> Option<ColumnType> {
        self.columns.iter().find(|column| column.name == name).map(|column| column.column_type)
    }

    /// The type as which the text of a column is read, if it is known.
    pub(super) fn expected_type(&self, name: &str) -> Option<ColumnType> {
        let mut known = self.columns.iter().chain(&self.agreed);
        known.find(|column| column.name == name).map(|column| column.column_type)
    }

    /// What the user must do before a new column of text can be imported with another type.
    pub(super) const fn retyping_step(&self) -> &'static str {
        match self.columns.is_empty() {
            true => "drop the table",
            false => "declare its type with `breccia table alter`",
        }
    }

    /// The columns that `--date-format` names.
    fn date_columns(&self) -> impl Iterator<Item = &String> {
        self.dates.iter().filter_map(|option| option.column.as_ref())
    }

    /// Rejects a date format for a column that is unknown, or that has another type in the table.
    pub(super) fn check_dates(&self, in_file: &[String]) -> Result<(), Failure> {
        for name in self.date_columns() {
            let problem = match self.type_in_table(name) {
                Some(ColumnType::Date | ColumnType::Timestamp) => continue,
                None if in_file.contains(name) => continue,
                None => format!("the file does not have; its columns are {}", in_file.join(", ")),
                Some(other) => format!("is {other}: change its type with `breccia table alter`"),
            };
            let reason = format!("--date-format names the column {name:?}, which {problem}");
            return Err(Failure::fix(reason));
        }
        Ok(())
    }

    pub(super) fn date_format(&self, name: &str) -> DateFormat {
        let given = |name| self.dates.iter().rfind(|option| option.column.as_deref() == name);
        given(Some(name)).or(given(None)).map(|option| option.format.clone()).unwrap_or_default()
    }

    /// The rule for a column; `None` if the column can be widened to hold any value.
    pub(super) fn rule(&self, name: &str) -> Option<Rule> {
        use ColumnType::{Date, Decimal, Json, Timestamp};
        let column_type = match self.type_in_table(name) {
            Some(Json) => None,
            Some(own @ (Date | Timestamp | Decimal(_))) => Some(own),
            Some(own) => self.fixed.contains(name).then_some(own),
            None => self.date_columns().any(|own| own == name).then_some(Date),
        };
        Some(self.rule_of_type(name, column_type?))
    }

    pub(super) fn rule_of_type(&self, name: &str, column_type: ColumnType) -> Rule {
        Rule {
            name: name.to_owned(),
            column_type,
            is_fixed: self.fixed.contains(name),
            rounds: self.rounds,
            is_export: self.is_export,
            strictness: self.strictness,
            format: self.date_format(name),
            changes: Changes::default(),
        }
    }

    /// The rule for a new column whose values look like dates, unless another file disagrees.
    pub(super) fn rule_for_guessed_dates(&self, name: &str) -> Option<Rule> {
        let may_be_dates = matches!(
            self.expected_type(name),
            None | Some(ColumnType::Date | ColumnType::Timestamp)
        );
        may_be_dates.then(|| Rule {
            strictness: Strictness::GuessedDates,
            ..self.rule_of_type(name, ColumnType::Date)
        })
    }

    pub(super) fn rules(&self) -> Rules {
        let mut seen = HashSet::new();
        let names = self.columns.iter().map(|column| &column.name).chain(self.date_columns());
        Rules(names.filter(|name| seen.insert(*name)).filter_map(|name| self.rule(name)).collect())
    }

    /// Whether a new column has a name that SQL uses for something else.
    pub(super) fn is_reserved(&self, name: &str) -> bool {
        !self.is_export
            && !self.is_typed
            && RESERVED.contains(&name)
            && self.type_in_table(name).is_none()
    }

    /// Returns the names under which the columns of a file are stored, and a note on each change.
    pub(super) fn stored_names(&self, names: &[String]) -> (Vec<String>, Vec<String>) {
        let (mut stored, mut notes) = (names.to_vec(), Vec::new());
        for name in stored.iter_mut().filter(|name| self.is_reserved(name)) {
            let mut free = format!("{}_", name.trim_start_matches('_'));
            while names.contains(&free) {
                free.push('_');
            }
            notes.push(format!(
                "column {name} is imported as {free}, because SQL reserves its name"
            ));
            *name = free;
        }
        (stored, notes)
    }
}

/// Whether a type has so many decimal places that products of its values are likely to overflow.
pub(super) const fn has_long_fraction(column_type: ColumnType) -> bool {
    matches!(column_type, ColumnType::Decimal(decimal) if decimal.scale() > USUAL_SCALE_MAX)
}

/// The rules for the members of JSON objects.
#[derive(Debug, Default)]
pub(super) struct Rules(pub(super) Vec<Rule>);

impl Rules {
    /// Fits an object, which was parsed from `json`. Returns its new text if a member has changed.
    pub(super) fn fit(
        &mut self,
        object: &mut Map<String, Value>,
        json: &[u8],
    ) -> Result<Option<Bytes>, String> {
        if self.0.iter().all(|rule| object.get(&rule.name).is_none_or(|it| rule.accepts(it))) {
            return Ok(None);
        }
        let mut parser = serde_json::Deserializer::from_slice(json);
        let spans = parser.deserialize_map(Spans(json)).map_err(|error| error.to_string())?;
        let (mut text, mut copied) = (Vec::new(), 0);
        for (name, span) in spans {
            let Some(rule) = self.0.iter_mut().find(|rule| rule.name == name) else { continue };
            if let Some(fitted) = rule.fit_json(json.get(span.clone()).unwrap_or_default())? {
                text.extend(json.get(copied..span.start).into_iter().flatten().chain(&fitted));
                object.insert(name, serde_json::from_slice(&fitted).unwrap_or_default());
                copied = span.end;
            }
        }
        Ok((copied > 0).then(|| [&text, json.get(copied..).unwrap_or_default()].concat().into()))
    }

    /// Gives a column the type of its rule, if it has one that all values fit.
    pub(super) fn typed(&self, column: Column) -> Column {
        let rule = self.0.iter().find(|rule| rule.name == column.name);
        let rule = rule.filter(|rule| rule.strictness != Strictness::GuessedDates);
        Column { column_type: rule.map_or(column.column_type, |rule| rule.column_type), ..column }
    }

    pub(super) fn notes(&self) -> Vec<String> {
        self.0.iter().flat_map(Rule::notes).collect()
    }
}

/// Quotes the strings in these members a second time, because the node parses their content.
pub(super) fn quote_strings(json: &[u8], names: &[String]) -> Result<Bytes, String> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let spans = parser.deserialize_map(Spans(json)).map_err(|error| error.to_string())?;
    let mut text = Vec::new();
    let mut copied = 0;
    for (name, span) in spans {
        let member = json.get(span.clone()).unwrap_or_default();
        if member.starts_with(b"\"") && names.contains(&name) {
            text.extend_from_slice(json.get(copied..span.start).unwrap_or_default());
            text.extend(Value::from(String::from_utf8_lossy(member)).to_string().bytes());
            copied = span.end;
        }
    }
    text.extend_from_slice(json.get(copied..).unwrap_or_default());
    Ok(text.into())
}

/// Finds the name of each member of an object, and the position of its value in this text.
struct Spans<'j>(&'j [u8]);

impl<'j> Visitor<'j> for Spans<'j> {
    type Value = Vec<(String, Range<usize>)>;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut spans = Vec::new();
        while let Some((name, value)) = members.next_entry::<String, &RawValue>()? {
            let start = value.get().as_ptr().addr() - self.0.as_ptr().addr();
            spans.push((name, start..start + value.get().len()));
        }
        Ok(spans)
    }
}
