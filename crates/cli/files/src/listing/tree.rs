//! Decides which entries of a directory, an S3 prefix or an archive are read. This needs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::Listing;
use super::pattern::Pattern;
use crate::input::Origin;
use crate::lake::may_be_table_file;
use crate::target::COMPLETION_MARKER;
use crate::{Input, LakeFormat, LakeTable, Omission, Reason};

/// The directory in which Hadoop and Spark keep files until they commit them.
pub(super) const JOB_DIRECTORY: &str = "_temporary";
/// The endings that Hadoop, WinSCP and Chrome give to a file until they have copied all of it.
const COPY_SUFFIXES: [&str; 3] = ["._COPYING_", ".filepart", ".crdownload"];

/// The entries below a directory.
pub(super) struct Tree {
    /// The text that turns the path of an entry into its full name.
    prefix: String,
    entries: Vec<Entry>,
}

struct Entry {
    path: String,
    kind: Kind,
}

pub(super) enum Kind {
    File(Origin),
    EmptyObject,
    /// A directory whose entries are not in the tree.
    Directory,
    /// A link that is not followed. `target` is the directory in the tree to which it leads.
    Link {
        target: Option<String>,
    },
    BrokenLink,
    Pipe,
}

impl Tree {
    pub(super) fn new(directory: &str) -> Self {
        let slash = if directory.is_empty() || directory.ends_with('/') { "" } else { "/" };
        Self { prefix: format!("{directory}{slash}"), entries: Vec::new() }
    }

    pub(super) fn add(&mut self, path: String, kind: Kind) {
        self.entries.push(Entry { path, kind });
    }

    /// Selects the files that match the pattern and are not hidden.
    pub(super) fn select(mut self, pattern: &Pattern) -> Listing {
        self.entries.sort_by(|left, right| left.path.cmp(&right.path));
        let markers = self.markers();
        let mut inputs = Vec::new();
        let mut others = Vec::new();
        let mut read_directories = BTreeSet::new();
        for entry in &self.entries {
            let path = &entry.path;
            match &entry.kind {
                Kind::File(origin) if hidden_part(path).is_none() && pattern.matches(path) => {
                    let mut input = Input::named(&self.name(path), origin.clone());
                    input.relative = Some(path.clone());
                    let marker = parents(path).find_map(|parent| markers.get(parent));
                    input.marker = marker.cloned().map(Box::new);
                    inputs.push(input);
                    read_directories.extend(parents(path).map(|it| it.trim_end_matches('/')));
                }
                _ => others.push(entry),
            }
        }
        let omissions = others.iter().filter_map(|it| self.omit(it, pattern, &read_directories));
        Listing {
            omissions: omissions.collect::<BTreeSet<_>>().into_iter().collect(),
            lake_table: self.lake_table(&inputs),
            is_whole_directory: pattern.matches_everything(),
            inputs,
        }
    }

    /// Returns the completion markers by their directories.
    fn markers(&self) -> BTreeMap<&str, Input> {
        let markers = self.entries.iter().filter_map(|Entry { path, kind }| {
            let Kind::File(origin) = kind else { return None };
            let directory = path.strip_suffix(COMPLETION_MARKER)?;
            Some((directory, Input::named(&self.name(path), origin.clone())))
        });
        markers.collect()
    }

    /// Explains an entry that is not read. Returns `None` if the pattern does not cover it.
    fn omit(
        &self,
        entry: &Entry,
        pattern: &Pattern,
        read_directories: &BTreeSet<&str>,
    ) -> Option<Omission> {
        let path = entry.path.as_str();
        if let Some(hidden) = hidden_part(path) {
            let reason = reason_for_hidden(entry, hidden, pattern)?;
            return Some(Omission { name: self.name(hidden), reason });
        }
        let matches = pattern.matches(path);
        let is_entered = pattern.reaches_into(path);
        let reason = match &entry.kind {
            Kind::Link { target: Some(target) }
                if is_entered && read_directories.contains(target.as_str()) =>
            {
                Reason::Alias
            }
            Kind::Link { .. } if is_entered => Reason::Link,
            Kind::Link { .. } | Kind::Directory if matches => Reason::MatchedDirectory,
            Kind::BrokenLink if matches || is_entered => Reason::Unreachable,
            Kind::Pipe if matches => Reason::Pipe,
            Kind::File(_) | Kind::EmptyObject
                if finished_name(path).is_some_and(|name| pattern.matches(name)) =>
            {
                Reason::UnfinishedCopy
            }
            Kind::EmptyObject if matches && !read_directories.contains(path) => Reason::Empty,
            _ => {
                let directory = parents(path)
                    .filter_map(|parent| parent.strip_suffix('/'))
                    .find(|it| !read_directories.contains(it) && pattern.matches(it))?;
                let name = self.name(directory);
                return Some(Omission { name, reason: Reason::MatchedDirectory });
            }
        };
        Some(Omission { name: self.name(path), reason })
    }

    /// Finds a table that has its log in the tree, and a file among the inputs.
    fn lake_table(&self, inputs: &[Input]) -> Option<LakeTable> {
        let paths = inputs.iter().filter_map(|input| input.relative.as_deref());
        let directories: BTreeSet<_> =
            paths.filter(|path| may_be_table_file(path)).flat_map(parents).collect();
        LakeFormat::ALL.into_iter().find_map(|format| {
            let mut tables = self.entries.iter().filter_map(|entry| format.table_of(&entry.path));
            let directory = self.name(tables.find(|table| directories.contains(table))?);
            Some(LakeTable { directory: directory.trim_end_matches('/').to_owned(), format })
        })
    }

    fn name(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

/// Explains an entry whose path starts with the hidden file or directory `hidden`.
fn reason_for_hidden(entry: &Entry, hidden: &str, pattern: &Pattern) -> Option<Reason> {
    let (parent, name) = hidden.rsplit_once('/').unwrap_or(("", hidden));
    let is_directory =
        hidden != entry.path || matches!(entry.kind, Kind::Directory | Kind::Link { .. });
    // macOS and Excel name these after the files that they accompany.
    let is_companion = name == "__MACOSX" || name.starts_with("._") || name.starts_with("~$");
    if is_companion || matches!(entry.kind, Kind::EmptyObject) {
        None
    } else if !is_directory {
        pattern.matches(hidden).then_some(Reason::HiddenFile)
    } else if is_job_directory(name) {
        pattern.reaches_into(parent).then_some(Reason::UnfinishedJob)
    } else {
        pattern.reaches_into(hidden).then_some(Reason::HiddenDirectory)
    }
}

/// Returns the directories above a path, innermost first. Each ends with a slash, except for the
/// last one, which is empty.
pub(super) fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').filter_map(|(slash, _)| path.get(..=slash)).chain([""])
}

/// Returns a path up to the end of its first hidden name.
pub(super) fn hidden_part(path: &str) -> Option<&str> {
    let mut start = 0;
    for name in path.split('/') {
        // Excel keeps a lock file, whose name starts with `~$`, next to an open workbook.
        if (name.starts_with(['.', '_']) || name.starts_with("~$")) && !name.contains('=') {
            return path.get(..start + name.len());
        }
        start += name.len() + 1;
    }
    None
}

pub(super) fn is_job_directory(name: &str) -> bool {
    name == JOB_DIRECTORY || name.starts_with(".spark-staging-")
}

/// If a name is that of an unfinished copy, returns the name that the finished file will have.
#[must_use]
pub fn finished_name(name: &str) -> Option<&str> {
    COPY_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix))
}
