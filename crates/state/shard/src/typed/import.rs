//! Gives the rows of an import their keys and defaults.

use std::sync::Arc;

use breccia_schema::{Column, Key, KeyCodec, Result, RowEncoder, Schema, Value};
use breccia_types::Timestamp;
use bytes::Bytes;

use super::members::{Buffers, Members, Names};

/// Completes the rows for one schema. The shards still test its constraints.
#[derive(Debug)]
pub struct RowCompleter {
    schema: Arc<Schema>,
    names: Names,
    keys: KeyCodec,
    encoder: RowEncoder,
    buffers: Buffers,
    /// A row in which only the key's columns are set.
    key_values: Vec<Value>,
    text: String,
    is_json: bool,
}

/// A row as it is sent to its shard.
#[derive(Debug)]
pub struct CompleteRow {
    /// The key.
    pub key: Bytes,
    /// A JSON object with all columns.
    pub value: Bytes,
}

/// An identity column in one row.
#[derive(Debug, Clone, Copy)]
pub struct IdentityValue {
    /// The position of the column.
    pub position: usize,
    /// Whether the column is part of the primary key.
    pub is_key: bool,
    /// `None` if the member is absent or null.
    pub value: Option<i64>,
}

impl RowCompleter {
    /// Creates a completer. Unless `is_json`, a string in a JSON column is parsed if possible.
    #[must_use]
    pub fn new(schema: Arc<Schema>, is_json: bool) -> Self {
        Self {
            names: Names::sent(&schema),
            keys: KeyCodec::new(&schema),
            encoder: RowEncoder::json(&schema),
            buffers: Buffers::default(),
            key_values: vec![Value::Null; schema.columns.len()],
            text: String::new(),
            is_json,
            schema,
        }
    }

    /// The schema.
    #[must_use]
    pub const fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// Reads the identity columns of a row.
    pub fn identities(&mut self, row: &[u8]) -> Result<Vec<IdentityValue>> {
        let mut identities = Vec::new();
        if self.schema.columns.iter().all(|column| column.identity.is_none()) {
            return Ok(identities);
        }
        let members = Members::scan(&self.schema, &self.names, row, &mut self.buffers)?;
        for (position, column) in self.schema.columns.iter().enumerate() {
            if column.identity.is_some() {
                self.text.clear();
                column.encode_imported(members.json(position), &mut self.text)?;
                let is_key = self.keys.positions().contains(&position);
                identities.push(IdentityValue { position, is_key, value: self.text.parse().ok() });
            }
        }
        Ok(identities)
    }

    /// Fills in the identities, and the defaults of absent members. The primary key replaces `key`.
    /// In a table without one, only an empty key is replaced, by a generated one.
    pub fn complete(
        &mut self,
        key: &Bytes,
        row: &[u8],
        identities: &[IdentityValue],
        now: Timestamp,
    ) -> Result<CompleteRow> {
        let Self { schema, names, keys, encoder, buffers, key_values, is_json, .. } = self;
        let members = Members::scan(schema, names, row, buffers)?;
        let write = |position, column: &Column, out: &mut String| {
            let identity = identities.iter().find(|it| it.position == position);
            match (identity.and_then(|it| it.value), members.get(position)) {
                (Some(number), _) => column.encode(&Value::Int(number), out),
                (None, Some(json)) if *is_json => column.encode_imported_json(json, out),
                (None, Some(json)) => column.encode_imported(json, out),
                (None, None) => column.encode_default(now, out),
            }
        };
        let mut read = |id| {
            let found = schema.position_of(id).zip(schema.column_with_id(id));
            let Some((position, column)) = found else { return Ok(Value::Null) };
            let mut json = String::new();
            write(position, column, &mut json).and_then(|()| column.decode(&json))
        };
        let value = encoder.encode_with(|position, column, out| {
            let start = out.len();
            match column.generate(&mut read, &mut 0)? {
                Some(value) if members.get(position).is_none() => column.encode(&value, out)?,
                _ => write(position, column, out)?,
            }
            if keys.positions().contains(&position)
                && let Some(value) = key_values.get_mut(position)
            {
                *value = column.decode(out.split_at(start).1)?;
            }
            Ok(())
        })?;
        let key = match schema.key {
            Key::Opaque => key.clone(),
            Key::Generated if !key.is_empty() => key.clone(),
            _ => keys.of_row(key_values)?.into(),
        };
        Ok(CompleteRow { key, value: value.into() })
    }
}
