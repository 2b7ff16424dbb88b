//! The rows of a system table, with an index for each column that is searched.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use breccia_postgres_values::{Error, Result, SqlState, Type, Value, meter, order};

use super::{SystemTable, TableColumn};

/// A value for each column of a system table.
pub type SystemRow = Arc<[Value]>;

type Index = HashMap<Vec<u8>, Arc<[SystemRow]>>;

pub(super) struct Rows {
    all: Arc<[SystemRow]>,
    indexes: Vec<OnceLock<Index>>,
}

impl Rows {
    pub(super) fn all(&self) -> Arc<[SystemRow]> {
        Arc::clone(&self.all)
    }

    /// Returns the rows that have `value` at position `column`, whose type is `ty`.
    pub(super) fn matching(&self, column: usize, ty: Type, value: &Value) -> Arc<[SystemRow]> {
        let Some(index) = self.indexes.get(column) else { return Arc::default() };
        let index = index.get_or_init(|| {
            let mut groups = HashMap::<_, Vec<_>>::new();
            for row in self.all.iter() {
                if let Some(value) = row.get(column).filter(|value| !value.is_null()) {
                    groups.entry(index_key(value, ty)).or_default().push(Arc::clone(row));
                }
            }
            groups.into_iter().map(|(key, rows)| (key, rows.into())).collect()
        });
        index.get(&index_key(value, ty)).cloned().unwrap_or_default()
    }

    pub(super) fn size_bytes(&self) -> usize {
        let index_bytes = size_of_val(self.indexes.as_slice());
        index_bytes + estimate_bytes(self.all.len(), self.indexes.len())
    }
}

fn index_key(value: &Value, ty: Type) -> Vec<u8> {
    let mut key = Vec::new();
    match value {
        Value::Int(number) => key.extend_from_slice(&number.to_be_bytes()),
        Value::Object(object) => key.extend_from_slice(&i64::from(object.oid).to_be_bytes()),
        Value::Text(text) => key.extend_from_slice(text.as_bytes()),
        _ => order::write_key(value, ty, &mut key),
    }
    key
}

fn estimate_bytes(rows: usize, columns: usize) -> usize {
    /// An allowance for the names in a row, and for its entries in indexes.
    const ROW_HEAP_BYTES: usize = 384;
    rows * (columns * size_of::<Value>() + ROW_HEAP_BYTES)
}

/// Collects rows by the names of their columns.
pub(super) struct Builder<'a> {
    pub table: &'a SystemTable,
    blank: Vec<Value>,
    rows: Vec<Vec<Value>>,
}

impl<'a> Builder<'a> {
    pub(super) fn new(table: &'a SystemTable) -> Self {
        let blank = table.columns.iter().map(|column| initial_value(table, column)).collect();
        Self { table, blank, rows: Vec::new() }
    }

    /// Starts a row. Its nullable columns are null, and the others are zero, false or empty.
    pub(super) fn row(&mut self) -> &mut Self {
        self.rows.push(self.blank.clone());
        self
    }

    /// Sets a column of the last row. A column that the table lacks is ignored, so that one
    /// function can fill several similar views.
    pub(super) fn set(&mut self, column: &str, value: impl Into<Value>) -> &mut Self {
        if let Some(cell) = self.cell(column) {
            *cell = value.into();
        }
        self
    }

    /// Sets several columns of the last row to the same value.
    pub(super) fn set_all(&mut self, columns: &[&str], value: impl Into<Value>) -> &mut Self {
        let value = value.into();
        for column in columns {
            self.set(column, value.clone());
        }
        self
    }

    fn cell(&mut self, column: &str) -> Option<&mut Value> {
        self.rows.last_mut()?.get_mut(self.table.position(column)?)
    }

    pub(super) fn check_size(&self, bytes_max: usize) -> Result<()> {
        let bytes = estimate_bytes(self.rows.len(), self.blank.len());
        if bytes <= bytes_max {
            return meter::need(bytes);
        }
        let message = format!("{} exceeds the limit of {bytes_max} bytes", self.table.name);
        let error = Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message);
        Err(error.with_hint("Restrict the query to one table, by name or OID, or raise --memory."))
    }

    pub(super) fn finish(self) -> Rows {
        let indexes = vec![OnceLock::new(); self.blank.len()];
        Rows { all: self.rows.into_iter().map(SystemRow::from).collect(), indexes }
    }
}

fn initial_value(table: &SystemTable, column: &TableColumn) -> Value {
    match column.ty {
        _ if column.is_nullable => Value::Null,
        Type::OID if column.name == SystemTable::OID_COLUMN => table.oid.into(),
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => Value::Int(0),
        Type::BOOL => false.into(),
        Type::FLOAT4 => Value::Float(0.0),
        Type::REGPROC => Value::object(0, "-"),
        Type::XID => "0".into(),
        _ => "".into(),
    }
}

/// Returns an array or a vector of `items`.
pub(super) fn array(items: impl IntoIterator<Item = impl Into<Value>>) -> Value {
    Value::Array(items.into_iter().map(Into::into).collect())
}

/// Returns a length as an integer value.
pub(super) fn count(length: usize) -> Value {
    i64::try_from(length).ok().into()
}
