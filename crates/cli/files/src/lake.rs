//! Recognizes the directories of Delta Lake, Iceberg and Hudi tables.
//!
//! Only the log of such a table says which of its files and rows are current. Its directory also
//! holds the rows that were deleted, replaced or never committed.

use std::fmt;

/// How many files of a metadata directory are examined. This is one page of a listing in S3.
pub(crate) const METADATA_FILES_MAX: usize = 1_000;

/// A table to which some of the listed files belong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LakeTable {
    /// The path or URL of the table's directory.
    pub directory: String,
    /// The table's format.
    pub format: LakeFormat,
}

/// A format that keeps a table as data files and a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LakeFormat {
    /// Delta Lake.
    Delta,
    /// Apache Iceberg.
    Iceberg,
    /// Apache Hudi.
    Hudi,
}

impl LakeFormat {
    pub(crate) const ALL: [Self; 3] = [Self::Delta, Self::Iceberg, Self::Hudi];

    /// The subdirectory of a table that holds its log.
    pub(crate) const fn metadata_directory(self) -> &'static str {
        match self {
            Self::Delta => "_delta_log",
            Self::Iceberg => "metadata",
            Self::Hudi => ".hoodie",
        }
    }

    /// Whether a file of this name in the metadata directory identifies the format.
    pub(crate) fn is_metadata(self, name: &str) -> bool {
        // Only Iceberg's directory has a name that other programs use too.
        if self != Self::Iceberg {
            return true;
        }
        let version = name.trim_start_matches('v').split(['-', '.']).next().unwrap_or_default();
        (version.parse::<u32>().is_ok() && name.contains(".metadata.json"))
            || name.ends_with("-m0.avro")
    }

    /// If `path` is a metadata file of this format, returns the table's directory, which is empty
    /// or ends with a slash.
    pub(crate) fn table_of(self, path: &str) -> Option<&str> {
        let (directory, name) = path.rsplit_once('/')?;
        let table = directory.strip_suffix(self.metadata_directory())?;
        ((table.is_empty() || table.ends_with('/')) && self.is_metadata(name)).then_some(table)
    }
}

impl fmt::Display for LakeFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Delta => "Delta Lake",
            Self::Iceberg => "Iceberg",
            Self::Hudi => "Hudi",
        })
    }
}

/// Whether a table could have written this file. Some engines give their files no extension.
pub(crate) fn may_be_table_file(path: &str) -> bool {
    let extension = std::path::Path::new(path).extension();
    extension.is_none_or(|it| it == "parquet" || it == "orc" || it == "avro")
}
