//! Decides which columns have a [`Rule`], from the table and the options of an import.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use breccia_client::{Column, ColumnType, DecimalType};
use breccia_command::exit::Failure;
use bytes::Bytes;
use indexmap::IndexSet;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::dates::{DateFormat, DateOption};
use super::keys::Keys;
use super::object::Object;
use super::rule::{Changes, Rule};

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
    /// The names of the new columns, as the first file that has each spells it.
    pub(super) new_names: IndexSet<String>,
    /// The names of the table's columns whose types are inferred again.
    pub(super) forgotten: HashSet<String>,
    pub(super) dates: Vec<DateOption>,
    /// The texts that the user has declared to be missing values.
    pub(super) nulls: Vec<String>,
    pub(super) drops_padding: bool,
    pub(super) is_strict: bool,
    pub(super) rounds: bool,
    pub(super) is_export: bool,
    /// Whether the table has a schema, so that it cannot get new columns.
    pub(super) is_typed: bool,
    /// The `json` and `jsonb` columns of a typed table.
    pub(super) json_columns: Vec<String>,
    /// The `numeric` columns of a typed table that have no decimal type.
    pub(super) numerics: HashSet<String>,
    /// The columns of a typed table that hold less than their types suggest: a `real`, or a
    /// `timestamp` without a time zone.
    pub(super) narrow: HashSet<String>,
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

    /// Whether an export with these columns has a place for undeclared fields, and has either no
    /// column of the table or all of them.
    pub(super) fn is_covered_by(&self, names: &[String]) -> bool {
        let present = self.columns.iter().filter(|column| names.contains(&column.name)).count();
        let has_all = present == self.columns.len();
        names.iter().any(|name| match name.as_str() {
            "_value" => has_all || present == 0,
            "_other" => has_all,
            _ => false,
        })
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

    /// The rule for a column; `None` if its type is inferred, or it holds any value.
    pub(super) fn rule(&self, name: &str) -> Option<Rule> {
        use ColumnType::{Date, Float, Json, Text};
        let column_type = match self.type_in_table(name) {
            Some(Json) => None,
            // The node parses the types that only it knows.
            Some(Text) if self.is_typed => {
                (self.fixed.contains(name) || self.numerics.contains(name)).then_some(Text)
            }
            Some(own) => Some(own),
            None if self.date_columns().any(|own| own == name) => Some(Date),
            // The integers of one file must fit the floats of another.
            None => self.expected_type(name).filter(|agreed| *agreed == Float),
        };
        Some(self.rule_of_type(name, column_type?))
    }

    pub(super) fn rule_of_type(&self, name: &str, column_type: ColumnType) -> Rule {
        let is_fixed = self.fixed.contains(name);
        Rule {
            name: name.to_owned(),
            column_type,
            is_fixed,
            // A column is not meant for integers just because earlier files had only those.
            rounds: self.rounds && (is_fixed || column_type != ColumnType::Integer),
            is_export: self.is_export,
            is_guess: false,
            is_numeric_text: self.numerics.contains(name),
            is_typed: self.is_typed,
            is_narrow: self.narrow.contains(name),
            drops_padding: self.drops_padding,
            is_strict: self.is_strict,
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
        may_be_dates.then(|| Rule { is_guess: true, ..self.rule_of_type(name, ColumnType::Date) })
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

    /// Returns the column of the table, or of another file, that differs from one of the `names` of
    /// a file only in case, if neither side has a second such name.
    pub(super) fn in_other_case(&self, name: &str, names: &[String]) -> Option<&String> {
        if self.is_export || self.is_in_table(name) {
            return None;
        }
        let lowercase = name.to_lowercase();
        let is_similar = |other: &&String| other.to_lowercase() == lowercase;
        let known = self.columns.iter().map(|column| &column.name).chain(&self.new_names);
        let mut similar = known.filter(is_similar);
        let found = similar.next().filter(|_| similar.next().is_none())?;
        (names.iter().filter(is_similar).count() == 1).then_some(found)
    }

    /// Returns the names under which the columns of a file are stored, and remembers the new ones
    /// for the other files.
    pub(super) fn add_file(&mut self, names: &[String]) -> BTreeSet<String> {
        let (stored, _) = self.stored_names(names);
        let new: Vec<_> = stored.iter().filter(|name| !self.is_in_table(name)).cloned().collect();
        self.new_names.extend(new);
        stored.into_iter().collect()
    }

    /// Returns the names under which the columns of a file are stored, and a note on each reserved
    /// one.
    pub(super) fn stored_names(&self, names: &[String]) -> (Vec<String>, Vec<String>) {
        let stored = names.iter().map(|name| self.in_other_case(name, names).unwrap_or(name));
        let mut stored: Vec<_> = stored.cloned().collect();
        let mut notes = Vec::new();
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
    /// Fits an object, which was parsed from `json` and has lost digits of the members `rounded`.
    /// Returns its new text if a member has changed.
    pub(super) fn fit(
        &mut self,
        object: &Object<'_>,
        json: &[u8],
        rounded: &[String],
    ) -> Result<Option<Bytes>, String> {
        if self.accepts(object) && self.0.iter().all(|rule| !rounded.contains(&rule.name)) {
            return Ok(None);
        }
        let fitted = rewrite(json, |name, member| {
            let rule = self.0.iter_mut().find(|it| it.name == name);
            rule.map_or(Ok(None), |rule| rule.fit_json(member))
        })?;
        Ok(fitted.map(Bytes::from))
    }

    /// Whether all members certainly fit as they are.
    fn accepts(&self, object: &Object<'_>) -> bool {
        // Most files have the order of the table, which saves the lookups.
        if self.0.is_empty() || object.follows(self.0.iter().map(|rule| &rule.name)) {
            return self.0.iter().zip(object.iter()).all(|(rule, (_, value))| rule.accepts(value));
        }
        let members = object.by_name();
        self.0.iter().all(|rule| members.get(rule.name.as_str()).is_none_or(|it| rule.accepts(it)))
    }

    /// Gives a column the type of its rule, if it has one that all values fit.
    pub(super) fn typed(&self, column: Column) -> Column {
        let rule = self.0.iter().find(|rule| rule.name == column.name);
        let rule = rule.filter(|rule| !rule.is_guess);
        Column { column_type: rule.map_or(column.column_type, |rule| rule.column_type), ..column }
    }

    pub(super) fn notes(&self) -> Vec<String> {
        self.0.iter().flat_map(Rule::notes).collect()
    }
}

/// Quotes the strings in these members a second time, because the node parses their content.
pub(super) fn quote_strings(json: &Bytes, names: &[String]) -> Result<Bytes, String> {
    let quoted = rewrite(json, |name, member| {
        let is_quoted = member.starts_with(b"\"") && names.contains(&name);
        Ok(is_quoted.then(|| Value::from(String::from_utf8_lossy(member)).to_string().into()))
    })?;
    Ok(quoted.map_or_else(|| json.clone(), Bytes::from))
}

/// Replaces the values of an object's members. Returns `None` if `replace` changes none.
pub(super) fn rewrite(
    json: &[u8],
    mut replace: impl FnMut(String, &[u8]) -> Result<Option<Vec<u8>>, String>,
) -> Result<Option<Vec<u8>>, String> {
    let mut text = Vec::new();
    let mut copied = 0;
    for (name, span) in spans(json)? {
        if let Some(new) = replace(name, json.get(span.clone()).unwrap_or_default())? {
            text.extend(json.get(copied..span.start).into_iter().flatten().chain(&new));
            copied = span.end;
        }
    }
    Ok((copied > 0).then(|| [&text, json.get(copied..).unwrap_or_default()].concat()))
}

/// Returns the name of each member of an object, and the position of its value.
pub(super) fn spans(json: &[u8]) -> Result<Vec<(String, Range<usize>)>, String> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    parser.deserialize_map(Spans(json)).map_err(|error| error.to_string())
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
