//! Indexes, which sort the keys of a table by something computed from their values.
//!
//! ```text
//! row   the indexed part, as in keys | 00 | the key of the row -> nothing
//! ```
//!
//! A row and its index entry are written together, so they are in the same shard. This is also why
//! only a function that sees a whole shard can read an index.

use std::marker::PhantomData;
use std::sync::Arc;

use breccia_ring::key::{AsPart, Key, Part, split_first, unescape};
use breccia_types::kv::{Expiry, KvWrite};
use bytes::Bytes;
use prost::Message;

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
}

impl<I: Part, K: Key> Index<I, K> {
    pub(super) const fn new(table: Arc<Declared>) -> Self {
        Self { table, types: PhantomData }
    }

    /// Returns the indexed value and the key of each indexed row in the shard, in ascending order.
    pub fn scan<'v>(&self, shard: &'v Snapshot<'_>) -> impl Iterator<Item = Result<(I, K)>> + 'v
    where
        I: 'v,
        K: 'v,
    {
        let rows: Rows<'v, Entry<I, K>, ()> = Rows::new(shard, Arc::clone(&self.table), Vec::new());
        rows.map(|row| row.map(|(Entry(part, key), ())| (part, key)))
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
        let rows: Rows<'v, Entry<I, K>, ()> = Rows::new(shard, Arc::clone(&self.table), Vec::new());
        rows.behind(from).map(|row| row.map(|(Entry(part, key), ())| (part, key)))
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
    pub(super) part: F,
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
        // Functions do not run before the service is open.
        let Ok(table) = self.table.table() else { return };
        let place = |value: &V| {
            let mut place = Vec::new();
            (self.part)(value)?.put(&mut place);
            place.push(0);
            place.extend_from_slice(key);
            Some(place)
        };
        let before = before.and_then(place);
        let after = after.and_then(|(value, expiry)| Some((place(value)?, expiry)));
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
