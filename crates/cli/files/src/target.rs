//! The directory or S3 prefix that receives the files of an export.

use std::io::{self, Write};
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt};

use crate::s3::{self, Credentials, Started};

/// The file that is written last, as by Spark and Hadoop.
pub(crate) const COMPLETION_MARKER: &str = "_SUCCESS";
/// The bytes of one upload request. S3 allows 10,000 of them for an object.
const CHUNK_BYTES: usize = 16 << 20;
const _: () = assert!(
    CHUNK_BYTES as u64 * 8 <= s3::UPLOAD_TIMEOUT.as_secs() * 500_000,
    "a chunk must not time out at 0.5 Mbit/s"
);

/// A place that was empty when the export started.
#[derive(Debug, Clone)]
pub struct Target(Arc<dyn ObjectStore>);

/// A file that is being written. It becomes visible only when it is finished.
pub struct Part {
    store: Arc<dyn ObjectStore>,
    path: Path,
    chunk: Vec<u8>,
    upload: Option<Box<dyn MultipartUpload>>,
    /// The previous chunk, which is sent while the next one is filled.
    sending: Option<Started<()>>,
}

impl Target {
    /// Opens a directory, which is created if necessary, or an S3 URL.
    ///
    /// # Errors
    /// If the place is not empty, or cannot be listed.
    pub fn open(place: &std::path::Path, credentials: Credentials) -> io::Result<Self> {
        let store: Arc<dyn ObjectStore> = match place.to_str().and_then(s3::split) {
            Some((bucket, prefix)) => {
                let prefix = Path::parse(prefix).map_err(io::Error::other)?;
                let bucket = s3::connect(bucket, credentials, s3::UPLOAD_TIMEOUT)?;
                Arc::new(PrefixStore::new(bucket, prefix))
            }
            None => {
                std::fs::create_dir_all(place)?;
                Arc::new(LocalFileSystem::new_with_prefix(place)?.with_fsync(true))
            }
        };
        let listed = Arc::clone(&store);
        let first = async move {
            let mut objects = listed.list(None);
            match objects.try_next().await? {
                // Consoles create a folder as the object `PREFIX/`, which is listed first.
                Some(folder) if folder.location.as_ref().is_empty() => objects.try_next().await,
                first => Ok(first),
            }
        };
        match s3::wait(first)? {
            Some(found) => Err(io::Error::other(format!(
                "it already contains {}; choose an empty directory or prefix",
                found.location
            ))),
            None => Ok(Self(store)),
        }
    }

    /// Starts a file.
    #[must_use]
    pub fn part(&self, name: &str) -> Part {
        let (store, path) = (Arc::clone(&self.0), Path::from(name));
        Part { store, path, chunk: Vec::new(), upload: None, sending: None }
    }

    /// Marks the export as complete, with a file that contains `summary`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn complete(&self, summary: &[u8]) -> io::Result<()> {
        let mut marker = self.part(COMPLETION_MARKER);
        marker.write_all(summary)?;
        marker.finish()
    }
}

impl Part {
    /// Writes the remaining bytes, and makes the file visible.
    ///
    /// # Errors
    /// If the store rejects a request.
    pub fn finish(&mut self) -> io::Result<()> {
        if self.upload.is_none() {
            let (store, path) = (Arc::clone(&self.store), self.path.clone());
            let contents = std::mem::take(&mut self.chunk);
            return s3::wait(async move { store.put(&path, contents.into()).await.map(drop) });
        }
        self.send_chunk()?;
        self.sending.take().map_or(Ok(()), Started::wait)?;
        let Some(mut upload) = self.upload.take() else { return Ok(()) };
        s3::wait(async move { upload.complete().await.map(drop) })
    }

    fn send_chunk(&mut self) -> io::Result<()> {
        self.sending.take().map_or(Ok(()), Started::wait)?;
        let (store, path) = (Arc::clone(&self.store), self.path.clone());
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => none.insert(s3::wait(async move { store.put_multipart(&path).await })?),
        };
        if !self.chunk.is_empty() {
            self.sending =
                Some(s3::start(upload.put_part(std::mem::take(&mut self.chunk).into()))?);
        }
        Ok(())
    }
}

impl Write for Part {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        // Some stores require all chunks but the last to have the same size.
        bytes = bytes.get(..CHUNK_BYTES - self.chunk.len()).unwrap_or(bytes);
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() == CHUNK_BYTES {
            self.send_chunk()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            // The store would otherwise keep the chunks of the unfinished file.
            let _ = s3::wait(async move { upload.abort().await });
        }
    }
}
