//! Access to the objects in a directory or in S3, with deadlines and classified errors.

mod s3;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::time::Duration;

use breccia_types::Timestamp;
use bytes::Bytes;
use futures::future::try_join_all;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ListResult, ObjectStore, ObjectStoreExt, PutMode};
use tokio::sync::OnceCell;

use self::s3::Purpose;
use crate::limits::{
    CREATE_TRIES_MAX, OPERATION_TIMEOUT, RECORD_BYTES_MAX, REQUESTS_IN_FLIGHT_MAX,
};
use crate::location::Root;
use crate::throttle::Throttle;
use crate::{Error, Location, hashes};

/// The length of a stamp, in hexadecimal digits.
const STAMP_DIGITS: usize = 16;

/// The objects below a location's root. The store connects at its first use, so a node can start
/// while the store is unreachable.
pub(crate) struct Store {
    pub(crate) location: Location,
    operation_timeout: Duration,
    backend: OnceCell<Arc<dyn ObjectStore>>,
    /// The client for all writes, once the server has asked for checksums.
    checksummed: OnceCell<Arc<dyn ObjectStore>>,
}

/// The result of reading an object.
pub(crate) enum Found {
    Nothing,
    /// The object exceeds the reader's limit, and has this length.
    TooLarge(u64),
    Bytes(Bytes),
}

/// An object directly inside a folder.
pub(crate) struct Entry {
    /// The last component of the object's name.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) modified_at: Timestamp,
}

impl Store {
    pub(crate) fn new(location: Location) -> Self {
        let operation_timeout = match location.root {
            Root::Directory(_) => OPERATION_TIMEOUT,
            Root::S3 { .. } => s3::operation_timeout(location.s3_options.as_deref()),
        };
        Self { location, operation_timeout, backend: OnceCell::new(), checksummed: OnceCell::new() }
    }

    /// Creates the root if it is a directory that has not been used yet. Reading never creates it.
    pub(crate) async fn create_root(&self) -> Result<(), Error> {
        let Root::Directory(path) = self.location.root.clone() else { return Ok(()) };
        if self.backend.initialized() {
            return self.existing_backend().await.map(drop);
        }
        self.on_disk(move || create_directory(&path)).await
    }

    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        self.write(name, &bytes, PutMode::Overwrite).await?.map_err(|error| self.classify(&error))
    }

    /// Writes an object, with a checksum if the server requires one. The inner error is the store's.
    async fn write(
        &self,
        name: &str,
        bytes: &Bytes,
        mode: PutMode,
    ) -> Result<object_store::Result<()>, Error> {
        let (backend, path) = (self.existing_backend().await?, self.path(name)?);
        if !self.checksummed.initialized() {
            let put = backend.put_opts(&path, bytes.clone().into(), mode.clone().into());
            match self.in_time(put).await? {
                Err(error) if s3::asks_for_checksum(&error) => {}
                result => return Ok(result.map(drop)),
            }
        }
        let backend = self.checksummed.get_or_try_init(|| self.client(Purpose::ChecksummedWrites));
        let put = backend.await?.put_opts(&path, bytes.clone().into(), mode.into());
        Ok(self.in_time(put).await?.map(drop))
    }

    /// Writes a new object at the rate of `throttle`. A directory may share its disk with the
    /// database, so it receives the object in slices that are synced one by one.
    pub(crate) async fn put_throttled(
        &self,
        name: &str,
        mut bytes: Bytes,
        throttle: &Throttle,
    ) -> Result<(), Error> {
        let root = match &self.location.root {
            Root::Directory(root) if !throttle.is_unlimited() => root,
            _ => {
                throttle.admit(bytes.len() as u64).await;
                return self.put(name, bytes).await;
            }
        };
        self.existing_backend().await?;
        let path = root.join(self.path(name)?.as_ref());
        let mut file = self.on_disk(move || PartialFile::create(path)).await?;
        let slice_bytes = usize::try_from(throttle.slice_bytes()).map_err(Error::internal)?;
        while !bytes.is_empty() {
            let slice = bytes.split_to(slice_bytes.min(bytes.len()));
            throttle.admit(slice.len() as u64).await;
            file = self.on_disk(move || file.append(&slice).map(|()| file)).await?;
        }
        self.on_disk(move || file.finish()).await
    }

    /// Writes an object unless it exists. Returns whether the object now has these contents, so
    /// that a retry after a lost response has the same result.
    pub(crate) async fn create(&self, name: &str, bytes: Bytes) -> Result<bool, Error> {
        let mut tries = 0;
        loop {
            let Err(error) = self.write(name, &bytes, PutMode::Create).await? else {
                return Ok(true);
            };
            match self.get(name, RECORD_BYTES_MAX).await? {
                Found::Bytes(found) => return Ok(found == bytes),
                Found::TooLarge(_) => return Ok(false),
                Found::Nothing => tries += 1,
            }
            if matches!(error, object_store::Error::NotImplemented { .. }) {
                // The operator has disabled conditional writes, so the read above must suffice.
                return self.put(name, bytes).await.map(|()| true);
            }
            if tries == CREATE_TRIES_MAX {
                return Err(self.classify(&error));
            }
        }
    }

    pub(crate) async fn get(&self, name: &str, bytes_max: u64) -> Result<Found, Error> {
        let Some(backend) = self.backend().await? else { return Ok(Found::Nothing) };
        let path = self.path(name)?;
        let read = async {
            let object = backend.get(&path).await?;
            if object.meta.size > bytes_max {
                return Ok(Found::TooLarge(object.meta.size));
            }
            object.bytes().await.map(Found::Bytes)
        };
        Ok(self.unless_missing(read).await?.unwrap_or(Found::Nothing))
    }

    /// Returns the length of an object, or `None` if it does not exist.
    pub(crate) async fn length(&self, name: &str) -> Result<Option<u64>, Error> {
        let Some(backend) = self.backend().await? else { return Ok(None) };
        let path = self.path(name)?;
        Ok(self.unless_missing(backend.head(&path)).await?.map(|object| object.size))
    }

    /// Returns a digest of an object's length, ETag and modification time, or `None` if it does not
    /// exist.
    pub(crate) async fn stamp(&self, name: &str) -> Result<Option<String>, Error> {
        let Some(backend) = self.backend().await? else { return Ok(None) };
        let path = self.path(name)?;
        Ok(self.unless_missing(backend.head(&path)).await?.map(|object| {
            let tag = object.e_tag.unwrap_or_default();
            let text = format!("{}/{tag}/{}", object.size, object.last_modified.timestamp_micros());
            let mut stamp = hashes::sha256(text.as_bytes());
            stamp.truncate(STAMP_DIGITS);
            stamp
        }))
    }

    /// Deletes those of the objects that exist.
    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), Error> {
        for chunk in names.chunks(REQUESTS_IN_FLIGHT_MAX) {
            try_join_all(chunk.iter().map(|name| self.delete_one(name))).await?;
        }
        Ok(())
    }

    async fn delete_one(&self, name: &str) -> Result<(), Error> {
        let (backend, path) = (self.existing_backend().await?, self.path(name)?);
        self.unless_missing(backend.delete(&path)).await.map(drop)
    }

    /// Makes the deletions in a folder of a directory durable, which the library does not do.
    pub(crate) async fn sync_folder(&self, folder: &str) -> Result<(), Error> {
        self.in_folder(folder, |folder| File::open(folder)?.sync_all()).await
    }

    /// Deletes the temporary files that interrupted writes have left in a folder of a directory.
    /// Listings do not show them.
    pub(crate) async fn delete_temporary(&self, folder: &str) -> Result<(), Error> {
        self.in_folder(folder, remove_temporary_files).await
    }

    /// Runs `work` if the store is a directory, and ignores that the folder may be gone.
    async fn in_folder(
        &self,
        folder: &str,
        work: fn(&std::path::Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let Root::Directory(root) = &self.location.root else { return Ok(()) };
        let folder = root.join(folder);
        self.on_disk(move || match work(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        })
        .await
    }

    /// Returns the names of the folders directly inside `folder`.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let folders = self.list(folder).await?.map(|list| list.common_prefixes).unwrap_or_default();
        Ok(folders.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    /// Returns the objects directly inside `folder`.
    pub(crate) async fn entries(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let objects = self.list(folder).await?.map(|list| list.objects).unwrap_or_default();
        let entries = objects.into_iter().filter_map(|object| {
            Some(Entry {
                name: object.location.filename()?.to_owned(),
                bytes: object.size,
                modified_at: Timestamp::from_micros(object.last_modified.timestamp_micros()),
            })
        });
        Ok(entries.collect())
    }

    async fn list(&self, folder: &str) -> Result<Option<ListResult>, Error> {
        let Some(backend) = self.backend().await? else { return Ok(None) };
        let path = self.path(folder)?;
        let listed = self.in_time(backend.list_with_delimiter(Some(&path))).await?;
        listed.map(Some).map_err(|error| self.classify(&error))
    }

    async fn existing_backend(&self) -> Result<&Arc<dyn ObjectStore>, Error> {
        // Otherwise, backups would continue on the disk below an unmounted volume.
        if let (Some(_), Root::Directory(path)) = (self.backend.get(), self.location.root.clone())
            && !self.on_disk(move || path.try_exists()).await?
        {
            let reason = "the directory has disappeared; mount its volume, or create it again";
            return Err(self.unreachable(reason.into()));
        }
        self.backend().await?.ok_or_else(|| self.unreachable("the directory does not exist".into()))
    }

    /// Returns `None` if the store is a directory that does not exist.
    async fn backend(&self) -> Result<Option<&Arc<dyn ObjectStore>>, Error> {
        if let (None, Root::Directory(path)) = (self.backend.get(), &self.location.root) {
            let path = path.clone();
            if !self.on_disk(move || path.try_exists()).await? {
                return Ok(None);
            }
        }
        self.in_time(self.backend.get_or_try_init(|| self.connect())).await?.map(Some)
    }

    async fn connect(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        if matches!(self.location.root, Root::S3 { .. })
            && let Err(error) = self.client(Purpose::Probe).await?.head(&Path::default()).await
            && s3::is_unanswered(&error)
        {
            return Err(self.classify(&error));
        }
        self.client(Purpose::General).await
    }

    async fn client(&self, purpose: Purpose) -> Result<Arc<dyn ObjectStore>, Error> {
        let location = self.location.clone();
        // Building a client resolves a path or reads the system's certificates.
        blocking(move || build_client(&location, purpose)).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.in_time(blocking(move || Ok(work()))).await??.map_err(|error| self.classify(&error))
    }

    async fn unless_missing<T>(
        &self,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>, Error> {
        match self.in_time(work).await? {
            Ok(value) => Ok(Some(value)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.classify(&error)),
        }
    }

    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::time::timeout(self.operation_timeout, work).await.map_err(|_| {
            self.unreachable(format!("no response within {} s", self.operation_timeout.as_secs()))
        })
    }

    fn path(&self, name: &str) -> Result<Path, Error> {
        Path::parse(name).map_err(|error| self.classify(&error))
    }

    fn classify(&self, error: &(dyn std::error::Error + 'static)) -> Error {
        let (store, mut reason, mut kind) = (self.location.to_string(), error.to_string(), None);
        for cause in std::iter::successors(Some(error), |error| error.source()) {
            kind = cause.downcast_ref::<io::Error>().map(io::Error::kind).or(kind);
            let text = cause.to_string();
            if !reason.contains(&text) {
                reason = format!("{reason}: {text}");
            }
        }
        let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
        // The S3 client exposes the status and the error code of most responses only as text.
        let mentions = |texts: &[&str]| texts.iter().any(|text| reason.contains(text));
        if matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
            || mentions(&["507 Insufficient Storage", "QuotaExceeded"])
        {
            Error::Full { store, reason }
        } else if matches!(kind, Some(ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied))
            || mentions(&["401 Unauthorized", "403 Forbidden"])
        {
            Error::ReadOnly { store, reason }
        } else {
            Error::Unreachable { store, reason }
        }
    }

    fn unreachable(&self, reason: String) -> Error {
        Error::Unreachable { store: self.location.to_string(), reason }
    }
}

/// An object in a directory that is being written. Its file is removed unless it is finished.
struct PartialFile {
    file: File,
    temporary: std::path::PathBuf,
    path: std::path::PathBuf,
}

impl PartialFile {
    fn create(path: std::path::PathBuf) -> io::Result<Self> {
        path.parent().map_or(Ok(()), create_directory)?;
        // The library ignores such names in listings, and retention removes them after a crash.
        let mut temporary = path.clone().into_os_string();
        // Two attempts at a backup may be writing the same piece.
        let mut suffix = [0; 8];
        aws_lc_rs::rand::fill(&mut suffix).map_err(io::Error::other)?;
        temporary.push(format!("#{}", u64::from_ne_bytes(suffix)));
        Ok(Self { file: File::create(&temporary)?, temporary: temporary.into(), path })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.file.sync_data()
    }

    fn finish(self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.path)?;
        sync_parent(&self.path)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

fn build_client(location: &Location, purpose: Purpose) -> Result<Arc<dyn ObjectStore>, Error> {
    let invalid = |reason| Error::InvalidLocation { url: location.to_string(), reason };
    match &location.root {
        Root::Directory(path) => {
            let directory = LocalFileSystem::new_with_prefix(path)
                .map_err(|error| invalid(error.to_string()))?;
            Ok(Arc::new(directory.with_fsync(true).with_automatic_cleanup(true)))
        }
        Root::S3 { bucket, prefix } => {
            let bucket = s3::client(bucket, location.s3_options.as_deref(), purpose);
            Ok(Arc::new(PrefixStore::new(bucket.map_err(invalid)?, prefix.clone())))
        }
    }
}

fn remove_temporary_files(folder: &std::path::Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        // The library writes the object `NAME` to `NAME#NUMBER` first.
        if entry.file_name().to_string_lossy().contains('#') {
            fs::remove_file(entry.path())?;
        }
    }
    // This succeeds only if nothing else is left.
    let _ = fs::remove_dir(folder);
    Ok(())
}

/// Runs disk I/O, hashing or encryption on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
}

/// Durably creates a directory and its missing parents.
pub(crate) fn create_directory(path: &std::path::Path) -> io::Result<()> {
    let missing: Vec<_> = path
        .ancestors()
        .take_while(|path| !path.as_os_str().is_empty() && !path.exists())
        .collect();
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Makes the directory entry of `path` durable.
pub(crate) fn sync_parent(path: &std::path::Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(std::path::Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_has_time_for_two_attempts_however_long_they_may_take() {
        for (setting, seconds) in [("2s", 300), ("10m", 1_380)] {
            let options = [("AWS_TIMEOUT".to_owned(), setting.to_owned())];
            let store = Store::new(Location::parse("s3://b").unwrap().with_s3_options(options));
            assert_eq!(store.operation_timeout.as_secs(), seconds);
        }
    }

    #[test]
    fn errors_of_a_file_system_say_whether_it_is_full_or_read_only() {
        let store = Store::new(Location::directory("/backups"));
        for (kind, expected) in [
            (ErrorKind::StorageFull, "/backups is full"),
            (ErrorKind::QuotaExceeded, "/backups is full"),
            (ErrorKind::ReadOnlyFilesystem, "/backups is read-only"),
            (ErrorKind::PermissionDenied, "/backups is read-only"),
            (ErrorKind::StaleNetworkFileHandle, "/backups is unreachable"),
        ] {
            let source = Box::new(io::Error::from(kind));
            let error = store.classify(&object_store::Error::Generic { store: "test", source });
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
