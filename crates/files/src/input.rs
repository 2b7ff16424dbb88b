//! Finds the files that an argument of an import stands for.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt;
use glob::{MatchOptions, Pattern};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use percent_encoding::percent_decode_str;

use crate::Blob;
use crate::archive::Archive;
use crate::s3::{self, Credentials};
use crate::target::COMPLETION_MARKER;

/// The argument that means standard input.
const STANDARD_INPUT: &str = "-";
/// The name of the directory in which Hive and Spark store the rows whose value is null.
const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";
const WILDCARDS: [char; 3] = ['*', '?', '['];
const MATCHING: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

/// A file to import.
#[derive(Debug, Clone)]
pub struct Input {
    /// The path or URL, for messages and for detecting the format.
    pub name: String,
    /// The path below the directory, pattern or archive in which the file was found; `None` if the
    /// file was named directly.
    pub relative: Option<String>,
    /// The nearest file `_SUCCESS`, which marks a completed export, in or above the file's
    /// directory.
    pub marker: Option<Box<Self>>,
    origin: Origin,
}

#[derive(Debug, Clone)]
enum Origin {
    StandardInput,
    Local(PathBuf),
    Object(Arc<dyn ObjectStore>, ObjectMeta),
    Entry(Archive, usize),
}

/// An input that has been opened.
#[derive(Debug)]
pub enum Opened {
    /// A file that can be read repeatedly, and at any position.
    Blob(Blob),
    /// A pipe, which can be read only once.
    Pipe(File),
}

/// Returns the files of a path, a directory, a glob pattern or an S3 URL, sorted by name. A ZIP
/// archive stands for its entries. Below a directory, names that start with `.` or `_` are skipped.
///
/// # Errors
/// If there is no such file, or the directory or bucket cannot be listed.
pub fn list(argument: &Path, credentials: Credentials) -> io::Result<Vec<Input>> {
    let name = argument.to_string_lossy();
    let found = match s3::split(&name) {
        _ if name == STANDARD_INPUT => vec![Input::named("standard input", Origin::StandardInput)],
        Some((bucket, key)) => list_objects(bucket, key, credentials)?,
        None => match fs::metadata(argument) {
            Ok(metadata) if metadata.is_dir() => list_local(argument, "")?,
            Ok(_) => vec![Input { marker: marker_of(argument), ..Input::local(argument) }],
            Err(error) if !name.contains(WILDCARDS) => return Err(error),
            Err(_) => {
                let (directory, pattern) = split_pattern(&name);
                list_local(Path::new(directory), pattern)?
            }
        },
    };
    let mut inputs = Vec::new();
    for input in found {
        let name = input.relative.clone().map(|name| name + ": ").unwrap_or_default();
        let entries = input.entries();
        inputs.extend(entries.map_err(|error| io::Error::other(format!("{name}{error}")))?);
    }
    match inputs.is_empty() {
        true => Err(io::Error::new(ErrorKind::NotFound, "no files were found there")),
        false => Ok(inputs),
    }
}

/// Finds the marker beside a local file, or above its partition directories, such as `day=1`.
fn marker_of(file: &Path) -> Option<Box<Input>> {
    for directory in file.ancestors().skip(1) {
        let marker = directory.join(COMPLETION_MARKER);
        if marker.is_file() {
            return Some(Box::new(Input::local(&marker)));
        }
        directory.file_name().filter(|name| name.as_encoded_bytes().contains(&b'='))?;
    }
    None
}

/// Returns the local directory that an argument names, or those that it matches as a glob pattern,
/// sorted by name.
#[must_use]
pub fn directories(argument: &Path) -> Vec<PathBuf> {
    if argument.is_dir() {
        return vec![argument.to_owned()];
    }
    let pattern = argument.to_str().filter(|name| name.contains(WILDCARDS) && !argument.exists());
    let matches = pattern.and_then(|pattern| glob::glob_with(pattern, MATCHING).ok());
    matches.into_iter().flatten().flatten().filter(|path| path.is_dir()).collect()
}

/// Splits a pattern after the last slash that precedes its first wildcard.
fn split_pattern(text: &str) -> (&str, &str) {
    let Some((literal, _)) = text.split_once(WILDCARDS) else { return (text, "") };
    text.split_at(literal.rfind('/').map_or(0, |slash| slash + 1))
}

fn list_local(directory: &Path, pattern: &str) -> io::Result<Vec<Input>> {
    // Without `**`, a pattern matches only at its own depth.
    let is_deep = pattern.is_empty() || pattern.contains("**");
    let depth_max = if is_deep { usize::MAX } else { pattern.split('/').count() };
    let (mut files, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(below) = pending.pop() {
        for entry in fs::read_dir(Path::new(".").join(directory).join(&below))? {
            let entry = entry?;
            let relative = below.join(entry.file_name());
            let name = relative.to_string_lossy().into_owned();
            // Links to directories are not followed, because they can form a cycle.
            if entry.file_type()?.is_dir() {
                let is_wanted = !is_hidden(&name) && relative.iter().count() < depth_max;
                pending.extend(is_wanted.then_some(relative));
            } else if entry.path().is_file() {
                files.push((name, Origin::Local(directory.join(relative))));
            }
        }
    }
    select(&directory.to_string_lossy(), files, pattern)
}

fn list_objects(bucket: &str, key: &str, credentials: Credentials) -> io::Result<Vec<Input>> {
    let store = s3::connect(bucket, credentials, s3::DOWNLOAD_TIMEOUT)?;
    let (prefix, pattern) = split_pattern(key);
    let path = object_store::path::Path::parse(prefix).map_err(io::Error::other)?;
    if pattern.is_empty() && !prefix.is_empty() && !prefix.ends_with('/') {
        let (own, path) = (Arc::clone(&store), path.clone());
        match s3::wait(async move { own.head(&path).await }) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            found => {
                let origin = Origin::Object(store, found?);
                return Ok(vec![Input::named(&format!("s3://{bucket}/{key}"), origin)]);
            }
        }
    }
    let objects: Vec<_> = s3::wait(store.list(Some(&path)).try_collect())?;
    let files = objects.into_iter().filter_map(|object| {
        let relative =
            object.location.as_ref().strip_prefix(path.as_ref())?.trim_start_matches('/');
        // Some programs create an empty object for each directory.
        let is_file = object.size > 0 || relative == COMPLETION_MARKER;
        is_file.then(|| (relative.to_owned(), Origin::Object(Arc::clone(&store), object.clone())))
    });
    select(&format!("s3://{bucket}/{prefix}"), files.collect(), pattern)
}

/// Sorts the files of a directory, and keeps those that match the pattern and are not hidden.
fn select(
    directory: &str,
    mut files: Vec<(String, Origin)>,
    pattern: &str,
) -> io::Result<Vec<Input>> {
    let pattern = Some(pattern).filter(|pattern| !pattern.is_empty()).map(Pattern::new);
    let pattern = pattern.transpose().map_err(io::Error::other)?;
    let slash = if directory.is_empty() || directory.ends_with('/') { "" } else { "/" };
    let markers = files.iter().filter_map(|(name, origin)| {
        let marker = Input::named(&format!("{directory}{slash}{name}"), origin.clone());
        Some((name.strip_suffix(COMPLETION_MARKER)?.to_owned(), Box::new(marker)))
    });
    let markers: HashMap<_, _> = markers.collect();
    files.retain(|(name, _)| {
        !is_hidden(name) && pattern.as_ref().is_none_or(|it| it.matches_with(name, MATCHING))
    });
    files.sort_by(|(left, _), (right, _)| left.cmp(right));
    let inputs = files.into_iter().map(|(relative, origin)| {
        let name = format!("{directory}{slash}{relative}");
        let mut ends = relative.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]);
        let marker = ends.find_map(|end| markers.get(relative.get(..end)?)).cloned();
        Input { name, relative: Some(relative), marker, origin }
    });
    Ok(inputs.collect())
}

fn is_hidden(path: &str) -> bool {
    // Excel keeps a lock file, whose name starts with `~$`, next to an open workbook.
    let is_hidden = |name: &str| name.starts_with(['.', '_']) || name.starts_with("~$");
    path.split('/').any(|name| is_hidden(name) && !name.contains('='))
}

impl Input {
    fn named(name: &str, origin: Origin) -> Self {
        Self { name: name.to_owned(), relative: None, marker: None, origin }
    }

    fn local(path: &Path) -> Self {
        Self::named(&path.to_string_lossy(), Origin::Local(path.to_owned()))
    }

    /// Returns the entries if this is an archive, and otherwise the input itself.
    fn entries(self) -> io::Result<Vec<Self>> {
        let may_be_archive = match &self.origin {
            // Opening a pipe would wait for its writer, and reading it would consume its bytes.
            Origin::Local(path) => path.is_file(),
            Origin::Object(..) => self.name.to_ascii_lowercase().ends_with(".zip"),
            Origin::StandardInput | Origin::Entry(..) => false,
        };
        let archive = match may_be_archive.then(|| self.open()).transpose()? {
            Some(Opened::Blob(blob)) => Archive::open(&blob)?,
            _ => None,
        };
        let Some(archive) = archive.filter(|archive| !archive.is_office_document()) else {
            return Ok(vec![self]);
        };
        let entry = |(name, index)| (name, Origin::Entry(archive.clone(), index));
        let mut entries =
            select(&self.name, archive.files()?.into_iter().map(entry).collect(), "")?;
        for Self { relative, .. } in &mut entries {
            let outer = self.relative.iter().map(|outer| format!("{outer}/"));
            *relative = Some(outer.chain(relative.take()).collect());
        }
        Ok(entries)
    }

    /// Opens the input. Opening a pipe waits for its writer.
    ///
    /// # Errors
    /// If the file cannot be opened, or the entry cannot be extracted.
    pub fn open(&self) -> io::Result<Opened> {
        let mut file = match &self.origin {
            Origin::StandardInput => File::from(io::stdin().as_fd().try_clone_to_owned()?),
            Origin::Local(path) => File::open(path)?,
            Origin::Object(store, object) => {
                return Ok(Opened::Blob(Blob::of_object(Arc::clone(store), object.clone())));
            }
            Origin::Entry(archive, index) => return archive.extract(*index).map(Opened::Blob),
        };
        if !file.metadata()?.is_file() {
            return Ok(Opened::Pipe(file));
        }
        let start = file.stream_position()?;
        Ok(Opened::Blob(Blob::of_file(file, start)))
    }

    /// Whether the input can be read only once.
    #[must_use]
    pub fn is_pipe(&self) -> bool {
        match &self.origin {
            Origin::StandardInput => true,
            Origin::Local(path) => !path.is_file(),
            Origin::Object(..) | Origin::Entry(..) => false,
        }
    }

    /// Returns the columns that directories such as `day=2026-01-01` in the relative path stand
    /// for, each with its value.
    #[must_use]
    pub fn partition(&self) -> Vec<(String, Option<String>)> {
        let directories = self.relative.iter().filter_map(|path| path.rsplit_once('/'));
        let pairs =
            directories.flat_map(|(it, _)| it.split('/')).filter_map(|it| it.split_once('='));
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        pairs
            .map(|(name, it)| (decoded(name), (it != NULL_PARTITION).then(|| decoded(it))))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_or_a_pattern_yields_its_visible_files_in_order() {
        let root = tempfile::tempdir().expect("a directory");
        for name in ["b.csv", "a[1].csv", "_SUCCESS", ".a.crc", "_tmp/c.csv", "at=10%3A30/d.csv"] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("creates");
            fs::write(path, "id\n").expect("writes");
        }
        let listed = |argument| list(&root.path().join(argument), Credentials::Anonymous);
        let names = |argument| {
            let inputs = listed(argument).expect("lists").into_iter();
            inputs.map(|input| input.relative.unwrap_or_default()).collect::<Vec<_>>()
        };
        assert_eq!(names(""), ["a[1].csv", "at=10%3A30/d.csv", "b.csv"]);
        assert_eq!(names("**/*.csv"), names(""));
        assert_eq!(names("*.csv"), ["a[1].csv", "b.csv"]);
        assert_eq!(names("a[1].csv"), [""], "an existing name is not a pattern");
        let partition = listed("*/*.csv").expect("lists")[0].partition();
        assert_eq!(partition, [("at".to_owned(), Some("10:30".to_owned()))]);
        assert!(listed("*.json").is_err() && listed("missing").is_err());
    }
}
