//! Caches columns that the current query does not need, while it reads their rows anyway.

use std::sync::Arc;

use breccia_shard::reduce::{ReduceError, Rows};
use breccia_store::{Segment, SegmentScan};
use breccia_types::Column as Declared;

use super::column::Column;
use crate::decode::Decoder;
use crate::relation::Source;

/// The most columns that are decoded in case a later query needs them. Each takes up to 256 KiB
/// while a segment is read, even if it has only nulls.
const GUESSED_MAX: usize = 32;
/// The most cache that such a column may take for each row, in bytes.
const GUESSED_ROW_BYTES_MAX: u64 = 24;
/// The allowance for the fixed overhead of a column, in bytes.
const OVERHEAD_BYTES: u64 = 4 << 10;

/// Whether a read of a segment for some of the declared columns should decode the others too. Later
/// reads never do, so a cache that is too small wastes no further work.
pub(super) const fn are_worthwhile(earlier_reads: u8, requested: usize, declared: usize) -> bool {
    match earlier_reads {
        // The others add little to a query that needs many columns anyway.
        0 => requested >= 3 && 3 * requested >= declared,
        1 => requested > 0,
        _ => false,
    }
}

/// Declared columns that are to be cached.
pub(super) struct Extras {
    columns: Vec<(Declared, Arc<str>)>,
    /// A column is given up once it takes more than this for each row.
    row_bytes_max: u64,
    /// The size of the columns that have been cached.
    pub(super) cached_bytes: u64,
}

impl Extras {
    /// Columns that a later query may need. Long texts are left out.
    pub(super) fn guessed<'c>(
        decoder: &Decoder,
        columns: impl Iterator<Item = &'c Declared>,
    ) -> Self {
        let row_bytes_max = GUESSED_ROW_BYTES_MAX;
        Self { row_bytes_max, ..Self::wanted(decoder, columns.take(GUESSED_MAX)) }
    }

    /// Columns that are cached whatever their size.
    pub(super) fn wanted<'c>(
        decoder: &Decoder,
        columns: impl Iterator<Item = &'c Declared>,
    ) -> Self {
        let named = |it: &Declared| (it.clone(), decoder.cache_name(&Source::Member(it.clone())));
        Self { columns: columns.map(named).collect(), row_bytes_max: u64::MAX, cached_bytes: 0 }
    }

    /// Whether the next segment lacks any of the columns.
    pub(super) fn are_missing(&self, segments: &SegmentScan<'_>) -> bool {
        self.columns.iter().any(|(_, name)| !segments.has(name))
    }

    /// Passes the rows of the next segment to a decoder, and caches the columns that it lacks.
    pub(super) fn read(
        &mut self,
        rows: &mut Rows<'_>,
        segments: &mut SegmentScan<'_>,
        decoder: &mut Decoder,
    ) -> Result<Segment, ReduceError> {
        let missing: Vec<_> = self.columns.iter().filter(|(_, name)| !segments.has(name)).collect();
        decoder.add_extras(missing.iter().map(|(column, _)| column));
        let segment = rows.read_segment(segments, |row| decoder.push(row))?;
        let bytes_max =
            self.row_bytes_max.saturating_mul(segment.rows).saturating_add(OVERHEAD_BYTES);
        let mut too_long = Vec::new();
        for ((_, name), values) in missing.into_iter().zip(decoder.take_extras()) {
            let Some(values) = values.filter(|it| it.len() as u64 == segment.rows) else {
                continue;
            };
            let column = Column::new(values).packed();
            let bytes = column.bytes();
            if column.used_bytes() as u64 > bytes_max {
                too_long.push(Arc::clone(name));
            } else {
                self.cached_bytes += bytes as u64;
                segments.keep_storable(&segment, name, column, bytes);
            }
        }
        self.columns.retain(|(_, name)| !too_long.contains(name));
        Ok(segment)
    }
}
