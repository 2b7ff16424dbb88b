//! The parts of a source that a listing leaves out.

use std::fmt;

/// A file or directory that an argument covers, but that is not among its inputs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Omission {
    /// The path or URL.
    pub name: String,
    /// Why the file or directory is left out.
    pub reason: Reason,
}

/// Why a listing leaves something out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A link to a directory, or any link in an archive.
    Link,
    /// A link to a directory whose files are read under their own names.
    Alias,
    /// A broken link, or a directory that a pattern cannot search.
    Unreachable,
    /// A named pipe below a directory.
    Pipe,
    /// The directory in which a job keeps the files that it has not committed.
    UnfinishedJob,
    /// A file that a program has not finished copying.
    UnfinishedCopy,
    /// A directory that matches the pattern, although its files do not.
    MatchedDirectory,
    /// A directory with a hidden name.
    HiddenDirectory,
    /// A file with a hidden name. Most such files are markers or checksums.
    HiddenFile,
    /// An empty object in S3. Most such objects stand for directories.
    Empty,
}

impl Reason {
    /// Whether the omission is evidence that rows are missing.
    #[must_use]
    pub const fn loses_rows(self) -> bool {
        matches!(
            self,
            Self::Link
                | Self::Unreachable
                | Self::Pipe
                | Self::UnfinishedJob
                | Self::UnfinishedCopy
        )
    }

    /// Whether the omission is worth a message only if its name is that of a data file.
    #[must_use]
    pub const fn is_routine(self) -> bool {
        matches!(self, Self::HiddenFile | Self::Empty)
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Link => "links to directories and links in archives are not followed",
            Reason::Alias => "it is a link to a directory that is already read",
            Reason::Unreachable => "it is a broken link or cannot be accessed",
            Reason::Pipe => "it is a pipe",
            Reason::UnfinishedJob => "it has the files of a job that is running or has failed",
            Reason::UnfinishedCopy => "it is an unfinished copy",
            Reason::MatchedDirectory => "the pattern matches this directory, but not its files",
            Reason::HiddenDirectory | Reason::HiddenFile => "its name starts with . or _",
            Reason::Empty => "it is empty",
        };
        write!(out, "skipped {}, because {reason}", self.name)
    }
}
