//! A file that an import reads, wherever it is stored.

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use object_store::{ObjectMeta, ObjectStore};
use percent_encoding::percent_decode_str;

use crate::Blob;
use crate::archive::Archive;

/// The name of the directory in which Hive and Spark store the rows whose value is null.
const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";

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
pub(crate) enum Origin {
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

impl Input {
    pub(crate) fn named(name: &str, origin: Origin) -> Self {
        Self { name: name.to_owned(), relative: None, marker: None, origin }
    }

    pub(crate) fn local(path: &Path) -> Self {
        Self::named(&path.to_string_lossy(), Origin::Local(path.to_owned()))
    }

    /// Opens the input as an archive. Returns `None` for any other file, including a workbook.
    pub(crate) fn archive(&self) -> io::Result<Option<Archive>> {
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
        Ok(archive.filter(|archive| !archive.is_office_document()))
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

    /// Whether the file is named like a part of the output of Spark, Hadoop or an export.
    #[must_use]
    pub fn is_part(&self) -> bool {
        self.name.rsplit('/').next().is_some_and(|name| name.starts_with("part-"))
    }

    /// Returns the time of the last change to a local file or an object.
    #[must_use]
    pub fn modified_at(&self) -> Option<SystemTime> {
        match &self.origin {
            Origin::Local(path) => path.metadata().ok()?.modified().ok(),
            Origin::Object(_, object) => Some(object.last_modified.into()),
            Origin::StandardInput | Origin::Entry(..) => None,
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
