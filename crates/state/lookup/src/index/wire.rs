//! The binary form of a [`Choice`], which omits what only the ranking and `explain` need.
//!
//! ```text
//! choice   count, (index | flag: typed | runs | flag [limit] ...)
//! index    id varint | count, (name | column type | flag [former name] | flag [locator] ...)
//! runs     count, (prefix bytes | count, (lower bytes | upper bytes ...) ...)
//! limit    rows varint | count, (position varint | flag: descending | flag: nulls first ...)
//!          | flag: needs ties
//! ```

use breccia_types::locator::Locator;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Index, IndexColumn, IndexId};

use super::{Choice, Limit, Lookup, Merit, Run, Sorted, Span};
use crate::field::{put_column_type, take_column_type};

impl Choice {
    pub(crate) fn put(&self, to: &mut Writer<'_>) {
        to.put_many(&self.lookups, |to, lookup| {
            put_index(to, &lookup.index);
            to.put_bool(lookup.is_typed);
            to.put_many(&lookup.runs, put_run);
            to.put_option(lookup.limit.as_ref(), put_limit);
        });
    }

    pub(crate) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let lookups = from.take_many(1, |from| {
            Ok(Lookup {
                index: take_index(from)?,
                is_typed: from.take_bool()?,
                runs: from.take_many(1, take_run)?,
                limit: from.take_option(take_limit)?,
                merit: Merit::default(),
            })
        })?;
        Ok(Self { lookups })
    }
}

fn put_index(to: &mut Writer<'_>, index: &Index) {
    to.put_varint(index.id.get().into());
    to.put_many(&index.columns, |to, column| {
        to.put_bytes(column.name.as_bytes());
        put_column_type(to, column.column_type);
        to.put_option(column.former_name.as_ref(), |to, name| to.put_bytes(name.as_bytes()));
        to.put_option(column.locator.as_ref(), |to, locator| locator.put(to));
    });
}

fn take_index(from: &mut Reader) -> Result<Index, DecodeError> {
    let id = IndexId::new(from.take_number()?);
    let columns = from.take_many(1, |from| {
        Ok(IndexColumn {
            name: from.take_text()?,
            column_type: take_column_type(from)?,
            former_name: from.take_option(Reader::take_text)?,
            locator: from.take_option(Locator::take)?,
        })
    })?;
    Ok(Index { id, name: String::new(), columns })
}

fn put_run(to: &mut Writer<'_>, run: &Run) {
    to.put_bytes(&run.prefix);
    to.put_many(&run.spans, |to, span| {
        to.put_bytes(&span.lower);
        to.put_bytes(&span.upper);
    });
}

fn take_run(from: &mut Reader) -> Result<Run, DecodeError> {
    let prefix = from.take_bytes()?.to_vec();
    let spans = from.take_many(1, |from| {
        Ok(Span { lower: from.take_bytes()?.to_vec(), upper: from.take_bytes()?.to_vec() })
    })?;
    Ok(Run { prefix, spans })
}

fn put_limit(to: &mut Writer<'_>, limit: &Limit) {
    to.put_count(limit.rows);
    to.put_many(&limit.order, |to, sorted| {
        to.put_count(sorted.position);
        to.put_bool(sorted.is_descending);
        to.put_bool(sorted.nulls_first);
    });
    to.put_bool(limit.needs_ties);
}

fn take_limit(from: &mut Reader) -> Result<Limit, DecodeError> {
    let rows = from.take_number()?;
    let order = from.take_many(1, |from| {
        Ok(Sorted {
            position: from.take_number()?,
            is_descending: from.take_bool()?,
            nulls_first: from.take_bool()?,
        })
    })?;
    Ok(Limit { rows, order, needs_ties: from.take_bool()? })
}
