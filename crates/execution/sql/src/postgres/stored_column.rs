//! Reads one column of a stored row as a query would, for passes over untyped tables.

use breccia_postgres_dialect::translate::{read_date, read_text, read_timestamp};
use breccia_postgres_values::{Error, Numeric, Result, SqlState, Type, Value};
use breccia_shard::cells::{Cell, CellReader};
use breccia_types::{ColumnType, Table, TableKind};

use crate::decode::read_state_cell;
use crate::json::arrays::member;
use crate::monoids::StateColumn;
use crate::relation::{KEY, VALUE, declared_columns};

/// Reads `_key`, `_value`, a declared column of an untyped table, or a number in a monoid's state.
#[derive(Debug)]
pub struct StoredColumn {
    name: String,
    ty: Type,
    kind: TableKind,
    declared: Option<ColumnType>,
    number: Option<StateColumn>,
    cells: CellReader,
}

impl StoredColumn {
    /// Creates a reader for the column that had this name and type when a statement was analyzed.
    #[must_use]
    pub fn new(table: &Table, name: &str, ty: Type) -> Self {
        let declared = declared_columns(table).find(|it| it.name == name).map(|it| it.column_type);
        Self {
            name: name.to_owned(),
            ty,
            kind: table.options.kind.clone(),
            declared,
            number: StateColumn::named(table, name),
            cells: CellReader::new(declared.map(|declared| (name, declared))),
        }
    }

    /// Returns the column's value in a row.
    ///
    /// # Errors
    /// The row does not fit the column, or the table no longer has that column.
    pub fn read(&mut self, key: &[u8], value: &[u8]) -> Result<Value> {
        if self.name == KEY {
            return text(key).map(Value::from);
        }
        if self.declared.is_some() {
            self.cells.read(value).map_err(|misfit| unfit(&misfit.0))?;
            return self.convert(self.cells.cell(0), value);
        }
        match (self.kind.presented(value).map_err(Error::internal)?, &self.number) {
            (Some(state), _) if self.name == VALUE => Ok(state.to_string().into()),
            (None, _) if self.name == VALUE => text(value).map(Value::from),
            (Some(state), Some(number)) => {
                let cell = read_state_cell(&state, number).map_err(|misfit| unfit(&misfit.0))?;
                self.convert(cell, value)
            }
            _ => Err(self.changed()),
        }
    }

    fn convert(&self, cell: Cell, row: &[u8]) -> Result<Value> {
        match (cell, self.ty, self.declared) {
            (Cell::Null, ..) => Ok(Value::Null),
            (Cell::Boolean(truth), Type::BOOL, _) => Ok(truth.into()),
            (Cell::Integer(number), Type::INT8, _) => Ok(number.into()),
            (Cell::Float(number), Type::FLOAT8, _) => Ok(number.into()),
            (Cell::Instant(micros), Type::TIMESTAMP, _) => read_timestamp(micros),
            (Cell::Date(days), Type::DATE, _) => read_date(days),
            (Cell::Decimal(units), Type::NUMERIC, Some(ColumnType::Decimal(decimal))) => {
                Ok(Numeric::new(units, u16::from(decimal.scale())).into())
            }
            (Cell::Text(range), Type::TEXT, _) => {
                text(self.cells.texts().get(range).unwrap_or_default()).map(Value::from)
            }
            // The cell lacks the quotes of a string.
            (Cell::Text(_), Type::JSONB, _) => {
                let document = member(text(row)?, &self.name).unwrap_or_default();
                document.map_or(Ok(Value::Null), |document| read_text(document, Type::JSONB))
            }
            _ => Err(self.changed()),
        }
    }

    fn changed(&self) -> Error {
        let message = format!("column \"{}\" has changed since the statement began", self.name);
        Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
    }
}

fn text(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| unfit("it is not valid UTF-8"))
}

fn unfit(reason: &str) -> Error {
    let message = format!("the row does not fit the table's columns: {reason}");
    Error::new(SqlState::DATA_EXCEPTION, message)
}
