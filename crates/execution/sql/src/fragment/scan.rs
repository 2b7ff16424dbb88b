//! The scan of a fragment.
//!
//! ```text
//! table as JSON | optional schema as JSON | view | columns | optional limit | key ranges |
//! optional limit in key order
//! ```

use std::sync::Arc;

use breccia_lookup::StateColumn;
use breccia_types::redis::Database;
use breccia_types::reduce::KeyRange;
use breccia_types::wire::{Reader, Writer};
use breccia_types::{Column, Table, Timestamp};
use datafusion::arrow::datatypes::Schema;
use datafusion::physical_plan::ExecutionPlan;

use super::{Result, invalid};
use crate::cut::StagePlan;
use crate::leaf::Leaf;
use crate::limits::FRAGMENT_BYTES_MAX;
use crate::ranges::{KeySet, hull};
use crate::relation::{Scan, Source};
use crate::session::PARTITIONS;
use crate::typed::KeyLimit;
use crate::view::View;

/// The leaf of a stage, and the keys that it must read.
pub(super) struct Scanned {
    pub(super) leaf: Arc<dyn ExecutionPlan>,
    pub(super) keys: KeySet,
    pub(super) key_limit: Option<KeyLimit>,
}

pub(super) fn put(to: &mut Writer<'_>, stage: &StagePlan) -> Result<()> {
    let Scan { table, typed, view, sources, limit, .. } = &stage.scan;
    to.put_bytes(&serde_json::to_vec(table.as_ref())?);
    let schema = typed.as_deref().map(serde_json::to_vec).transpose()?;
    to.put_option(schema.as_deref(), Writer::put_bytes);
    put_view(to, *view);
    to.put_many(sources, put_source);
    to.put_option(*limit, Writer::put_count);
    put_keys(to, &stage.keys);
    to.put_option(stage.key_limit, |to, limit| {
        to.put_count(limit.rows);
        to.put_bool(limit.is_descending);
    });
    Ok(())
}

pub(super) fn take(from: &mut Reader) -> Result<Scanned> {
    let table: Table = serde_json::from_slice(&from.take_bytes()?)?;
    let schema = from.take_option(Reader::take_bytes)?;
    let typed = schema.map(|json| serde_json::from_slice(&json).map(Arc::new)).transpose()?;
    let view = take_view(from, &table)?;
    let sources = (0..from.take_count(1)?).map(|_| take_source(from, &table));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let limit = from.take_option(Reader::take_number)?;
    let keys = KeySet::any(from.take_many(2, |from| {
        Ok(KeySet::between(from.take_bytes()?, from.take_option(Reader::take_bytes)?))
    })?);
    let key_limit = from.take_option(|from| {
        let rows: u32 = from.take_number()?;
        Ok(KeyLimit { rows: rows as usize, is_descending: from.take_bool()? })
    })?;
    let schema = Schema::new(sources.iter().map(Source::field).collect::<Vec<_>>());
    let table = Arc::new(table);
    // Only the gateway uses the single range and the alias.
    let scan = Scan { table, typed, view, sources, keys: KeyRange::default(), limit, alias: None };
    Ok(Scanned { leaf: Leaf::of(scan, Arc::new(schema), PARTITIONS), keys, key_limit })
}

fn put_view(to: &mut Writer<'_>, view: View) {
    match view {
        View::Present => to.put_u8(0),
        View::AsOf(instant) => {
            to.put_u8(1);
            to.put_zigzag(instant.as_micros());
        }
        View::Versions => to.put_u8(2),
        View::States => to.put_u8(3),
        View::Members(_) => to.put_u8(4),
    }
}

fn take_view(from: &mut Reader, table: &Table) -> Result<View> {
    Ok(match from.take_u8()? {
        0 => View::Present,
        1 => View::AsOf(Timestamp::from_micros(from.take_zigzag()?)),
        2 => View::Versions,
        3 => View::States,
        4 => View::Members(Database::of_table(table.id).ok_or(invalid("Redis table"))?),
        tag => return Err(from.unknown("view", tag).into()),
    })
}

fn put_source(to: &mut Writer<'_>, source: &Source) {
    match source {
        Source::Key => to.put_u8(0),
        Source::Version => to.put_u8(1),
        Source::Value => to.put_u8(2),
        Source::State => to.put_u8(3),
        Source::Number(column) => {
            to.put_u8(4);
            to.put_bytes(column.name.as_bytes());
        }
        Source::Member(Column { name, column_type, nullable }) => {
            to.put_u8(5);
            to.put_bytes(name.as_bytes());
            to.put_bytes(String::from(*column_type).as_bytes());
            to.put_bool(*nullable);
        }
        Source::Type => to.put_u8(6),
        Source::Name => to.put_u8(7),
        Source::Content => to.put_u8(8),
        Source::Score => to.put_u8(9),
    }
}

fn take_source(from: &mut Reader, table: &Table) -> Result<Source> {
    Ok(match from.take_u8()? {
        0 => Source::Key,
        1 => Source::Version,
        2 => Source::Value,
        3 => Source::State,
        4 => {
            let column = StateColumn::named(table, &from.take_text()?);
            Source::Number(column.ok_or(invalid("column of a monoid"))?)
        }
        5 => Source::Member(Column {
            name: from.take_text()?,
            column_type: from.take_text()?.parse().map_err(|_| invalid("type of a column"))?,
            nullable: from.take_bool()?,
        }),
        6 => Source::Type,
        7 => Source::Name,
        8 => Source::Content,
        9 => Source::Score,
        tag => return Err(from.unknown("column", tag).into()),
    })
}

/// The ranges only spare a shard rows that cannot pass, so very many are sent as their hull.
fn put_keys(to: &mut Writer<'_>, keys: &KeySet) {
    let mut ranges = keys.ranges();
    let bounds = ranges.iter().flat_map(|range| [&range.from, &range.to]).flatten();
    if bounds.map(|key| key.len()).sum::<usize>() > FRAGMENT_BYTES_MAX {
        ranges = vec![hull(&ranges)];
    }
    to.put_many(&ranges, |to, range| {
        to.put_bytes(range.from.as_deref().unwrap_or_default());
        to.put_option(range.to.as_deref(), Writer::put_bytes);
    });
}
