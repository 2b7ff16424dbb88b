//! Decides how one read finds its rows, given the values of its condition.

use std::sync::Arc;

use breccia_lookup::{Choice, Comparison, Condition, KEY, KeyLimit, KeySet, SortKey, Top, hull};
use breccia_node::Node;
use breccia_postgres_dialect::reading::{BYTES_MAX, Path, ROWS_MAX, Read, Retreat};
use breccia_postgres_values::Value;
use breccia_shard::cells::Scalar;
use breccia_shard::unique::EntryId;
use breccia_types::Table;
use breccia_types::kv::Direction;
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::reduce::KeyRange;
use bytes::Bytes;

use crate::conditions::Columns;
use crate::prepared::Prepared;

/// The means by which rows are found. Lists of keys are in ascending order, without duplicates.
pub(crate) enum Route {
    Keys(Vec<Bytes>),
    /// The keys of the entries that name the rows.
    Unique(Vec<Bytes>),
    /// The direction is the one in which the keys have the order of the limit.
    Ranges(KeySet, Option<Direction>),
    Index(KeySet, Choice),
}

impl Route {
    /// Chooses the route for the first `limit` rows. It uses unique entries only with `has_entries`.
    pub(crate) fn choose(
        read: &Read,
        prepared: &Prepared,
        limit: Option<usize>,
        has_entries: bool,
    ) -> Result<Self, Retreat> {
        let columns = Columns { access: &read.access, fields: &prepared.shape.fields };
        let listed = match read.access.path {
            Path::Key => listed_keys(read, prepared, columns).map(Self::Keys),
            Path::Unique(at) if has_entries => {
                entries(read, prepared, columns, at).map(Self::Unique)
            }
            _ => None,
        };
        match listed.unwrap_or_else(|| Self::search(read, prepared, columns, limit)) {
            Self::Keys(keys) | Self::Unique(keys) if keys.len() > ROWS_MAX => {
                Err(Retreat::TooLarge)
            }
            route => Ok(route),
        }
    }

    fn search(
        read: &Read,
        prepared: &Prepared,
        columns: Columns<'_>,
        limit: Option<usize>,
    ) -> Self {
        let access = &*read.access;
        let bounds = columns.bounds(&read.condition);
        let order = access.order.iter().map(|key| SortKey {
            column: columns.indexed(key.column).map(|(name, _)| name.to_owned()),
            is_descending: key.is_descending,
            nulls_first: key.nulls_first,
        });
        let top = limit.map(|rows| Top { order: order.collect(), rows });
        let by_key = prepared.primary_key.as_ref();
        let by_key = by_key.and_then(|(key, _)| key.access(&bounds, top.as_ref(), BYTES_MAX));
        let is_descending = top.as_ref().and_then(|top| match top.order.first() {
            None => Some(false),
            Some(first) if first.column.as_deref() == Some(KEY) => Some(first.is_descending),
            Some(_) => Some(by_key.as_ref()?.limit?.is_descending),
        });
        let direction =
            is_descending.map(|it| if it { Direction::Reverse } else { Direction::Forward });
        let keys = by_key.map(|it| it.keys).into_iter().chain(KeySet::of_condition(&bounds));
        let keys = keys.reduce(|left, right| left.and(&right)).unwrap_or_else(KeySet::all);
        if let Some(keys) = keys.single_keys() {
            return Self::Keys(keys);
        }
        let serves = access.path == Path::Whole || direction.is_some() || keys != KeySet::all();
        if serves && !matches!(access.path, Path::Index(_) | Path::Unique(_)) {
            return Self::Ranges(keys, direction);
        }
        let top = top.map(|top| with_key_order(top, &bounds, prepared));
        let bounds = with_key_bounds(bounds, &keys);
        let Ok(mut choice) = Choice::new(&prepared.table, &prepared.indexes, &bounds, top.as_ref())
        else {
            return Self::Ranges(keys, direction);
        };
        if prepared.schema.is_some() && prepared.shape.rewritten.is_none() {
            choice.assume_typed();
        }
        Self::Index(keys, choice)
    }
}

/// Returns the key, if a read asks for exactly one row of this table by its key.
#[must_use]
pub fn only_key(read: &Read, table: &Arc<Table>, node: &Node) -> Option<Bytes> {
    (read.access.path == Path::Key && read.access.table.id == table.id.get()).then_some(())?;
    let prepared = Prepared::of(&read.access, table, node)?;
    match Route::choose(read, &prepared, None, false) {
        Ok(Route::Keys(mut keys)) if keys.len() == 1 => keys.pop(),
        _ => None,
    }
}

/// Replaces the last sort keys with `_key`, which ends every index, if that has their order.
fn with_key_order(mut top: Top, bounds: &Condition, prepared: &Prepared) -> Top {
    let Some((key, _)) = &prepared.primary_key else { return top };
    let is_indexed = |sorted: &SortKey| {
        let mut columns = prepared.indexes.iter().flat_map(|index| &index.columns);
        columns.any(|column| Some(&column.name) == sorted.column.as_ref())
    };
    let indexed = top.order.iter().take_while(|sorted| is_indexed(sorted)).count();
    let mut rest = Top { order: top.order.split_off(indexed), rows: top.rows };
    if !rest.order.is_empty()
        && let Some(KeyLimit { is_descending, .. }) =
            key.access(bounds, Some(&rest), BYTES_MAX).and_then(|it| it.limit)
    {
        rest.order = vec![SortKey {
            column: Some(KEY.to_owned()),
            is_descending,
            nulls_first: is_descending,
        }];
    }
    top.order.append(&mut rest.order);
    top
}

/// Adds the ends of the keys as bounds on `_key`, so that a page can start among equal entries.
fn with_key_bounds(bounds: Condition, keys: &KeySet) -> Condition {
    let KeyRange { from, to, .. } = hull(&keys.ranges());
    let ends = [(Comparison::GreaterOrEqual, from), (Comparison::Less, to)];
    let ends = ends.into_iter().filter_map(|(comparison, key)| {
        let value = Scalar::Text(String::from_utf8(key?.into()).ok()?.into());
        Some(Condition::Compare { column: KEY.to_owned(), comparison, value })
    });
    let mut parts = Vec::from_iter(ends);
    if parts.is_empty() {
        return bounds;
    }
    parts.push(bounds);
    Condition::All(parts)
}

/// Finds the keys of the most common reads with less work than [`Route::search`].
fn listed_keys(read: &Read, prepared: &Prepared, columns: Columns<'_>) -> Option<Vec<Bytes>> {
    if let Some((_, codec)) = &prepared.primary_key
        && let Some(tuples) = columns.tuples(&read.condition, codec.positions())
    {
        return Some(distinct(tuples.iter().filter_map(|it| codec.of_values(it)).map(Bytes::from)));
    }
    let tuples = columns.tuples(&read.condition, &[prepared.key_column?])?;
    let keys = tuples.iter().flatten().filter_map(|key| key.text().ok());
    let keys = keys.filter(|key| key.len() <= KEY_BYTES_MAX);
    Some(distinct(keys.map(|key| Bytes::copy_from_slice(key.as_bytes()))))
}

fn entries(
    read: &Read,
    prepared: &Prepared,
    columns: Columns<'_>,
    at: usize,
) -> Option<Vec<Bytes>> {
    let schema = prepared.schema.as_ref()?;
    let unique = schema.uniques.get(at).filter(|unique| unique.is_on_columns())?;
    let positions = unique.columns.iter().map(|id| schema.position_of(*id));
    let tuples = columns.tuples(&read.condition, &positions.collect::<Option<Vec<_>>>()?)?;
    let entry = |tuple: Vec<Value>| {
        let mut values = tuple.into_iter();
        let value = unique.value_with(schema, &mut |_, _| Ok(values.next().unwrap_or_default()));
        Some(EntryId { table: prepared.table.id, value: value.ok()?? }.key())
    };
    tuples.into_iter().map(entry).collect::<Option<Vec<_>>>().map(distinct)
}

pub(crate) fn distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_unstable();
    items.dedup();
    items
}
