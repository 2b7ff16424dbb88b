//! Copies of data directories.

use std::io::ErrorKind;
use std::path::Path;

use tempfile::TempDir;

/// What a kill leaves of an idle node: a copy of its files. Its locks go with the process.
pub fn killed(data: &Path) -> TempDir {
    let left = tempfile::tempdir().expect("a directory");
    copy(data, left.path());
    left
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("makes a directory");
    for entry in std::fs::read_dir(from).expect("lists") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy(&entry.path(), &target);
        } else if entry.file_name() != "LOCK" {
            match std::fs::copy(entry.path(), target) {
                // RocksDB needs it no more, and has removed it meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                copied => drop(copied.expect("copies")),
            }
        }
    }
}
