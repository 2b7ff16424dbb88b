//! One read during a round: its selection for the shards, and the rows of its transaction.

use std::sync::Arc;

use breccia_activity::trace;
use breccia_lookup::{Answer, Field, Filter, KeySet, Row, Search, Selection, Skipper, hull};
use breccia_node::Node;
use breccia_postgres_dialect::reading::{Found, Path, ROWS_MAX, Read, Retreat};
use breccia_postgres_values::{Error, Result};
use breccia_store::RowRef;
use breccia_types::access::Keys;
use breccia_types::{Partition, ShardId};
use bytes::Bytes;

use crate::conditions::Columns;
use crate::overlay::{BufferedRow, Overlay};
use crate::prepared::Prepared;
use crate::route::{Route, distinct};

/// A read that is being answered.
pub(crate) struct Plan {
    /// The position of the read.
    pub(crate) position: usize,
    pub(crate) prepared: Arc<Prepared>,
    /// `None` once the selection has been sent, and until unique entries have named their rows.
    pub(crate) search: Option<Search>,
    /// The keys of the unique entries that name the rows.
    pub(crate) entries: Vec<Bytes>,
    /// Reads by key have none, because the executor tests each row anyway.
    filter: Filter,
    limit: Option<usize>,
    /// The keys that the transaction has written, in ascending order.
    hidden: Vec<Bytes>,
    buffered: Vec<Row>,
    pub(crate) stored: Vec<Row>,
    pub(crate) rows_read: usize,
    /// The shards that have been asked, some of them perhaps repeatedly.
    pub(crate) shards: Vec<ShardId>,
    pub(crate) error: Option<Error>,
}

/// The client of a read.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) node: &'a Node,
    pub(crate) overlay: Option<&'a Overlay>,
    /// Whether the user may read every key of the table.
    pub(crate) reads_all: bool,
    pub(crate) uses_entries: bool,
}

impl Plan {
    pub(crate) fn new(
        position: usize,
        read: &Read,
        prepared: Arc<Prepared>,
        client: Client<'_>,
    ) -> Result<Self, Retreat> {
        let table = &prepared.table;
        let has_entries = prepared.entries.is_some()
            && client.uses_entries
            && client.reads_all
            && client.node.scans().has_unique_entries(table.id);
        let limit = read.limit.map(|limit| limit.min(ROWS_MAX + 1));
        let mut route = Route::choose(read, &prepared, limit, has_entries)?;
        // A buffered row can reveal the stored one, so the permissions come first.
        if !client.reads_all && !is_permitted(&route, &table.name, client.node) {
            return Err(Retreat::Unsupported);
        }
        let written = client.overlay.map(|it| written_rows(it, &prepared, &route)).transpose()?;
        let written = written.unwrap_or_default();
        if let (Route::Index(..), Some(limit), 1..) = (&route, limit, written.len()) {
            route = Route::choose(read, &prepared, Some(limit + written.len()), has_entries)?;
        }
        let key = match &route {
            Route::Keys(keys) if keys.len() == 1 => keys.first(),
            _ => None,
        };
        trace::name(&table.name, key.map(|key| &**key), false);
        let columns = Columns { access: &read.access, fields: &prepared.shape.fields };
        let filter = match route {
            Route::Keys(_) => Filter::NONE,
            _ => columns.filter(&read.condition).ok_or(Retreat::Unsupported)?,
        };
        let mut plan = Self {
            position,
            prepared,
            search: None,
            entries: Vec::new(),
            filter,
            limit: limit.filter(|_| matches!(route, Route::Ranges(..) | Route::Index(..))),
            hidden: written.iter().map(|(key, _)| Bytes::clone(key)).collect(),
            buffered: Vec::new(),
            stored: Vec::new(),
            rows_read: 0,
            shards: Vec::new(),
            error: None,
        };
        if !written.is_empty() {
            plan.substitute(&written)?;
        }
        plan.follow(route, read.access.path, client.node)?;
        Ok(plan)
    }

    /// Decodes the transaction's rows.
    fn substitute(&mut self, written: &[(&Bytes, &BufferedRow)]) -> Result<(), Retreat> {
        let Prepared { schema, shape, .. } = &*self.prepared;
        let reads_values = shape.fields.iter().any(|field| !matches!(field, Field::Key));
        let reads_version = shape.fields.iter().any(|field| matches!(field, Field::Version));
        let mut decoder = self.prepared.decoder();
        for &(key, row) in written {
            let Some(value) = &row.value else { continue };
            if reads_version || reads_values && row.check_schema(schema.as_deref()).is_err() {
                return Err(Retreat::Unsupported);
            }
            let values = decoder.decode(RowRef { key, value, version: None });
            let values = values.or(Err(Retreat::Unsupported))?;
            if self.filter.holds(&shape.fields, &values).or(Err(Retreat::Unsupported))? {
                self.buffered.push(Row { key: key.clone(), values });
            }
        }
        Ok(())
    }

    fn follow(&mut self, route: Route, path: Path, node: &Node) -> Result<(), Retreat> {
        let table = &*self.prepared.table;
        match route {
            Route::Keys(keys) => self.get(keys, node),
            Route::Unique(entries) => self.entries = entries,
            Route::Ranges(keys, direction) => {
                let is_whole = direction.is_none() && keys == KeySet::all();
                if is_whole && !node.scans().may_be_small(table.id) {
                    return Err(Retreat::TooLarge);
                }
                let expects_small = is_whole || path == Path::Whole;
                let mut ranges = Vec::new();
                for range in keys.ranges() {
                    let shards = node.reductions().shards_of(table, &range);
                    ranges.extend(shards.into_iter().map(|shard| (shard, range.clone())));
                    if ranges.len() > ROWS_MAX {
                        return Err(Retreat::TooLarge);
                    }
                }
                self.search = Some(Search::Ranges { ranges, direction, expects_small });
            }
            Route::Index(keys, choice) => {
                let ranges = keys.ranges();
                let shards =
                    distinct(ranges.iter().flat_map(|it| node.reductions().shards_of(table, it)));
                self.search = Some(Search::Index { choice, keys: hull(&ranges), shards });
            }
        }
        Ok(())
    }

    /// Plans to read the rows of these keys, except those that the transaction has written.
    pub(crate) fn get(&mut self, mut keys: Vec<Bytes>, node: &Node) {
        // The row that a unique entry names shows whether the entry is stale.
        if self.entries.is_empty() {
            keys.retain(|key| self.hidden.binary_search(key).is_err());
        }
        self.search = Some(by_key(keys, self.prepared.table.options.partition, node));
    }

    /// The number of keys, ranges and written rows that the plan holds or seeks.
    pub(crate) fn parts(&self) -> usize {
        let searched = match &self.search {
            None => self.entries.len(),
            Some(Search::Keys(keys)) => keys.len(),
            Some(Search::Ranges { ranges, .. }) => ranges.len(),
            Some(Search::Index { choice, shards, .. }) => choice.ranges() * shards.len(),
        };
        searched + self.hidden.len()
    }

    /// Returns the selection for the shards, once.
    pub(crate) fn selection(&mut self, id: usize, skipper: Option<Skipper>) -> Option<Selection> {
        let search = self.search.take()?;
        self.shards.extend(search.shards());
        let filter = match search {
            Search::Keys(_) => Filter::NONE,
            _ => std::mem::replace(&mut self.filter, Filter::NONE),
        };
        // The shards also return the old forms of the transaction's rows.
        let limit = self.limit.map(|limit| limit + self.hidden.len());
        let shape = Arc::clone(&self.prepared.shape);
        let skipper = skipper.filter(|it| it.table == shape.table.id);
        Some(Selection { id, shape, search, filter, limit, skipper })
    }

    pub(crate) fn accept(&mut self, mut answer: Answer) {
        self.rows_read += answer.rows_read;
        if self.stored.is_empty() {
            self.stored = answer.rows;
        } else {
            self.stored.append(&mut answer.rows);
        }
    }

    /// Whether no stored row has passed the filter for some unique value.
    pub(crate) fn misses_value(&self) -> bool {
        let passes = |row: &&Row| {
            self.filter.holds(&self.prepared.shape.fields, &row.values).unwrap_or(false)
        };
        !self.entries.is_empty() && self.stored.iter().filter(passes).count() < self.entries.len()
    }

    pub(crate) fn finish(mut self) -> Result<Found> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let mut rows = self.stored;
        rows.retain(|row| self.hidden.binary_search(&row.key).is_err());
        rows.append(&mut self.buffered);
        self.prepared.shape.sort(&mut rows);
        let is_cut = self.limit.is_some_and(|limit| rows.len() >= limit);
        rows.truncate(self.limit.unwrap_or(usize::MAX));
        Ok(Found {
            rows: rows.into_iter().map(|row| row.values).collect(),
            is_cut,
            rows_read: self.rows_read,
            shards: distinct(self.shards).len(),
        })
    }
}

pub(crate) fn by_key(keys: Vec<Bytes>, partition: Partition, node: &Node) -> Search {
    let placed = |key: Bytes| (node.scans().shard_of_read(partition, &key), key);
    Search::Keys(keys.into_iter().map(placed).collect())
}

fn is_permitted(route: &Route, table: &str, node: &Node) -> bool {
    let may_read = |keys: Keys<'_>| node.access().may_read(table, keys);
    match route {
        Route::Keys(keys) => keys.iter().all(|key| may_read(Keys::One(key))),
        Route::Unique(_) => false,
        Route::Ranges(keys, _) => keys.ranges().iter().all(|range| may_read(range.into())),
        Route::Index(keys, _) => may_read((&hull(&keys.ranges())).into()),
    }
}

/// Lists the transaction's rows that a route could find, in ascending order.
fn written_rows<'o>(
    overlay: &'o Overlay,
    prepared: &Prepared,
    route: &Route,
) -> Result<Vec<(&'o Bytes, &'o BufferedRow)>, Retreat> {
    let table = prepared.table.id;
    let within = |keys: &KeySet| Vec::from_iter(overlay.within(table, keys).take(ROWS_MAX + 1));
    let rows = match route {
        Route::Keys(keys) => keys.iter().filter_map(|key| overlay.entry(table, key)).collect(),
        Route::Unique(_) => within(&KeySet::all()),
        Route::Ranges(keys, _) | Route::Index(keys, _) => within(keys),
    };
    // The size of a transaction says nothing about other executions of the statement.
    (rows.len() <= ROWS_MAX).then_some(rows).ok_or(Retreat::Unsupported)
}
