//! Lists the table files of one column family. RocksDB's `live_files` would hold the database's
//! mutex while it lists the files of all shards.

use rocksdb::ColumnFamilyMetaDataOptions;

use super::Database;

/// A current file of a family.
pub(super) struct TableFile {
    /// The name within the database's directory.
    pub(super) name: String,
    pub(super) level: i32,
    pub(super) bytes: u64,
    pub(super) first_key: Vec<u8>,
    pub(super) last_key: Vec<u8>,
}

/// Returns the files of a family, or none if it has been dropped.
pub(super) fn table_files(database: &Database, family: &str) -> Vec<TableFile> {
    let Some(family) = database.cf_handle(family) else { return Vec::new() };
    let everything = ColumnFamilyMetaDataOptions::default();
    let mut files = Vec::new();
    for level in database.get_column_family_metadata_cf_with_options(&family, &everything) {
        files.extend(level.sst_files().map(|file| TableFile {
            name: file.relative_filename(),
            level: level.level(),
            bytes: file.size(),
            first_key: file.smallest_key(),
            last_key: file.largest_key(),
        }));
    }
    files
}
