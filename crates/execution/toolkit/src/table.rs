//! The tables of a service, which are declared when it is opened and have typed keys and values.

mod catalog;
mod index;
mod merged;
pub mod monoids;
mod nesting;
mod plain;
mod repair;
mod rows;
mod schema;
mod unknown;
mod versioned;

use std::sync::{Arc, OnceLock, Weak};

use breccia_ring::key::{AsPart, Key, Part, shown};
use breccia_ring::partition::RULE;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::{Table, TableKind, TableOptions};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::{Message, Name};
use prost_reflect::{DescriptorPool, MessageDescriptor};
use tonic::Status;

use crate::Result;
use crate::transaction::Transaction;
use crate::view::sealed::Look;
use index::Source;
use monoids::Mergeable;
use schema::Schema;

pub(crate) use catalog::Catalog;
pub use index::Index;
pub use merged::Merged;
pub use plain::Plain;
pub use rows::Rows;
pub(crate) use unknown::UnknownFields;
pub use versioned::{Version, Versioned};

/// The set of tables that a service declares when it is opened. Each node creates any that do not
/// exist yet.
///
/// These are ordinary tables of the cluster, which `breccia export NAME` and SQL can read. Only the
/// service's functions can write to them.
#[derive(Default)]
pub struct Tables {
    service: &'static str,
    descriptors: &'static [u8],
    declared: Vec<Arc<Declared>>,
}

/// The declaration of a table and, once the service is open, the cluster's table.
pub(crate) struct Declared {
    /// The service that declares the table.
    pub(crate) service: &'static str,
    pub(crate) name: String,
    pub(crate) options: Mutex<TableOptions>,
    /// The format in which the table's rows are displayed.
    pub(crate) schema: Schema,
    /// The service's compiled `.proto` files.
    descriptors: &'static [u8],
    message: OnceLock<Option<MessageDescriptor>>,
    /// Whether a value can be nested too deeply to be decoded.
    is_unbounded: OnceLock<bool>,
    table: OnceLock<Arc<Table>>,
    /// If the table is an index, the origin of its entries.
    source: Option<Source>,
    /// The indexes of the table, each of which owns this declaration through its source.
    indexes: Mutex<Vec<Weak<Self>>>,
}

impl Declared {
    /// The table, once the service is open.
    pub(crate) fn table(&self) -> Result<&Arc<Table>> {
        let unopened = || Status::unavailable(format!("the table {:?} is not open yet", self.name));
        self.table.get().ok_or_else(unopened)
    }

    /// Binds the declaration to a table of the cluster.
    pub(crate) fn set(&self, table: Arc<Table>) {
        // It is set once, when the service is opened.
        let _ = self.table.set(table);
    }

    /// The descriptor of the values' message, if it is known.
    fn message(&self) -> Option<&MessageDescriptor> {
        let pool = || DescriptorPool::decode(self.descriptors).ok();
        self.message
            .get_or_init(|| self.schema.describe(pool().as_ref()).message().cloned())
            .as_ref()
    }

    /// Checks that bytes are a valid value of the table's message.
    pub(crate) fn check_value(&self, value: &[u8]) -> Result<(), String> {
        self.schema.check_value(value).map_err(|error| error.to_string())
    }

    /// Writes an encoded row of a plain table, or deletes the row, and updates the indexes.
    pub(crate) fn write_encoded(
        &self,
        tx: &mut Transaction<'_>,
        key: &[u8],
        value: Option<(Bytes, Expiry)>,
    ) -> Result<()> {
        let table = self.table()?;
        let indexes: Vec<_> = self.indexes.lock().iter().filter_map(Weak::upgrade).collect();
        if !indexes.is_empty() {
            let before = Look::find(tx, table, key)?;
            let after = value.as_ref().map(|(value, expiry)| (value.as_ref(), *expiry));
            for index in indexes {
                index.note_encoded(tx, key, before.as_deref(), after)?;
            }
        }
        let (of, owned) = (table.to_ref(), Bytes::copy_from_slice(key));
        let write = match value {
            Some((value, expiry)) => {
                KvWrite::Put { table: of, key: owned, value, expiry, version: None }
            }
            None => table.delete(owned),
        };
        tx.write(table, key, write);
        Ok(())
    }
}

impl Tables {
    pub(crate) const fn of(service: &'static str) -> Self {
        Self { service, descriptors: &[], declared: Vec::new() }
    }

    /// Sets the compiled `.proto` files for the tables that are declared from now on.
    pub(crate) const fn set_descriptors(&mut self, descriptors: &'static [u8]) {
        self.descriptors = descriptors;
    }

    /// Declares a table with one value per key.
    pub fn plain<K: Key, V: Message + Default + Name>(&mut self, name: &str) -> Plain<K, V> {
        Plain::new(self.declare(name, TableKind::Plain, Schema::of::<K, V>()))
    }

    /// Declares a table that keeps the history of each key, with one value per timestamp.
    pub fn versioned<K: Key, V: Message + Default + Name>(
        &mut self,
        name: &str,
    ) -> Versioned<K, V> {
        Versioned::new(self.declare(name, TableKind::Versioned, Schema::of::<K, V>()))
    }

    /// Declares a table of mergeable values, such as counts and quantiles. See [`monoids`].
    pub fn merged<K: Key, M: Mergeable>(&mut self, name: &str, monoid: M) -> Merged<K, M> {
        let kind = TableKind::Monoid(monoid.monoid());
        Merged::new(self.declare(name, kind, Schema::of_keys::<K>()), monoid)
    }

    /// Declares an index, which sorts the keys of a table by what `by` returns for their values.
    /// Rows for which `by` returns `None` are omitted. Reduce functions can read the index.
    ///
    /// An index can be added in any release. Each shard builds it in the background, and builds it
    /// again if a release without the index has written to the table. A reduce call waits until the
    /// index is complete.
    ///
    /// `by` must depend only on the value. Any build of the program may have changed it, so each
    /// build verifies the index before it is read. [`Index::version`] avoids that.
    pub fn index<I, K, V>(
        &mut self,
        name: &str,
        of: &Plain<K, V>,
        by: impl Fn(&V) -> Option<I> + Send + Sync + 'static,
    ) -> Index<I, K>
    where
        I: Part + AsPart<I> + 'static,
        K: Key,
        V: Message + Default,
    {
        let schema = Schema::of_keys::<index::Entry<I, K>>();
        let part = Arc::new(by);
        let source = Source::new::<V, I, _>(Arc::clone(of.declared()), Arc::clone(&part));
        let table = self.declare_with(name, TableKind::Plain, schema, Some(source));
        of.declared().indexes.lock().push(Arc::downgrade(&table));
        of.add_index(Box::new(index::By { table: Arc::clone(&table), part }));
        Index::new(table)
    }

    fn declare(&mut self, name: &str, kind: TableKind, schema: Schema) -> Arc<Declared> {
        self.declare_with(name, kind, schema, None)
    }

    fn declare_with(
        &mut self,
        name: &str,
        kind: TableKind,
        schema: Schema,
        source: Option<Source>,
    ) -> Arc<Declared> {
        let options = TableOptions { kind, partition: RULE, ..TableOptions::default() };
        let options = Mutex::new(options);
        let (name, table) = (name.to_owned(), OnceLock::new());
        let (service, indexes) = (self.service, Mutex::default());
        let (descriptors, message) = (self.descriptors, OnceLock::new());
        let declared = Declared {
            service,
            name,
            options,
            schema,
            descriptors,
            message,
            is_unbounded: OnceLock::new(),
            table,
            source,
            indexes,
        };
        let declared = Arc::new(declared);
        self.declared.push(Arc::clone(&declared));
        declared
    }

    pub(crate) fn into_declared(self) -> Vec<Arc<Declared>> {
        self.declared
    }
}

/// Decodes the value of a row for a function. Newer code may have written fields that the message
/// does not know; they are preserved if the function writes the row back.
fn decode_seen<V: Message + Default>(
    view: &dyn Look,
    table: &Declared,
    key: &[u8],
    value: &[u8],
) -> Result<V> {
    let message: V = decode(table, key, value)?;
    if let Some(unknown) = view.unknown_fields().filter(|_| message.encoded_len() != value.len()) {
        unknown.note(table.table()?, key);
    }
    Ok(message)
}

/// Reads the value of a row.
fn decode<V: Message + Default>(table: &Declared, key: &[u8], value: &[u8]) -> Result<V> {
    V::decode(value).map_err(|error| {
        let name = &table.name;
        Status::internal(format!("cannot decode the row {} in {name:?}: {error}", shown(key)))
    })
}

/// Reads the key of a row.
fn read_key<K: Key>(table: &Declared, key: &[u8]) -> Result<K> {
    K::decode(key).ok_or_else(|| {
        let name = &table.name;
        Status::internal(format!(
            "the key {} in {name:?} does not match the table's key type",
            shown(key)
        ))
    })
}
