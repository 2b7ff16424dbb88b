//! Reads the RocksDB databases of other programs as the rows of an import.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::vec;

use anyhow::{Context, Result};
use breccia_client::{Column, Timestamp};
use breccia_command::exit::Failure;
use breccia_command::progress;
use breccia_files::Input;
use breccia_store::{ForeignDatabase, ForeignError};
use breccia_transfer::exported::{Content, ExportedRow};
use bytes::Bytes;
use indicatif::ProgressBar;

use super::files::Names;
use super::format::Format;
use super::lines::Numbered;
use super::omissions::{Omissions, Severity};
use super::table::RowForm;
use super::{AllRows, Import, NOTHING};

/// The size of the rows that are read at a time.
const PAGE_BYTES: usize = 4 << 20;

/// The rows of several databases, one database after another.
pub(super) struct Databases {
    names: Names,
    /// The databases that have not been read, each with its index.
    remaining: vec::IntoIter<(usize, PathBuf)>,
    family: Option<String>,
    /// The time to live of `DBWithTTL`, if the values end in the time of their write.
    ttl: Option<Duration>,
    current: Option<(usize, Reader)>,
    bar: ProgressBar,
}

/// Reads one database from its start.
struct Reader {
    directory: PathBuf,
    database: ForeignDatabase,
    page: vec::IntoIter<(Bytes, Bytes)>,
    last_key: Option<Bytes>,
    rows: u64,
}

/// Returns the directories of an import, or `None` if it does not read RocksDB databases.
pub(super) fn list(import: &Import, omissions: &mut Omissions) -> Result<Option<Vec<PathBuf>>> {
    // Without --format, a pattern stands for files, and it may cover a large tree.
    let is_detected = || import.files.iter().any(|file| ForeignDatabase::exists(file));
    let is_requested = import.format == Some(Format::Rocksdb)
        || import.column_family.is_some()
        || import.source_ttl.is_some();
    if !is_requested && !is_detected() {
        return Ok(None);
    }
    let has_other_format = import.format.is_some_and(|format| format != Format::Rocksdb);
    if has_other_format || import.has_parsing_option() {
        return Err(Failure::usage(
            "the keys and values of a RocksDB database are copied as bytes, so --key and the other \
             options for files do not apply to it",
        )
        .into());
    }
    let mut all = Vec::new();
    for argument in &import.files {
        let mut directories = breccia_files::survey_directories(argument);
        if directories.paths.is_empty() {
            let name = argument.display();
            return Err(
                Failure::fix(format!("cannot read {name}: it is not a local directory")).into()
            );
        }
        directories.omissions.iter().for_each(|omission| omissions.note_omission(omission));
        all.append(&mut directories.paths);
    }
    for directory in &all {
        let name = directory.to_string_lossy();
        let database = ForeignDatabase::open(directory, import.column_family.as_deref());
        let found = database.and_then(|database| database.damage());
        for damage in found.map_err(|error| unreadable(directory, &error)).context(NOTHING)? {
            let severity = if damage.loses_rows() { Severity::Damaged } else { Severity::Suspect };
            omissions.note(&name, severity, &format!("{name} {damage}"));
        }
    }
    Ok(Some(all))
}

/// The error for an argument that was read as files, if it stands for databases or their files.
pub(super) fn mistaken_for_files(argument: &Path, inputs: &[Input]) -> Option<Failure> {
    let directories = match inputs {
        [] => breccia_files::directories(argument),
        _ => {
            let others =
                inputs.iter().filter(|it| !it.is_pipe() && Format::named(&it.name).is_none());
            others.filter_map(|input| Path::new(&input.name).parent().map(Path::to_owned)).collect()
        }
    };
    let database = directories.iter().find(|directory| ForeignDatabase::exists(directory))?;
    Some(Failure::usage(format!(
        "{} is a RocksDB database: name its directory, or use --format rocksdb with a pattern that \
         matches the directories of several databases",
        database.display()
    )))
}

impl Databases {
    /// Checks that every row of every database can be read completely.
    pub(super) fn open(
        import: Import,
        directories: Vec<PathBuf>,
        bar: ProgressBar,
    ) -> Result<Self> {
        let family = import.column_family;
        let mut families = BTreeSet::new();
        for directory in &directories {
            progress::go_on(&bar, None, &format!("checking {}", directory.display()));
            let mut reader = Reader::open(directory, family.as_deref())?;
            if reader.database.has_ttl() && import.source_ttl.is_none() {
                return Err(Failure::usage(format!(
                    "{} was opened with DBWithTTL, which does not store its time to live: give \
                     that time with --source-ttl, or 0s if the rows do not expire",
                    directory.display()
                ))
                .into());
            }
            reader.database.verify_rows().map_err(|error| unreadable(directory, &error))?;
            families.extend(reader.next()?.map(|_| reader.database.family().to_owned()));
        }
        if families.len() > 1 {
            let families = Vec::from_iter(families).join(", ");
            return Err(Failure::fix(format!(
                "the databases have their rows in different column families: {families}; choose \
                 one with --column-family"
            ))
            .into());
        }
        progress::go_on(&bar, None, "reading rows");
        let names = Names::of_databases(directories.iter().map(|it| it.display().to_string()));
        let remaining = Vec::from_iter(directories.into_iter().enumerate()).into_iter();
        Ok(Self { names, remaining, family, ttl: import.source_ttl, current: None, bar })
    }
}

impl AllRows for Databases {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        loop {
            if let Some((index, reader)) = &mut self.current
                && let Some((key, value)) = reader.next()?
            {
                self.bar.inc(size_of_row(&key, &value));
                return Ok(Some((
                    Names::number(*index, reader.rows),
                    row_of(key, value, self.ttl),
                )));
            }
            self.current = None;
            let Some((index, directory)) = self.remaining.next() else { return Ok(None) };
            self.current = Some((index, Reader::open(&directory, self.family.as_deref())?));
        }
    }

    fn names(&self) -> Names {
        self.names.clone()
    }

    fn kind(&self) -> Option<RowForm> {
        Some(RowForm::default())
    }

    fn has_whole_rows(&self) -> bool {
        true
    }

    fn is_stream(&self) -> bool {
        false
    }

    fn columns(&self) -> Option<Vec<Column>> {
        None
    }
}

impl Reader {
    fn open(directory: &Path, family: Option<&str>) -> Result<Self, Failure> {
        let opened = ForeignDatabase::open(directory, family);
        let database = opened.map_err(|error| unreadable(directory, &error))?;
        let (directory, page) = (directory.to_owned(), Vec::new().into_iter());
        Ok(Self { directory, database, page, last_key: None, rows: 0 })
    }

    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Failure> {
        if self.page.len() == 0 {
            let page = self.database.read(self.last_key.as_deref(), PAGE_BYTES);
            let page = page.map_err(|error| unreadable(&self.directory, &error))?;
            self.last_key = page.last().map(|(key, _)| key.clone()).or(self.last_key.take());
            self.page = page.into_iter();
        }
        Ok(self.page.next().inspect(|_| self.rows += 1))
    }
}

/// With a time to live, a value ends in the time of its write, in seconds since 1970.
fn row_of(key: Bytes, mut value: Bytes, ttl: Option<Duration>) -> Result<ExportedRow, String> {
    let mut expires_at = None;
    if let Some(ttl) = ttl {
        let (own, seconds) = value.split_last_chunk().ok_or("the value has no timestamp")?;
        let written_at =
            Timestamp::from_micros(i64::from(u32::from_le_bytes(*seconds)) * 1_000_000);
        expires_at = (!ttl.is_zero()).then(|| written_at.saturating_add(ttl));
        value.truncate(own.len());
    }
    Ok(ExportedRow { key, content: Content::Value(value), version: None, expires_at })
}

fn size_of_row(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

fn unreadable(directory: &Path, error: &ForeignError) -> Failure {
    let remedy = match error {
        ForeignError::SeveralFamilies { .. } => "; choose one with --column-family",
        ForeignError::Unreadable { detail } if detail.contains("not supported in this build") => {
            "; change the compression to Snappy, LZ4 or zstd in the database's own program, and run \
             a full compaction"
        }
        // RocksDB names the file in its other errors.
        ForeignError::Unreadable { detail } if detail == "Corruption: checksum mismatch" => {
            " in a write-ahead log (*.log) or in the MANIFEST file"
        }
        _ => "",
    };
    Failure::fix(format!("cannot read {}: {error}{remedy}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timestamp_of_a_database_with_a_time_to_live_becomes_the_expiry_time() {
        let row = |seconds| {
            let value = Bytes::from_static(b"tea\x02\0\0\0");
            let row = row_of("k".into(), value, Some(Duration::from_secs(seconds))).expect("valid");
            assert_eq!(row.content.bytes(), b"tea");
            row.expires_at
        };
        assert_eq!(row(3), Some(Timestamp::from_micros(5_000_000)));
        assert_eq!(row(0), None);
    }
}
