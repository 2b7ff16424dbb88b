//! Runs one query and prints its result.

use std::collections::HashMap;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use breccia_client::{QueryColumn, QueryEnd, QueryEvent, ReduceProgress};
use breccia_command::client::Server;
use breccia_command::progress;
use breccia_command::table_view::TableView;
use futures::TryStreamExt;
use indicatif::{HumanBytes, HumanCount, ProgressBar};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Format, SqlArgs, waiting};

/// The maximum number of rows in a formatted table.
const ROWS_SHOWN_MAX: usize = 1_000;

/// The characters of a cell in a formatted table, whose wrapping takes quadratic time.
const CELL_CHARACTERS_MAX: usize = 10_000;

/// Runs a query and prints its result.
pub(super) async fn show(server: &Server, args: &SqlArgs, sql: &str) -> Result<()> {
    let began = Instant::now();
    let bar = progress::count(0, "planning");
    let _reporting = waiting::report(server, &bar);
    let mut events = args.events(server, sql);
    let mut rows = Rows::new(args.format());
    while let Some(event) = server.ask(events.try_next()).await? {
        match event {
            QueryEvent::Progress(progress) => show_progress(&bar, &progress),
            QueryEvent::Columns(columns) => rows.columns = columns.columns,
            QueryEvent::Rows(piece) => bar.suspend(|| rows.take(&piece))?,
            QueryEvent::End(end) => {
                bar.finish_and_clear();
                rows.finish(&end, began.elapsed())?;
                break;
            }
        }
    }
    Ok(())
}

fn show_progress(bar: &ProgressBar, progress: &ReduceProgress) {
    let ReduceProgress { shards_done, shards, rows, bytes } = *progress;
    bar.set_length(shards.max(shards_done));
    bar.set_position(shards_done);
    bar.set_message(format!("{} rows, {} read, shards", HumanCount(rows), HumanBytes(bytes)));
}

/// The rows of a result, as they arrive.
struct Rows {
    format: Format,
    columns: Vec<QueryColumn>,
    /// The rows that are buffered until the result is complete.
    kept: Vec<Box<RawValue>>,
    count: usize,
}

impl Rows {
    const fn new(format: Format) -> Self {
        Self { format, columns: Vec::new(), kept: Vec::new(), count: 0 }
    }

    fn take(&mut self, piece: &[u8]) -> Result<()> {
        let kept_max = match self.format {
            Format::Ndjson | Format::Csv | Format::Spreadsheet | Format::Arrow => {
                std::io::stdout().lock().write_all(piece)?;
                return Ok(());
            }
            Format::Table => ROWS_SHOWN_MAX,
            Format::Json => usize::MAX,
        };
        for line in piece.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            self.count += 1;
            if self.kept.len() < kept_max {
                self.kept.push(serde_json::from_slice(line)?);
            }
        }
        Ok(())
    }

    fn finish(self, end: &QueryEnd, took: Duration) -> Result<()> {
        let mut out = std::io::stdout().lock();
        match self.format {
            Format::Ndjson | Format::Csv | Format::Spreadsheet | Format::Arrow => {}
            Format::Json => writeln!(out, "{}", self.document(end, took)?)?,
            Format::Table => {
                write!(out, "{}", table(&self.columns, self.kept.iter().map(|row| row.get()))?)?;
                if self.count > self.kept.len() {
                    let left_out = self.count - self.kept.len();
                    eprintln!(
                        "... and {left_out} more rows: use --format ndjson or csv to print all of \
                         them"
                    );
                }
            }
        }
        out.flush()?;
        tell(end, took);
        Ok(())
    }

    fn document(&self, end: &QueryEnd, took: Duration) -> Result<String> {
        #[derive(serde::Serialize)]
        struct Document<'d> {
            columns: Vec<Value>,
            rows: &'d [Box<RawValue>],
            coverage: Value,
            bytes_gathered: u64,
            seconds: f64,
        }
        let column = |column: &QueryColumn| json!({ "name": column.name, "type": column.r#type });
        let missing = end.missing.iter();
        let missing: Vec<Value> = missing
            .map(|missing| json!({ "shard": missing.shard, "reason": missing.reason }))
            .collect();
        let document = Document {
            columns: self.columns.iter().map(column).collect(),
            rows: &self.kept,
            coverage: json!({
                "shards_asked": end.shards_asked,
                "shards_answered": end.shards_answered,
                "missing": missing,
                "rows": end.rows_read,
                "bytes": end.bytes_read,
                "skipped": end.skipped,
            }),
            bytes_gathered: end.bytes_gathered,
            seconds: took.as_secs_f64(),
        };
        Ok(serde_json::to_string(&document)?)
    }
}

/// Formats JSON objects as a table.
pub(super) fn table<'a>(
    columns: &[QueryColumn],
    rows: impl Iterator<Item = &'a str>,
) -> Result<String> {
    let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    let mut table = TableView::new(&names);
    for row in rows {
        let cells: HashMap<String, &RawValue> = serde_json::from_str(row)?;
        let shown = names.iter().map(|name| cells.get(*name).map_or_else(String::new, shown));
        table.row(shown);
    }
    Ok(if names.is_empty() { String::new() } else { format!("{table}\n") })
}

/// Formats a cell. Numbers are not parsed, because a decimal can have more digits than a float.
fn shown(cell: &&RawValue) -> String {
    let mut text = match cell.get() {
        "null" => String::new(),
        json => serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
    };
    if let Some((end, _)) = text.char_indices().nth(CELL_CHARACTERS_MAX) {
        text.replace_range(end.., "… (use --format ndjson or csv for the whole value)");
    }
    text
}

/// Prints the statistics of a query, and any skipped rows or missing shards.
fn tell(end: &QueryEnd, took: Duration) {
    let rows = if end.rows == 1 { "row" } else { "rows" };
    eprintln!(
        "{} {rows} in {took:.3?}; read {} rows, {}; received {} from the shards",
        HumanCount(end.rows),
        HumanCount(end.rows_read),
        HumanBytes(end.bytes_read),
        HumanBytes(end.bytes_gathered),
    );
    if end.skipped > 0 {
        eprintln!("skipped {} rows that do not fit their columns", HumanCount(end.skipped));
    }
    for missing in &end.missing {
        eprintln!("partial result, without shard s{}: {}", missing.shard, missing.reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cell_is_cut_and_says_so() {
        let cell = serde_json::value::to_raw_value(&"é".repeat(CELL_CHARACTERS_MAX + 1));
        let shown = shown(&&*cell.expect("JSON"));
        assert_eq!(shown.matches('é').count(), CELL_CHARACTERS_MAX);
        assert!(shown.contains("--format"));
    }

    #[test]
    fn a_cell_of_a_table_shows_all_digits() {
        for (json, wanted) in [
            ("null", ""),
            ("12345678901234567.89", "12345678901234567.89"),
            ("-167063484079252183703", "-167063484079252183703"),
            (r#""a\"b""#, "a\"b"),
            (r#"{"a":[1]}"#, r#"{"a":[1]}"#),
            ("true", "true"),
        ] {
            let cell: Box<RawValue> = serde_json::from_str(json).expect("JSON");
            assert_eq!(shown(&&*cell), wanted);
        }
    }
}
