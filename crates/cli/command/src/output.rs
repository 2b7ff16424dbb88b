//! Writes the results of commands to standard output.

use std::io::Write;

use anyhow::Result;

/// Writes a line to standard output.
pub fn write_line(line: &str) -> Result<()> {
    writeln!(std::io::stdout().lock(), "{line}")?;
    Ok(())
}

/// Writes a document to standard output, as a line of JSON.
pub fn write_json(document: &impl serde::Serialize) -> Result<()> {
    write_line(&serde_json::to_string(document)?)
}

/// Returns a count with its noun, such as `1 row` or `2 rows`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
