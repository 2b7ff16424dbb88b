//! Shows the rows of a packed table by the schema that their shard has installed.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_schema::{Presenter, is_draft, violation};
use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::redis::Database;
use breccia_types::table::{FIRST_USER_TABLE_ID, RowKind, TableRef};
use breccia_types::{RequestError, TableId};
use bytes::Bytes;

use super::Checked;
use crate::rules::decode_record;
use crate::schema_rules::{SchemaRule, record_name};
use crate::service::ReadError;

/// The number of tables for which a thread keeps the result of parsing their schemas.
const TABLES_MAX: usize = 256;

/// The way in which clients see the rows of a packed table.
#[derive(Debug)]
pub struct Shown {
    table: String,
    presenter: Presenter,
    /// Whether the schema is that of a migration which may yet be rolled back.
    pub is_undecided: bool,
}

struct Parsed {
    record: Bytes,
    shown: Option<Arc<Shown>>,
}

thread_local! {
    static RECENT: RefCell<BTreeMap<TableId, Parsed>> = const { RefCell::new(BTreeMap::new()) };
}

/// Whether a table is of a kind that can have a schema.
#[must_use]
#[inline]
pub fn may_be_typed(table: TableRef) -> bool {
    table.id >= FIRST_USER_TABLE_ID
        && table.kind != RowKind::Monoid
        && Database::of_table(table.id).is_none()
}

/// Returns `None` if the table's rows are shown as they are stored. The state must be at least as
/// recent as the rows.
///
/// # Errors
/// Any error from reading the shard.
pub fn shown_in(shard: &dyn Reader, table: TableRef) -> Result<Option<Arc<Shown>>, StoreError> {
    if !may_be_typed(table) {
        return Ok(None);
    }
    parsed(table.id, shard.get(&key::own(&record_name(table.id)))?)
}

/// Like [`shown_in`], for a read whose rows reach a client.
///
/// # Errors
/// Also [`RequestError::SchemaChanged`] while a migration of the table commits.
pub fn decided_in(shard: &dyn Reader, table: TableRef) -> Result<Option<Arc<Shown>>, ReadError> {
    match shown_in(shard, table)? {
        Some(shown) if shown.is_undecided => {
            Err(ReadError::Refused(RequestError::SchemaChanged { id: table.id }))
        }
        shown => Ok(shown),
    }
}

/// Like [`shown_in`], while a command is applied.
///
/// # Errors
/// Any error from reading the shard.
pub fn shown_within(
    transaction: &Transaction<'_>,
    table: TableId,
) -> Result<Option<Arc<Shown>>, StoreError> {
    parsed(table, transaction.get_own(&record_name(table))?)
}

/// The result depends only on the record, so replicas agree whatever their caches hold.
fn parsed(table: TableId, record: Option<Bytes>) -> Result<Option<Arc<Shown>>, StoreError> {
    let Some(record) = record else { return Ok(None) };
    RECENT.with_borrow_mut(|recent| {
        if let Some(known) = recent.get(&table).filter(|known| known.record == record) {
            return Ok(known.shown.clone());
        }
        let SchemaRule { name, schema, .. } = decode_record(&record)?;
        let is_undecided = is_draft(schema.revision);
        let shown = Presenter::of(&schema)
            .map(|presenter| Arc::new(Shown { table: name, presenter, is_undecided }));
        if recent.len() >= TABLES_MAX {
            recent.clear();
        }
        // The bytes of a record may keep a block of the cache in memory.
        recent.insert(
            table,
            Parsed { record: Bytes::copy_from_slice(&record), shown: shown.clone() },
        );
        Ok(shown)
    })
}

impl Shown {
    /// Returns the JSON of a stored row.
    ///
    /// # Errors
    /// SQLSTATE XX001 if the row is damaged.
    pub fn value<'r>(&self, key: &[u8], row: &'r [u8]) -> Checked<Cow<'r, [u8]>> {
        self.presenter.show(row).map_err(|error| violation(&error.with_table(&self.table), key))
    }

    /// Replaces a stored row with its JSON.
    ///
    /// # Errors
    /// As [`Shown::value`].
    pub fn convert(&self, key: &[u8], row: &mut Bytes) -> Checked<()> {
        if let Cow::Owned(json) = self.value(key, row)? {
            *row = json.into();
        }
        Ok(())
    }
}
