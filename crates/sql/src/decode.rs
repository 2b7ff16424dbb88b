//! Decodes rows into record batches of the columns that a query needs.

use std::ops::Range;
use std::sync::Arc;

use breccia_monoid::Monoid;
use breccia_service::json::{Layout, Malformed, Scanner, Text, Value, explain};
use breccia_service::reduce::{CollectionMember, Misfit};
use breccia_service::row_format::{RowFormat, SCALAR_COLUMN, shown};
use breccia_store::RowRef;
use breccia_store::collection::{Kind, json::kind_of};
use breccia_types::decimal::DecimalError;
use breccia_types::{ColumnType, DecimalType, TableKind, date, instant};
use datafusion::arrow::array::{
    ArrayRef, BinaryBuilder, BooleanBuilder, Date32Builder, Decimal128Builder, Float64Builder,
    Int64Builder, RecordBatch, RecordBatchOptions, StringBuilder, TimestampMicrosecondBuilder,
};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::error::Result;

use crate::relation::{Scan, Source, decimal_type};

/// Collects rows into a batch. A row is invalid, and leaves the batch unchanged, if it does not
/// match the declared columns or is not valid UTF-8 where text is needed.
pub(crate) struct Decoder {
    schema: SchemaRef,
    columns: Vec<(Place, Builder)>,
    members: Vec<Member>,
    /// The positions of the members in previous objects.
    layout: Layout<Option<usize>>,
    monoid: Option<Monoid>,
    /// The format of the rows, in the table of a service.
    form: Option<Arc<dyn RowFormat>>,
    /// Rows and bytes after which a batch is full.
    batch_rows: usize,
    batch_bytes: usize,
    rows: usize,
    bytes: usize,
    /// One row's members, and their texts.
    cells: Vec<Cell>,
    texts: Vec<u8>,
}

/// Where a column's value is in a row.
enum Place {
    Key,
    Version,
    Value,
    State,
    Member(usize),
    Type,
    Name,
    Score,
}

struct Member {
    name: String,
    column_type: ColumnType,
}

enum Builder {
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
    Instant(TimestampMicrosecondBuilder),
    Date(Date32Builder),
    Decimal(Decimal128Builder),
    Text(StringBuilder),
    Bytes(BinaryBuilder),
}

/// The value of one column in one row.
#[derive(Clone, Default)]
enum Cell {
    #[default]
    Null,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    /// In microseconds since 1970.
    Instant(i64),
    /// In days since 1970.
    Date(i32),
    /// In units of the last decimal place.
    Decimal(i128),
    /// A range of the decoder's `texts`.
    Text(Range<usize>),
    /// A value that does not have the declared type, with a description of it.
    Misfit(&'static str),
}

impl Decoder {
    pub(crate) fn new(
        scan: &Scan,
        form: Option<Arc<dyn RowFormat>>,
        schema: SchemaRef,
        (batch_rows, batch_bytes): (usize, usize),
    ) -> Self {
        let mut members = Vec::new();
        let mut place = |source: &Source| match source {
            Source::Key => (Place::Key, Builder::new(ColumnType::Text)),
            Source::Version => (Place::Version, Builder::new(ColumnType::Timestamp)),
            Source::Type => (Place::Type, Builder::new(ColumnType::Text)),
            Source::Name => (Place::Name, Builder::new(ColumnType::Text)),
            Source::Score => (Place::Score, Builder::new(ColumnType::Float)),
            Source::Value | Source::Content => (Place::Value, Builder::new(ColumnType::Text)),
            Source::State => (Place::State, Builder::Bytes(BinaryBuilder::new())),
            Source::Member(column) => {
                let (name, column_type) = (column.name.clone(), column.column_type);
                members.push(Member { name, column_type });
                (Place::Member(members.len() - 1), Builder::new(column_type))
            }
        };
        let columns = scan.sources.iter().map(&mut place).collect();
        let monoid = match scan.table.options.kind {
            TableKind::Monoid(monoid) => Some(monoid),
            _ => None,
        };
        let cells = vec![Cell::Null; members.len()];
        Self {
            schema,
            columns,
            members,
            layout: Layout::default(),
            monoid,
            form,
            batch_rows,
            batch_bytes,
            rows: 0,
            bytes: 0,
            cells,
            texts: Vec::new(),
        }
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.rows >= self.batch_rows || self.bytes >= self.batch_bytes
    }

    /// Adds a row to the batch.
    ///
    /// # Errors
    /// [`Misfit`] if the row is invalid, in which case it is not added.
    pub(crate) fn push(&mut self, row: RowRef<'_>) -> Result<(), Misfit> {
        let Some(form) = self.form.clone() else { return self.push_read(row) };
        shown(form.as_ref(), row, |row| self.push_read(row))
    }

    fn push_read(&mut self, row: RowRef<'_>) -> Result<(), Misfit> {
        if !self.members.is_empty() {
            self.read_members(row.value)?;
        }
        let presented = match self.monoid {
            Some(monoid) if self.columns.iter().any(|(place, _)| matches!(place, Place::Value)) => {
                let presented = monoid.present(row.value);
                Some(presented.map_err(|error| Misfit(error.to_string().into()))?.to_string())
            }
            _ => None,
        };
        // Nothing is appended until the whole row is known to be valid.
        for (place, _) in &self.columns {
            let (bytes, what) = match place {
                Place::Key => (row.key, "the key is not valid UTF-8"),
                Place::Value if presented.is_none() => (row.value, "the value is not valid UTF-8"),
                _ => continue,
            };
            if std::str::from_utf8(bytes).is_err() {
                return Err(Misfit(what.into()));
            }
        }
        for (place, builder) in &mut self.columns {
            let text = |bytes| std::str::from_utf8(bytes).unwrap_or_default();
            match place {
                Place::Key => builder.append_text(text(row.key)),
                Place::Value => {
                    builder.append_text(presented.as_deref().unwrap_or_else(|| text(row.value)));
                }
                Place::State => builder.append_bytes(row.value),
                Place::Type => {
                    // Only a collection has a version; a string may look like its JSON form.
                    let kind = row.version.and_then(|_| kind_of(row.value));
                    builder.append_text(kind.map_or("string", Kind::name));
                }
                Place::Name | Place::Score => builder.append(Cell::Null, &[]),
                Place::Version => {
                    let version = row.version.map(breccia_types::Timestamp::as_micros);
                    builder.append(version.map_or(Cell::Null, Cell::Instant), &[]);
                }
                Place::Member(at) => {
                    let cell = self.cells.get_mut(*at).map(std::mem::take).unwrap_or_default();
                    builder.append(cell, &self.texts);
                }
            }
        }
        self.rows += 1;
        self.bytes += row.key.len() + row.value.len();
        Ok(())
    }

    /// Adds a member of the Redis collection with this key to the batch.
    ///
    /// # Errors
    /// [`Misfit`] if a required part is not valid UTF-8, in which case the member is not added.
    pub(crate) fn push_collection_member(
        &mut self,
        key: &[u8],
        CollectionMember { kind, name, value, score }: &CollectionMember,
    ) -> Result<(), Misfit> {
        let text_of = |place: &Place| {
            let (bytes, what) = match (place, value) {
                (Place::Key, _) => (key, "the key is not valid UTF-8"),
                (Place::Name, _) => (name.as_ref(), "a member is not valid UTF-8"),
                (Place::Value, Some(value)) => (value.as_ref(), "a value is not valid UTF-8"),
                (Place::Type, _) => return Ok(Some(kind.name())),
                _ => return Ok(None),
            };
            std::str::from_utf8(bytes).map(Some).map_err(|_| Misfit(what.into()))
        };
        self.columns.iter().try_for_each(|(place, _)| text_of(place).map(drop))?;
        for (place, builder) in &mut self.columns {
            match (text_of(place)?, place, score) {
                (Some(text), ..) => builder.append_text(text),
                (None, Place::Score, Some(score)) => builder.append(Cell::Float(*score), &[]),
                (None, ..) => builder.append(Cell::Null, &[]),
            }
        }
        self.rows += 1;
        self.bytes += key.len() + name.len() + value.as_ref().map_or(0, |value| value.len());
        Ok(())
    }

    /// The rows taken so far, if there are any.
    pub(crate) fn finish(&mut self) -> Result<Option<RecordBatch>> {
        if self.rows == 0 {
            return Ok(None);
        }
        let arrays = self.columns.iter_mut().map(|(_, builder)| builder.finish()).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        let schema = Arc::clone(&self.schema);
        (self.rows, self.bytes) = (0, 0);
        Ok(Some(RecordBatch::try_new_with_options(schema, arrays, &options)?))
    }

    fn read_members(&mut self, value: &[u8]) -> Result<(), Misfit> {
        self.cells.fill(Cell::Null);
        self.texts.clear();
        let read = self.scan_members(value);
        read.map_err(|Malformed| {
            let why = explain::<serde_json::Map<String, serde_json::Value>>(value);
            Misfit(format!("the value is not a JSON object: {why}").into())
        })?;
        for (member, cell) in self.members.iter().zip(&self.cells) {
            if let Cell::Misfit(what) = cell {
                let Member { name, column_type } = member;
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
                return Err(Misfit(
                    format!("{name:?} is {what}, but is declared as {declared}").into(),
                ));
            }
        }
        Ok(())
    }

    /// If several members have the same name, the last one is used.
    fn scan_members(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut json = Scanner::new(value)?;
        // A service's table may hold scalars, which have a column of their own.
        if self.form.is_some()
            && !value.starts_with(b"{")
            && let Some(at) = self.members.iter().position(|member| member.name == SCALAR_COLUMN)
            && let Some((member, cell)) = self.members.get(at).zip(self.cells.get_mut(at))
        {
            *cell = read_cell(&mut json, member.column_type, &mut self.texts)?;
            return json.end();
        }
        let mut rest = json.open_object()?;
        let Self { members, layout, cells, texts, .. } = self;
        let mut place = 0;
        while let Some(at) =
            json.next_member(&mut rest, place, layout, |name| position(members, name))?
        {
            place += 1;
            let wanted = at.and_then(|at| Some((members.get(at)?, cells.get_mut(at)?)));
            match wanted {
                Some((member, cell)) => *cell = read_cell(&mut json, member.column_type, texts)?,
                None => json.skip()?,
            }
        }
        json.end()
    }
}

/// The index of the member with this name.
fn position(members: &[Member], name: Text<'_>) -> Result<Option<usize>, Malformed> {
    for (at, member) in members.iter().enumerate() {
        if name.is(&member.name)? {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Reads the value of a member whose type is declared.
fn read_cell(
    json: &mut Scanner<'_>,
    column_type: ColumnType,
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
    Ok(match (json.value()?, column_type) {
        (Value::Null, _) => Cell::Null,
        (Value::Boolean(value), ColumnType::Boolean) => Cell::Boolean(value),
        (Value::Boolean(_), _) => Cell::Misfit("a boolean"),
        (Value::Number(number), ColumnType::Integer) if number.is_integer() => number
            .text()
            .parse()
            .map_or(Cell::Misfit("outside the range of a 64-bit integer"), Cell::Integer),
        (Value::Number(_), ColumnType::Integer) => {
            Cell::Misfit("a number with a fraction or exponent")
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
    })
}

fn read_decimal(text: &str, decimal: DecimalType) -> Cell {
    match decimal.parse(text) {
        Ok(units) => Cell::Decimal(units),
        Err(DecimalError::NotANumber) => Cell::Misfit("text that is not a number"),
        Err(DecimalError::Overflow) => Cell::Misfit("a number with too many digits"),
        Err(DecimalError::Inexact) => Cell::Misfit("a number with too many decimal places"),
    }
}

impl Builder {
    fn new(column_type: ColumnType) -> Self {
        match column_type {
            ColumnType::Boolean => Self::Boolean(BooleanBuilder::new()),
            ColumnType::Integer => Self::Integer(Int64Builder::new()),
            ColumnType::Float => Self::Float(Float64Builder::new()),
            ColumnType::Timestamp => Self::Instant(TimestampMicrosecondBuilder::new()),
            ColumnType::Date => Self::Date(Date32Builder::new()),
            ColumnType::Decimal(decimal) => {
                Self::Decimal(Decimal128Builder::new().with_data_type(decimal_type(decimal)))
            }
            ColumnType::Text | ColumnType::Json => Self::Text(StringBuilder::new()),
        }
    }

    /// A cell is of the column's type, or null.
    #[inline(always)]
    fn append(&mut self, cell: Cell, texts: &[u8]) {
        match (self, cell) {
            (Self::Boolean(to), Cell::Boolean(value)) => to.append_value(value),
            (Self::Boolean(to), _) => to.append_null(),
            (Self::Integer(to), Cell::Integer(value)) => to.append_value(value),
            (Self::Integer(to), _) => to.append_null(),
            (Self::Float(to), Cell::Float(value)) => to.append_value(value),
            (Self::Float(to), _) => to.append_null(),
            (Self::Instant(to), Cell::Instant(value)) => to.append_value(value),
            (Self::Instant(to), _) => to.append_null(),
            (Self::Date(to), Cell::Date(value)) => to.append_value(value),
            (Self::Date(to), _) => to.append_null(),
            (Self::Decimal(to), Cell::Decimal(value)) => to.append_value(value),
            (Self::Decimal(to), _) => to.append_null(),
            (Self::Text(to), Cell::Text(range)) => {
                let text = texts.get(range).and_then(|text| std::str::from_utf8(text).ok());
                to.append_option(text);
            }
            (Self::Text(to), _) => to.append_null(),
            (Self::Bytes(to), _) => to.append_null(),
        }
    }

    fn append_bytes(&mut self, bytes: &[u8]) {
        if let Self::Bytes(to) = self {
            to.append_value(bytes);
        }
    }

    fn append_text(&mut self, text: &str) {
        if let Self::Text(to) = self {
            to.append_value(text);
        }
    }

    fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Boolean(builder) => Arc::new(builder.finish()),
            Self::Integer(builder) => Arc::new(builder.finish()),
            Self::Float(builder) => Arc::new(builder.finish()),
            Self::Instant(builder) => Arc::new(builder.finish()),
            Self::Date(builder) => Arc::new(builder.finish()),
            Self::Decimal(builder) => Arc::new(builder.finish()),
            Self::Text(builder) => Arc::new(builder.finish()),
            Self::Bytes(builder) => Arc::new(builder.finish()),
        }
    }
}

fn keep(texts: &mut Vec<u8>, text: &str) -> Cell {
    let start = texts.len();
    texts.extend_from_slice(text.as_bytes());
    Cell::Text(start..texts.len())
}
