//! Tables with one value per key.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::key::{AsKey, AsPrefix, Key};
use breccia_types::kv::{Expiry, KvWrite};
use parking_lot::RwLock;
use prost::Message;

use super::index::Indexing;
use super::{Declared, Rows, decode_seen};
use crate::Result;
use crate::transaction::Transaction;
use crate::view::View;
use crate::view::sealed::Look;

/// A table with one value per key.
pub struct Plain<K, V> {
    table: Arc<Declared>,
    indexes: RwLock<Vec<Box<dyn Indexing<V>>>>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Key, V: Message + Default> Plain<K, V> {
    pub(super) fn new(table: Arc<Declared>) -> Self {
        Self { table, indexes: RwLock::default(), types: PhantomData }
    }

    pub(super) const fn declared(&self) -> &Arc<Declared> {
        &self.table
    }

    /// Maintains an index for all later writes.
    pub(super) fn add_index(&self, index: Box<dyn Indexing<V>>) {
        self.indexes.write().push(index);
    }

    /// Returns the value of a key, if the row exists.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn get(&self, view: &impl View, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = key.encode();
        let found = view.find(self.table.table()?, &key)?;
        found.map(|value| decode_seen(view, &self.table, &key, &value)).transpose()
    }

    /// Writes a value.
    pub fn put(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>, value: &V) {
        self.put_until(tx, key.encode(), value, Expiry::Never);
    }

    /// Writes a value that expires after `time`.
    pub fn put_for(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>, value: &V, time: Duration) {
        // The expiry is absolute, because replicas apply the write later.
        let until = Expiry::At(tx.timestamp().saturating_add(time));
        self.put_until(tx, key.encode(), value, until);
    }

    fn put_until(&self, tx: &mut Transaction<'_>, key: Vec<u8>, value: &V, expiry: Expiry) {
        // Functions do not run before the service is open.
        let Ok(table) = self.table.table() else { return };
        let indexes = self.indexes.read();
        if !indexes.is_empty() {
            // A failed read fails the call.
            let Ok(stored) = Look::find(tx, table, &key) else { return };
            let before = stored.map(V::decode).transpose().unwrap_or_else(|_| {
                self.table.remove_entries(tx, &key);
                None
            });
            let after = Some((value, expiry));
            indexes.iter().for_each(|index| index.note(tx, &key, before.as_ref(), after));
        }
        let (of, value) = (table.to_ref(), self.table.encode(tx, &key, value));
        let put = KvWrite::Put { table: of, key: key.clone().into(), value, expiry, version: None };
        tx.write(table, &key, put);
    }

    /// Removes a row, and returns its value.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn take(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = key.encode();
        let table = self.table.table()?;
        let Some(stored) = Look::find(tx, table, &key)? else { return Ok(None) };
        let value = decode_seen(tx, &self.table, &key, &stored)?;
        for index in self.indexes.read().iter() {
            index.note(tx, &key, Some(&value), None);
        }
        self.table.note_removal(tx, table, &key);
        tx.write(table, &key, table.delete(key.clone().into()));
        Ok(Some(value))
    }

    /// Returns the rows whose keys start with the components in `under`, in key order. `()` selects
    /// all rows, which only a reduce function may do.
    pub fn scan<'v>(&self, view: &'v impl View, under: impl AsPrefix<K>) -> Rows<'v, K, V> {
        Rows::new(view, Arc::clone(&self.table), under.encode_prefix())
    }

    /// Like [`Plain::scan`], but starts after the key `last`, to resume where another call stopped.
    pub fn scan_after<'v>(
        &self,
        view: &'v impl View,
        under: impl AsPrefix<K>,
        last: impl AsKey<K>,
    ) -> Rows<'v, K, V> {
        self.scan(view, under).behind(last.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Service, Tables};

    #[derive(Clone, PartialEq, Message)]
    struct Old {
        #[prost(uint64, tag = "1")]
        free: u64,
    }

    #[derive(Clone, PartialEq, Message)]
    struct New {
        #[prost(uint64, tag = "1")]
        free: u64,
        #[prost(string, tag = "2")]
        place: String,
        #[prost(message, optional, tag = "3")]
        other: Option<Old>,
        #[prost(uint64, repeated, tag = "16")]
        counts: Vec<u64>,
    }

    impl prost::Name for New {
        const NAME: &'static str = "New";
        const PACKAGE: &'static str = "test";
    }

    /// Two versions of a service's code.
    struct Both {
        old: Plain<String, Old>,
        new: Plain<String, New>,
    }

    impl Both {
        fn open(tables: &mut Tables) -> Self {
            let new: Plain<String, New> = tables.plain("levels");
            Self { old: Plain::new(Arc::clone(&new.table)), new }
        }
    }

    #[test]
    fn what_old_code_writes_again_keeps_the_fields_that_only_newer_code_knows() -> Result<()> {
        let mut both = Service::new("test.Both", &[], Both::open).alone();
        let other = Some(Old { free: 0 });
        let first = New { free: 5, place: "a".to_owned(), other, counts: vec![1, 2] };
        both.write(|both, tx| {
            both.new.put(tx, "shoe", &first);
            Ok(())
        })?;
        for free in [6, 0, 7] {
            both.write(|both, tx| {
                for _ in 0..2 {
                    assert!(both.old.get(tx, "shoe")?.is_some());
                    both.old.put(tx, "shoe", &Old { free });
                }
                Ok(())
            })?;
            let now = both.read(|both, view| both.new.get(view, "shoe"))?;
            assert_eq!(now, Some(New { free, ..first.clone() }));
        }
        both.write(|both, tx| {
            both.old.take(tx, "shoe")?;
            both.old.put(tx, "shoe", &Old { free: 1 });
            Ok(())
        })?;
        let anew = both.read(|both, view| both.new.get(view, "shoe"))?;
        assert_eq!(anew, Some(New { free: 1, ..New::default() }), "it was removed before");
        Ok(())
    }
}
