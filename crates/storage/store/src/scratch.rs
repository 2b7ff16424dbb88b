//! Temporary files within a disk budget: the cached columns and the spilled rows of queries.
//!
//! Nothing here is synced, and no file outlives the process that wrote it. Files are open only
//! while they are read or written, so their number is not limited by file descriptors.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

/// The unit in which file systems allocate space.
const BLOCK_BYTES: u64 = 4_096;

/// A directory of temporary files.
#[derive(Debug)]
pub struct Scratch {
    /// The subdirectory of this run, which is created with its first file.
    directory: PathBuf,
    budget_bytes: u64,
    /// The budget, or less if the disk is nearly full.
    allowed_bytes: AtomicU64,
    used_bytes: AtomicU64,
    files_created: AtomicU64,
}

/// A temporary file, which is removed when this value is dropped.
#[derive(Debug)]
pub struct ScratchFile {
    scratch: Arc<Scratch>,
    number: u64,
    bytes: AtomicU64,
}

impl Scratch {
    /// Takes over a directory, and removes its previous contents in the background.
    #[must_use]
    pub fn open(root: &Path, budget_bytes: u64) -> Arc<Self> {
        let entries = fs::read_dir(root).into_iter().flatten().flatten();
        let earlier: Vec<_> = entries.map(|entry| entry.path()).collect();
        let run = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let candidates = (run..).map(|run| root.join(run.to_string()));
        let directory = { candidates }.find(|path| !earlier.contains(path)).unwrap_or_default();
        if !earlier.is_empty() {
            // Whatever is left is removed at the next start.
            let remove = move || earlier.iter().for_each(|path| drop(fs::remove_dir_all(path)));
            let _ = std::thread::Builder::new().name("scratch".to_owned()).spawn(remove);
        }
        let (used_bytes, files_created) = Default::default();
        let allowed_bytes = budget_bytes.into();
        Arc::new(Self { directory, budget_bytes, allowed_bytes, used_bytes, files_created })
    }

    /// Returns the most space that the files may ever use.
    #[must_use]
    pub const fn budget_bytes(&self) -> u64 {
        self.budget_bytes
    }

    /// Returns the space that the files use.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Reports the free space of the disk, and the reserve below which the node rejects writes. The
    /// files leave twice the reserve free, and take at most half of the space beyond that.
    pub fn set_free_bytes(&self, free_bytes: u64, reserve_bytes: u64) {
        let without_files = free_bytes.saturating_add(self.used_bytes());
        let spare = without_files.saturating_sub(reserve_bytes.saturating_mul(2));
        self.allowed_bytes.store(self.budget_bytes.min(spare / 2), Ordering::Relaxed);
    }

    /// Returns the space that the files may use at present.
    pub(crate) fn allowed_bytes(&self) -> u64 {
        self.allowed_bytes.load(Ordering::Relaxed)
    }

    /// Returns a new, empty file.
    #[must_use]
    pub fn file(self: &Arc<Self>) -> ScratchFile {
        let number = self.files_created.fetch_add(1, Ordering::Relaxed);
        ScratchFile { scratch: Arc::clone(self), number, bytes: AtomicU64::new(0) }
    }

    fn take(&self, bytes: u64) -> io::Result<()> {
        let allowed = self.allowed_bytes();
        let more = |used: u64| used.checked_add(bytes).filter(|used| *used <= allowed);
        match self.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, more) {
            Ok(_) => Ok(()),
            Err(_) if allowed < self.budget_bytes => {
                Err(io::Error::new(ErrorKind::StorageFull, "the disk is nearly full"))
            }
            Err(_) => Err(io::Error::new(
                ErrorKind::QuotaExceeded,
                format!("the temporary files of queries would exceed {allowed} bytes"),
            )),
        }
    }
}

impl ScratchFile {
    /// Returns the path of the file, which exists once something has been appended.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.scratch.directory.join(self.number.to_string())
    }

    /// Returns the length of the file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the space that the file takes on disk.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.bytes().next_multiple_of(BLOCK_BYTES)
    }

    /// Appends bytes. Only one thread may append at a time, and none may after an error.
    ///
    /// # Errors
    /// [`ErrorKind::QuotaExceeded`] if the budget is used up, [`ErrorKind::StorageFull`] if the
    /// disk is full or nearly full, or any error of the file system.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let length = self.bytes() + bytes.len() as u64;
        self.scratch.take(length.next_multiple_of(BLOCK_BYTES) - self.allocated_bytes())?;
        let is_new = self.bytes.swap(length, Ordering::Relaxed) == 0;
        let open = || File::options().append(true).create(is_new).open(self.path());
        let mut file = match open() {
            Err(error) if is_new && error.kind() == ErrorKind::NotFound => {
                fs::create_dir_all(&self.scratch.directory).and_then(|()| open())?
            }
            opened => opened?,
        };
        file.write_all(bytes)
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.path());
        self.scratch.used_bytes.fetch_sub(self.allocated_bytes(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_stay_within_the_budget_and_leave_the_reserve_free() {
        let root = tempfile::tempdir().expect("a directory");
        let scratch = Scratch::open(root.path(), 3 * BLOCK_BYTES);
        let (first, second) = (scratch.file(), scratch.file());
        first.append(&[1; 4_000]).and_then(|()| first.append(&[2; 100])).expect("fits");
        assert_eq!(fs::read(first.path()).expect("exists").len(), 4_100);
        let kind = |bytes: &[u8]| second.append(bytes).map_err(|error| error.kind());
        assert_eq!(kind(&[3; 4_097]), Err(ErrorKind::QuotaExceeded));
        let path = first.path();
        drop(first);
        assert!(!path.exists() && scratch.used_bytes() == 0);
        scratch.set_free_bytes(2_000_000, 1_000_000);
        assert_eq!(kind(&[3]), Err(ErrorKind::StorageFull));
        scratch.set_free_bytes(3_000_000, 1_000_000);
        assert_eq!(kind(&[3; 4_097]), Ok(()));
    }
}
