//! Enforces the schemas of typed tables in a shard.
//!
//! A service checks all rows of a command before it writes any, so a rejected command has nothing
//! to undo. The key-value and function services then send this reply instead of their own, which
//! start with a version of at least 1:
//!
//! ```text
//! rejection   0 | version u8 = 1 | violation
//! ```

mod codec;
mod guards;
mod import;
mod members;
mod plan;
mod presenters;
mod spelling;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_schema::limits::COMMAND_COST_MAX;
use breccia_schema::{Error, SqlState};
use breccia_store::{StoreError, Transaction};
use breccia_types::kv::KvWrite;
use breccia_types::wire::{Reader, Writer};
use breccia_types::{RequestError, TableId, Violation};
use bytes::Bytes;

pub use self::codec::RowCodec;
pub use self::import::{CompleteRow, IdentityValue, RowCompleter};
pub use self::presenters::{Shown, decided_in, may_be_typed, shown_in, shown_within};
pub use self::spelling::Spelling;
use crate::schema_rules;
use crate::service::WriteError;

const REJECTION: u8 = 0;
const VERSION: u8 = 1;

/// The result of an operation that a schema can reject.
pub type Checked<T> = Result<T, Box<Violation>>;

/// The schemas that a shard enforces. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Schemas(Arc<BTreeMap<TableId, Installed>>);

#[derive(Debug, Clone)]
struct Installed {
    stamp: u64,
    /// A codec without buffers, which each batch of entries clones.
    codec: RowCodec,
}

/// Checks the writes of one batch of entries. The default has no schemas.
#[derive(Debug, Default)]
pub struct Enforcer {
    schemas: Schemas,
    /// The codecs of the tables that the batch has used.
    codecs: BTreeMap<TableId, RowCodec>,
    /// The cost that the current command has been charged.
    cost: usize,
}

impl Schemas {
    /// Reads the installed schemas, and parses only those that differ from these.
    pub(crate) fn reloaded(&self, transaction: &Transaction<'_>) -> Result<Self, StoreError> {
        let mut tables = BTreeMap::new();
        for (table, stamp) in schema_rules::stamps(transaction)? {
            if let Some(known) = self.0.get(&table).filter(|known| known.stamp == stamp) {
                tables.insert(table, known.clone());
            } else if let Some(rule) = schema_rules::installed(transaction, table)? {
                let codec = RowCodec::named(&rule.name, rule.schema);
                tables.insert(table, Installed { stamp, codec });
            }
        }
        for (table, rule) in schema_rules::drafts(transaction)? {
            let stamp = rule.schema.revision;
            tables.insert(
                table,
                Installed { stamp, codec: RowCodec::named(&rule.name, rule.schema) },
            );
        }
        Ok(Self(Arc::new(tables)))
    }
}

impl Enforcer {
    pub(crate) const fn new(schemas: Schemas) -> Self {
        Self { schemas, codecs: BTreeMap::new(), cost: 0 }
    }

    /// Switches to the schemas that a command has just installed.
    pub(crate) fn reload(&mut self, transaction: &Transaction<'_>) -> Result<(), StoreError> {
        *self = Self::new(self.schemas.reloaded(transaction)?);
        Ok(())
    }

    pub(crate) fn into_schemas(self) -> Schemas {
        self.schemas
    }

    /// Returns the codec of a table, if the table is typed.
    pub fn codec(&mut self, table: TableId) -> Option<&mut RowCodec> {
        let installed = self.schemas.0.get(&table)?;
        Some(self.codecs.entry(table).or_insert_with(|| installed.codec.clone()))
    }

    /// Returns the codec of a table, if the table has unique constraints.
    pub(crate) fn unique_codec(&mut self, table: TableId) -> Option<&mut RowCodec> {
        self.codec(table).filter(|codec| codec.schema().has_uniques())
    }

    /// Checks the rows of a write, regardless of its guards, and gives them their stored form.
    ///
    /// # Errors
    /// The first violation.
    pub fn admit_write(&mut self, write: &mut KvWrite) -> Checked<()> {
        if !matches!(write, KvWrite::DropTable { .. } | KvWrite::Batch(_))
            && let Some(codec) = write.table().and_then(|table| self.codec(table.id))
        {
            let key = write.key().map(Bytes::as_ref).unwrap_or_default();
            codec.schema().check_direct_write().map_err(|error| codec.violation(&error, key))?;
        }
        // Such a version may or may not become the current one.
        if let KvWrite::Put { table, key, version: Some(_), .. }
        | KvWrite::Delete { table, key, version: Some(_), .. } = &*write
            && let Some(codec) = self.unique_codec(table.id)
        {
            let what = "an explicit version in a table with a unique constraint";
            return Err(codec.violation(&Error::unsupported(what), key));
        }
        match write {
            KvWrite::Put { table, key, value, .. }
            | KvWrite::CompareAndSet { table, key, new: Some(value), .. } => {
                if let Some(codec) = self.codec(table.id)
                    && let Some(rewritten) = codec.admit_sent(key, value)?
                {
                    *value = rewritten.into();
                }
                self.charge(table.id, key)
            }
            KvWrite::Batch(writes) => writes.iter_mut().try_for_each(|it| self.admit_write(it)),
            KvWrite::Conditional { write, .. } => self.admit_write(write),
            KvWrite::Delete { .. }
            | KvWrite::DeleteRange { .. }
            | KvWrite::CompareAndSet { .. }
            | KvWrite::Merge { .. }
            | KvWrite::DropTable { .. } => Ok(()),
        }
    }

    /// Adds the work on a row to the cost of the command, and fails if that exceeds its limit.
    pub(crate) fn charge(&mut self, table: TableId, key: &[u8]) -> Checked<()> {
        let Some(codec) = self.codecs.get_mut(&table) else { return Ok(()) };
        self.cost += codec.take_cost();
        if self.cost <= COMMAND_COST_MAX {
            return Ok(());
        }
        let message = "the write needs too much work in one shard; change fewer rows at a time, or \
                       use the non-atomic mode";
        Err(codec.violation(&Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message), key))
    }

    /// Returns the cost of a command, including the row at which it failed. Nothing may carry over
    /// to the next command, because replicas batch entries differently.
    pub(crate) fn end_command(&mut self) -> usize {
        let uncharged: usize = self.codecs.values_mut().map(RowCodec::take_cost).sum();
        std::mem::take(&mut self.cost) + uncharged
    }
}

/// Ends a command with a violation. Its request id stays unused.
#[must_use]
pub fn rejection(violation: &Violation) -> WriteError {
    let mut reply = vec![REJECTION, VERSION];
    violation.put(&mut Writer::new(&mut reply));
    WriteError::Undone { reply: reply.into() }
}

/// Returns a reply of the key-value or the function service, unless it is a [`rejection`].
///
/// # Errors
/// [`RequestError::Violation`].
pub fn accepted(reply: Bytes) -> Result<Bytes, RequestError> {
    if reply.first() != Some(&REJECTION) {
        return Ok(reply);
    }
    let mut from = Reader::versioned(reply.slice(1..), VERSION).map_err(RequestError::internal)?;
    let violation = Violation::take(&mut from).map_err(RequestError::internal)?;
    Err(RequestError::Violation(Box::new(violation)))
}
