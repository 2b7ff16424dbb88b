//! The report of an import, as text and as JSON.

use std::fmt;
use std::time::Duration;

use breccia_client::{ImportFailure, ImportSummary, Timestamp};
use breccia_command::payload::{self, Key};
use breccia_transfer::replace::Published;
use breccia_types::time::{Clock, SystemClock};
use breccia_types::version::too_far_ahead;
use indicatif::ProgressBar;
use serde::Serialize;

use super::files::Names;
use super::omissions::Finding;
use super::validation::ValidRow;

/// The maximum number of invalid lines, and of rejected rows, that are printed. The rest are only
/// counted.
const SHOWN_MAX: usize = 20;

/// The report of `--json`.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub(super) table: String,
    #[serde(rename = "files", serialize_with = "Names::serialize_count")]
    pub(super) names: Names,
    /// Rows written.
    pub(super) rows: u64,
    pub(super) bad_lines: u64,
    first_bad_lines: Vec<BadLine>,
    pub(super) refused_rows: u64,
    /// Rows that lost to another one with the same key.
    pub(super) repeated_keys: u64,
    /// The last line whose row was sent, if the import stopped early.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped_after: Option<Place>,
    /// Rows that were left alone because their keys exist.
    pub(super) skipped_rows: u64,
    first_refused_rows: Vec<RefusedRow>,
    /// What is, or may be, missing from the sources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) left_out: Vec<Finding>,
    seconds: f64,
    rows_per_second: f64,
    /// The publish that ended an import with `--replace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) published: Option<Published>,
    /// Whether there should have been rows, and there was none.
    #[serde(skip)]
    pub(super) lacks_rows: bool,
    /// The time that versions are compared with, which is the end of time after the first warning.
    #[serde(skip)]
    now: Option<Timestamp>,
}

#[derive(Debug, Serialize)]
struct Place {
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<String>,
    line: u64,
}

#[derive(Debug, Serialize)]
struct BadLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<String>,
    line: u64,
    reason: String,
}

#[derive(Debug, Serialize)]
struct RefusedRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<String>,
    line: u64,
    #[serde(flatten)]
    key: Key,
    code: String,
    reason: String,
}

impl Report {
    pub(super) fn new(table: &str, names: Names) -> Self {
        Self { table: table.to_owned(), names, ..Self::default() }
    }

    /// Warns of the first version that is far in the future.
    pub(super) fn note_version(&mut self, valid: &ValidRow, bar: &ProgressBar) {
        let Some(version) = valid.row.version else { return };
        let now = self.now.get_or_insert_with(|| SystemClock.wall());
        if let Some(problem) = too_far_ahead(version, *now) {
            *now = Timestamp::MAX;
            let line = self.names.show(valid.line);
            bar.suspend(|| eprintln!("warning: {line} (and possibly others): {problem}"));
        }
    }

    /// Counts an invalid line, and prints it if it is one of the first.
    pub(super) fn note(&mut self, line: u64, reason: String, bar: &ProgressBar) {
        self.bad_lines += 1;
        if self.first_bad_lines.len() < SHOWN_MAX {
            bar.suspend(|| eprintln!("{}: {reason}", self.names.show(line)));
            let (file, line) = self.names.locate(line);
            self.first_bad_lines.push(BadLine { file, line, reason });
        }
    }

    /// Says that nothing is written because of the invalid lines.
    pub(super) fn rejected(self) -> Self {
        say_more(self.bad_lines, self.first_bad_lines.len(), "invalid lines");
        let (lines, them) = if self.bad_lines == 1 { ("line", "it") } else { ("lines", "them") };
        eprintln!(
            "nothing was written, because of {} invalid {lines}: correct {them}, or use \
             --skip-invalid to import the other rows",
            self.bad_lines
        );
        self
    }

    /// Adds the node's summary, and prints the first rows that it rejected.
    pub(super) fn answered(mut self, summary: ImportSummary) -> Self {
        say_more(self.bad_lines, self.first_bad_lines.len(), "invalid lines");
        for ImportFailure { line, key, code, message: reason, .. } in summary.failures {
            if self.first_refused_rows.len() < SHOWN_MAX {
                // A typed table can reject a row before it has a key.
                if key.is_empty() {
                    eprintln!("{}: {reason}", self.names.show(line));
                } else {
                    eprintln!("{}: key {}: {reason}", self.names.show(line), payload::show(&key));
                }
            }
            let (key, code) = (Key::of(&key), code.as_str().to_owned());
            let (file, line) = self.names.locate(line);
            self.first_refused_rows.push(RefusedRow { file, line, key, code, reason });
        }
        let (rows, refused_rows) = (summary.rows_written, summary.rows_failed);
        say_more(refused_rows, self.first_refused_rows.len().min(SHOWN_MAX), "rejected rows");
        Self { rows, refused_rows, skipped_rows: summary.rows_skipped, ..self }
    }

    /// Says what an import has written that sent the rows up to `last_line`.
    pub(super) fn describe_stop(&self, last_line: u64) -> String {
        if last_line == 0 {
            return "the import stopped before it wrote any row".to_owned();
        }
        let unit = if self.rows == 1 { "row" } else { "rows" };
        let others = match self.bad_lines + self.refused_rows {
            0 => "",
            _ => " that was not reported",
        };
        let last = self.names.show(last_line);
        format!(
            "the import stopped after writing {} {unit} (every row up to {last}{others})",
            self.rows
        )
    }

    pub(super) fn stop_after(&mut self, last_line: u64) {
        let (file, line) = self.names.locate(last_line);
        self.stopped_after = Some(Place { file, line });
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.stopped_after.is_some()
    }

    /// Adds how long the import took.
    pub(super) fn after(self, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        Self { seconds, rows_per_second: self.rows as f64 / seconds.max(f64::MIN_POSITIVE), ..self }
    }

    /// Whether every line became a row.
    pub(crate) const fn is_complete(&self) -> bool {
        self.bad_lines == 0 && self.refused_rows == 0 && !self.lacks_rows && !self.is_stopped()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rows, table, seconds, rows_per_second: rate, .. } = self;
        let files = Some(self.names.count()).filter(|files| *files > 1);
        let noun = self.names.noun();
        let from = files.map(|files| format!(" from {files} {noun}s")).unwrap_or_default();
        let unit = if *rows == 1 { "row" } else { "rows" };
        write!(
            out,
            "imported {rows} {unit}{from} into {table} in {seconds:.1} s ({rate:.0} rows/s)"
        )?;
        let counts = [
            (self.bad_lines, if self.bad_lines == 1 { "invalid line" } else { "invalid lines" }),
            (
                self.refused_rows,
                if self.refused_rows == 1 { "row rejected" } else { "rows rejected" },
            ),
            (self.repeated_keys, "superseded by another row with the same key"),
            (self.skipped_rows, "left alone because their keys exist"),
        ];
        for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
            write!(out, "; {count} {what}")?;
        }
        if let Some(published) = &self.published {
            write!(out, "\n{published}")?;
        }
        if self.lacks_rows { write!(out, "; the {noun} has no valid rows") } else { Ok(()) }
    }
}

fn say_more(count: u64, shown: usize, what: &str) {
    if let more @ 1.. = count.saturating_sub(shown as u64) {
        eprintln!("... and {more} more {what}");
    }
}
