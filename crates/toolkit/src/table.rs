//! The tables of a service, which are declared when it is opened and have typed keys and values.

mod index;
mod merged;
pub mod monoids;
mod plain;
mod rows;
mod schema;
mod versioned;

use std::sync::{Arc, OnceLock};

use breccia_ring::key::{AsPart, Key, Part, shown};
use breccia_ring::partition::RULE;
use breccia_types::{Table, TableKind, TableOptions};
use parking_lot::Mutex;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{Message, Name};
use tonic::Status;

use crate::Result;
use crate::view::sealed::Look;
use monoids::Mergeable;
use schema::Schema;

pub use index::Index;
pub use merged::Merged;
pub use plain::Plain;
pub use rows::Rows;
pub use versioned::{Version, Versioned};

/// The set of tables that a service declares when it is opened. Each node creates any that do not
/// exist yet.
///
/// These are ordinary tables of the cluster, which `breccia export NAME` and SQL can read. Only the
/// service's functions can write to them.
#[derive(Default)]
pub struct Tables {
    declared: Vec<Arc<Declared>>,
}

/// The declaration of a table and, once the service is open, the cluster's table.
pub(crate) struct Declared {
    pub(crate) name: String,
    pub(crate) options: Mutex<TableOptions>,
    /// The format in which the table's rows are displayed.
    pub(crate) schema: Schema,
    table: OnceLock<Arc<Table>>,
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
}

impl Tables {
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
    /// An index covers only rows that are written after it is declared, so declare it together with
    /// its table.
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
        let table = self.declare(name, TableKind::Plain, schema);
        of.add_index(Box::new(index::By { table: Arc::clone(&table), part: by }));
        Index::new(table)
    }

    fn declare(&mut self, name: &str, kind: TableKind, schema: Schema) -> Arc<Declared> {
        let options = TableOptions { kind, partition: RULE, ..TableOptions::default() };
        let options = Mutex::new(options);
        let (name, table) = (name.to_owned(), OnceLock::new());
        let declared = Declared { name, options, schema, table };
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
    if message.encoded_len() < value.len() {
        view.note_unknown(table.table()?, key, unknown_to::<V>(value));
    }
    Ok(message)
}

/// The fields of an encoded message that another message does not know.
fn unknown_to<V: Message + Default>(value: &[u8]) -> Vec<u8> {
    let (mut unknown, mut rest) = (Vec::new(), value);
    while !rest.is_empty() {
        let begin = rest;
        let skipped = decode_key(&mut rest).and_then(|(tag, wire_type)| {
            skip_field(wire_type, tag, &mut rest, DecodeContext::default())
        });
        if skipped.is_err() {
            break;
        }
        let field = begin.get(..begin.len() - rest.len()).unwrap_or_default();
        // A known field makes the decoded message non-empty.
        if V::decode(field).is_ok_and(|known| known.encoded_len() == 0) {
            unknown.extend_from_slice(field);
        }
    }
    unknown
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
