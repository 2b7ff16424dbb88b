//! Tables that keep the history of each key.

use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::key::{AsKey, AsPrefix, Key, shown};
use breccia_types::Timestamp;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::limits::VERSION_MICROS_MAX;
use prost::Message;

use super::{Declared, Rows, decode, decode_seen, read_key};
use crate::Result;
use crate::snapshot::Snapshot;
use crate::transaction::Transaction;
use crate::view::View;

/// A table with one value per key and timestamp. The newest version is the current value.
/// Timestamps are microseconds since 1970.
pub struct Versioned<K, V> {
    table: Arc<Declared>,
    allows_future_versions: bool,
    types: PhantomData<fn() -> (K, V)>,
}

/// The value of a key from a given time on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version<V> {
    /// The timestamp of the version, in microseconds since 1970.
    pub at: i64,
    /// The value, or `None` if the row was removed at that time.
    pub value: Option<V>,
}

impl<K: Key, V: Message + Default> Versioned<K, V> {
    pub(super) fn new(table: Arc<Declared>) -> Self {
        Self { table, allows_future_versions: false, types: PhantomData }
    }

    /// Limits the number of versions that are kept per key. Takes effect only when the table is
    /// created.
    #[must_use]
    pub fn keep(self, versions: u32) -> Self {
        self.table.options.lock().retention.keep_versions = Some(versions);
        self
    }

    /// Keeps a version for `time` after a newer one supersedes it. Takes effect only when the table
    /// is created.
    #[must_use]
    pub fn keep_for(self, time: Duration) -> Self {
        self.table.options.lock().retention.keep_for = Some(time);
        self
    }

    /// Lets [`Versioned::put_at`] write versions that are more than 366 days in the future. Later
    /// writes of such a key are dated after that version.
    #[must_use]
    pub const fn allow_future_versions(mut self) -> Self {
        self.allows_future_versions = true;
        self
    }

    /// Returns the current value of a key, if the row exists.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn get(&self, view: &impl View, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = key.encode();
        let found = view.find(self.table.table()?, &key)?;
        found.map(|value| decode_seen(view, &self.table, &key, &value)).transpose()
    }

    /// Returns the value that a key had at a given time.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn at(&self, view: &Snapshot<'_>, key: impl AsKey<K>, instant: i64) -> Result<Option<V>> {
        let (key, table) = (key.encode(), self.table.table()?);
        view.check_key(table, &key)?;
        let instant = Timestamp::from_micros(instant);
        let found = view.read(table, |rows| rows.get_as_of(&key, instant))?;
        found.map(|row| decode(&self.table, &key, &row.value)).transpose()
    }

    /// Returns the versions of a key within a time range, newest first. The result has at most
    /// `most` versions, and fewer if they are large.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn history(
        &self,
        view: &Snapshot<'_>,
        key: impl AsKey<K>,
        within: RangeInclusive<i64>,
        most: usize,
    ) -> Result<Vec<Version<V>>> {
        let (key, table) = (key.encode(), self.table.table()?);
        view.check_key(table, &key)?;
        let (from, to) = (*within.start(), *within.end());
        let (from, to) = (Timestamp::from_micros(from), Timestamp::from_micros(to));
        let found = view.read(table, |rows| rows.history(&key, from, to, most))?;
        let versions = found.into_iter().map(|found| {
            let value = found.value.map(|value| decode(&self.table, &key, &value)).transpose()?;
            Ok(Version { at: found.version.as_micros(), value })
        });
        versions.collect()
    }

    /// Calls `see` for every version of the keys that start with the components in `under`, in key
    /// order and newest first within each key.
    ///
    /// # Errors
    /// If the key belongs to another partition, or the row cannot be read.
    pub fn each_version(
        &self,
        view: &Snapshot<'_>,
        under: impl AsPrefix<K>,
        mut see: impl FnMut(&K, Version<V>),
    ) -> Result<()> {
        let table = self.table.table()?;
        let mut seen: Option<(Vec<u8>, K)> = None;
        view.visit_versions(table, &under.encode_prefix(), |version| {
            if seen.as_ref().is_none_or(|(of, _)| of != version.key) {
                seen = Some((version.key.to_vec(), read_key(&self.table, version.key)?));
            }
            let value = version.value.map(|value| decode(&self.table, version.key, value));
            let version = Version { at: version.version.as_micros(), value: value.transpose()? };
            if let Some((_, key)) = &seen {
                see(key, version);
            }
            Ok(())
        })
    }

    /// Writes a new current version of a key.
    pub fn put(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>, value: &V) {
        self.write(tx, key.encode(), None, Some(value));
    }

    /// Writes a version with the given timestamp, replacing any version with the same timestamp.
    ///
    /// A timestamp more than 366 days in the future fails the call, unless the table [allows
    /// it](Versioned::allow_future_versions). Use [`Transaction::check_version`] to check a
    /// timestamp in advance.
    pub fn put_at(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>, instant: i64, value: &V) {
        self.write(tx, key.encode(), Some(instant), Some(value));
    }

    /// Removes a row. Its earlier versions are kept.
    pub fn remove(&self, tx: &mut Transaction<'_>, key: impl AsKey<K>) {
        self.write(tx, key.encode(), None, None);
    }

    fn write(&self, tx: &mut Transaction<'_>, key: Vec<u8>, at: Option<i64>, value: Option<&V>) {
        // Functions do not run before the service is open.
        let Ok(table) = self.table.table() else { return };
        let version = match at {
            Some(micros) if micros > VERSION_MICROS_MAX => {
                let (key, name) = (shown(&key), &table.name);
                return tx.misuse(format!(
                    "the timestamp {micros} is too large for a version of {key} in {name:?}"
                ));
            }
            Some(micros) => match tx.check_version(micros) {
                Err(problem) if !self.allows_future_versions => {
                    let (key, name, problem) = (shown(&key), &table.name, problem.message());
                    return tx.misuse(format!(
                        "the version of {key} in {name:?} is invalid: {problem}. If that is \
                         intended, declare the table with allow_future_versions()"
                    ));
                }
                _ => Timestamp::from_micros(micros),
            },
            None => match tx.next_instant(table, &key) {
                Ok(instant) => instant,
                Err(_) => return,
            },
        };
        let (of, expiry, version) = (table.to_ref(), Expiry::Never, Some(version));
        let write = match value {
            Some(value) => {
                let value = self.table.encode(tx, &key, value);
                KvWrite::Put { table: of, key: key.clone().into(), value, expiry, version }
            }
            None => {
                self.table.note_removal(tx, table, &key);
                KvWrite::Delete { table: of, key: key.clone().into(), expiry, version }
            }
        };
        tx.write(table, &key, write);
    }

    /// Returns the current rows whose keys start with the components in `under`, in key order.
    pub fn scan<'v>(&self, view: &'v impl View, under: impl AsPrefix<K>) -> Rows<'v, K, V> {
        Rows::new(view, Arc::clone(&self.table), under.encode_prefix())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Service, Tables};

    type Prices = Versioned<String, u64>;

    #[test]
    fn a_version_far_in_the_future_fails_the_call_unless_the_table_allows_it() {
        let open = |tables: &mut Tables| -> (Prices, Prices) {
            (tables.versioned("checked"), tables.versioned("open").allow_future_versions())
        };
        let mut alone = Service::new("test.Prices", &[], open).alone();
        let mut put = |is_allowed: bool, at: i64| {
            alone.write(|(checked, open), tx| {
                if is_allowed { open } else { checked }.put_at(tx, "shoe", at, &1);
                Ok(())
            })
        };
        let in_2100 = 4_102_444_800_000_000;
        let error = put(false, in_2100).expect_err("too far ahead");
        assert!(error.message().contains("allow_future_versions"), "{error}");
        put(false, 7).expect("a counter");
        put(true, in_2100).expect("allowed");
    }
}
