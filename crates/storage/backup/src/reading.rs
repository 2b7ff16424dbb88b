//! Checking and fetching the files of a complete backup.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use breccia_types::{ClusterId, ShardId};
use futures::future::{BoxFuture, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};

use crate::done::{Done, DoneShard};
use crate::limits::{PIECES_IN_FLIGHT_MAX, RECORD_BYTES_MAX, REQUESTS_IN_FLIGHT_MAX};
use crate::list::{List, ListedFile, Piece};
use crate::store::{Found, blocking, create_directory};
use crate::{Damage, Error, Progress, Repository, Summary, hashes, key, layout};

/// A complete backup whose `done` object has been authenticated.
#[derive(Debug, Clone)]
pub struct Backup {
    pub(crate) repository: Repository,
    summary: Summary,
    shards: Vec<DoneShard>,
}

/// A file of a shard in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileSummary {
    /// The file's name, which is a single path component.
    pub name: String,
    /// The file's length.
    pub size_bytes: u64,
}

/// A file that is being fetched, under a temporary name.
struct PartialFile {
    file: File,
    path: PathBuf,
}

impl Backup {
    pub(crate) fn new(repository: Repository, cluster: ClusterId, done: Done) -> Self {
        Self { repository, summary: done.summary(cluster), shards: done.shards }
    }

    /// Returns the backup's description.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Checks every shard's list, and that every piece is in the store with its length. The
    /// contents of the pieces are not read.
    ///
    /// # Errors
    /// [`Error::Damaged`], or an error of the store.
    pub fn check_present(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.check_present_without(None))
    }

    /// Checks like [`Backup::check_present`], but treats the object `without` as damaged.
    pub(crate) async fn check_present_without(&self, without: Option<&str>) -> Result<(), Error> {
        for shard in &self.shards {
            let list = self.list(shard.id).await?;
            let pieces: Vec<&Piece> = list.pieces().collect();
            for chunk in pieces.chunks(REQUESTS_IN_FLIGHT_MAX) {
                let mut checks = Vec::new();
                for piece in chunk {
                    checks.push(self.check_piece(shard.id, piece, without));
                }
                try_join_all(checks).await?;
            }
        }
        Ok(())
    }

    async fn check_piece(
        &self,
        shard: ShardId,
        piece: &Piece,
        without: Option<&str>,
    ) -> Result<(), Error> {
        let object = piece.object(self.summary.cluster);
        let expected_bytes = self.repository.stored_bytes(piece);
        let damage = match self.repository.store.length(&object).await? {
            None => Damage::Missing,
            Some(found_bytes) if found_bytes != expected_bytes => {
                Damage::Length { expected_bytes, found_bytes }
            }
            Some(_) if without == Some(object.as_str()) => Damage::Altered,
            Some(_) => return Ok(()),
        };
        Err(Error::damaged(&object, damage, Some(shard)))
    }

    /// Returns the files of a shard, sorted by name.
    ///
    /// # Errors
    /// [`Error::NotInBackup`], [`Error::Damaged`], or an error of the store.
    pub fn files(&self, shard: ShardId) -> BoxFuture<'_, Result<Vec<FileSummary>, Error>> {
        Box::pin(async move {
            let files = self.list(shard).await?.files.into_iter();
            let summary =
                |file: ListedFile| FileSummary { size_bytes: file.size_bytes(), name: file.name };
            Ok(files.map(summary).collect())
        })
    }

    /// Fetches all files of a shard into `directory`, checks their hashes, and makes them durable.
    ///
    /// The directory is created if necessary, and files with the same names are replaced. A file
    /// gets its name only once it is complete. After an error, the directory may contain temporary
    /// files, which the next fetch of the same shard replaces.
    ///
    /// # Errors
    /// [`Error::NotInBackup`], [`Error::Damaged`], [`Error::Local`], or an error of the store.
    pub fn fetch<'a>(
        &'a self,
        shard: ShardId,
        directory: &'a Path,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let list = self.list(shard).await?;
            self.fetch_list(list, directory, progress).await
        })
    }

    /// Fetches the named files of a shard, in the same way as [`Backup::fetch`].
    ///
    /// # Errors
    /// [`Error::NotInBackup`], [`Error::Damaged`], [`Error::Local`], or an error of the store.
    pub fn fetch_files<'a>(
        &'a self,
        shard: ShardId,
        names: &'a [String],
        directory: &'a Path,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut list = self.list(shard).await?;
            list.files.retain(|file| names.contains(&file.name));
            let is_absent = |name: &&String| list.files.iter().all(|file| file.name != **name);
            if let Some(name) = names.iter().find(is_absent) {
                let what = format!("the file {name} of shard {shard}");
                return Err(Error::NotInBackup { number: self.summary.number, what });
            }
            self.fetch_list(list, directory, progress).await
        })
    }

    async fn fetch_list(
        &self,
        list: List,
        directory: &Path,
        progress: &Progress,
    ) -> Result<(), Error> {
        progress.add_total(list.files.iter().map(ListedFile::size_bytes).sum());
        on_path(directory.to_owned(), create_directory).await?;
        let List { shard, files } = list;
        stream::iter(files.into_iter().enumerate())
            .map(|(index, file)| {
                let temporary = directory.join(format!(".fetching.{index}"));
                self.fetch_file(shard, file, temporary, progress)
            })
            .buffer_unordered(PIECES_IN_FLIGHT_MAX)
            .try_collect::<()>()
            .await?;
        on_path(directory.to_owned(), |directory| File::open(directory)?.sync_all()).await
    }

    async fn fetch_file(
        &self,
        shard: ShardId,
        listed: ListedFile,
        temporary: PathBuf,
        progress: &Progress,
    ) -> Result<(), Error> {
        let target = temporary.with_file_name(&listed.name);
        let partial = Arc::new(on_path(temporary, PartialFile::create).await?);
        let mut end = 0;
        stream::iter(listed.pieces)
            .map(|piece| {
                let offset = end;
                end += piece.bytes;
                self.fetch_piece(shard, piece, (Arc::clone(&partial), offset), progress)
            })
            .buffer_unordered(PIECES_IN_FLIGHT_MAX)
            .try_collect::<()>()
            .await?;
        on_path(target, move |target| {
            partial.file.sync_all()?;
            fs::rename(&partial.path, target)
        })
        .await
    }

    async fn fetch_piece(
        &self,
        shard: ShardId,
        piece: Piece,
        destination: (Arc<PartialFile>, u64),
        progress: &Progress,
    ) -> Result<(), Error> {
        let _permit = self.repository.fetching.acquire().await.map_err(Error::internal)?;
        let bytes = piece.bytes;
        let contents = self.repository.read_piece(self.summary.cluster, shard, piece).await?;
        blocking(move || {
            let (partial, offset) = destination;
            let written = partial.file.write_all_at(&contents, offset);
            written.map_err(|error| Error::local(&partial.path, &error))
        })
        .await?;
        progress.add_transferred(bytes);
        Ok(())
    }

    /// Reads and checks the list of a shard.
    pub(crate) async fn list(&self, shard: ShardId) -> Result<List, Error> {
        let Summary { cluster, number, .. } = self.summary;
        let Some(reference) = self.shards.iter().find(|s| s.id == shard).map(|s| s.list.clone())
        else {
            return Err(Error::NotInBackup { number, what: format!("shard {shard}") });
        };
        let object = layout::record(cluster, number, &reference.name);
        let stored =
            self.repository.get(shard, &object, reference.bytes.min(RECORD_BYTES_MAX)).await?;
        let key = self.repository.key.clone();
        blocking(move || {
            Some(stored)
                .filter(|stored| hashes::sha256(stored) == reference.sha256)
                .and_then(|stored| unseal(key.as_ref(), &object, stored.into()))
                .and_then(|json| List::decode(&json, shard, number))
                .ok_or_else(|| Error::damaged(&object, Damage::Altered, Some(shard)))
        })
        .await
    }
}

impl Repository {
    /// Returns the contents of a piece, if they have its hash.
    pub(crate) async fn read_piece(
        &self,
        cluster: ClusterId,
        shard: ShardId,
        piece: Piece,
    ) -> Result<Vec<u8>, Error> {
        let object = piece.object(cluster);
        let stored = self.get(shard, &object, self.stored_bytes(&piece)).await?;
        let key = self.key.clone();
        blocking(move || {
            unseal(key.as_ref(), &object, stored.into())
                .filter(|contents| hashes::sha256(contents) == piece.sha256)
                .ok_or_else(|| Error::damaged(&object, Damage::Altered, Some(shard)))
        })
        .await
    }

    async fn get(
        &self,
        shard: ShardId,
        object: &str,
        expected_bytes: u64,
    ) -> Result<bytes::Bytes, Error> {
        let damage = match self.store.get(object, expected_bytes).await? {
            Found::Bytes(bytes) if bytes.len() as u64 == expected_bytes => return Ok(bytes),
            Found::Bytes(bytes) => {
                Damage::Length { expected_bytes, found_bytes: bytes.len() as u64 }
            }
            Found::TooLarge(found_bytes) => Damage::Length { expected_bytes, found_bytes },
            Found::Nothing => Damage::Missing,
        };
        Err(Error::damaged(object, damage, Some(shard)))
    }

    /// Returns the length of a piece's object.
    fn stored_bytes(&self, piece: &Piece) -> u64 {
        piece.bytes + self.key.as_ref().map_or(0, |_| key::OVERHEAD_BYTES as u64)
    }
}

impl PartialFile {
    /// Creates a new file, so that a leftover link is never followed or written through.
    fn create(path: &Path) -> io::Result<Self> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(Self { file: File::create_new(path)?, path: path.to_owned() }),
        }
    }
}

fn unseal(key: Option<&key::Key>, object: &str, stored: Vec<u8>) -> Option<Vec<u8>> {
    match key {
        Some(key) => key.unseal(object, stored),
        None => Some(stored),
    }
}

/// Runs I/O on a blocking thread, and names `path` in its error.
async fn on_path<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    blocking(move || work(&path).map_err(|error| Error::local(&path, &error))).await
}
