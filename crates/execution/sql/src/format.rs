//! Encodes results as NDJSON, CSV or Arrow.

mod csv;

use std::str::FromStr;

use breccia_types::csv::CsvForm;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::arrow::json::WriterBuilder as JsonWriterBuilder;
use datafusion::arrow::json::writer::LineDelimited;
use thiserror::Error;

/// The encoding of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// One JSON object per line. Null columns are included as `null`.
    #[default]
    Ndjson,
    /// CSV with a header line.
    Csv,
    /// CSV in which no text can become a formula.
    Spreadsheet,
    /// An Arrow IPC stream.
    Arrow,
}

/// The name of a format is not known.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid format; use ndjson, csv or arrow")]
pub struct UnknownFormat(String);

impl FromStr for Format {
    type Err = UnknownFormat;

    fn from_str(text: &str) -> Result<Self, UnknownFormat> {
        match text {
            "ndjson" => Ok(Self::Ndjson),
            "csv" => Ok(Self::Csv),
            "arrow" => Ok(Self::Arrow),
            _ => Err(UnknownFormat(text.to_owned())),
        }
    }
}

/// Encodes a sequence of batches.
pub struct Encoder(Writer);

enum Writer {
    Ndjson,
    Csv { form: CsvForm, is_begun: bool },
    Arrow(Box<StreamWriter<Vec<u8>>>),
}

impl Encoder {
    /// Creates an encoder for batches with this schema.
    ///
    /// # Errors
    /// If the format cannot represent the schema.
    pub fn new(format: Format, schema: &Schema) -> Result<Self, ArrowError> {
        Ok(Self(match format {
            Format::Ndjson => Writer::Ndjson,
            Format::Csv => Writer::Csv { form: CsvForm::Exact, is_begun: false },
            Format::Spreadsheet => Writer::Csv { form: CsvForm::Spreadsheet, is_begun: false },
            Format::Arrow => Writer::Arrow(Box::new(StreamWriter::try_new(Vec::new(), schema)?)),
        }))
    }

    /// Encodes the next batch.
    ///
    /// # Errors
    /// If the format cannot represent the type of a column.
    pub fn encode(&mut self, batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
        match &mut self.0 {
            Writer::Ndjson => {
                let builder = JsonWriterBuilder::new().with_explicit_nulls(true);
                let mut writer = builder.build::<_, LineDelimited>(Vec::new());
                writer.write(batch)?;
                writer.finish()?;
                Ok(writer.into_inner())
            }
            Writer::Csv { form, is_begun } => {
                csv::encode(*form, batch, !std::mem::replace(is_begun, true))
            }
            Writer::Arrow(writer) => {
                writer.write(batch)?;
                Ok(std::mem::take(writer.get_mut()))
            }
        }
    }

    /// The bytes that come after the last rows.
    ///
    /// # Errors
    /// If the format cannot represent the schema.
    pub fn finish(self, schema: &Schema) -> Result<Vec<u8>, ArrowError> {
        match self.0 {
            Writer::Ndjson => Ok(Vec::new()),
            Writer::Csv { is_begun: true, .. } => Ok(Vec::new()),
            // An empty result still has a header.
            Writer::Csv { form, is_begun: false } => {
                csv::encode(form, &RecordBatch::new_empty(schema.clone().into()), true)
            }
            Writer::Arrow(writer) => writer.into_inner(),
        }
    }
}
