//! The disk space that backups, drills and snapshots may use without endangering writes.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::storage::maintenance::{DiskSpace, default_reserve, disk_space};

/// How often a job checks the free disk space.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An export that occupies less than this is not worth giving up, however full the disk is.
const HELD_BYTES_MIN: u64 = 1 << 20;

/// The disk on which a node keeps exports and the files of drills.
#[derive(Clone)]
pub(crate) struct Disk {
    path: PathBuf,
    /// If `None`, the reserve depends on the size of the disk.
    reserve_bytes: Option<u64>,
}

/// The size of the files in some directories.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    /// The size of the files without another link, which occupy space of their own.
    held_bytes: u64,
}

impl Disk {
    pub(crate) fn new(data_dir: Option<PathBuf>, reserve_bytes: Option<u64>) -> Self {
        Self { path: data_dir.unwrap_or_else(std::env::temp_dir), reserve_bytes }
    }

    /// Returns how many bytes can be written before the disk is near its reserve.
    pub(crate) async fn spare_bytes(&self) -> Result<u64, String> {
        let path = self.path.clone();
        let space = blocking(move || disk_space(&path)).await.map_err(|error| {
            format!("cannot get the free disk space of {}: {error}", self.path.display())
        })?;
        Ok(spare_bytes(space, self.reserve_bytes))
    }

    /// Whether the disk is known to be near its reserve. This call blocks.
    pub(crate) fn is_near_reserve(&self) -> bool {
        disk_space(&self.path).is_ok_and(|space| spare_bytes(space, self.reserve_bytes) == 0)
    }

    /// Returns once the disk is near its reserve.
    pub(crate) async fn until_near_reserve(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.spare_bytes().await == Ok(0) {
                return;
            }
        }
    }

    /// Returns why a backup is given up, once the disk is near its reserve while these exports
    /// hold copied rows, or files that compactions have replaced.
    pub(crate) async fn until_exports_endanger_writes(&self, exports: &[PathBuf]) -> String {
        loop {
            self.until_near_reserve().await;
            let Usage { held_bytes, .. } = Usage::of(exports.to_vec()).await;
            if held_bytes >= HELD_BYTES_MIN {
                return format!(
                    "the disk of {} is near its reserve, and the backup occupies {held_bytes} \
                     bytes of it; free disk space, or raise --backup-bandwidth",
                    self.path.display()
                );
            }
        }
    }
}

impl Usage {
    /// Measures directories. Files that cannot be read do not count, because an upload removes each
    /// file when it has been sent.
    pub(crate) async fn of(directories: Vec<PathBuf>) -> Self {
        let measure = move || {
            let mut usage = Self::default();
            directories.iter().for_each(|directory| usage.add(directory));
            Ok(usage)
        };
        blocking(measure).await.unwrap_or_default()
    }

    fn add(&mut self, directory: &Path) {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for file in entries.filter_map(|entry| entry.metadata().ok()) {
            self.bytes += file.len();
            self.held_bytes += if file.nlink() == 1 { file.len() } else { 0 };
        }
    }
}

/// The free space beyond the reserve and a margin, which gives a job time to stop.
fn spare_bytes(space: DiskSpace, reserve_bytes: Option<u64>) -> u64 {
    let margin = default_reserve(&space);
    space.free_bytes.saturating_sub(reserve_bytes.unwrap_or(margin)).saturating_sub(margin)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_space_ends_a_margin_before_the_reserve() {
        let table = [(300, None, 44), (256, None, 0), (300, Some(0), 172), (300, Some(900), 0)];
        for (free, reserve, spare) in table {
            let space = DiskSpace { free_bytes: free << 20, all_bytes: 1 << 30 };
            assert_eq!(spare_bytes(space, reserve.map(|mib: u64| mib << 20)), spare << 20);
        }
    }

    #[tokio::test]
    async fn an_export_endangers_writes_only_once_its_files_have_no_other_link() {
        let data = tempfile::tempdir().expect("a directory");
        let (live, exports) = (data.path().join("1.sst"), [data.path().join("export")]);
        fs::create_dir(&exports[0]).expect("creates");
        fs::write(&live, vec![0; 2 << 20]).expect("writes");
        fs::hard_link(&live, exports[0].join("1.sst")).expect("links");
        assert_eq!(Usage::of(exports.to_vec()).await, Usage { bytes: 2 << 20, held_bytes: 0 });

        fs::remove_file(live).expect("removes");
        let full = Disk { path: data.path().to_owned(), reserve_bytes: Some(u64::MAX) };
        assert!(full.is_near_reserve());
        let giving_up = full.until_exports_endanger_writes(&exports);
        let reason = tokio::time::timeout(Duration::from_secs(60), giving_up).await.expect("ends");
        assert!(reason.contains("occupies 2097152 bytes"), "{reason}");
    }
}
