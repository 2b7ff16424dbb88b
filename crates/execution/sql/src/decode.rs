//! Decodes rows into record batches of the columns that a query needs.

mod cell;

use std::borrow::Cow;
use std::sync::Arc;

use breccia_lookup::{StateColumn, read_state_cell};
use breccia_monoid::Monoid;
use breccia_schema::{Locator, Presenter, Schema as TableSchema};
use breccia_shard::cells::{Cell, CellReader, Scalar, fields_of};
use breccia_shard::reduce::{CollectionMember, Misfit};
use breccia_shard::row_format::{RowFormat, shown};
use breccia_shard::typed::RowCodec;
use breccia_store::RowRef;
use breccia_store::collection::{Kind, json::kind_of};
use breccia_types::{Column, ColumnType, TableId, TableKind};
use datafusion::arrow::array::{ArrayRef, BinaryBuilder, RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::error::Result;

use self::cell::Builder;
use crate::cut::StagePlan;
use crate::lookup::{Condition, selection};
use crate::relation::{KEY, Scan, Source};
use crate::typed::needs_rewrite;

/// Collects rows into a batch. A row is invalid, and leaves the batch unchanged, if it does not
/// match the declared columns or is not valid UTF-8 where text is needed.
///
/// An invalid row is an error unless its valid columns show that it cannot pass the filter of the
/// stage. An index omits only such rows, so a lookup fails on the same rows as a scan.
pub(crate) struct Decoder {
    table: TableId,
    /// The stage whose filter the first invalid row turns into `condition`.
    pub(crate) stage: Option<StagePlan>,
    condition: Condition,
    schema: SchemaRef,
    columns: Vec<(Place, Builder)>,
    /// The members for `columns`, followed by those for `extras`.
    members: CellReader,
    /// Columns that are decoded only for the cache. Each is `None` once it has had an invalid value.
    extras: Vec<Option<Builder>>,
    monoid: Option<Monoid>,
    /// The format of the rows, in the table of a service.
    form: Option<Arc<dyn RowFormat>>,
    /// The schema of the rows, in a typed table.
    typed: Option<Arc<TableSchema>>,
    /// Shows the rows of a packed table, if `_value` is needed.
    presenter: Option<Presenter>,
    /// Converts the rows that a schema change has not reached yet.
    rewriter: Option<RowCodec>,
    /// Rows and bytes after which a batch is full.
    batch_rows: usize,
    batch_bytes: usize,
    rows: usize,
    bytes: usize,
}

/// Where a column's value is in a row.
enum Place {
    Key,
    Version,
    Value,
    State,
    /// A number in a state, with its value in the current row.
    Number(StateColumn, Cell),
    Member(usize),
    Type,
    Name,
    Score,
}

impl Decoder {
    pub(crate) fn new(
        scan: &Scan,
        typed: Option<Arc<TableSchema>>,
        form: Option<Arc<dyn RowFormat>>,
        schema: SchemaRef,
        (batch_rows, batch_bytes): (usize, usize),
    ) -> Self {
        let empty = Self::without_columns(scan.table.id, typed.clone(), form);
        let mut members = CellReader::default();
        let mut place = |source: &Source| match source {
            Source::Key => (Place::Key, Builder::new(ColumnType::Text)),
            Source::Version => (Place::Version, Builder::new(ColumnType::Timestamp)),
            Source::Type => (Place::Type, Builder::new(ColumnType::Text)),
            Source::Name => (Place::Name, Builder::new(ColumnType::Text)),
            Source::Score => (Place::Score, Builder::new(ColumnType::Float)),
            Source::Value | Source::Content => (Place::Value, Builder::new(ColumnType::Text)),
            Source::State => (Place::State, Builder::Bytes(BinaryBuilder::new())),
            Source::Number(column) => {
                (Place::Number(column.clone(), Cell::Null), Builder::new(column.column_type))
            }
            Source::Member(column) => {
                members.push(&column.name, column.column_type, empty.locator(&column.name));
                (Place::Member(members.columns() - 1), Builder::new(column.column_type))
            }
        };
        let columns = scan.sources.iter().map(&mut place).collect();
        let monoid = match scan.table.options.kind {
            TableKind::Monoid(monoid) => Some(monoid),
            _ => None,
        };
        let shown = typed.as_deref().filter(|_| scan.sources.contains(&Source::Value));
        let presenter = shown.and_then(Presenter::of);
        let rewriter = typed.filter(|it| needs_rewrite(it, &scan.sources)).map(RowCodec::new);
        Self {
            schema,
            columns,
            members,
            monoid,
            presenter,
            rewriter,
            batch_rows,
            batch_bytes,
            ..empty
        }
    }

    /// Creates a decoder that is useful only for its [extra columns](Self::add_extras).
    pub(crate) fn without_columns(
        table: TableId,
        typed: Option<Arc<TableSchema>>,
        form: Option<Arc<dyn RowFormat>>,
    ) -> Self {
        Self {
            table,
            stage: None,
            condition: Condition::Unknown,
            schema: Arc::new(Schema::empty()),
            columns: Vec::new(),
            members: CellReader::default(),
            extras: Vec::new(),
            monoid: None,
            form,
            typed,
            presenter: None,
            rewriter: None,
            batch_rows: usize::MAX,
            batch_bytes: usize::MAX,
            rows: 0,
            bytes: 0,
        }
    }

    /// Whether the rows are converted first. The cache holds only the columns of stored rows.
    pub(crate) const fn rewrites(&self) -> bool {
        self.rewriter.is_some()
    }

    /// The name under which a column is cached. A name can pass to another column without a write.
    pub(crate) fn cache_name(&self, source: &Source) -> Arc<str> {
        let name = format!("sql {} {source:?}", self.form.is_some());
        match (source, &self.presenter) {
            (Source::Member(column), _) if let Some(locator) = self.locator(&column.name) => {
                format!("{name} {locator:?}").into()
            }
            (Source::Value, Some(presenter)) => format!("{name} {presenter:?}").into(),
            _ => name.into(),
        }
    }

    fn locator(&self, name: &str) -> Option<Locator> {
        Some(self.typed.as_ref()?.column(name)?.locator())
    }

    /// Decodes further members, until [`Decoder::take_extras`]. They make no row invalid.
    pub(crate) fn add_extras<'c>(&mut self, columns: impl Iterator<Item = &'c Column>) {
        for Column { name, column_type, .. } in columns {
            self.members.push(name, *column_type, self.locator(name));
            self.extras.push(Some(Builder::new(*column_type)));
        }
    }

    /// Stops decoding the extra columns. Returns for each one its values if all were valid, or
    /// nothing at all if a row could not be read with them.
    pub(crate) fn take_extras(&mut self) -> Vec<Option<ArrayRef>> {
        self.members.truncate(self.requested_members());
        self.extras.drain(..).map(|builder| Some(builder?.finish())).collect()
    }

    const fn requested_members(&self) -> usize {
        self.members.columns() - self.extras.len()
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.rows >= self.batch_rows || self.bytes >= self.batch_bytes
    }

    /// Pushes a row, and returns whether the batch now contains it.
    pub(crate) fn takes(&mut self, row: RowRef<'_>) -> bool {
        let rows = self.rows;
        self.push(row).is_ok() && self.rows > rows
    }

    /// Adds a row to the batch, unless it is invalid.
    ///
    /// # Errors
    /// [`Misfit`] if the row is invalid and might pass the filter.
    pub(crate) fn push(&mut self, row: RowRef<'_>) -> Result<(), Misfit> {
        if let Some(rewriter) = &mut self.rewriter {
            let rewritten = rewriter.rewrite(row.key, row.value);
            let rewritten = rewritten.map_err(|violation| Misfit(violation.message.into()))?;
            return self
                .push_read(RowRef { value: rewritten.as_deref().unwrap_or(row.value), ..row });
        }
        let Some(form) = self.form.clone() else { return self.push_read(row) };
        shown(form.as_ref(), row, |row| self.push_read(row))
    }

    #[inline]
    fn push_read(&mut self, row: RowRef<'_>) -> Result<(), Misfit> {
        self.append(row).or_else(|misfit| if self.may_pass(row) { Err(misfit) } else { Ok(()) })
    }

    /// Whether an invalid row could pass the filter, if its invalid columns had any other values.
    #[cold]
    fn may_pass(&mut self, row: RowRef<'_>) -> bool {
        if let Some(stage) = self.stage.take() {
            self.condition = selection(&stage).0;
        }
        let is_object = self.members.scan(fields_of(self.table, row)).is_ok();
        self.condition.may_hold(&|name| match name {
            KEY => std::str::from_utf8(row.key).ok().map(|key| Scalar::Text(key.into())),
            _ => self.members.scalar(self.members.column(name).filter(|_| is_object)?),
        })
    }

    fn append(&mut self, row: RowRef<'_>) -> Result<(), Misfit> {
        self.read_members(fields_of(self.table, row))?;
        let value = match (self.monoid, &self.presenter) {
            (Some(monoid), _) => self.read_state(monoid, row.value)?,
            (None, Some(presenter)) => {
                presenter.show(row.value).map_err(|it| Misfit(it.message().to_owned().into()))?
            }
            (None, None) => Cow::Borrowed(row.value),
        };
        // Nothing is appended until the whole row is known to be valid.
        for (place, _) in &self.columns {
            let (bytes, what) = match place {
                Place::Key => (row.key, "_key is not valid UTF-8"),
                Place::Value => (&*value, "_value is not valid UTF-8"),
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
                Place::Value => builder.append_text(text(&value)),
                Place::State => builder.append_bytes(row.value),
                Place::Number(_, cell) => builder.append(std::mem::take(cell), &[]),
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
                Place::Member(at) => builder.append(self.members.cell(*at), self.members.texts()),
            }
        }
        let requested = self.requested_members();
        for (extra, at) in self.extras.iter_mut().zip(requested..) {
            match (self.members.cell(at), extra.as_mut()) {
                (Cell::Misfit(_), _) | (_, None) => *extra = None,
                (cell, Some(builder)) => builder.append(cell, self.members.texts()),
            }
        }
        self.rows += 1;
        self.bytes += row.key.len() + row.value.len();
        Ok(())
    }

    /// Reads the numbers of a state, and returns its readable form if a column needs that.
    fn read_state(&mut self, monoid: Monoid, state: &[u8]) -> Result<Cow<'static, [u8]>, Misfit> {
        let is_presented = |place: &Place| matches!(place, Place::Value | Place::Number(..));
        if !self.columns.iter().any(|(place, _)| is_presented(place)) {
            return Ok(Cow::default());
        }
        let presented = monoid.present(state).map_err(|error| Misfit(error.to_string().into()))?;
        let presented = presented.to_json();
        let mut text = Cow::default();
        for (place, _) in &mut self.columns {
            match place {
                Place::Value => text = presented.to_string().into_bytes().into(),
                Place::Number(column, cell) => *cell = read_state_cell(&presented, column)?,
                _ => {}
            }
        }
        Ok(text)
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
                (Place::Key, _) => (key, "_key is not valid UTF-8"),
                (Place::Name, _) => (name.as_ref(), "_member is not valid UTF-8"),
                (Place::Value, Some(value)) => (value.as_ref(), "_value is not valid UTF-8"),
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
        // A service's table may hold scalars. Whether one is a valid row depends on the columns.
        let is_scalar = self.form.is_some() && !value.starts_with(b"{");
        if !self.extras.is_empty() {
            if !is_scalar && self.members.scan(value).is_ok() {
                return self.members.check_first(self.requested_members());
            }
            self.take_extras();
        }
        if is_scalar { self.members.read_scalar(value) } else { self.members.read(value) }
    }
}
