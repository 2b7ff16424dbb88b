//! Finds the damage to another program's database that RocksDB accepts without an error.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use rocksdb::Options;
use thiserror::Error;

use super::records::{self, Framing};
use super::{Database, ForeignDatabase, ForeignError, file_number, open_families};

/// A sign that a readable database lacks writes. The text continues the database's name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ForeignDamage {
    /// A log or the MANIFEST has intact records after a damaged one.
    #[error("has a damaged record in the middle of {file}, so writes are missing")]
    Gap {
        /// The name of the file.
        file: String,
    },
    /// The MANIFEST is truncated, and there is a table file that its remainder does not name.
    #[error("has a truncated MANIFEST, so the rows in {file} are not read")]
    LostTable {
        /// The name of the newest such table file.
        file: String,
    },
    /// A log or the MANIFEST does not end with a whole record.
    #[error(
        "has an incomplete record at the end of {file}: this is normal after a crash, but writes \
         are missing if the file was truncated"
    )]
    TornTail {
        /// The name of the file.
        file: String,
    },
    /// The MANIFEST looks intact, but does not name a table file.
    #[error(
        "has the table file {file}, which its MANIFEST does not name: this is normal after a \
         crash, but rows are missing if the MANIFEST is outdated"
    )]
    UnlistedTable {
        /// The name of the newest such table file.
        file: String,
    },
    /// The directory has no log at all.
    #[error("has no write-ahead log (NUMBER.log), so unflushed writes are missing")]
    NoLog,
}

impl ForeignDamage {
    /// Whether this is evidence of missing writes, rather than a suspicion.
    #[must_use]
    pub const fn loses_rows(&self) -> bool {
        matches!(self, Self::Gap { .. } | Self::LostTable { .. })
    }
}

impl ForeignDatabase {
    /// Examines the logs, the MANIFEST and the names of the table files.
    ///
    /// # Errors
    /// [`ForeignError::Unreadable`] if a file cannot be read.
    pub fn damage(&self) -> Result<Vec<ForeignDamage>, ForeignError> {
        examine(self.database.path(), self.listed_tables().as_ref())
            .map_err(|error| ForeignError::Unreadable { detail: error.to_string() })
    }

    /// Returns the numbers of the table files of all column families, or `None` if one of the other
    /// families cannot be opened, for example because of its comparator.
    fn listed_tables(&self) -> Option<BTreeSet<u64>> {
        let directory = self.database.path();
        let families = Database::list_cf(&Options::default(), directory).ok()?;
        let files = if families.iter().all(|name| self.database.cf_handle(name).is_some()) {
            self.database.live_files().ok()?
        } else {
            open_families(directory, &families, &Arc::default()).ok()?.live_files().ok()?
        };
        files.iter().map(|file| file_number(file.name.trim_start_matches('/'), ".sst")).collect()
    }
}

fn examine(directory: &Path, listed: Option<&BTreeSet<u64>>) -> io::Result<Vec<ForeignDamage>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        names.insert(entry?.file_name().to_string_lossy().into_owned());
    }
    let unlisted = names.iter().rfind(|name| {
        let number = file_number(name, ".sst");
        listed.zip(number).is_some_and(|(listed, number)| !listed.contains(&number))
    });
    let manifest = fs::read_to_string(directory.join("CURRENT"))?;
    let mut found = Vec::new();
    found.extend(match (check_file(directory, manifest.trim_end(), 0)?, unlisted.cloned()) {
        (Some(ForeignDamage::TornTail { .. }), Some(file)) => {
            Some(ForeignDamage::LostTable { file })
        }
        (None, Some(file)) => Some(ForeignDamage::UnlistedTable { file }),
        (damage, _) => damage,
    });
    let mut has_log = false;
    for name in &names {
        if let Some(number) = file_number(name, ".log") {
            has_log = true;
            found.extend(check_file(directory, name, number)?);
        }
    }
    if !has_log {
        found.push(ForeignDamage::NoLog);
    }
    Ok(found)
}

fn check_file(directory: &Path, name: &str, number: u64) -> io::Result<Option<ForeignDamage>> {
    let framing = File::open(directory.join(name)).and_then(|file| records::check(file, number));
    let file = name.to_owned();
    Ok(match framing.map_err(|error| io::Error::other(format!("{name}: {error}")))? {
        Framing::Intact => None,
        Framing::TornTail => Some(ForeignDamage::TornTail { file }),
        Framing::Gap => Some(ForeignDamage::Gap { file }),
    })
}
