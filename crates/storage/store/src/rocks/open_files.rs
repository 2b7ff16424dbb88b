//! Divides the process's file descriptors among its databases.
//!
//! All databases together keep at most three eighths of the limit open. Client connections get
//! half, and the rest is left for peers and temporary files. Beyond its share, RocksDB holds one
//! descriptor of the directory for each shard that was created or imported since it was opened.

use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::Options;
use rustix::process::{Resource, getrlimit};

use super::OpenDatabase;

/// The most files that one database keeps open, however high the limit is.
const FILES_MAX: u64 = 32_768;
/// RocksDB accepts no smaller number.
const FILES_MIN: u64 = 20;

/// The open databases of the process, which may run several nodes.
static OPEN: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

/// Which of a node's two databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DatabaseRole {
    Data,
    Log,
}

struct Entry {
    role: DatabaseRole,
    database: Arc<OpenDatabase>,
    files: u64,
}

/// An open database's share of the descriptors, given back when this is dropped.
pub(crate) struct FileShare(Arc<OpenDatabase>);

impl DatabaseRole {
    /// Limits the open files of a database that is about to be opened.
    pub(crate) fn limit_open_files(self, options: &mut Options) {
        let files = self.files(descriptor_limit(), self.count(&OPEN.lock()) + 1);
        options.set_max_open_files(i32::try_from(files).unwrap_or(i32::MAX));
        // Each partition of RocksDB's cache of open files rounds its part of the limit up.
        let partition_bits = (files / 64).max(1).ilog2().min(6);
        options.set_table_cache_num_shard_bits(partition_bits.cast_signed());
    }

    /// How many files each of so many databases in this role may keep open.
    fn files(self, limit: u64, databases: u64) -> u64 {
        let thirty_seconds = match self {
            Self::Data => 9,
            Self::Log => 3,
        };
        (limit / 32 * thirty_seconds / databases).clamp(FILES_MIN, FILES_MAX)
    }

    fn count(self, open: &[Entry]) -> u64 {
        open.iter().map(|entry| u64::from(entry.role == self)).sum()
    }
}

impl FileShare {
    /// Registers a database that was just opened, and reduces the shares of the others.
    pub(crate) fn new(role: DatabaseRole, database: Arc<OpenDatabase>) -> Self {
        let mut open = OPEN.lock();
        let files = role.files(descriptor_limit(), role.count(&open) + 1);
        for other in open.iter_mut().filter(|other| other.role == role && other.files > files) {
            other.files = files;
            let changed = other.database.set_db_options(&[("max_open_files", &files.to_string())]);
            if let Err(error) = changed {
                tracing::warn!(%error, "cannot lower a database's limit on open files");
            }
        }
        open.push(Entry { role, database: Arc::clone(&database), files });
        Self(database)
    }
}

impl Drop for FileShare {
    fn drop(&mut self) {
        OPEN.lock().retain(|entry| !Arc::ptr_eq(&entry.database, &self.0));
    }
}

fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_databases_together_stay_within_three_eighths_of_the_limit() {
        for (limit, nodes) in [(256, 1), (1_024, 1), (1_024, 3), (65_536, 5), (1 << 20, 1)] {
            let files = nodes
                * (DatabaseRole::Data.files(limit, nodes) + DatabaseRole::Log.files(limit, nodes));
            assert!(files <= limit / 8 * 3, "{files} of {limit} for {nodes} nodes");
        }
    }
}
