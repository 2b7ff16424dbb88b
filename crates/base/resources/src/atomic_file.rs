//! Replaces a small file so that a crash leaves its old contents or its new ones.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The users who may read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    /// The umask of the process decides.
    Default,
    /// Only the owner may read the file.
    Owner,
    /// Every user may read the file, regardless of the umask.
    All,
}

/// Creates or replaces a file, and returns once the change would survive a power failure.
///
/// The contents are first written to `PATH.new`, which a crash can leave behind, so a path must
/// have one writer at a time. A symbolic link at `path` is replaced, not followed.
///
/// # Errors
/// If the file cannot be written or synced. It then has its old contents or its new ones.
pub fn write(path: &Path, contents: &[u8], readers: Readers) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    // A leftover file would pass on its permissions.
    match fs::remove_file(&unfinished) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        removed => removed?,
    }
    let mode = if readers == Readers::Default { 0o666 } else { 0o600 };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&unfinished)?;
    if readers == Readers::All {
        file.set_permissions(Permissions::from_mode(0o644))?;
    }
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    match File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remains_of_a_crash_affect_neither_contents_nor_permissions() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("a.token");
        let unfinished = directory.path().join("a.token.new");
        for (readers, mode) in [(Readers::All, 0o644), (Readers::Owner, 0o600)] {
            fs::write(&unfinished, "a longer text").expect("writes");
            fs::set_permissions(&unfinished, Permissions::from_mode(0o666)).expect("sets");
            write(&path, b"new", readers).expect("writes");
            assert_eq!(fs::read(&path).expect("reads"), b"new");
            assert_eq!(path.metadata().expect("exists").permissions().mode() & 0o777, mode);
            assert!(!unfinished.exists());
        }
    }

    #[test]
    fn a_failed_write_keeps_the_old_contents() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("cursor");
        write(&path, b"old", Readers::Default).expect("writes");
        fs::create_dir(directory.path().join("cursor.new")).expect("creates");
        assert!(write(&path, b"new", Readers::Default).is_err());
        assert_eq!(fs::read(&path).expect("reads"), b"old");
    }
}
