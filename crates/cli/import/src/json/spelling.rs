//! Gives JSON objects the names of the table's columns, and the nulls that `--null` declares.

use breccia_transfer::exported::parquet::text_of;
use indexmap::{IndexMap, IndexSet};

use crate::lines::Line;
use crate::schema::{Schema, rewrite, spans};

/// The changes that are made to each line before it is parsed.
#[derive(Debug, Default)]
pub(super) struct Respelling {
    /// The members that differ only in case from a declared column, each with that column.
    names: IndexMap<String, String>,
    nulls: Vec<String>,
}

impl Respelling {
    /// Returns the changes for a file that starts with these lines.
    pub(super) fn of(first: &[Line], schema: &Schema) -> Self {
        let is_declared = |name: &&String| schema.is_typed || schema.fixed.contains(*name);
        let members = first.iter().filter_map(|line| spans(&line.bytes).ok()).flatten();
        let all = Vec::from_iter(members.map(|(name, _)| name).collect::<IndexSet<_>>());
        let names = all.iter().filter_map(|name| {
            Some((name.clone(), schema.in_other_case(name, &all).filter(is_declared)?.clone()))
        });
        Self { names: names.collect(), nulls: schema.nulls.clone() }
    }

    /// Changes a line, unless it is invalid.
    pub(super) fn apply(&self, line: &mut Line) {
        if !self.names.is_empty()
            && let Some(renamed) = self.renamed(&line.bytes)
        {
            line.bytes = renamed;
        }
        let is_null = |json: &[u8]| text_of(json).is_some_and(|it| self.nulls.contains(&it.into()));
        if !self.nulls.is_empty()
            && let Ok(Some(changed)) =
                rewrite(&line.bytes, |_, json| Ok(is_null(json).then(|| b"null".to_vec())))
        {
            line.bytes = changed;
        }
    }

    fn renamed(&self, json: &[u8]) -> Option<Vec<u8>> {
        let members = spans(json).ok()?;
        let mut text = vec![b'{'];
        for (name, span) in &members {
            let is_free = |new: &&String| members.iter().all(|(other, _)| other != *new);
            text.extend((text.len() > 1).then_some(b','));
            serde_json::to_writer(&mut text, self.names.get(name).filter(is_free).unwrap_or(name))
                .ok()?;
            text.push(b':');
            text.extend_from_slice(json.get(span.clone())?);
        }
        // What follows the last member may make the line invalid.
        text.extend_from_slice(json.get(members.last()?.1.end..)?);
        Some(text)
    }
}
