//! Reports what an import leaves out of its sources, and decides whether it may continue.

use std::collections::BTreeSet;

use breccia_command::exit::Failure;
use breccia_files::Omission;
use clap::Args;
use serde::Serialize;

use super::Import;

/// The options that override the checks of sources.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct SourceArgs {
    /// Continue although an export is cut off, a RocksDB database has lost writes, or --replace has
    /// found a link that is not followed, an unfinished job or a skipped part
    #[arg(long)]
    pub(super) allow_incomplete_source: bool,
    /// Write the rows of an export even if queries cannot read them as the types of the table's
    /// columns
    #[arg(long)]
    pub(super) allow_unfit_rows: bool,
    /// Read the files of a Delta Lake, Iceberg or Hudi table as plain files, including any deleted
    /// and outdated rows
    #[arg(long)]
    pub(super) ignore_table_log: bool,
}

/// Everything that is, or may be, missing from the sources of an import.
#[derive(Debug, Default)]
pub(super) struct Omissions(BTreeSet<Finding>);

/// An element of `left_out` in the report.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Finding {
    /// The path or URL.
    name: String,
    severity: Severity,
    message: String,
}

/// What a finding says about the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// A file was skipped by a documented rule.
    Skipped,
    /// Rows may be missing.
    Suspect,
    /// Rows are missing, which stops a replacement.
    Missing,
    /// The source is damaged, which stops any import.
    Damaged,
}

impl Omissions {
    /// Prints and records a finding, unless an earlier argument had the same one.
    pub(super) fn note(&mut self, name: &str, severity: Severity, message: &str) {
        if self.0.insert(Finding { name: name.to_owned(), severity, message: message.to_owned() }) {
            let prefix = if severity == Severity::Skipped { "" } else { "warning: " };
            eprintln!("{prefix}{message}");
        }
    }

    pub(super) fn note_omission(&mut self, omission: &Omission) {
        let severity =
            if omission.reason.loses_rows() { Severity::Missing } else { Severity::Skipped };
        self.note(&omission.name, severity, &omission.to_string());
    }

    /// Returns a finding of at least this severity, unless the import allows incomplete sources.
    pub(super) fn objection(&self, import: &Import, severity: Severity) -> Option<&Finding> {
        if import.sources.allow_incomplete_source {
            return None;
        }
        self.0.iter().find(|finding| finding.severity >= severity)
    }

    /// Fails if a finding stops the import.
    pub(super) fn check(&self, import: &Import) -> Result<(), Failure> {
        let stopping = if import.replace { Severity::Missing } else { Severity::Damaged };
        let Some(Finding { name, .. }) = self.objection(import, stopping) else { return Ok(()) };
        Err(Failure::fix(format!(
            "nothing was written, because rows of {name} would be missing: complete or repair the \
             source, or pass --allow-incomplete-source to import the other rows"
        )))
    }

    pub(super) fn into_findings(self) -> Vec<Finding> {
        self.0.into_iter().collect()
    }
}
