//! Reads the output of `tools/compare/postgres-catalog.sql`, which describes the format.

use std::collections::BTreeMap;

const DEFINITIONS: &str = include_str!("definitions.txt");

/// Returns the lines of one section.
pub(super) fn lines(section: &str) -> impl Iterator<Item = &'static str> + use<> {
    let mut sections = DEFINITIONS.split("\n[");
    let lines = sections.find_map(|text| text.strip_prefix(section)?.strip_prefix("]\n"));
    lines.unwrap_or_default().lines()
}

/// Returns the generated rows of a system table.
pub(super) fn rows(table: &str) -> Vec<Definition> {
    let mut lines = lines(table);
    let columns: Vec<_> = lines.next().unwrap_or_default().split(' ').collect();
    let parse = |line: &'static str| {
        let cells = columns.iter().copied().zip(line.split(' '));
        Definition(cells.filter(|(_, text)| *text != "~").collect())
    };
    lines.map(parse).collect()
}

/// A generated row.
pub(super) struct Definition(BTreeMap<&'static str, &'static str>);

impl Definition {
    /// Returns a column's text, or `None` if it is null or was not generated.
    pub(super) fn text(&self, column: &str) -> Option<&'static str> {
        self.0.get(column).copied()
    }

    /// Returns the OID in a column, or zero.
    pub(super) fn oid(&self, column: &str) -> u32 {
        self.text(column).and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}
