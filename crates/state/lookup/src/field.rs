//! The parts of a stored row from which the columns of a query come.
//!
//! ```text
//! field         0 key; 1 version; 2 value; 3 bytes of the value; 4 type of a Redis key;
//!               5 | name | OID varint | modifier zigzag | locator; 6 | name | column type;
//!               7 | monoid as text | flag [name | flag [field] | column type]; 8 | presenter
//! column type   0 boolean; 1 integer; 2 float; 3 timestamp; 4 text; 5 JSON; 6 date;
//!               7 | precision u8 | scale u8
//! ```

use std::sync::Arc;

use breccia_monoid::Monoid;
use breccia_postgres_values::{Modifier, Type};
use breccia_schema::{ColumnId, Locator, Presenter};
use breccia_types::redis::Database;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Column, ColumnType, DecimalType, Table, TableKind};

use crate::StateColumn;

/// The column of keys.
pub const KEY: &str = "_key";
/// The column of versions.
pub const VERSION: &str = "_version";
/// The column of values.
pub const VALUE: &str = "_value";
/// The column of the types of Redis keys.
pub const TYPE: &str = "_type";

/// Where a column's values come from.
#[derive(Debug, Clone)]
pub enum Field {
    /// The key, as text.
    Key,
    /// The timestamp of the version.
    Version,
    /// The value, as text.
    Value,
    /// The value of a row of a packed table, as JSON text.
    Presented(Arc<Presenter>),
    /// The value, as `bytea`.
    Bytes,
    /// The type of a Redis key.
    RedisType,
    /// A column of a typed table.
    Typed(breccia_schema::Column),
    /// A declared column of an untyped table.
    Declared(String, ColumnType),
    /// A number in the state of a monoid table, or else the readable form of the state.
    State(Monoid, Option<StateColumn>),
}

impl Field {
    /// Finds a column that does not come from a schema.
    pub fn untyped(table: &Table, name: &str) -> Option<Self> {
        if let Some(column) = declared_columns(table).find(|column| column.name == name) {
            return Some(Self::Declared(column.name.clone(), column.column_type));
        }
        match (name, &table.options.kind) {
            (KEY, _) => Some(Self::Key),
            (VERSION, TableKind::Versioned) => Some(Self::Version),
            (VALUE, TableKind::Monoid(monoid)) => Some(Self::State(*monoid, None)),
            (VALUE, _) => Some(Self::Value),
            (_, TableKind::Monoid(monoid)) => {
                Some(Self::State(*monoid, Some(StateColumn::named(table, name)?)))
            }
            (TYPE, _) => Database::of_table(table.id).map(|_| Self::RedisType),
            _ => None,
        }
    }

    /// The type of the values.
    pub fn ty(&self) -> Type {
        match self {
            Self::Key
            | Self::Value
            | Self::Presented(_)
            | Self::RedisType
            | Self::State(_, None) => Type::TEXT,
            Self::Version => Type::TIMESTAMPTZ,
            Self::Bytes => Type::BYTEA,
            Self::Typed(column) => column.ty,
            Self::Declared(_, column_type) => type_of(*column_type),
            Self::State(_, Some(number)) => type_of(number.column_type),
        }
    }

    /// The type in which keys and index entries hold the values, if it has their order.
    pub fn indexed_type(&self) -> Option<ColumnType> {
        match self {
            Self::Key => Some(ColumnType::Text),
            Self::Typed(column) => column.is_mirror_exact().then(|| column.mirror_type()),
            Self::Declared(_, ColumnType::Json) => None,
            Self::Declared(_, column_type) => Some(*column_type),
            _ => None,
        }
    }

    pub(crate) fn put(&self, to: &mut Writer<'_>) {
        match self {
            Self::Key => to.put_u8(0),
            Self::Version => to.put_u8(1),
            Self::Value => to.put_u8(2),
            Self::Bytes => to.put_u8(3),
            Self::RedisType => to.put_u8(4),
            Self::Typed(column) => {
                to.put_u8(5);
                to.put_bytes(column.name.as_bytes());
                to.put_varint(column.ty.oid().into());
                to.put_zigzag(column.modifier.0.into());
                column.locator().put(to);
            }
            Self::Presented(presenter) => {
                to.put_u8(8);
                presenter.put(to);
            }
            Self::Declared(name, column_type) => {
                to.put_u8(6);
                to.put_bytes(name.as_bytes());
                put_column_type(to, *column_type);
            }
            Self::State(monoid, number) => {
                to.put_u8(7);
                to.put_bytes(monoid.to_string().as_bytes());
                to.put_option(number.as_ref(), |to, number| {
                    to.put_bytes(number.name.as_bytes());
                    to.put_option(number.field.as_ref(), |to, it| to.put_bytes(it.as_bytes()));
                    put_column_type(to, number.column_type);
                });
            }
        }
    }

    pub(crate) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let invalid = DecodeError::OutOfRange { at: from.position() };
        Ok(match from.take_u8()? {
            0 => Self::Key,
            1 => Self::Version,
            2 => Self::Value,
            3 => Self::Bytes,
            4 => Self::RedisType,
            5 => {
                let name = from.take_text()?;
                let ty = Type::from_oid(from.take_number()?).ok_or(invalid)?;
                let modifier = Modifier(from.take_zigzag()?.try_into().or(Err(invalid))?);
                let Locator { id, lineage } = Locator::take(from)?;
                let column = breccia_schema::Column::new(ColumnId(id), name, ty, modifier);
                Self::Typed(breccia_schema::Column { lineage, ..column })
            }
            6 => Self::Declared(from.take_text()?, take_column_type(from)?),
            7 => {
                let monoid = from.take_text()?.parse().or(Err(invalid))?;
                let number = from.take_option(|from| {
                    Ok(StateColumn {
                        name: from.take_text()?,
                        field: from.take_option(Reader::take_text)?,
                        column_type: take_column_type(from)?,
                    })
                })?;
                Self::State(monoid, number)
            }
            8 => Self::Presented(Arc::new(Presenter::take(from)?)),
            tag => return Err(from.unknown("field", tag)),
        })
    }
}

/// The declared columns of a table, except those that its own columns hide.
pub fn declared_columns(table: &Table) -> impl Iterator<Item = &Column> {
    let is_free = |column: &&Column| ![KEY, VERSION, VALUE].contains(&column.name.as_str());
    table.options.columns.iter().filter(is_free)
}

/// Returns PostgreSQL's type for a declared column.
pub const fn type_of(column_type: ColumnType) -> Type {
    match column_type {
        ColumnType::Boolean => Type::BOOL,
        ColumnType::Integer => Type::INT8,
        ColumnType::Float => Type::FLOAT8,
        ColumnType::Timestamp => Type::TIMESTAMP,
        ColumnType::Date => Type::DATE,
        ColumnType::Text => Type::TEXT,
        ColumnType::Json => Type::JSONB,
        ColumnType::Decimal(_) => Type::NUMERIC,
    }
}

/// Returns the modifier of [`type_of`].
pub fn modifier_of(column_type: ColumnType) -> Modifier {
    let ColumnType::Decimal(decimal) = column_type else { return Modifier::NONE };
    let digits = [i32::from(decimal.precision()), i32::from(decimal.scale())];
    Modifier::new(Type::NUMERIC, &digits).unwrap_or_default()
}

pub(crate) fn put_column_type(to: &mut Writer<'_>, column_type: ColumnType) {
    match column_type {
        ColumnType::Boolean => to.put_u8(0),
        ColumnType::Integer => to.put_u8(1),
        ColumnType::Float => to.put_u8(2),
        ColumnType::Timestamp => to.put_u8(3),
        ColumnType::Text => to.put_u8(4),
        ColumnType::Json => to.put_u8(5),
        ColumnType::Date => to.put_u8(6),
        ColumnType::Decimal(decimal) => to.put_array(&[7, decimal.precision(), decimal.scale()]),
    }
}

pub(crate) fn take_column_type(from: &mut Reader) -> Result<ColumnType, DecodeError> {
    Ok(match from.take_u8()? {
        0 => ColumnType::Boolean,
        1 => ColumnType::Integer,
        2 => ColumnType::Float,
        3 => ColumnType::Timestamp,
        4 => ColumnType::Text,
        5 => ColumnType::Json,
        6 => ColumnType::Date,
        7 => {
            let invalid = DecodeError::OutOfRange { at: from.position() };
            ColumnType::Decimal(DecimalType::new(from.take_u8()?, from.take_u8()?).ok_or(invalid)?)
        }
        tag => return Err(from.unknown("column type", tag)),
    })
}
