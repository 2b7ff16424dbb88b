//! Converts the members of rows to the declared types of their columns.
//!
//! Queries and [index entries](crate::entries) share this conversion, so that they agree on every
//! row. Replicas must agree on it too: accepting another form of a value, or rejecting one, needs a
//! new feature level. The fixture `testdata/cells-v1.txt` records the present rules.

mod extreme;
mod scalar;

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;

use breccia_schema::{Locator, PackedRow, damaged};
use breccia_store::RowRef;
use breccia_types::decimal::DecimalError;
use breccia_types::json::{Layout, Malformed, Scanner, Text, Value, explain, whole_number};
use breccia_types::redis::Database;
use breccia_types::{ColumnType, DecimalType, Level, TableId, date, instant};

use self::extreme::extreme;
pub use self::scalar::Scalar;
use crate::reduce::Misfit;
use crate::row_format::SCALAR_COLUMN;

/// The object from which the columns of a Redis collection are read, so that all are null.
pub(crate) const NO_FIELDS: &[u8] = b"{}";

/// The number of columns up to which comparing a name with each is faster than hashing it.
const COMPARED_NAMES_MAX: usize = 32;

/// Returns the JSON that holds the fields of a row. That is its value, unless the row is a Redis
/// collection, whose value only describes the collection.
#[must_use]
#[inline]
pub fn fields_of(table: TableId, row: RowRef<'_>) -> &[u8] {
    let is_collection = row.version.is_some() && Database::of_table(table).is_some();
    if is_collection { NO_FIELDS } else { row.value }
}

/// Reads some columns from one row after another, and holds their values for the last row.
#[derive(Debug, Clone, Default)]
pub struct CellReader {
    members: Vec<Member>,
    /// The positions of the members that follow the first [`COMPARED_NAMES_MAX`].
    later_members: HashMap<String, usize>,
    /// The positions of the members in previous objects.
    layout: Layout<Option<usize>>,
    /// One cell for each member.
    cells: Vec<Cell>,
    texts: Vec<u8>,
    rules: Rules,
}

#[derive(Debug, Clone, Copy, Default)]
struct Rules {
    /// Whether `5.0` and `1e3` are misfits of an integer column.
    needs_plain_integers: bool,
    /// Whether rows may be packed, and may have NaN, infinities and distant dates.
    is_typed: bool,
}

#[derive(Debug, Clone)]
struct Member {
    name: String,
    column_type: ColumnType,
    locator: Option<Locator>,
}

/// The value of one column in one row.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Cell {
    /// The member is `null` or absent.
    #[default]
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Float(f64),
    /// A timestamp, in microseconds since 1970.
    Instant(i64),
    /// A date, in days since 1970.
    Date(i32),
    /// A decimal, in units of the column's last decimal place.
    Decimal(i128),
    /// Text, as a range of [`CellReader::texts`].
    Text(Range<usize>),
    /// A value that does not have the declared type, with a description of it.
    Misfit(&'static str),
}

impl CellReader {
    /// Creates a reader for columns with these names and types. The names must be distinct.
    pub fn new<'c>(columns: impl IntoIterator<Item = (&'c str, ColumnType)>) -> Self {
        let mut reader = Self::default();
        for (name, column_type) in columns {
            reader.push(name, column_type, None);
        }
        reader
    }

    /// Converts values as replicas do at this feature level, instead of the highest.
    #[must_use]
    pub fn at_level(self, level: Level) -> Self {
        let needs_plain_integers = level < Level::SAFE_DEFAULTS;
        Self { rules: Rules { needs_plain_integers, ..self.rules }, ..self }
    }

    /// Adds a column after the others. That of a typed table needs its locator.
    pub fn push(&mut self, name: &str, column_type: ColumnType, locator: Option<Locator>) {
        self.rules.is_typed |= locator.is_some();
        let member = Member { name: name.to_owned(), column_type, locator };
        if self.members.len() >= COMPARED_NAMES_MAX
            && let Some(name) = member.json_name()
        {
            self.later_members.entry(name.to_owned()).or_insert(self.members.len());
        }
        self.members.push(member);
        self.cells.push(Cell::Null);
        self.layout = Layout::default();
    }

    /// Keeps only the first `columns` columns.
    pub fn truncate(&mut self, columns: usize) {
        self.members.truncate(columns);
        self.later_members.retain(|_, position| *position < columns);
        self.cells.truncate(columns);
        self.layout = Layout::default();
    }

    /// Returns the number of columns.
    #[must_use]
    #[inline]
    pub const fn columns(&self) -> usize {
        self.members.len()
    }

    /// Returns the position of the column with this name.
    #[must_use]
    pub fn column(&self, name: &str) -> Option<usize> {
        self.members.iter().position(|member| member.name == name)
    }

    /// Reads the value of a row. A reader without columns accepts any value.
    ///
    /// # Errors
    /// [`Misfit`] if the value is not a JSON object, or if a member does not fit its column.
    #[inline]
    pub fn read(&mut self, value: &[u8]) -> Result<(), Misfit> {
        if self.members.is_empty() {
            return Ok(());
        }
        self.scan(value).map_err(|Malformed| self.not_an_object(value))?;
        self.check_first(self.columns())
    }

    /// Reads a whole value into the column [`SCALAR_COLUMN`]. Without such a column, the value is
    /// read as an object.
    ///
    /// # Errors
    /// See [`CellReader::read`].
    pub fn read_scalar(&mut self, value: &[u8]) -> Result<(), Misfit> {
        self.cells.fill(Cell::Null);
        self.texts.clear();
        let mut columns = self.members.iter().zip(&mut self.cells);
        let Some((member, cell)) = columns.find(|(member, _)| member.name == SCALAR_COLUMN) else {
            return self.read(value);
        };
        let scanned = Scanner::new(value).and_then(|mut json| {
            *cell = read_cell(&mut json, member.column_type, self.rules, &mut self.texts)?;
            json.end()
        });
        scanned.map_err(|Malformed| self.not_an_object(value))?;
        self.check_first(self.columns())
    }

    /// Reads the value of a row, and leaves a [`Cell::Misfit`] for each member that does not fit
    /// its column. If several members have the same name, the last one is used.
    ///
    /// # Errors
    /// [`Malformed`] if the value is not a JSON object.
    pub fn scan(&mut self, value: &[u8]) -> Result<(), Malformed> {
        self.texts.clear();
        if !self.rules.is_typed {
            self.cells.fill(Cell::Null);
        } else if PackedRow::is_packed(value) {
            let row = PackedRow::parse(value)?;
            return self.read_each(|locator| row.member(locator.id, &locator.lineage));
        } else {
            self.read_each(|locator| Ok(locator.lineage.fill().unwrap_or_default().as_bytes()))?;
        }
        self.scan_object(value)
    }

    /// Sets each cell from the JSON of its member, which is empty for a null.
    #[inline]
    fn read_each<'a>(
        &'a mut self,
        json_of: impl Fn(&'a Locator) -> Result<&'a [u8], Malformed>,
    ) -> Result<(), Malformed> {
        for (member, cell) in self.members.iter().zip(&mut self.cells) {
            *cell = match member.locator.as_ref().map(&json_of).transpose()? {
                None | Some([]) => Cell::Null,
                Some(json) => read_cell(
                    &mut Scanner::new(json)?,
                    member.column_type,
                    self.rules,
                    &mut self.texts,
                )?,
            };
        }
        Ok(())
    }

    fn scan_object(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let Self { members, later_members, layout, cells, texts, rules } = self;
        let mut json = Scanner::new(value)?;
        let mut rest = json.open_object()?;
        let mut place = 0;
        while let Some(at) = json
            .next_member(&mut rest, place, layout, |name| position(members, later_members, name))?
        {
            place += 1;
            let wanted = at.and_then(|at| Some((members.get(at)?, cells.get_mut(at)?)));
            match wanted {
                Some((member, cell)) => {
                    *cell = read_cell(&mut json, member.column_type, *rules, texts)?;
                }
                None => json.skip()?,
            }
        }
        json.end()
    }

    /// Checks that the last row fits the first `columns` columns.
    ///
    /// # Errors
    /// [`Misfit`], which describes the first member that does not fit.
    #[inline]
    pub fn check_first(&self, columns: usize) -> Result<(), Misfit> {
        for (member, cell) in self.members.iter().zip(&self.cells).take(columns) {
            if let Cell::Misfit(what) = cell {
                return Err(member.misfit(what));
            }
        }
        Ok(())
    }

    /// Returns the cell of a column in the last row.
    #[must_use]
    #[inline(always)]
    pub fn cell(&self, column: usize) -> Cell {
        self.cells.get(column).cloned().unwrap_or_default()
    }

    /// Returns the UTF-8 bytes to which each [`Cell::Text`] of the last row refers.
    #[must_use]
    #[inline]
    pub fn texts(&self) -> &[u8] {
        &self.texts
    }

    /// Returns the value of a column in the last row, or `None` if it does not fit the column.
    #[must_use]
    #[inline]
    pub fn scalar(&self, column: usize) -> Option<Scalar<'_>> {
        Some(match self.cell(column) {
            Cell::Null => Scalar::Null,
            Cell::Boolean(value) => Scalar::Boolean(value),
            Cell::Integer(value) => Scalar::Integer(value),
            Cell::Float(value) => Scalar::Float(value),
            Cell::Instant(micros) => Scalar::Instant(micros),
            Cell::Date(days) => Scalar::Date(days),
            Cell::Decimal(units) => Scalar::Decimal(units),
            Cell::Text(range) => {
                Scalar::Text(Cow::Borrowed(std::str::from_utf8(self.texts.get(range)?).ok()?))
            }
            Cell::Misfit(_) => return None,
        })
    }

    #[cold]
    fn not_an_object(&self, value: &[u8]) -> Misfit {
        if self.rules.is_typed && PackedRow::is_packed(value) {
            return Misfit(damaged(Malformed).message().to_owned().into());
        }
        let name = self.members.first().map_or("", |member| &member.name);
        let why = explain::<serde_json::Map<String, serde_json::Value>>(value);
        Misfit(format!("{name:?} cannot be read, as the value is not a JSON object: {why}").into())
    }
}

impl Member {
    fn json_name(&self) -> Option<&str> {
        self.locator.as_ref().map_or(Some(&self.name), |it| it.lineage.json_name(&self.name))
    }

    #[cold]
    fn misfit(&self, what: &str) -> Misfit {
        let Self { name, column_type, .. } = self;
        let declared = match column_type {
            ColumnType::Boolean => "a boolean",
            ColumnType::Integer => "an integer",
            ColumnType::Float => "a number",
            ColumnType::Timestamp => "a timestamp",
            ColumnType::Text => "text",
            ColumnType::Json => "JSON",
            ColumnType::Date => "a date",
            ColumnType::Decimal(decimal) => &decimal.to_string(),
        };
        Misfit(format!("{name:?} is {what}, but is declared as {declared}").into())
    }
}

/// The index of the member with this name.
fn position(
    members: &[Member],
    later_members: &HashMap<String, usize>,
    name: Text<'_>,
) -> Result<Option<usize>, Malformed> {
    for (at, member) in members.iter().take(COMPARED_NAMES_MAX).enumerate() {
        if let Some(own) = member.json_name()
            && name.is(own)?
        {
            return Ok(Some(at));
        }
    }
    if later_members.is_empty() {
        return Ok(None);
    }
    Ok(later_members.get(&*name.unescaped()?).copied())
}

/// Reads the value of a member whose type is declared.
fn read_cell(
    json: &mut Scanner<'_>,
    column_type: ColumnType,
    rules: Rules,
    texts: &mut Vec<u8>,
) -> Result<Cell, Malformed> {
    if column_type == ColumnType::Json {
        let raw = json.raw()?;
        // In a column of mixed types, a string is compared as text, not as quoted JSON.
        let text = raw.starts_with('"').then(|| serde_json::from_str::<String>(raw).ok());
        return Ok(match text.flatten() {
            Some(text) => keep(texts, &text),
            None if raw == "null" => Cell::Null,
            None => keep(texts, raw),
        });
    }
    if column_type == ColumnType::Integer
        && let Some(integer) = json.short_integer()
    {
        return Ok(Cell::Integer(integer));
    }
    let value = json.value()?;
    let cell = match (value, column_type) {
        (Value::Null, _) => Cell::Null,
        (Value::Boolean(value), ColumnType::Boolean) => Cell::Boolean(value),
        // Nothing is lost, and a column that is retyped to text keeps its rows.
        (Value::Boolean(value), ColumnType::Text) => keep(texts, &value.to_string()),
        (Value::Number(number), ColumnType::Text) => keep(texts, number.text()),
        (Value::Boolean(_), _) => Cell::Misfit("a boolean"),
        (Value::Number(number), ColumnType::Integer)
            if rules.needs_plain_integers && !number.is_integer() =>
        {
            Cell::Misfit("a number with a fraction or exponent")
        }
        (Value::Number(number), ColumnType::Integer) => {
            whole_number(number.text()).map_or_else(Cell::Misfit, Cell::Integer)
        }
        (Value::Number(number), ColumnType::Float) => {
            number.as_f64().map_or(Cell::Misfit("outside the range of a 64-bit float"), Cell::Float)
        }
        (Value::Number(number), ColumnType::Decimal(decimal)) => {
            read_decimal(number.text(), decimal)
        }
        (Value::Text(text), ColumnType::Decimal(decimal)) => {
            read_decimal(&text.unescaped()?, decimal)
        }
        (Value::Text(text), ColumnType::Date) => date::parse(&text.unescaped()?)
            .map_or(Cell::Misfit("text that is not a valid date"), Cell::Date),
        (Value::Number(_), _) => Cell::Misfit("a number"),
        (Value::Text(text), ColumnType::Text) => keep(texts, &text.unescaped()?),
        (Value::Text(text), ColumnType::Timestamp) => {
            let written = instant::parse(&text.unescaped()?);
            let micros = written.map(|written| written.instant.as_micros());
            micros.map_or(Cell::Misfit("text that is not a valid timestamp"), Cell::Instant)
        }
        (Value::Text(_), _) => Cell::Misfit("text"),
        (Value::Array, _) => Cell::Misfit("an array"),
        (Value::Object, _) => Cell::Misfit("an object"),
    };
    if let (Cell::Misfit(_), Value::Text(text), true) = (&cell, value, rules.is_typed) {
        return Ok(extreme(&text.unescaped()?, column_type).unwrap_or(cell));
    }
    Ok(cell)
}

fn read_decimal(text: &str, decimal: DecimalType) -> Cell {
    match decimal.parse(text) {
        Ok(units) => Cell::Decimal(units),
        Err(DecimalError::NotANumber) => Cell::Misfit("text that is not a number"),
        Err(DecimalError::Overflow) => Cell::Misfit("a number with too many digits"),
        Err(DecimalError::Inexact) => Cell::Misfit("a number with too many decimal places"),
    }
}

fn keep(texts: &mut Vec<u8>, text: &str) -> Cell {
    let start = texts.len();
    texts.extend_from_slice(text.as_bytes());
    Cell::Text(start..texts.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_converted_as_the_fixture_says() {
        let fixture = include_str!("../testdata/cells-v1.txt");
        for line in fixture.lines().filter(|line| !line.starts_with('#')) {
            let fields: Vec<_> = line.split(" | ").collect();
            let earlier = fields.get(3).unwrap_or(&fields[2]);
            for (level, expected) in
                [(Level::KNOWN, &fields[2]), (Level::SQL_TRANSACTIONS, earlier)]
            {
                let column = ("a", fields[0].parse().expect("a type"));
                let mut reader = CellReader::new([column]).at_level(level);
                // The second read uses the layout of the first.
                for _ in 0..2 {
                    let found = match reader.read(fields[1].as_bytes()) {
                        Ok(()) => format!("{:?}", reader.scalar(0).expect("fits")),
                        Err(_) => "misfit".to_owned(),
                    };
                    assert_eq!(found, *expected, "{line} at level {level}");
                }
            }
        }
    }

    #[test]
    fn a_wide_reader_finds_members_in_any_order_and_spelling() {
        let names = Vec::from_iter((0..400).map(|at| format!("c{at}")));
        let mut reader = CellReader::new(names.iter().map(|it| (it.as_str(), ColumnType::Integer)));
        let row = br#"{"c399":1,"other":2,"\u0063100":3,"c31":4,"c32":5}"#;
        reader.read(row).expect("fits");
        assert_eq!([399, 100, 31, 32].map(|at| reader.cell(at)), [1, 3, 4, 5].map(Cell::Integer));
        reader.truncate(100);
        reader.push("other", ColumnType::Integer, None);
        reader.read(row).expect("fits");
        assert_eq!(reader.cell(100), Cell::Integer(2));
    }

    #[test]
    fn a_row_must_be_utf8_and_nested_at_most_128_levels_deep() {
        let mut reader = CellReader::new([("a", ColumnType::Integer)]);
        let nested = |depth| format!(r#"{{"b":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
        assert!(reader.read(nested(127).as_bytes()).is_ok());
        assert!(reader.read(nested(128).as_bytes()).is_err());
        assert!(reader.read(b"{\"b\":\"\xff\"}").is_err());
    }
}
