//! A schema, prepared to check and rewrite many rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_schema::{
    Change, Error, KeyCodec, PackedRow, Presenter, Result, Retyping, Rewrite, RowEncoder, Schema,
    SqlState, Unique, UniqueValue, Value,
};
use breccia_types::limits::VALUE_BYTES_MAX;

use super::members::{Buffers, Members, Names};

/// Where a row comes from. In a packed table, a name can mean another column in each case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A client has sent the row, as JSON with the present names.
    Sent,
    /// A shard has stored the row, or a statement has encoded it.
    Stored,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) table: String,
    pub(super) schema: Arc<Schema>,
    pub(super) encoder: RowEncoder,
    pub(super) presenter: Option<Presenter>,
    /// The schema that rows must also fit while a change is checked.
    pub(super) target: Option<Box<Self>>,
    sent_names: Names,
    /// `None` unless the schema is packed.
    stored_names: Option<Names>,
    keys: KeyCodec,
    has_computed: bool,
    /// The JSON that a rewrite gives to absent members, by position.
    fills: BTreeMap<usize, String>,
    retypings: BTreeMap<usize, Retyping>,
}

impl Plan {
    pub(super) fn new(table: &str, schema: Arc<Schema>) -> Self {
        let mut fills = BTreeMap::new();
        let mut retypings = BTreeMap::new();
        for rewrite in schema.rewrites() {
            match rewrite {
                Rewrite::Fill { column, json } => {
                    fills.extend(schema.position_of(*column).map(|at| (at, json.clone())));
                }
                Rewrite::Cast { column, from, modifier } => {
                    let new = schema.column_with_id(*column);
                    let retyping = new.map(|new| Retyping::new(new, *from, *modifier));
                    retypings.extend(schema.position_of(*column).zip(retyping));
                }
                Rewrite::Pack | Rewrite::Rename { .. } | Rewrite::Drop { .. } => {}
            }
        }
        let target = match &schema.change {
            Some(Change::Check { target }) => {
                Some(Self::new(table, Arc::new(Schema::clone(target))))
            }
            _ => None,
        };
        Self {
            table: table.to_owned(),
            encoder: RowEncoder::new(&schema),
            presenter: Presenter::of(&schema),
            target: target.map(Box::new),
            sent_names: Names::sent(&schema),
            stored_names: schema.is_packed.then(|| Names::stored(&schema)),
            keys: KeyCodec::new(&schema),
            has_computed: schema.has_computed(),
            schema,
            fills,
            retypings,
        }
    }

    /// Checks a row, and returns the row to store instead if it has another form.
    pub(super) fn admit(
        &self,
        (key, row, source): (&[u8], &[u8], Source),
        buffers: &mut Buffers,
        key_buffer: &mut String,
        spent: &mut usize,
    ) -> Result<Option<Vec<u8>>> {
        let is_unpacked =
            self.schema.is_packed && (source == Source::Sent || !PackedRow::is_packed(row));
        let rewritten = if is_unpacked {
            Some(self.encode(&self.scan(row, source, buffers)?)?)
        } else {
            self.rewrite(row, buffers)?
        };
        let row = rewritten.as_deref().unwrap_or(row);
        let members = self.scan(row, Source::Stored, buffers)?;
        if self.schema.is_packed {
            check_size(members.shown_bytes())?;
        } else if rewritten.is_some() {
            check_size(row.len())?;
        }
        self.verify(key, members, key_buffer, spent)?;
        if let Some(target) = &self.target {
            let members = target.scan(row, Source::Stored, buffers)?;
            for (position, retyping) in &target.retypings {
                retyping.check(members.json(*position))?;
            }
            let converted = target.admit((key, row, Source::Stored), buffers, key_buffer, spent)?;
            *spent += converted.map_or(0, |row| row.len());
        }
        Ok(rewritten)
    }

    /// Tests the types, the constraints and the key.
    fn verify(
        &self,
        key: &[u8],
        mut members: Members<'_>,
        key_buffer: &mut String,
        spent: &mut usize,
    ) -> Result<()> {
        // As in PostgreSQL, a wrong type is reported before a missing value.
        let mut missing = None;
        for (position, column) in self.schema.columns.iter().enumerate() {
            match members.json(position) {
                "null" if column.is_not_null && missing.is_none() => {
                    let is_omitted = members.get(position).is_none();
                    missing =
                        Some(if is_omitted { column.omission() } else { column.null_violation() });
                }
                "null" => {}
                json if self.schema.is_packed => column.verify(json)?,
                json => column.verify_unpacked(json)?,
            }
        }
        if let Some(error) = missing {
            return Err(error);
        }
        if self.has_computed {
            let mut read = |id| {
                let found = self.schema.position_of(id).zip(self.schema.column_with_id(id));
                found.map_or(Ok(Value::Null), |(at, column)| column.decode(members.json(at)))
            };
            self.schema.check_computed(&mut read, spent)?;
        }
        for check in &self.schema.checks {
            let before = *spent;
            let result = members.evaluate_integers(&check.program, &[], spent);
            if !matches!(result, Some(Value::Bool(true))) {
                *spent = before;
                check.test(key, members.values_for(&check.program)?, spent)?;
            }
        }
        self.keys.verify(key, &|position| members.json(position), key_buffer)
    }

    /// Returns the new form of a stored row, if the rewrite in progress changes its values. A rewrite
    /// cannot be abandoned, so it may take the row beyond the limit on values.
    pub(super) fn rewrite(&self, row: &[u8], buffers: &mut Buffers) -> Result<Option<Vec<u8>>> {
        if self.schema.rewrites().iter().all(|it| *it == Rewrite::Pack) {
            return Ok(None);
        }
        let members = self.scan(row, Source::Stored, buffers)?;
        let fits = |position: usize| {
            self.schema
                .columns
                .get(position)
                .is_none_or(|it| it.verify(members.json(position)).is_ok())
        };
        let is_current = !members.has_old_name
            && self.fills.keys().all(|position| members.get(*position).is_some())
            && self.retypings.keys().copied().all(fits);
        if is_current { Ok(None) } else { self.encode(&members).map(Some) }
    }

    /// Returns the row that the table stores for these members, after the rewrite in progress.
    pub(super) fn encode(&self, members: &Members<'_>) -> Result<Vec<u8>> {
        self.encoder.encode_with(|position, _, out| {
            let json = match members.get(position) {
                Some(json) => json,
                None if self.schema.is_packed => return Ok(()),
                None => self.fills.get(&position).map_or("null", String::as_str),
            };
            match self.retypings.get(&position) {
                Some(retyping) => retyping.apply(json, out)?,
                None => out.push_str(json),
            }
            Ok(())
        })
    }

    pub(super) fn unique_values(
        &self,
        uniques: &mut dyn Iterator<Item = &Unique>,
        row: &[u8],
        buffers: &mut Buffers,
    ) -> Vec<UniqueValue> {
        if self.schema.uniques.is_empty() {
            return Vec::new();
        }
        let rewritten = self.rewrite(row, buffers).unwrap_or_default();
        let Ok(members) = self.scan(rewritten.as_deref().unwrap_or(row), Source::Stored, buffers)
        else {
            return Vec::new();
        };
        let value_in = |unique: &Unique| {
            unique
                .value_with(&self.schema, &mut |at, column| column.decode(members.json(at)))
                .ok()?
        };
        uniques.filter_map(value_in).collect()
    }

    pub(super) fn scan<'r>(
        &'r self,
        row: &'r [u8],
        source: Source,
        buffers: &'r mut Buffers,
    ) -> Result<Members<'r>> {
        match self.stored_names.as_ref().filter(|_| source == Source::Stored) {
            Some(_) if PackedRow::is_packed(row) => Members::unpack(&self.schema, row, buffers),
            names => Members::scan(&self.schema, names.unwrap_or(&self.sent_names), row, buffers),
        }
    }
}

pub(super) fn check_size(bytes: usize) -> Result<()> {
    if bytes <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the row exceeds the limit of {VALUE_BYTES_MAX} bytes");
    Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message))
}
