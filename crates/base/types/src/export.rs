//! Recognizes the line of an NDJSON export that holds the definition of its table.

/// The version of the definition's structure, which is the value of its first member.
pub const FORMAT: u32 = 1;

/// Whether a line holds the definition of a table rather than a row.
#[must_use]
pub fn is_definition(line: &[u8]) -> bool {
    let members = line.trim_ascii_start().strip_prefix(b"{");
    members.is_some_and(|members| members.trim_ascii_start().starts_with(b"\"breccia_export\""))
}
