//! Encodes batches as CSV, in which null is an empty field and the empty string is `""`.

use breccia_types::csv::CsvForm;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};

/// Returns the lines of a batch, after the names of its columns if `has_header`.
pub(super) fn encode(
    form: CsvForm,
    batch: &RecordBatch,
    has_header: bool,
) -> Result<Vec<u8>, ArrowError> {
    let options = FormatOptions::default();
    let mut columns = Vec::new();
    for column in batch.columns() {
        if column.data_type().is_nested() {
            let reason = format!("Nested type {} is not supported in CSV", column.data_type());
            return Err(ArrowError::CsvError(reason));
        }
        columns.push((ArrayFormatter::try_new(column, &options)?, column.logical_nulls()));
    }
    let mut out = Vec::new();
    if has_header {
        let names = batch.schema_ref().fields().iter().map(|field| field.name().as_str());
        form.write_header(&mut out, names)?;
    }
    let mut text = String::new();
    for row in 0..batch.num_rows() {
        for (position, (formatter, nulls)) in columns.iter().enumerate() {
            text.clear();
            formatter.value(row).write(&mut text)?;
            let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
            form.write_field(&mut out, position, &text, text.is_empty() && !is_null)?;
        }
        out.push(b'\n');
    }
    Ok(out)
}
