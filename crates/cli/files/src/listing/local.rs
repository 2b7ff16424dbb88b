//! Lists files and directories on a disk.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use super::Listing;
use super::pattern::{MATCHING, Pattern, WILDCARDS};
use super::tree::{JOB_DIRECTORY, Kind, Tree, hidden_part, is_job_directory};
use crate::input::Origin;
use crate::lake::{METADATA_FILES_MAX, may_be_table_file};
use crate::target::COMPLETION_MARKER;
use crate::{Input, LakeFormat, LakeTable, Omission, Reason};

/// The local directories that an argument stands for.
#[derive(Debug, Default)]
pub struct Directories {
    /// The directories, sorted by name.
    pub paths: Vec<PathBuf>,
    /// The places that may be or contain further directories.
    pub omissions: Vec<Omission>,
}

/// Returns only the paths that [`survey_directories`] finds.
#[must_use]
pub fn directories(argument: &Path) -> Vec<PathBuf> {
    survey_directories(argument).paths
}

/// Returns the local directory that an argument names, or those that it matches as a glob pattern.
#[must_use]
pub fn survey_directories(argument: &Path) -> Directories {
    let mut found = Directories::default();
    if argument.is_dir() {
        found.paths.push(argument.to_owned());
    }
    let pattern = argument.to_str().filter(|name| name.contains(WILDCARDS) && !argument.exists());
    let matches = pattern.and_then(|pattern| glob::glob_with(pattern, MATCHING).ok());
    for matched in matches.into_iter().flatten() {
        match matched {
            Ok(path) if path.is_dir() => found.paths.push(path),
            Ok(path) if path.exists() => {}
            Ok(path) => found.omissions.push(omission(&path, Reason::Unreachable)),
            Err(error) => found.omissions.push(omission(error.path(), Reason::Unreachable)),
        }
    }
    found
}

pub(super) fn list(directory: &Path, pattern: &Pattern) -> io::Result<Listing> {
    let root = Path::new(".").join(directory);
    let mut tree = Tree::new(&directory.to_string_lossy());
    let mut pending = vec![PathBuf::new()];
    while let Some(below) = pending.pop() {
        for entry in fs::read_dir(root.join(&below))? {
            let entry = entry?;
            let relative = below.join(entry.file_name());
            let path = directory.join(&relative);
            let name = relative.to_string_lossy().into_owned();
            if !entry.file_type()?.is_dir() {
                if let Some(kind) = kind_of(path, &root) {
                    tree.add(name, kind);
                }
            } else if hidden_part(&name).is_none() && pattern.reaches_into(&name) {
                pending.push(relative);
            } else if !is_job_directory(&entry.file_name().to_string_lossy())
                || may_have_files(&path)
            {
                tree.add(name, Kind::Directory);
            }
        }
    }
    let listing = tree.select(pattern);
    Ok(Listing { lake_table: lake_table(&listing.inputs), ..listing })
}

/// Lists a file that was named directly. Its marker is beside it, or above its partition
/// directories, such as `day=1`.
pub(super) fn list_file(file: &Path) -> Listing {
    let mut input = Input::local(file);
    let mut omissions = Vec::new();
    for directory in file.ancestors().skip(1) {
        let job = directory.join(JOB_DIRECTORY);
        if input.is_part() && may_have_files(&job) {
            omissions.push(omission(&job, Reason::UnfinishedJob));
        }
        let marker = directory.join(COMPLETION_MARKER);
        input.marker = marker.is_file().then(|| Box::new(Input::local(&marker)));
        let name = directory.file_name().unwrap_or_default();
        if input.marker.is_some() || !name.as_encoded_bytes().contains(&b'=') {
            break;
        }
    }
    let listing = Listing::of(input);
    Listing { omissions, lake_table: lake_table(&listing.inputs), ..listing }
}

/// Classifies an entry that is not itself a directory. Returns `None` for a socket or a device.
fn kind_of(path: PathBuf, root: &Path) -> Option<Kind> {
    let Ok(metadata) = fs::metadata(&path) else { return Some(Kind::BrokenLink) };
    if metadata.is_file() {
        Some(Kind::File(Origin::Local(path)))
    } else if metadata.is_dir() {
        // Links to directories are not followed, because they can form a cycle.
        Some(Kind::Link { target: target_below(root, &path) })
    } else {
        metadata.file_type().is_fifo().then_some(Kind::Pipe)
    }
}

fn target_below(root: &Path, link: &Path) -> Option<String> {
    let target = link.canonicalize().ok()?;
    let relative = target.strip_prefix(root.canonicalize().ok()?).ok()?;
    Some(relative.to_string_lossy().into_owned())
}

/// Whether a directory has a file at any depth, or cannot be searched for one.
fn may_have_files(directory: &Path) -> bool {
    match fs::read_dir(directory) {
        Ok(entries) => entries.flatten().any(|entry| {
            !entry.file_type().is_ok_and(|it| it.is_dir()) || may_have_files(&entry.path())
        }),
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// Searches all directories above the inputs, because an argument may name a part of a table.
fn lake_table(inputs: &[Input]) -> Option<LakeTable> {
    let files = inputs.iter().filter(|input| may_be_table_file(&input.name));
    let mut parents = BTreeSet::new();
    for file in files.map(|input| Path::new(&input.name)) {
        parents.extend(file.parent().map(Path::to_owned));
        if file.is_symlink()
            && let Ok(target) = file.canonicalize()
        {
            parents.extend(target.parent().map(Path::to_owned));
        }
    }
    let parents: Vec<_> =
        parents.iter().filter_map(|it| Path::new(".").join(it).canonicalize().ok()).collect();
    let directories: BTreeSet<_> = parents.iter().flat_map(|parent| parent.ancestors()).collect();
    directories.into_iter().find_map(|directory| {
        let format = LakeFormat::ALL.into_iter().find(|format| has_log(directory, *format))?;
        Some(LakeTable { directory: directory.display().to_string(), format })
    })
}

fn has_log(directory: &Path, format: LakeFormat) -> bool {
    let entries = fs::read_dir(directory.join(format.metadata_directory()));
    let mut entries = entries.into_iter().flatten().take(METADATA_FILES_MAX).flatten();
    entries.any(|entry| format.is_metadata(&entry.file_name().to_string_lossy()))
}

fn omission(path: &Path, reason: Reason) -> Omission {
    Omission { name: path.display().to_string(), reason }
}
