//! Reads the rows of a shard as batches. A batch comes from the columns that earlier queries
//! cached, plus the rows that have changed since. Otherwise the rows are decoded, and their columns
//! are cached for later queries.
//!
//! A column is compressed the second time that it is used, so neither the first query nor queries
//! over constantly changing rows pay for compression.

use std::sync::Arc;

use breccia_service::reduce::{ReduceError, Rows};
use breccia_store::{Patch, Piece, RowRef, Segment, SegmentScan};
use bytes::Bytes;
use datafusion::arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, Int64Array, RecordBatch, RecordBatchOptions,
    StringDictionaryBuilder,
};
use datafusion::arrow::compute::{cast, concat, max, min};
use datafusion::arrow::datatypes::{
    ArrowNativeType, DataType, Int64Type, SchemaRef, UInt8Type, UInt16Type, UInt32Type,
};
use datafusion::common::Result;

use crate::decode::Decoder;
use crate::relation::{Scan, Source};
use crate::stage::refused;

/// Produces a batch for each segment of a shard's rows.
pub(crate) struct Columns<'a> {
    segments: SegmentScan<'a>,
    /// The names under which the columns are cached.
    names: Vec<Arc<str>>,
    schema: SchemaRef,
    decoder: Decoder,
}

/// A cached column of a segment.
enum Column {
    /// Uncompressed, as it was decoded.
    New(ArrayRef),
    /// Dictionary-encoded text, or the decoded values if no encoding is smaller.
    Packed(ArrayRef),
    /// Integers or timestamps, as offsets from the minimum in one, two or four bytes.
    Offsets { least: i64, offsets: ArrayRef },
}

impl<'a> Columns<'a> {
    pub(crate) fn new(rows: &Rows<'a>, scan: &Scan, schema: SchemaRef, decoder: Decoder) -> Self {
        let has_form = rows.form().is_some();
        let name = |source: &Source| format!("sql {has_form} {source:?}").into();
        let names = scan.sources.iter().map(name).collect();
        Self { segments: rows.segments(), names, schema, decoder }
    }

    /// Returns the next batch, and the key after which the remaining rows start.
    pub(crate) fn next(
        &mut self,
        rows: &mut Rows<'a>,
    ) -> Result<Option<(RecordBatch, Bytes)>, ReduceError> {
        while !self.segments.is_over() {
            let (segment, batch) = self.next_segment(rows)?;
            if batch.num_rows() > 0 {
                return Ok(Some((batch, segment.last_key)));
            }
        }
        Ok(None)
    }

    fn next_segment(&mut self, rows: &mut Rows<'a>) -> Result<(Segment, RecordBatch), ReduceError> {
        if self.names.is_empty() {
            let segment = rows.count_segment(&mut self.segments)?;
            return self.batch(&segment, Vec::new()).map(|batch| (segment, batch)).map_err(refused);
        }
        if let Some((segment, columns)) = rows.find_segment(&mut self.segments, &self.names)? {
            let batch = self.batch_of(&segment, &columns).map_err(refused)?;
            return Ok((segment, batch));
        }
        let takes = |row: RowRef<'_>| self.decoder.push(row).is_ok();
        let patch = rows.patch_segment(&mut self.segments, &self.names, takes)?;
        let shown = self.take_decoded().map_err(refused)?;
        let (batch, segment) = match patch {
            Some(patch) => (self.patched(&patch, &shown), patch.segment),
            None => {
                let segment =
                    rows.read_segment(&mut self.segments, |row| self.decoder.push(row))?;
                (self.take_decoded(), segment)
            }
        };
        let batch = batch.map_err(refused)?;
        self.keep_new(&segment, &batch);
        Ok((segment, batch))
    }

    fn take_decoded(&mut self) -> Result<RecordBatch> {
        let batch = self.decoder.finish()?;
        Ok(batch.unwrap_or_else(|| RecordBatch::new_empty(Arc::clone(&self.schema))))
    }

    fn patched(&self, patch: &Patch<Column>, shown: &RecordBatch) -> Result<RecordBatch> {
        let mut arrays = Vec::with_capacity(patch.kept.len());
        for ((column, pieces), shown) in patch.kept.iter().zip(shown.columns()) {
            let kept = column.unpack(shown.data_type())?;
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
                self.keep(segment, name, Column::New(Arc::clone(values)));
            }
        }
    }

    fn batch_of(&self, segment: &Segment, columns: &[Arc<Column>]) -> Result<RecordBatch> {
        let mut arrays = Vec::with_capacity(columns.len());
        for ((column, name), field) in columns.iter().zip(&self.names).zip(self.schema.fields()) {
            if let Column::New(values) = &**column {
                self.keep(segment, name, Column::pack(values));
            }
            arrays.push(column.unpack(field.data_type())?);
        }
        self.batch(segment, arrays)
    }

    fn batch(&self, segment: &Segment, arrays: Vec<ArrayRef>) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(segment.rows.try_into().ok());
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options)?)
    }

    fn keep(&self, segment: &Segment, name: &Arc<str>, column: Column) {
        let bytes = column.bytes();
        self.segments.keep(segment, name, column, bytes);
    }
}

impl Column {
    fn pack(values: &ArrayRef) -> Self {
        let packed = match values.data_type() {
            DataType::Int64 | DataType::Timestamp(..) => Self::of_integers(values),
            DataType::Utf8 => Self::of_texts(values),
            _ => None,
        };
        packed.unwrap_or_else(|| Self::Packed(Arc::clone(values)))
    }

    fn of_integers(values: &ArrayRef) -> Option<Self> {
        let values = cast(values, &DataType::Int64).ok()?;
        let values = values.as_primitive::<Int64Type>();
        let least = min(values)?;
        let offsets = match max(values)?.abs_diff(least) {
            ..=0xff => narrow::<UInt8Type>(values, least),
            0x100..=0xffff => narrow::<UInt16Type>(values, least),
            0x1_0000..=0xffff_ffff => narrow::<UInt32Type>(values, least),
            _ => return None,
        };
        Some(Self::Offsets { least, offsets })
    }

    fn of_texts(values: &ArrayRef) -> Option<Self> {
        let mut dictionary = StringDictionaryBuilder::<UInt16Type>::new();
        for text in values.as_string::<i32>() {
            match text {
                None => dictionary.append_null(),
                Some(text) if usize::from(dictionary.append(text).ok()?) <= values.len() / 4 => {}
                Some(_) => return None,
            }
        }
        let mut dictionary = dictionary.finish();
        dictionary.shrink_to_fit();
        Some(Self::Packed(Arc::new(dictionary)))
    }

    fn unpack(&self, to: &DataType) -> Result<ArrayRef> {
        Ok(match self {
            Self::New(values) | Self::Packed(values) => cast(values, to)?,
            Self::Offsets { least, offsets } => match offsets.data_type() {
                DataType::UInt8 => cast(&widen::<UInt8Type>(offsets, *least), to)?,
                DataType::UInt16 => cast(&widen::<UInt16Type>(offsets, *least), to)?,
                _ => cast(&widen::<UInt32Type>(offsets, *least), to)?,
            },
        })
    }

    fn bytes(&self) -> usize {
        let (Self::New(held) | Self::Packed(held) | Self::Offsets { offsets: held, .. }) = self;
        held.get_array_memory_size()
    }
}

/// The value stored under a null is arbitrary, so the subtraction wraps around.
fn narrow<T: ArrowPrimitiveType>(values: &Int64Array, least: i64) -> ArrayRef {
    Arc::new(
        values.unary::<_, T>(|value| T::Native::usize_as(value.wrapping_sub(least).as_usize())),
    )
}

fn widen<T: ArrowPrimitiveType<Native: Into<i64>>>(offsets: &ArrayRef, least: i64) -> Int64Array {
    offsets.as_primitive::<T>().unary(|offset| least.wrapping_add(offset.into()))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::StringArray;

    use super::*;
    use crate::instants::INSTANT;

    /// Bytes for each value when they are packed.
    fn packed(values: &ArrayRef) -> usize {
        let column = Column::pack(values);
        assert_eq!(&column.unpack(values.data_type()).expect("unpacks"), values);
        column.bytes() / values.len()
    }

    #[test]
    fn columns_are_what_they_were_and_take_what_their_values_need() {
        let spans = [
            (0, 1),
            (255, 1),
            (256, 2),
            (65_535, 2),
            (65_536, 4),
            ((1 << 32) - 1, 4),
            (1 << 32, 8),
        ];
        for (span, bytes) in spans {
            for least in [i64::MIN, -3, i64::MAX - span] {
                let values = [Some(least + span), None, Some(least), Some(least + span / 2)];
                let values: ArrayRef = Arc::new(Int64Array::from(values.repeat(1_024)));
                assert_eq!(packed(&values), bytes, "{least} + {span}");
                assert_eq!(packed(&cast(&values, &INSTANT).expect("instants")), bytes);
            }
        }
        for values in [vec![None], vec![Some(i64::MIN), Some(i64::MAX)]] {
            packed(&(Arc::new(Int64Array::from(values)) as ArrayRef));
        }
        let few = StringArray::from([Some("Newark"), None, Some(""), Some("Zürich")].repeat(1_024));
        assert_eq!(packed(&(Arc::new(few) as ArrayRef)), 2);
        let many = StringArray::from_iter_values((0..70_000).map(|number| number.to_string()));
        packed(&(Arc::new(many) as ArrayRef));
    }
}
