//! Reads the rows of a shard as batches. A batch comes from the columns that earlier queries
//! cached, plus the rows that have changed since. Otherwise the rows are decoded, and their columns
//! are cached for later queries.
//!
//! Parsing a row costs more than decoding one more of its members. One of the first reads of a
//! segment therefore caches its other columns too (`extras`). After a restart or a change
//! of leader, the columns that queries have used (`recent`) are rebuilt in the background (`warm`).
//!
//! A column is compressed when it is used for the second time or moves to disk, so queries over
//! small or constantly changing tables do not pay for compression.

mod column;
mod extras;
pub(crate) mod recent;
pub(crate) mod warm;

use std::sync::Arc;

use breccia_shard::reduce::{ReduceError, Rows};
use breccia_store::{Patch, Piece, RowRef, Segment, SegmentScan};
use bytes::Bytes;
use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::{FilterBuilder, concat};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;

use crate::cut::StagePlan;
use crate::decode::Decoder;
use crate::relation::{Scan, declared_columns};
use crate::sieve::{Sieve, sifted};
use crate::stage::refused;
use column::Column;
use extras::{Extras, are_worthwhile};

/// Produces a batch for each segment of a shard's rows.
pub(crate) struct Columns<'a, 's> {
    segments: SegmentScan<'a>,
    /// The names under which the columns are cached.
    names: Vec<Arc<str>>,
    schema: SchemaRef,
    scan: &'s Scan,
    decoder: Decoder,
    /// The columns that the scan does not need, once they are first decoded.
    extras: Option<Extras>,
    sieves: &'s [Sieve],
}

impl<'a, 's> Columns<'a, 's> {
    pub(crate) fn new(
        rows: &Rows<'a>,
        stage: &'s StagePlan,
        decoder: Decoder,
        sieves: &'s [Sieve],
    ) -> Self {
        let (scan, schema) = (&stage.scan, stage.scanned());
        let names = scan.sources.iter().map(|source| decoder.cache_name(source)).collect();
        Self { segments: rows.segments(), names, schema, scan, decoder, extras: None, sieves }
    }

    /// Returns the rows of the next segment that pass the sieves, which may be none, and the key
    /// after which the remaining rows start.
    pub(crate) fn next(
        &mut self,
        rows: &mut Rows<'a>,
    ) -> Result<Option<(RecordBatch, Bytes)>, ReduceError> {
        while !self.segments.is_over() {
            let (segment, batch) = self.next_segment(rows)?;
            if segment.rows > 0 {
                return Ok(Some((batch, segment.last_key)));
            }
        }
        Ok(None)
    }

    /// Only counts the rows of the next segment. Returns `false` if there is none.
    pub(crate) fn count(&mut self, rows: &mut Rows<'a>) -> Result<bool, ReduceError> {
        if self.segments.is_over() {
            return Ok(false);
        }
        rows.count_segment(&mut self.segments).map(|_| true)
    }

    fn next_segment(&mut self, rows: &mut Rows<'a>) -> Result<(Segment, RecordBatch), ReduceError> {
        if self.names.is_empty() {
            let segment = rows.count_segment(&mut self.segments)?;
            return self.batch(&segment, Vec::new()).map(|batch| (segment, batch)).map_err(refused);
        }
        if let Some(segment) = self.skip_by_extremes(rows)? {
            return Ok((segment, RecordBatch::new_empty(Arc::clone(&self.schema))));
        }
        if let Some((segment, columns)) = rows.find_segment(&mut self.segments, &self.names)? {
            let batch = self.batch_of(&segment, &columns).map_err(refused)?;
            return Ok((segment, batch));
        }
        let takes = |row: RowRef<'_>| self.decoder.takes(row);
        let patch = rows.patch_segment(&mut self.segments, &self.names, takes)?;
        let shown = self.take_decoded().map_err(refused)?;
        let (batch, segment) = match patch {
            Some(patch) => (self.patched(&patch, &shown), patch.segment),
            None => {
                let segment = self.read(rows)?;
                (self.take_decoded(), segment)
            }
        };
        let batch = batch.map_err(refused)?;
        self.keep_new(&segment, &batch);
        Ok((segment, sifted(batch, self.sieves).map_err(refused)?))
    }

    /// Passes all rows of the next segment to the decoder.
    fn read(&mut self, rows: &mut Rows<'a>) -> Result<Segment, ReduceError> {
        let Self { segments, scan, decoder, extras, .. } = self;
        let (requested, declared) = (scan.members().count(), scan.table.options.columns.len());
        if !are_worthwhile(segments.earlier_reads(), requested, declared) {
            return rows.read_segment(segments, |row| decoder.push(row));
        }
        let others =
            declared_columns(&scan.table).filter(|it| scan.members().all(|own| own != *it));
        extras.get_or_insert_with(|| Extras::guessed(decoder, others)).read(rows, segments, decoder)
    }

    /// Skips the next segment if the minimum and maximum of a column show that no row can pass.
    fn skip_by_extremes(&mut self, rows: &mut Rows<'a>) -> Result<Option<Segment>, ReduceError> {
        for sieve in self.sieves {
            let Some(name) = self.names.get(sieve.column) else { continue };
            let is_excluded =
                |it: &Column| it.extremes.as_ref().is_some_and(|it| sieve.excludes(it));
            let skipped =
                rows.skip_segment_if(&mut self.segments, &self.names, name, is_excluded)?;
            if skipped.is_some() {
                return Ok(skipped);
            }
        }
        Ok(None)
    }

    fn take_decoded(&mut self) -> Result<RecordBatch> {
        let batch = self.decoder.finish()?;
        Ok(batch.unwrap_or_else(|| RecordBatch::new_empty(Arc::clone(&self.schema))))
    }

    fn patched(&self, patch: &Patch<Column>, shown: &RecordBatch) -> Result<RecordBatch> {
        let mut arrays = Vec::with_capacity(patch.kept.len());
        for ((column, pieces), shown) in patch.kept.iter().zip(shown.columns()) {
            let kept = column.unpack(shown.data_type(), None)?;
            let slice = |piece: &Piece| match piece {
                Piece::Kept(rows) => kept.slice(rows.start, rows.len()),
                Piece::Shown(rows) => shown.slice(rows.start, rows.len()),
            };
            let slices: Vec<_> = pieces.iter().map(slice).collect();
            arrays.push(concat(&slices.iter().map(AsRef::as_ref).collect::<Vec<_>>())?);
        }
        self.batch(&patch.segment, arrays)
    }

    fn keep_new(&self, segment: &Segment, batch: &RecordBatch) {
        // Which rows are invalid depends on which columns are requested together.
        if batch.num_rows() as u64 == segment.rows {
            for (name, values) in self.names.iter().zip(batch.columns()) {
                self.keep(segment, name, Column::new(Arc::clone(values)));
            }
        }
    }

    /// Unpacks only the rows that pass the sieves.
    fn batch_of(&self, segment: &Segment, columns: &[Arc<Column>]) -> Result<RecordBatch> {
        let passing = Sieve::passing(self.sieves, |sieve| {
            let column = columns.get(sieve.column)?;
            let is_needless = column.extremes.as_ref().is_some_and(|it| sieve.includes(it));
            if is_needless { None } else { column.ordinals() }
        });
        let passing = passing.map(|passing| FilterBuilder::new(&passing).optimize().build());
        let mut arrays = Vec::with_capacity(columns.len());
        for ((column, name), field) in columns.iter().zip(&self.names).zip(self.schema.fields()) {
            if !column.is_packed {
                self.keep(segment, name, column.packed());
            }
            arrays.push(column.unpack(field.data_type(), passing.as_ref())?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), arrays)?)
    }

    fn batch(&self, segment: &Segment, arrays: Vec<ArrayRef>) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(segment.rows.try_into().ok());
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options)?)
    }

    fn keep(&self, segment: &Segment, name: &Arc<str>, column: Column) {
        let bytes = column.bytes();
        self.segments.keep_storable(segment, name, column, bytes);
    }
}
