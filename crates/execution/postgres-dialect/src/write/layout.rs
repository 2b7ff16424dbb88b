//! Turns values into the stored keys and rows of a typed table.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, Value, cast, meter};
use breccia_schema::{Key, KeyCodec, RowEncoder, Schema, violation};
use bytes::Bytes;

use crate::analyze::writes::default_of;
use crate::translate::folded;
use crate::tree::{Expr, ExprKind};
use crate::{Environment, Scope, evaluate};

/// The way to build a table's rows from the values of some of its columns.
#[derive(Debug)]
pub struct Layout {
    /// The table's schema.
    pub schema: Arc<Schema>,
    /// The positions of the columns that have values. The one after the schema's last is `_key`.
    pub given: Vec<usize>,
    table: String,
    omitted: Vec<Omitted>,
    keys: KeyCodec,
    encoder: RowEncoder,
}

#[derive(Debug)]
struct Omitted {
    column: usize,
    /// `None` for an identity.
    default: Option<Expr>,
}

/// A row in its stored form, which satisfies the table's constraints.
#[derive(Clone, Debug)]
pub struct NewRow {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
}

/// The numbers that have been drawn for the identity columns of some rows.
#[derive(Debug, Default)]
pub struct Identities(Vec<Drawn>);

#[derive(Debug)]
struct Drawn {
    column: usize,
    numbers: std::vec::IntoIter<i64>,
}

impl Layout {
    /// Analyzes the defaults of the columns that are not `given`.
    pub fn new(
        table: &str,
        schema: Arc<Schema>,
        given: &[usize],
        scope: &Scope<'_>,
    ) -> Result<Self> {
        let mut omitted = Vec::new();
        for (position, column) in schema.columns.iter().enumerate() {
            let is_filled = column.effective_default().is_some() || column.identity.is_some();
            if is_filled && !given.contains(&position) {
                omitted.push(Omitted { column: position, default: default_of(column, scope)? });
            }
        }
        Ok(Self { given: given.to_vec(), omitted, ..Self::without_defaults(table, schema) })
    }

    pub(crate) fn without_defaults(table: &str, schema: Arc<Schema>) -> Self {
        Self {
            given: Vec::new(),
            table: table.to_owned(),
            omitted: Vec::new(),
            keys: KeyCodec::new(&schema),
            encoder: RowEncoder::new(&schema),
            schema,
        }
    }

    /// The defaults that each row evaluates.
    pub fn defaults(&self) -> impl Iterator<Item = &Expr> {
        self.omitted.iter().filter_map(|it| it.default.as_ref())
    }

    /// Fails if a constant default does, which in PostgreSQL is an error even without any rows.
    pub fn check_defaults(&self, scope: &Scope<'_>) -> Result<()> {
        for Omitted { column, default } in &self.omitted {
            let Some(default) = default else { continue };
            let default = folded(default, &[], scope)?;
            if let ExprKind::Constant(value) = &default.kind {
                self.fit(*column, value.clone())?;
            }
        }
        Ok(())
    }

    /// Returns a row of defaults, in which the given columns are null.
    pub fn start(
        &self,
        identities: &mut Identities,
        environment: &dyn Environment,
    ) -> Result<Vec<Value>> {
        let mut row = vec![Value::Null; self.schema.columns.len() + 1];
        for Omitted { column, default } in &self.omitted {
            let value = match default {
                Some(default) => evaluate(default, &[], &[], environment),
                None => identities.take(*column),
            }?;
            if matches!(value, Value::Text(_) | Value::Bytes(_) | Value::Array(_)) {
                meter::retain(value.size_bytes())?;
            }
            self.set(&mut row, *column, value)?;
        }
        Ok(row)
    }

    /// Assigns a value of the column's type, which is rounded or padded as the column requires.
    pub fn set(&self, row: &mut [Value], column: usize, value: Value) -> Result<()> {
        let slot = row.get_mut(column).ok_or_else(|| Error::internal("a row lacks a column"))?;
        *slot = self.fit(column, value)?;
        Ok(())
    }

    pub(super) fn fit(&self, column: usize, value: Value) -> Result<Value> {
        let Some(column) = self.schema.columns.get(column) else { return Ok(value) };
        cast::apply_modifier(value, column.ty, column.modifier, false).map_err(|error| {
            let detail = format!("The value is for column \"{}\".", column.name);
            error.with_detail(detail).with_table(&self.table).with_column(&column.name)
        })
    }

    /// Computes the generated columns of a row, none of which reads another.
    pub fn generate(&self, row: &mut [Value]) -> Result<()> {
        let columns = self.schema.columns.iter().enumerate();
        for (position, column) in columns.filter(|(_, it)| it.generation.is_some()) {
            let value = column.generate(&mut self.schema.reader(row), &mut 0);
            self.set(row, position, value.map_err(|it| it.with_table(&self.table))?.into())?;
        }
        Ok(())
    }

    /// Computes the generated columns of a row, checks it against the constraints, and encodes it.
    pub fn finish(&self, row: &mut [Value]) -> Result<NewRow> {
        self.generate(row)?;
        let (stored_key, values) =
            row.split_last().ok_or_else(|| Error::internal("a row is empty"))?;
        let key = match (&self.schema.key, stored_key) {
            (Key::Generated | Key::Opaque, Value::Text(key)) => Ok(String::from(&**key)),
            _ => self.keys.of_row(values),
        };
        let known_key = key.as_ref().map(String::as_bytes).unwrap_or_default();
        let value = self
            .schema
            .check_row(known_key, values)
            .and_then(|()| self.encoder.encode(values))
            .map_err(|error| self.in_row(error, known_key))?;
        let key = key.map_err(|error| error.with_table(&self.table))?;
        Ok(NewRow { key: key.into(), value: value.into() })
    }

    /// Words an error as a shard would for the row with this key.
    pub fn in_row(&self, error: Error, key: &[u8]) -> Error {
        breccia_schema::error_of(&violation(&error.with_table(&self.table), key))
    }
}

impl Identities {
    /// Provides the numbers for the column at this position, in the order of their use.
    pub fn add(&mut self, column: usize, numbers: Vec<i64>) {
        self.0.push(Drawn { column, numbers: numbers.into_iter() });
    }

    /// The position of each column, and the last number that has not been used yet.
    pub fn last_numbers(&self) -> impl Iterator<Item = (usize, i64)> + '_ {
        self.0.iter().filter_map(|it| Some((it.column, *it.numbers.as_slice().last()?)))
    }

    pub(super) fn take(&mut self, column: usize) -> Result<Value> {
        let drawn = self.0.iter_mut().find(|drawn| drawn.column == column);
        let number = drawn.and_then(|drawn| drawn.numbers.next());
        number.map(Value::Int).ok_or_else(|| Error::internal("too few identities were drawn"))
    }
}
