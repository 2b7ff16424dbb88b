//! Tables of mergeable values.

use std::marker::PhantomData;
use std::sync::Arc;

use breccia_monoid::Accumulator;
use breccia_ring::key::{AsKey, AsPrefix, Key, shown};
use tonic::Status;

use super::monoids::Mergeable;
use super::rows::Stored;
use super::{Declared, read_key};
use crate::Result;
use crate::transaction::Transaction;
use crate::view::View;

/// A table of mergeable values. [`Merged::merge`] updates a row without reading it, so calls on a
/// hot row do not wait for each other's values.
pub struct Merged<K, M> {
    table: Arc<Declared>,
    monoid: M,
    key: PhantomData<fn() -> K>,
}

impl<K: Key, M: Mergeable> Merged<K, M> {
    pub(super) const fn new(table: Arc<Declared>, monoid: M) -> Self {
        Self { table, monoid, key: PhantomData }
    }

    /// Merges an operand into a row. An operand that the monoid rejects, such as NaN, fails the
    /// call.
    pub fn merge(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>, operand: M::Operand<'_>) {
        self.merge_all(tx, key, [operand]);
    }

    /// Merges several operands into a row. They are first merged with each other, and result in one
    /// write.
    pub fn merge_all<'o>(
        &self,
        tx: &mut Transaction<'_>,
        key: impl AsKey<K>,
        operands: impl IntoIterator<Item = M::Operand<'o>>,
    ) {
        let key = key.encode();
        // Functions do not run before the service is open.
        let Ok(table) = self.table.table() else { return };
        let mut operands = operands.into_iter().peekable();
        if operands.peek().is_none() {
            return;
        }
        let mut all = self.monoid.monoid().accumulator();
        for operand in operands {
            if let Err(error) = all.add(&self.monoid.text(operand)) {
                let (key, name) = (shown(&key), &table.name);
                return tx.misuse(format!("cannot merge into {key} in {name:?}: {error}"));
            }
        }
        tx.write(table, &key, table.merge(key.clone().into(), all.encode().into()));
    }

    /// Removes a row, including everything that was merged into it.
    pub fn remove(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>) {
        let key = key.encode();
        // Functions do not run before the service is open.
        let Ok(table) = self.table.table() else { return };
        tx.write(table, &key, table.delete(key.clone().into()));
    }

    /// Returns the merged value of a row, or the monoid's empty value if the row does not exist.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn get(&self, view: &impl View, key: impl AsKey<K>) -> Result<M::Value> {
        let (mut all, key) = (self.monoid.monoid().accumulator(), key.encode());
        if let Some(state) = view.find(self.table.table()?, &key)? {
            all.merge(&state).map_err(|_| self.unreadable(&key))?;
        }
        self.value(&all).ok_or_else(|| self.unreadable(&key))
    }

    /// Returns the merged value of all rows whose keys start with any of the prefixes in `under`.
    /// For example, the distinct visitors of a week can be computed from those of its days.
    ///
    /// # Errors
    /// If a prefix belongs to another partition, or a row cannot be read.
    pub fn total(
        &self,
        view: &impl View,
        under: impl IntoIterator<Item = impl AsPrefix<K>>,
    ) -> Result<M::Value> {
        let mut all = self.monoid.monoid().accumulator();
        for prefix in under {
            for row in Stored::new(view, Arc::clone(&self.table), prefix.encode_prefix()) {
                let (key, state) = row?;
                all.merge(&state).map_err(|_| self.unreadable(&key))?;
            }
        }
        self.value(&all).ok_or_else(|| self.unreadable(&[]))
    }

    /// Returns the rows whose keys start with the components in `under`, in key order.
    pub fn scan<'v>(
        &'v self,
        view: &'v impl View,
        under: impl AsPrefix<K>,
    ) -> impl Iterator<Item = Result<(K, M::Value)>> + 'v {
        let stored = Stored::new(view, Arc::clone(&self.table), under.encode_prefix());
        stored.map(|row| {
            let (key, state) = row?;
            let mut one = self.monoid.monoid().accumulator();
            one.merge(&state).map_err(|_| self.unreadable(&key))?;
            let value = self.value(&one).ok_or_else(|| self.unreadable(&key))?;
            Ok((read_key(&self.table, &key)?, value))
        })
    }

    fn value(&self, all: &Accumulator) -> Option<M::Value> {
        let presented = self.monoid.monoid().present(&all.encode()).ok()?;
        self.monoid.value(presented)
    }

    fn unreadable(&self, key: &[u8]) -> Status {
        let name = &self.table.name;
        Status::internal(format!("cannot decode the row {} in {name:?}", shown(key)))
    }
}
