//! The rows of a scan, which are read in pages on demand.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;

use breccia_ring::key::{AsKey, Key};
use bytes::Bytes;
use prost::Message;

use super::{Declared, decode_seen, read_key};
use crate::Result;
use crate::view::sealed::{Look, Row};

/// The number of rows in the first page of a scan. Most callers need only a few.
const PAGE_ROWS_FIRST: usize = 16;
/// The maximum number of rows in a page.
const PAGE_ROWS_MAX: usize = 1_024;

/// An iterator over rows in key order. It stops after an error.
pub struct Rows<'v, K, V> {
    stored: Stored<'v>,
    types: PhantomData<fn() -> (K, V)>,
}

/// An iterator over encoded rows in key order.
pub(super) struct Stored<'v> {
    view: &'v dyn Look,
    pub(super) table: Arc<Declared>,
    prefix: Vec<u8>,
    after: Option<Bytes>,
    page: VecDeque<Row>,
    /// The number of rows to request for the next page; 0 after the last page.
    next: usize,
}

impl<'v> Stored<'v> {
    pub(super) fn new(view: &'v dyn Look, table: Arc<Declared>, prefix: Vec<u8>) -> Self {
        let (page, next) = (VecDeque::new(), PAGE_ROWS_FIRST);
        Self { view, table, prefix, after: None, page, next }
    }

    /// Starts at `key`, or at the next key if there is no such row.
    fn starting_at(self, mut key: Vec<u8>) -> Self {
        // Without its terminator, a key is not valid and sorts immediately before the full key.
        key.pop();
        let (page, next) = (VecDeque::new(), PAGE_ROWS_FIRST);
        Self { after: Some(key.into()), page, next, ..self }
    }

    fn read_page(&mut self) -> Result<()> {
        let (table, after) = (self.table.table()?, self.after.as_deref());
        let found = self.view.page(table, &self.prefix, after, self.next)?;
        let is_last = found.len() < self.next;
        self.after = found.last().map(|(key, _)| key.clone());
        self.next = if is_last { 0 } else { PAGE_ROWS_MAX.min(self.next * 4) };
        self.page = found.into();
        Ok(())
    }

    fn end(&mut self) {
        self.page.clear();
        self.next = 0;
    }
}

impl Iterator for Stored<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.is_empty()
            && self.next > 0
            && let Err(error) = self.read_page()
        {
            self.end();
            return Some(Err(error));
        }
        self.page.pop_front().map(Ok)
    }
}

impl<'v, K: Key, V: Message + Default> Rows<'v, K, V> {
    pub(super) fn new(view: &'v dyn Look, table: Arc<Declared>, prefix: Vec<u8>) -> Self {
        Self { stored: Stored::new(view, table, prefix), types: PhantomData }
    }

    /// Starts the scan at `key`, or at the next key if there is no such row.
    #[must_use]
    pub fn starting_at(self, key: impl AsKey<K>) -> Self {
        Self { stored: self.stored.starting_at(key.encode()), ..self }
    }

    /// Starts after `key`, which does not have to be a complete key.
    pub(super) fn behind(self, key: Vec<u8>) -> Self {
        let stored = Stored { after: Some(key.into()), ..self.stored };
        Self { stored, ..self }
    }

    fn read(&self, (key, value): &Row) -> Result<(K, V)> {
        let value = decode_seen(self.stored.view, &self.stored.table, key, value)?;
        Ok((read_key(&self.stored.table, key)?, value))
    }
}

impl<K: Key, V: Message + Default> Iterator for Rows<'_, K, V> {
    type Item = Result<(K, V)>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.stored.next()?.and_then(|row| self.read(&row));
        if row.is_err() {
            self.stored.end();
        }
        Some(row)
    }
}

#[cfg(test)]
mod tests {
    use crate::monoids::{Count, Sum};
    use crate::{Merged, Plain, Result, Service, StartsWith, Tables};

    struct Shelves {
        pieces: Plain<(String, u64), u64>,
        sold: Merged<(String, u64), Count>,
        gain: Merged<String, Sum>,
    }

    impl Shelves {
        fn open(tables: &mut Tables) -> Self {
            Self {
                pieces: tables.plain("pieces"),
                sold: tables.merged("sold", Count),
                gain: tables.merged("gain", Sum),
            }
        }
    }

    #[test]
    fn scans_begin_where_they_are_told_to_and_find_texts_that_begin_so() -> Result<()> {
        let mut shelves = Service::new("test.Shelves", &[], Shelves::open).alone();
        for name in ["shoe", "sho", "show", "tie"] {
            shelves.write(|shelves, tx| {
                (0..100).for_each(|at| shelves.pieces.put(tx, (name, at), &at));
                Ok(())
            })?;
        }
        shelves.read(|shelves, view| {
            let names = |begin: &str| {
                let rows = shelves.pieces.scan(view, StartsWith(begin));
                let mut names: Vec<_> =
                    rows.map(|row| row.map(|((name, _), _)| name)).collect::<Result<_>>()?;
                names.dedup();
                Ok::<_, crate::Status>(names)
            };
            assert_eq!(names("sho")?, ["sho", "shoe", "show"]);
            assert_eq!(names("shoe")?, ["shoe"]);
            assert_eq!(names("x")?, [""; 0]);
            let mut rows = shelves.pieces.scan(view, ("shoe",)).starting_at(("shoe", 40));
            assert_eq!(rows.next().transpose()?.map(|(_, at)| at), Some(40));
            // Also after some were read.
            let rest = rows.starting_at(("shoe", 90)).collect::<Result<Vec<_>>>()?;
            assert_eq!(
                rest.iter().map(|(_, at)| *at).collect::<Vec<_>>(),
                (90..100).collect::<Vec<_>>()
            );
            Ok(())
        })
    }

    #[test]
    fn rows_that_merge_come_to_a_total_and_nothing_merged_is_no_row() -> Result<()> {
        let mut shelves = Service::new("test.Shelves", &[], Shelves::open).alone();
        for day in 0..5 {
            shelves.write(|shelves, tx| {
                shelves.sold.merge_all(tx, ("shoe", day), [day, 1]);
                shelves.sold.merge_all(tx, ("shoe", 10 + day), []);
                Ok(())
            })?;
        }
        shelves.write(|shelves, tx| {
            shelves.gain.merge(tx, "shoe", 7);
            shelves.sold.remove(tx, ("shoe", 4));
            Ok(())
        })?;
        shelves.read(|shelves, view| {
            let days = shelves
                .sold
                .scan(view, ("shoe",))
                .map(|row| row.map(|((_, day), sold)| (day, sold)));
            assert_eq!(days.collect::<Result<Vec<_>>>()?, [(0, 1), (1, 2), (2, 3), (3, 4)]);
            assert_eq!(shelves.sold.total(view, [("shoe",)])?, 10);
            assert_eq!(shelves.sold.total(view, [("shoe", 1), ("shoe", 3), ("shoe", 9)])?, 6);
            assert_eq!((shelves.gain.get(view, "shoe")?, shelves.gain.get(view, "tie")?), (7, 0));
            Ok(())
        })
    }
}
