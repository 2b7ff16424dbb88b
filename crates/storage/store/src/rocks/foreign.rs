//! Reads a RocksDB database that another program has created, without changing its directory.

mod damage;
mod records;
mod rows;

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rocksdb::{
    ColumnFamilyDescriptor, DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME, MergeOperands, Options,
    ReadOptions,
};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use thiserror::Error;

pub use self::damage::ForeignDamage;
use super::Database;

/// Keeps a database with thousands of files below the usual limit on file descriptors.
const OPEN_FILES_MAX: i32 = 256;
/// The text that precedes the name of a database's comparator in RocksDB's error.
const OTHER_COMPARATOR: &str = "does not match existing comparator ";

/// One column family of another program's database, including its unflushed writes.
pub struct ForeignDatabase {
    database: Database,
    family: String,
    /// Set when a read needs the merge operator of the other program.
    has_met_operands: Arc<AtomicBool>,
}

/// Why another program's database cannot be read. In every case, the user must intervene.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ForeignError {
    /// The directory has no database.
    #[error("it is not the directory of a RocksDB database, which has a file named CURRENT")]
    NoDatabase,
    /// A running program may change the files at any time.
    #[error(
        "another process has the database open: stop that process, or create a checkpoint and \
         import it"
    )]
    InUse,
    /// The unflushed writes are in another directory.
    #[error(
        "its write-ahead log is in {directory}: copy the *.log files from there into the \
         database's directory"
    )]
    LogElsewhere {
        /// The option `wal_dir` of the database.
        directory: String,
    },
    /// Only the database's own program knows the order of the keys.
    #[error(
        "its keys are ordered by the comparator {name}, but only the default comparator is \
         supported: export the rows with the database's own program"
    )]
    Comparator {
        /// The name of the comparator.
        name: String,
    },
    /// Only the database's own program can compute a value.
    #[error(
        "it has unmerged operands, which only its own merge operator can combine: run a full \
         compaction with the database's own program"
    )]
    UnmergedOperands,
    /// A row has several values, for which there is no common representation.
    #[error(
        "the row {key} was written with PutEntity, and has other columns than the default one: \
         export the rows with the database's own program"
    )]
    WideColumns {
        /// The first such key, with escapes.
        key: String,
    },
    /// The requested column family does not exist.
    #[error("it has no column family {name:?}; its column families are {}", .families.join(", "))]
    UnknownFamily {
        /// The requested name.
        name: String,
        /// All column families.
        families: Vec<String>,
    },
    /// No column family was requested, and several have rows.
    #[error("several column families have rows: {}", .families.join(", "))]
    SeveralFamilies {
        /// The column families that have rows.
        families: Vec<String>,
    },
    /// A file is missing, damaged or in an unsupported format.
    #[error("{detail}")]
    Unreadable {
        /// RocksDB's description of the problem.
        detail: String,
    },
}

impl From<rocksdb::Error> for ForeignError {
    fn from(error: rocksdb::Error) -> Self {
        let detail = error.into_string();
        match detail.split_once(OTHER_COMPARATOR) {
            Some((_, rest)) => {
                let name = rest.split("  The file ").next().unwrap_or(rest);
                Self::Comparator { name: name.trim().to_owned() }
            }
            None => Self::Unreadable { detail },
        }
    }
}

impl ForeignDatabase {
    /// Whether a directory contains a RocksDB database.
    #[must_use]
    pub fn exists(directory: &Path) -> bool {
        let current = directory.join("CURRENT");
        let is_short = fs::metadata(&current).is_ok_and(|it| it.is_file() && it.len() < 64);
        is_short && fs::read(current).is_ok_and(|name| name.starts_with(b"MANIFEST-"))
    }

    /// Opens a column family read-only. Without a name, opens the only one that has rows.
    ///
    /// # Errors
    /// Any [`ForeignError`].
    pub fn open(directory: &Path, family: Option<&str>) -> Result<Self, ForeignError> {
        if !Self::exists(directory) {
            return Err(ForeignError::NoDatabase);
        } else if is_locked(directory) {
            return Err(ForeignError::InUse);
        } else if let Some(directory) = separate_log(directory) {
            return Err(ForeignError::LogElsewhere { directory });
        }
        let mut families = Database::list_cf(&Options::default(), directory)?;
        if let Some(name) = family {
            if !families.iter().any(|family| family == name) {
                return Err(ForeignError::UnknownFamily { name: name.to_owned(), families });
            }
            // RocksDB always opens the default family.
            families.retain(|family| family == name || family == DEFAULT_COLUMN_FAMILY_NAME);
        }
        let has_met_operands = Arc::default();
        let database = open_families(directory, &families, &has_met_operands)?;
        let chosen = family.unwrap_or(DEFAULT_COLUMN_FAMILY_NAME).to_owned();
        let opened = Self { database, family: chosen, has_met_operands };
        if family.is_some() { Ok(opened) } else { opened.choose_from(families) }
    }

    /// Selects the only column family that has rows, or keeps the default one if none has any.
    fn choose_from(self, all: Vec<String>) -> Result<Self, ForeignError> {
        let mut families = Vec::new();
        for family in all {
            match self.read_family(&family, None, 0) {
                Ok(rows) if rows.is_empty() => {}
                Ok(_) | Err(ForeignError::UnmergedOperands) => families.push(family),
                Err(error) => return Err(error),
            }
        }
        match families.as_slice() {
            [] => Ok(self),
            [only] => Ok(Self { family: only.clone(), ..self }),
            _ => Err(ForeignError::SeveralFamilies { families }),
        }
    }

    /// The name of the column family that is read.
    #[must_use]
    pub fn family(&self) -> &str {
        &self.family
    }

    /// Whether the column family was last opened with `DBWithTTL`, which ends each value with the
    /// time of its write.
    #[must_use]
    pub fn has_ttl(&self) -> bool {
        let options = latest_options(self.database.path()).unwrap_or_default();
        let header = format!("[CFOptions \"{}\"]", self.family);
        let section = options.lines().map(str::trim).skip_while(|line| *line != header).skip(1);
        let mut section = section.take_while(|line| !line.starts_with('['));
        section.any(|line| {
            line.starts_with("compaction_filter") && line.contains("TtlCompactionFilter")
        })
    }

    /// Returns the keys and values that follow the key `after`, in order. The page ends with the
    /// row that reaches `bytes`, and is empty only at the end of the database.
    ///
    /// # Errors
    /// [`ForeignError::UnmergedOperands`] or [`ForeignError::Unreadable`].
    pub fn read(
        &self,
        after: Option<&[u8]>,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ForeignError> {
        self.read_family(&self.family, after, bytes)
    }

    fn read_family(
        &self,
        family: &str,
        after: Option<&[u8]>,
        bytes_wanted: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ForeignError> {
        let unopened = || ForeignError::Unreadable { detail: format!("{family} is not open") };
        let family = self.database.cf_handle(family).ok_or_else(unopened)?;
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut cursor = self.database.raw_iterator_cf_opt(&family, options);
        match after {
            Some(key) => cursor.seek([key, &[0]].concat()),
            None => cursor.seek_to_first(),
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some((key, value)) = cursor.item() {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            bytes += size_of::<(Bytes, Bytes)>() + key.len() + value.len();
            if bytes >= bytes_wanted {
                break;
            }
            cursor.next();
        }
        if self.has_met_operands.swap(false, Ordering::Relaxed) {
            return Err(ForeignError::UnmergedOperands);
        }
        cursor.status()?;
        Ok(rows)
    }
}

fn open_families(
    directory: &Path,
    families: &[String],
    has_met_operands: &Arc<AtomicBool>,
) -> Result<Database, ForeignError> {
    let mut options = Options::default();
    options.set_max_open_files(OPEN_FILES_MAX);
    // The default mode would silently drop every write after a damaged one. This mode still
    // accepts some damage, which `ForeignDatabase::damage` finds.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    let described = families.iter().map(|name| {
        let (mut options, has_met_operands) = (Options::default(), Arc::clone(has_met_operands));
        // Without an operator, RocksDB could not replay the log beyond the first operand.
        let fail = move |_: &[u8], _: Option<&[u8]>, _: &MergeOperands| {
            has_met_operands.store(true, Ordering::Relaxed);
            None
        };
        options.set_merge_operator("breccia.foreign", fail, |_, _, _| None);
        ColumnFamilyDescriptor::new(name, options)
    });
    Ok(Database::open_cf_descriptors_read_only(&options, directory, described, false)?)
}

/// Whether another process holds RocksDB's lock on a directory.
fn is_locked(directory: &Path) -> bool {
    let holder = |file| fcntl_getlk(file, &Flock::from(FlockType::WriteLock));
    File::open(directory.join("LOCK")).is_ok_and(|file| matches!(holder(file), Ok(Some(_))))
}

/// The directory of the write-ahead log, if the database's latest options name one and its own
/// directory has no log.
fn separate_log(directory: &Path) -> Option<String> {
    if file_names(directory)?.iter().any(|name| file_number(name, ".log").is_some()) {
        return None;
    }
    let options = latest_options(directory)?;
    let named = options.lines().find_map(|line| line.trim().strip_prefix("wal_dir="))?;
    // Older versions name the database's own directory, from which a copy may have been made.
    let is_own = named.is_empty() || ForeignDatabase::exists(Path::new(named));
    (!is_own).then(|| named.to_owned())
}

/// The text of the latest OPTIONS file.
fn latest_options(directory: &Path) -> Option<String> {
    let names = file_names(directory)?;
    let number = |name: &String| name.strip_prefix("OPTIONS-")?.parse::<u64>().ok();
    let (_, latest) = names.iter().filter_map(|name| Some((number(name)?, name))).max()?;
    fs::read_to_string(directory.join(latest)).ok()
}

fn file_names(directory: &Path) -> Option<Vec<String>> {
    let entries = fs::read_dir(directory).ok()?.filter_map(Result::ok);
    Some(entries.filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// The number in a name such as `000012.log`; `None` if RocksDB does not name its files so.
fn file_number(name: &str, extension: &str) -> Option<u64> {
    name.strip_suffix(extension)?.parse().ok()
}
