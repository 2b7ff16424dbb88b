//! Indexes, which sort the keys of a table by something computed from their values.
//!
//! ```text
//! row   the indexed part, as in keys | 00 | the key of the row -> nothing
//! ```
//!
//! A row and its index entry are written together, so they are in the same shard. This is also why
//! only a function that sees a whole shard can read an index.

use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, Weak};

use breccia_meta::StoredIndex;
use breccia_ring::key::{AsPart, Key, Part, split_first, unescape};
use breccia_shard::commit::indexes::{IndexFunction, IndexRef, MaintainedIndex};
use breccia_types::Level;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::limits::KEY_BYTES_MAX;
use bytes::Bytes;
use prost::{DecodeError, Message};
use tonic::Status;

use super::{Declared, Rows};
use crate::Result;
use crate::snapshot::Snapshot;
use crate::transaction::Transaction;

/// The keys of a table, sorted by something computed from their values. See
/// [`Tables::index`](crate::Tables::index).
pub struct Index<I, K> {
    table: Arc<Declared>,
    types: PhantomData<fn() -> (I, K)>,
}

/// The key of an index's row.
pub(super) struct Entry<I, K>(I, K);

impl<I: Part, K: Key> Key for Entry<I, K> {
    fn decode(key: &[u8]) -> Option<Self> {
        let (part, key) = split_first(key)?;
        Some(Self(I::take(&unescape(part)?)?, K::decode(key)?))
    }

    fn show_key(key: &[u8]) -> Option<String> {
        let (part, key) = split_first(key)?;
        Some(format!("{}/{}", I::take(&unescape(part)?)?.show(), K::show_key(key)?))
    }

    fn parse_key(text: &str) -> Option<Vec<u8>> {
        let (part, key) = text.split_once('/')?;
        let mut whole = Vec::new();
        I::parse(part)?.put(&mut whole);
        whole.push(0);
        whole.extend(K::parse_key(key)?);
        Some(whole)
    }

    fn key_types() -> Option<Vec<Vec<&'static str>>> {
        Some([vec![vec![I::part_type()?]], K::key_types()?].concat())
    }
}

impl<I: Part, K: Key> Index<I, K> {
    pub(super) const fn new(table: Arc<Declared>) -> Self {
        Self { table, types: PhantomData }
    }

    /// Declares that the index function is the same in all releases with this version, so that they
    /// read the index without verifying it first. Increase the version whenever the function
    /// returns something else for any row, or reads will be wrong.
    #[must_use]
    pub fn version(self, version: u64) -> Self {
        if let Some(source) = &self.table.source {
            source.version.get_or_init(|| version);
        }
        self
    }

    /// Returns the indexed value and the key of each indexed row in the shard, in ascending order.
    ///
    /// If the index is incomplete, the iterator yields an error. The reduce call then waits for the
    /// index, and runs its function again.
    pub fn scan<'v>(&self, shard: &'v Snapshot<'_>) -> impl Iterator<Item = Result<(I, K)>> + 'v
    where
        I: 'v,
        K: 'v,
    {
        self.entries(shard, Vec::new(), None)
    }

    /// Like [`Index::scan`], but starts at the first indexed value that is not less than `least`.
    pub fn scan_from<'v>(
        &self,
        shard: &'v Snapshot<'_>,
        least: impl AsPart<I>,
    ) -> impl Iterator<Item = Result<(I, K)>> + 'v
    where
        I: 'v,
        K: 'v,
    {
        let mut from = Vec::new();
        least.put(&mut from);
        self.entries(shard, Vec::new(), Some(from))
    }

    /// Returns the keys of the shard's rows whose indexed value equals `value`, in ascending order.
    /// An incomplete index is handled as in [`Index::scan`].
    pub fn find<'v>(
        &self,
        shard: &'v Snapshot<'_>,
        value: impl AsPart<I>,
    ) -> impl Iterator<Item = Result<K>> + 'v
    where
        I: 'v,
        K: 'v,
    {
        let mut prefix = Vec::new();
        value.put(&mut prefix);
        prefix.push(0);
        self.entries(shard, prefix, None).map(|entry| entry.map(|(_, key)| key))
    }

    fn entries<'v>(
        &self,
        shard: &'v Snapshot<'_>,
        prefix: Vec<u8>,
        after: Option<Vec<u8>>,
    ) -> impl Iterator<Item = Result<(I, K)>> + 'v
    where
        I: 'v,
        K: 'v,
    {
        let error = self.check(shard).err();
        let rows: Rows<'v, Entry<I, K>, ()> = Rows::new(shard, Arc::clone(&self.table), prefix);
        let rows = error.is_none().then(|| match after {
            Some(after) => rows.behind(after),
            None => rows,
        });
        let entries = rows.into_iter().flatten();
        let entries = entries.map(|row| row.map(|(Entry(part, key), ())| (part, key)));
        error.map(Err).into_iter().chain(entries)
    }

    fn check(&self, shard: &Snapshot<'_>) -> Result<()> {
        shard.check_index(self.table.table()?, |level| self.table.maintained(level))
    }
}

/// The interface through which a table updates its indexes.
pub(super) trait Indexing<V>: Send + Sync {
    /// Updates the index for a row whose value changes from `before` to `after`.
    fn note(
        &self,
        tx: &mut Transaction<'_>,
        key: &[u8],
        before: Option<&V>,
        after: Option<(&V, Expiry)>,
    );
}

/// An index on what a function computes from a value.
pub(super) struct By<F> {
    pub(super) table: Arc<Declared>,
    pub(super) part: Arc<F>,
}

impl<V, I, F> Indexing<V> for By<F>
where
    V: Message,
    I: AsPart<I>,
    F: Fn(&V) -> Option<I> + Send + Sync,
{
    fn note(
        &self,
        tx: &mut Transaction<'_>,
        key: &[u8],
        before: Option<&V>,
        after: Option<(&V, Expiry)>,
    ) {
        let entry = |value: &V| Some(entry_key((self.part)(value)?, key));
        let after = after.and_then(|(value, expiry)| Some((entry(value)?, expiry)));
        // A row that makes the function panic must not prevent its own repair.
        let before = catch_unwind(AssertUnwindSafe(|| before.and_then(entry)));
        if let (Err(_), Ok(index)) = (&before, self.table.table()) {
            tx.remove_entries(index, key);
        }
        self.table.move_entry(tx, before.unwrap_or_default(), after);
    }
}

fn entry_key<I: AsPart<I>>(part: I, key: &[u8]) -> Vec<u8> {
    let mut entry = Vec::new();
    part.put(&mut entry);
    entry.push(0);
    entry.extend_from_slice(key);
    entry
}

/// The key of a row's entry, if the row has one.
type Computed = Result<Option<Vec<u8>>, DecodeError>;
type EntryOf = Box<dyn Fn(&[u8], &[u8]) -> Computed + Send + Sync>;

/// The origin of an index's entries, for code that does not know the types of the rows.
pub(super) struct Source {
    pub(super) rows: Arc<Declared>,
    entry_of: EntryOf,
    /// See [`Index::version`].
    version: OnceLock<u64>,
    /// Set when a node opens the index. [`Alone`](crate::Alone) has none, and builds no indexes.
    function: OnceLock<IndexFunction>,
}

impl Source {
    pub(super) fn new<V, I, F>(rows: Arc<Declared>, part: Arc<F>) -> Self
    where
        V: Message + Default,
        I: AsPart<I>,
        F: Fn(&V) -> Option<I> + Send + Sync + 'static,
    {
        // The type of a function pointer does not mention `V`, which need not be `'static`.
        let compute: fn(&F, &[u8], &[u8]) -> Computed =
            |part, key, value| Ok(part(&V::decode(value)?).map(|part| entry_key(part, key)));
        Self {
            rows,
            entry_of: bind(part, compute),
            version: OnceLock::new(),
            function: OnceLock::new(),
        }
    }

    /// Computes the key of the entry for an encoded row.
    pub(super) fn entry_of(&self, key: &[u8], value: &[u8]) -> Computed {
        (self.entry_of)(key, value)
    }
}

fn bind<F: Send + Sync + 'static>(
    part: Arc<F>,
    compute: fn(&F, &[u8], &[u8]) -> Computed,
) -> EntryOf {
    Box::new(move |key, value| compute(&part, key, value))
}

impl Declared {
    /// If this table is an index, the name of the table that it covers.
    pub(crate) fn indexed_table(&self) -> Option<&str> {
        Some(&self.source.as_ref()?.rows.name)
    }

    /// If this table is an open index, the ids by which shards know it.
    pub(crate) fn to_ref(&self) -> Option<IndexRef> {
        let table = self.source.as_ref()?.rows.table.get()?.id;
        Some(IndexRef { table, index: self.table.get()?.id })
    }

    /// If this table is an open index, its record in the stored schema.
    pub(crate) fn to_stored(&self) -> Option<StoredIndex> {
        let IndexRef { table, index } = self.to_ref()?;
        Some(StoredIndex { name: self.name.clone(), id: index, table, is_inherited: false })
    }

    /// If this table is an index, identifies its function by its version, or else by the build.
    pub(crate) fn identify_function(&self, build_id: &str) {
        if let Some(source) = &self.source {
            let name = source.version.get().map_or_else(|| build_id.to_owned(), u64::to_string);
            source.function.get_or_init(|| IndexFunction::named(&name));
        }
    }

    /// If this table is an index that a node has opened, its description for a shard at `level`.
    pub(crate) fn maintained(&self, level: Level) -> Option<MaintainedIndex> {
        let function = *self.source.as_ref()?.function.get()?;
        Some(MaintainedIndex::at(level, self.to_ref()?, function))
    }

    /// Like [`Indexing::note`], for encoded values. An invalid old value has no entry.
    pub(super) fn note_encoded(
        &self,
        tx: &mut Transaction<'_>,
        key: &[u8],
        before: Option<&[u8]>,
        after: Option<(&[u8], Expiry)>,
    ) -> Result<()> {
        let Some(source) = &self.source else { return Ok(()) };
        let before = before.and_then(|value| source.entry_of(key, value).ok().flatten());
        let after = match after {
            Some((value, expiry)) => {
                let entry = source.entry_of(key, value);
                let entry = entry.map_err(|error| Status::invalid_argument(error.to_string()))?;
                entry.map(|entry| (entry, expiry))
            }
            None => None,
        };
        self.move_entry(tx, before, after);
        Ok(())
    }

    /// Removes the entries of a row that cannot be decoded from all indexes of this table.
    pub(super) fn remove_entries(&self, tx: &mut Transaction<'_>, key: &[u8]) {
        let indexes: Vec<_> = self.indexes.lock().iter().filter_map(Weak::upgrade).collect();
        for index in indexes.iter().filter_map(|index| index.table().ok()) {
            tx.remove_entries(index, key);
        }
    }

    fn move_entry(
        &self,
        tx: &mut Transaction<'_>,
        before: Option<Vec<u8>>,
        after: Option<(Vec<u8>, Expiry)>,
    ) {
        // Functions do not run before the service is open.
        let Ok(table) = self.table() else { return };
        // A row that predates the index may have an entry that is too long to have been stored.
        let before = before.filter(|old| old.len() <= KEY_BYTES_MAX);
        if let Some(old) = before.filter(|old| after.as_ref().is_none_or(|(new, _)| new != old)) {
            tx.write_row(table, &old, table.delete(old.clone().into()));
        }
        if let Some((new, expiry)) = after {
            // An unchanged entry is rewritten too, because its expiry may have changed.
            let (of, key, value) = (table.to_ref(), new.clone().into(), Bytes::new());
            let put = KvWrite::Put { table: of, key, value, expiry, version: None };
            tx.write_row(table, &new, put);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::{Plain, Service, Tables};

    struct Queue {
        hosts: Plain<(String, String), u64>,
        next: Index<u64, (String, String)>,
    }

    impl Queue {
        fn open(tables: &mut Tables) -> Self {
            let hosts = tables.plain("hosts");
            let next = tables.index("next", &hosts, |due: &u64| (*due > 0).then_some(*due));
            Self { hosts, next }
        }
    }

    #[test]
    fn a_put_repairs_a_row_that_cannot_be_decoded_or_indexed() -> Result<()> {
        static PANICS: AtomicBool = AtomicBool::new(false);
        let open = |tables: &mut Tables| {
            let sizes: Plain<u64, u64> = tables.plain("sizes");
            let index = tables.index("by_size", &sizes, |size: &u64| {
                if *size == 1 && PANICS.load(Ordering::Relaxed) {
                    std::panic::resume_unwind(Box::new(()));
                }
                Some(*size)
            });
            let texts: Plain<u64, String> = Plain::new(Arc::clone(sizes.declared()));
            (sizes, texts, index)
        };
        let mut alone = Service::new("test.Sizes", &[], open).alone();
        for (key, size) in [(1_u64, 1), (2, 2), (3, 3), (1, 10), (2, 20)] {
            alone.write(|(sizes, texts, _), tx| {
                sizes.put(tx, key, &size);
                if size == 2 {
                    texts.put(tx, key, &"not a number".to_owned());
                }
                Ok(())
            })?;
            PANICS.store(true, Ordering::Relaxed);
        }
        let entries: Vec<_> = alone.read(|(.., index), shard| index.scan(shard).collect())?;
        assert_eq!(entries, [(3, 3), (10, 1), (20, 2)]);
        Ok(())
    }

    #[test]
    fn a_lookup_finds_only_equal_values() -> Result<()> {
        let open = |tables: &mut Tables| {
            let cities: Plain<u64, String> = tables.plain("cities");
            (tables.index("by_city", &cities, |city: &String| Some(city.clone())), cities)
        };
        let mut alone = Service::new("test.Cities", &[], open).alone();
        for (key, city) in (1_u64..).zip(["Bern", "Bernau", "Ber", "Bern", "", "Bern\0"]) {
            alone.write(|(_, cities), tx| {
                cities.put(tx, key, &city.to_owned());
                Ok(())
            })?;
        }
        for (city, expected) in [("Bern", vec![1, 4]), ("", vec![5]), ("Be", vec![])] {
            let keys: Vec<_> = alone.read(|(index, _), shard| index.find(shard, city).collect())?;
            assert_eq!(keys, expected, "{city}");
        }
        Ok(())
    }

    #[test]
    fn an_index_follows_its_table() -> Result<()> {
        let mut queue = Service::new("test.Queue", &[], Queue::open).alone();
        let put = |host: &'static str, due: u64| {
            move |queue: &Queue, tx: &mut Transaction<'_>| {
                queue.hosts.put(tx, (host, "/"), &due);
                Ok(())
            }
        };
        let found = |queue: &crate::Alone<Queue>, from: u64| {
            queue.read(|queue, shard| {
                let rows = queue.next.scan_from(shard, from);
                rows.map(|row| row.map(|(due, (host, _))| (due, host))).collect::<Result<Vec<_>>>()
            })
        };
        for (host, due) in [("b", 300), ("a", 7), ("c", 0), ("d", 70_000)] {
            queue.write(put(host, due))?;
        }
        let of = |rows: &[(u64, &str)]| {
            rows.iter().map(|(due, host)| (*due, (*host).to_owned())).collect::<Vec<_>>()
        };
        assert_eq!(found(&queue, 0)?, of(&[(7, "a"), (300, "b"), (70_000, "d")]));
        assert_eq!(found(&queue, 8)?, of(&[(300, "b"), (70_000, "d")]));
        queue.write(put("a", 400))?;
        queue.write(put("c", 1))?;
        queue.write(|queue, tx| queue.hosts.take(tx, ("d", "/")).map(drop))?;
        assert_eq!(found(&queue, 0)?, of(&[(1, "c"), (300, "b"), (400, "a")]));
        queue.write(|queue, tx| {
            queue.hosts.put_for(tx, ("b", "/"), &300, Duration::from_secs(5));
            Ok(())
        })?;
        queue.advance(Duration::from_secs(6));
        assert_eq!(found(&queue, 0)?, of(&[(1, "c"), (400, "a")]));
        let all = queue.read(|queue, shard| queue.next.scan(shard).collect::<Result<Vec<_>>>())?;
        assert_eq!(all.len(), 2);
        Ok(())
    }
}
