//! Decodes stored rows into PostgreSQL's values, one at a time.

use std::sync::Arc;

use breccia_postgres_values::{
    Context, Date, Error, Numeric, Result, SqlState, Timestamp, Type, Value, text,
};
use breccia_schema::{PackedRow, Schema, damaged};
use breccia_shard::cells::{Cell, CellReader, fields_of};
use breccia_shard::typed::RowCodec;
use breccia_store::RowRef;
use breccia_store::collection::Kind;
use breccia_store::collection::json::kind_of;
use breccia_types::json::{Malformed, Scanner, member};
use breccia_types::{ColumnType, TableId};

use crate::{Field, read_state_cell};

/// Reads the same fields from one row after another.
#[derive(Debug)]
pub struct Decoder {
    table: TableId,
    fields: Arc<[Field]>,
    /// The number of typed fields that JSON rows can have, or `None` if no field is typed.
    named_fields: Option<usize>,
    /// Has a column for each declared field.
    cells: CellReader,
    /// Converts the rows that a schema change has not reached yet.
    rewriter: Option<Box<RowCodec>>,
}

impl Decoder {
    /// Creates a decoder. `rewritten` is the table's schema while its rows are being rewritten.
    pub fn new(table: TableId, fields: Arc<[Field]>, rewritten: Option<Arc<Schema>>) -> Self {
        let declared = fields.iter().filter_map(|field| match field {
            Field::Declared(name, column_type) => Some((name.as_str(), *column_type)),
            _ => None,
        });
        let mut named_fields = None;
        for field in fields.iter() {
            if let Field::Typed(column) = field {
                *named_fields.get_or_insert(0) +=
                    usize::from(column.lineage.json_name(&column.name).is_some());
            }
        }
        Self {
            table,
            named_fields,
            cells: CellReader::new(declared),
            rewriter: rewritten.map(|schema| Box::new(RowCodec::new(schema))),
            fields,
        }
    }

    /// Returns a value for each field.
    ///
    /// # Errors
    /// The row does not fit the fields.
    pub fn decode(&mut self, row: RowRef<'_>) -> Result<Vec<Value>> {
        let rewritten = match &mut self.rewriter {
            Some(codec) => codec.rewrite(row.key, row.value).map_err(|it| unfit(&it.message))?,
            None => None,
        };
        let row = RowRef { value: rewritten.as_deref().unwrap_or(row.value), ..row };
        let members = fields_of(self.table, row);
        self.cells.read(members).map_err(|misfit| unfit(&misfit.0))?;
        let mut cells = (0..).map(|column| self.cells.cell(column));
        let is_packed = self.named_fields.is_some() && PackedRow::is_packed(row.value);
        let packed = is_packed.then(|| PackedRow::parse(row.value)).transpose().map_err(damaged)?;
        let mut values = Vec::with_capacity(self.fields.len());
        for field in self.fields.iter() {
            values.push(match field {
                Field::Typed(column) => {
                    let json = match packed {
                        Some(row) => row.member(column.id.0, &column.lineage).map_err(damaged)?,
                        None => column.lineage.fill().unwrap_or_default().as_bytes(),
                    };
                    if json.is_empty() { Value::Null } else { column.decode(utf8(json)?)? }
                }
                Field::Presented(presenter) => utf8(&presenter.show(row.value)?)?.into(),
                Field::Key => utf8(row.key)?.into(),
                Field::Value => utf8(row.value)?.into(),
                Field::Bytes => Value::Bytes(row.value.into()),
                Field::Version => {
                    row.version.map(|it| Timestamp::from_unix(it.as_micros())).transpose()?.into()
                }
                // Only a collection has a version; a string may look like its JSON form.
                Field::RedisType => {
                    row.version.and_then(|_| kind_of(row.value)).map_or("string", Kind::name).into()
                }
                Field::Declared(name, column_type) => match cells.next().unwrap_or_default() {
                    // The cell lacks the quotes of a string.
                    Cell::Text(_) if *column_type == ColumnType::Json => document(members, name)?,
                    cell => convert(cell, *column_type, self.cells.texts())?,
                },
                Field::State(monoid, number) => {
                    let state = monoid.present(row.value).map_err(Error::internal)?.to_json();
                    match number {
                        Some(number) => {
                            let cell =
                                read_state_cell(&state, number).map_err(|it| unfit(&it.0))?;
                            convert(cell, number.column_type, &[])?
                        }
                        None => state.to_string().into(),
                    }
                }
            });
        }
        if let Some(named) = self.named_fields.filter(|_| !is_packed) {
            self.read_json(row.value, named, &mut values)?;
        }
        Ok(values)
    }

    /// A typed row has no duplicate members, so the scan ends with the last one that is needed.
    fn read_json(&self, row: &[u8], mut missing: usize, values: &mut [Value]) -> Result<()> {
        let malformed = |Malformed| unfit("it is not a JSON object");
        let mut json = Scanner::new(row).map_err(malformed)?;
        let mut rest = json.open_object().map_err(malformed)?;
        // Members usually have the order of the fields.
        let mut expected = 0;
        while missing > 0
            && let Some(name) = json.next_name(&mut rest).map_err(malformed)?
        {
            let mut positions = (expected..self.fields.len()).chain(0..expected);
            let found = positions.find_map(|at| match self.fields.get(at)? {
                Field::Typed(column) => {
                    let own = column.lineage.json_name(&column.name)?;
                    (name.is(own) == Ok(true)).then_some((at, column))
                }
                _ => None,
            });
            let Some((at, column)) = found else {
                json.skip().map_err(malformed)?;
                continue;
            };
            if let Some(value) = values.get_mut(at) {
                *value = column.decode(json.raw().map_err(malformed)?)?;
            }
            expected = at + 1;
            missing -= 1;
        }
        Ok(())
    }
}

fn document(object: &[u8], name: &str) -> Result<Value> {
    let found = member(utf8(object)?, name).unwrap_or_default();
    found.map_or(Ok(Value::Null), |found| text::parse(found, Type::JSONB, &Context::default()))
}

fn convert(cell: Cell, column_type: ColumnType, texts: &[u8]) -> Result<Value> {
    Ok(match (cell, column_type) {
        (Cell::Null, _) => Value::Null,
        (Cell::Boolean(truth), _) => truth.into(),
        (Cell::Integer(number), _) => number.into(),
        (Cell::Float(number), _) => number.into(),
        (Cell::Instant(micros), _) => Timestamp::from_unix(micros)?.into(),
        (Cell::Date(days), _) => Date::from_unix(days)?.into(),
        (Cell::Decimal(units), ColumnType::Decimal(decimal)) => {
            Numeric::new(units, decimal.scale().into()).into()
        }
        (Cell::Text(range), _) => utf8(texts.get(range).unwrap_or_default())?.into(),
        (Cell::Decimal(_) | Cell::Misfit(_), _) => return Err(unfit("a value has another type")),
    })
}

fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| unfit("it is not valid UTF-8"))
}

fn unfit(reason: &str) -> Error {
    let message = format!("the row does not fit the table's columns: {reason}");
    Error::new(SqlState::DATA_EXCEPTION, message)
}
