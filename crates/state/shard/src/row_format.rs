//! Human-readable formats for the rows of service tables, whose encoding only the service knows.
//!
//! A node gets the formats from the services that it runs. Reads through the command line, HTTP and
//! SQL then show keys as text and values as JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use breccia_store::RowRef;
use breccia_types::kv::Row;
use breccia_types::{RequestError, ShardId, Table, TableId};
use bytes::Bytes;
use thiserror::Error;

/// The name of the column of a service's table whose values are scalars, not messages.
pub const SCALAR_COLUMN: &str = "value";

/// The human-readable format of a table's rows.
pub trait RowFormat: Send + Sync + 'static {
    /// Formats a key as text, such as `shoe/order-1`. Returns `None` if it is not a valid key of
    /// the table.
    fn show_key(&self, key: &[u8]) -> Option<String>;

    /// Parses a key from its text form.
    fn read_key(&self, text: &str) -> Option<Vec<u8>>;

    /// Formats a value as JSON. Returns `None` if the value should be shown unchanged.
    fn show_value(&self, value: &[u8]) -> Option<String>;
}

/// Calls `to` with the human-readable form of a row.
pub fn shown<T>(form: &dyn RowFormat, row: RowRef<'_>, to: impl FnOnce(RowRef<'_>) -> T) -> T {
    let (key, value) = (form.show_key(row.key), form.show_value(row.value));
    let key = key.as_ref().map_or(row.key, |key| key.as_bytes());
    let value = value.as_ref().map_or(row.value, |value| value.as_bytes());
    to(RowRef { key, value, ..row })
}

/// The row formats that a node knows. Cheap to clone.
#[derive(Clone, Default)]
pub struct RowFormats(Arc<RwLock<FormatsByTable>>);

/// The format of each table; `None` while the table's service is being opened.
type FormatsByTable = BTreeMap<TableId, Option<Arc<dyn RowFormat>>>;

/// The service of a table is still being opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("this node is still opening the service that owns the table")]
pub struct Awaited;

impl RowFormats {
    /// Registers the format of a table.
    pub fn set(&self, table: TableId, form: Arc<dyn RowFormat>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(table, Some(form));
    }

    /// Makes reads of a table wait until its format is registered.
    pub fn expect(&self, table: TableId) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).entry(table).or_default();
    }

    /// Stops waiting for formats that have not been registered.
    pub fn settle(&self) {
        let mut forms = self.0.write().unwrap_or_else(PoisonError::into_inner);
        forms.retain(|_, form| form.is_some());
    }

    /// The format of a table, if it has one.
    ///
    /// # Errors
    /// [`Awaited`]
    pub fn of(&self, table: TableId) -> Result<Option<Arc<dyn RowFormat>>, Awaited> {
        match self.0.read().unwrap_or_else(PoisonError::into_inner).get(&table) {
            None => Ok(None),
            Some(Some(form)) => Ok(Some(Arc::clone(form))),
            Some(None) => Err(Awaited),
        }
    }

    /// Resolves a key that a user entered, which may be either the stored key or its text form.
    ///
    /// # Errors
    /// [`Awaited`]
    pub fn key<'k>(&self, table: &Table, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Awaited> {
        let Some(form) = self.of_service(table)? else { return Ok(Cow::Borrowed(key)) };
        let text = std::str::from_utf8(key).ok().filter(|_| form.show_key(key).is_none());
        let named = text.and_then(|text| form.read_key(text));
        Ok(named.map_or(Cow::Borrowed(key), Cow::Owned))
    }

    /// Converts a row to its human-readable form.
    #[must_use]
    pub fn show(&self, table: &Table, row: Row) -> Row {
        let (key, value) = (self.show_key(table, row.key), self.show_value(table, row.value));
        Row { key, value, ..row }
    }

    /// Converts a key to its human-readable form.
    #[must_use]
    pub fn show_key(&self, table: &Table, key: Bytes) -> Bytes {
        let shown = self.known(table).and_then(|form| form.show_key(&key));
        shown.map_or(key, Into::into)
    }

    /// Converts a value to its human-readable form.
    #[must_use]
    pub fn show_value(&self, table: &Table, value: Bytes) -> Bytes {
        let shown = self.known(table).and_then(|form| form.show_value(&value));
        shown.map_or(value, Into::into)
    }

    fn known(&self, table: &Table) -> Option<Arc<dyn RowFormat>> {
        self.of_service(table).ok().flatten()
    }

    fn of_service(&self, table: &Table) -> Result<Option<Arc<dyn RowFormat>>, Awaited> {
        // Service tables use these partition rules, so other tables need no lookup.
        if table.options.partition.has_components() { self.of(table.id) } else { Ok(None) }
    }
}

impl From<Awaited> for RequestError {
    fn from(awaited: Awaited) -> Self {
        Self::ShardUnavailable { shard: ShardId::default(), reason: awaited.to_string() }
    }
}
