//! Divides the input of a join or an aggregation among files by the hash of its keys. Rows with
//! equal keys end up in corresponding files, which can then be processed one by one.

use std::io::{BufReader, BufWriter};
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::compute::take_record_batch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::Result;
use datafusion::common::float_semantics::normalize_floats;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::stream::{EmptyRecordBatchStream, RecordBatchStreamAdapter};
use futures::stream;

use crate::spill::{Disk, Spill};

/// The bits of the hash that select a file.
const BITS: u32 = 4;
const FILES: usize = 1 << BITS;
/// How many times the rows may be divided. Rows with the same key can never be separated.
pub(super) const DEPTH_MAX: u32 = 3;
/// An upper bound on the bytes that a row takes in a hash table.
pub(super) const HASH_ENTRY_BYTES: usize = 44;

/// The keys of one input.
pub(super) type Keys = [Arc<dyn PhysicalExpr>];

/// The files of one input while they are written.
pub(super) struct Partitions<'a> {
    files: Vec<PartitionWriter>,
    keys: &'a Keys,
    /// How many times these rows have been divided before.
    depth: u32,
    /// Whether rows with a null key match nothing, so that they can go to any file.
    spreads_nulls: bool,
}

/// One file while it is written.
pub(super) struct PartitionWriter {
    partition: Partition,
    /// `None` until the file has rows.
    writer: Option<StreamWriter<BufWriter<Spill>>>,
}

/// The rows of one file.
pub(super) struct Partition {
    schema: SchemaRef,
    file: Spill,
    rows: usize,
}

impl<'a> Partitions<'a> {
    pub(super) fn new(
        disk: &Disk,
        schema: &SchemaRef,
        keys: &'a Keys,
        depth: u32,
        spreads_nulls: bool,
    ) -> Self {
        let files = (0..FILES).map(|_| PartitionWriter::new(disk, schema)).collect();
        Self { files, keys, depth, spreads_nulls }
    }

    pub(super) fn add(&mut self, batch: &RecordBatch) -> Result<()> {
        let keys = evaluate(self.keys, batch)?;
        let nulls = keys.iter().filter(|_| self.spreads_nulls).map(Array::logical_nulls);
        let nulls = nulls.fold(None, |all, own| NullBuffer::union(all.as_ref(), own.as_ref()));
        let mut rows = vec![Vec::new(); FILES];
        for (row, hash) in (0_u32..).zip(hashes(&keys)?) {
            let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) << (BITS * self.depth);
            let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row as usize));
            let file = if is_null { row.into() } else { mixed >> (u64::BITS - BITS) };
            rows.get_mut(usize::try_from(file).unwrap_or(0) % FILES)
                .into_iter()
                .for_each(|it| it.push(row));
        }
        for (file, rows) in self.files.iter_mut().zip(rows) {
            if !rows.is_empty() {
                file.write(take_record_batch(batch, &UInt32Array::from(rows))?)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<Vec<Partition>> {
        self.files.into_iter().map(PartitionWriter::finish).collect()
    }
}

impl PartitionWriter {
    pub(super) fn new(disk: &Disk, schema: &SchemaRef) -> Self {
        let partition = Partition { schema: Arc::clone(schema), file: disk.file(), rows: 0 };
        Self { partition, writer: None }
    }

    pub(super) fn write(&mut self, batch: RecordBatch) -> Result<()> {
        let Partition { schema, file, rows } = &mut self.partition;
        *rows += batch.num_rows();
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(StreamWriter::try_new(file.writer(), schema)?),
        };
        Ok(writer.write(&compact(batch)?)?)
    }

    pub(super) fn finish(self) -> Result<Partition> {
        self.writer.map(|mut writer| writer.finish()).transpose()?;
        Ok(self.partition)
    }
}

/// Returns these rows of a batch in buffers of their own.
pub(super) fn copied(batch: &RecordBatch, rows: &dyn Array) -> Result<RecordBatch> {
    compact(take_record_batch(batch, rows)?)
}

/// Drops the text that string views no longer refer to, which would be written to every file.
fn compact(batch: RecordBatch) -> Result<RecordBatch> {
    let (schema, columns, _) = batch.into_parts();
    let columns = columns.into_iter().map(|column| match column.as_string_view_opt() {
        Some(views) => Arc::new(views.gc()),
        None => column,
    });
    Ok(RecordBatch::try_new(schema, columns.collect())?)
}

impl Partition {
    pub(super) fn file_bytes(&self) -> usize {
        usize::try_from(self.file.bytes()).unwrap_or(usize::MAX)
    }

    /// Returns about how much memory these rows need as the build side.
    pub(super) fn build_bytes(&self) -> usize {
        self.file_bytes().saturating_add(self.rows * HASH_ENTRY_BYTES)
    }

    /// Reads the rows. The file is removed when the stream is dropped.
    pub(super) fn into_stream(self) -> Result<SendableRecordBatchStream> {
        let Self { schema, file, rows } = self;
        if rows == 0 {
            return Ok(Box::pin(EmptyRecordBatchStream::new(schema)));
        }
        let batches =
            StreamReader::try_new(BufReader::new(file.open()?), None)?.map(move |batch| {
                let _held = &file;
                Ok(batch?)
            });
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(schema, stream::iter(batches)))))
    }
}

pub(super) fn evaluate(keys: &Keys, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    let values = keys.iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows()));
    values.map(|values| Ok(normalize_floats(&values?))).collect()
}

/// Returns the hash of each row, or nothing if there are no keys.
pub(super) fn hashes(keys: &[ArrayRef]) -> Result<Vec<u64>> {
    let mut hashes = vec![0; keys.first().map_or(0, |key| key.len())];
    create_hashes(keys, &RandomState::default(), &mut hashes)?;
    Ok(hashes)
}
