//! A node's part of a backup: sending the files of a shard.

mod reuse;

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use breccia_types::{ClusterId, ShardId};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::limits::{
    PIECE_BYTES_MAX, PIECES_IN_FLIGHT_MAX, READ_RATE_FACTOR, READ_RATE_MIN, RECORD_BYTES_MAX,
    REMEMBERED_AGE_MIN,
};
use crate::list::{Checked, List, ListReference, ListedFile, Piece};
use crate::store::blocking;
use crate::throttle::Throttle;
use crate::{Attempt, Backup, Error, Progress, Repository, hashes, key, layout};

/// The length of the name of a piece, in hexadecimal digits.
const PIECE_NAME_DIGITS: usize = 32;

/// Uploads shards. A node keeps one uploader, whose clones share the limits on bandwidth and
/// memory, and remember which files they have hashed and which pieces they have sent.
#[derive(Debug, Clone)]
pub struct Uploader(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    repository: Repository,
    reading: Throttle,
    sending: Throttle,
    /// One permit for each piece in memory.
    in_flight: Semaphore,
    memories: Mutex<HashMap<(ClusterId, ShardId), Memory>>,
    base: Mutex<Option<Base>>,
}

/// The last complete backup, as one attempt found it. Its `done` object describes every shard, so
/// the object is read once per attempt.
#[derive(Debug, Clone)]
struct Base {
    attempt: String,
    backup: Arc<Backup>,
}

/// What an uploader remembers about a shard.
#[derive(Debug, Default)]
struct Memory {
    /// The number of the backup for which the shard was last uploaded.
    number: u64,
    /// The hashes of the pieces of each file.
    hashes: HashMap<Identity, Vec<String>>,
    /// The pieces sent since the last complete backup, by hash.
    sent: HashMap<String, Piece>,
}

/// Identifies the contents of an immutable file. A name is not enough, because names are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Identity {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: SystemTime,
}

#[derive(Debug)]
struct Source {
    name: String,
    identity: Identity,
    /// Whether the file is old enough for its identity to be unique.
    settled: bool,
}

/// A request to upload one shard.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Upload {
    attempt: Attempt,
    shard: ShardId,
    directory: PathBuf,
    reuse: bool,
    resume: bool,
    remove_sent_files: bool,
}

/// The result of an upload, which the node returns to the coordinator. Its size is constant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Receipt {
    /// The uploaded shard.
    pub shard: ShardId,
    /// The size of the shard's files.
    pub size_bytes: u64,
    /// The size of the pieces that were not taken over from the last complete backup.
    pub new_bytes: u64,
    /// Whether an object that the last complete backup has for the shard was damaged or missing.
    #[serde(default)]
    pub found_damage: bool,
    pub(crate) attempt: String,
    pub(crate) list: ListReference,
}

/// An upload in progress.
struct Sending<'a> {
    shared: &'a Shared,
    upload: &'a Upload,
    progress: &'a Progress,
    /// The pieces that may be reused if they are still intact, by hash.
    reusable: HashMap<String, Piece>,
    /// The hashes of the reusable pieces that are not.
    unusable: Mutex<HashSet<String>>,
    found_damage: AtomicBool,
}

impl Upload {
    /// Describes the upload of `directory`, which must contain only regular files that no longer
    /// change. Names consist of ASCII letters, digits, `.`, `-` and `_`, and do not start with `.`.
    #[must_use]
    pub fn new(attempt: Attempt, shard: ShardId, directory: impl Into<PathBuf>) -> Self {
        Self {
            attempt,
            shard,
            directory: directory.into(),
            reuse: true,
            resume: false,
            remove_sent_files: false,
        }
    }

    /// Sets whether pieces in the store may be reused, which is the default. Disable this for a
    /// shard whose pieces may be damaged.
    #[must_use]
    pub fn reuse(self, reuse: bool) -> Self {
        Self { reuse, ..self }
    }

    /// Sets whether to look in the store for pieces that an earlier attempt under the same number
    /// has sent, even from a process that has since ended. This costs one request per new piece.
    #[must_use]
    pub fn resume(self, resume: bool) -> Self {
        Self { resume, ..self }
    }

    /// Sets whether each file is removed as soon as it is in the store, to free its disk space. The
    /// directory must then not be uploaded again, even after an error.
    #[must_use]
    pub fn remove_sent_files(self, remove_sent_files: bool) -> Self {
        Self { remove_sent_files, ..self }
    }
}

impl Uploader {
    /// Creates an uploader that sends at most `bytes_per_second`. `None` and 0 mean no limit.
    #[must_use]
    pub fn new(repository: Repository, bytes_per_second: Option<u64>) -> Self {
        let limit = bytes_per_second.filter(|rate| *rate > 0);
        let read_rate = limit.map(|rate| rate.saturating_mul(READ_RATE_FACTOR).max(READ_RATE_MIN));
        Self(Arc::new(Shared {
            repository,
            reading: Throttle::new(read_rate),
            sending: Throttle::new(bytes_per_second),
            in_flight: Semaphore::new(PIECES_IN_FLIGHT_MAX),
            memories: Mutex::default(),
            base: Mutex::default(),
        }))
    }

    /// Sends the pieces that the store lacks, and then the shard's list. Dropping the future
    /// cancels the upload.
    ///
    /// # Errors
    /// [`Error::KeysDiffer`], [`Error::NotShared`], [`Error::Superseded`], [`Error::Local`],
    /// [`Error::Invalid`] if the directory is empty or has an invalid entry, or an error of the
    /// store.
    pub fn upload<'a>(
        &'a self,
        upload: Upload,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Receipt, Error>> {
        Box::pin(async move {
            let mut sending = Sending {
                shared: &self.0,
                upload: &upload,
                progress,
                reusable: HashMap::new(),
                unusable: Mutex::default(),
                found_damage: AtomicBool::new(false),
            };
            sending.check_attempt().await?;
            let directory = upload.directory.clone();
            let sources = blocking(move || read_sources(&directory)).await?;
            progress.add_total(sources.iter().map(|source| source.identity.bytes).sum());
            sending.forget_outdated(&sources);
            sending.reusable = sending.find_reusable().await?;
            let files = stream::iter(sources).map(|source| sending.send_file(source));
            let mut files: Vec<ListedFile> =
                files.buffer_unordered(PIECES_IN_FLIGHT_MAX).try_collect().await?;
            files.sort_by(|a, b| a.name.cmp(&b.name));
            sending.send_list(List { shard: upload.shard, files }).await
        })
    }
}

impl Sending<'_> {
    async fn check_attempt(&self) -> Result<(), Error> {
        let (repository, attempt) = (&self.shared.repository, &self.upload.attempt);
        let number = attempt.number;
        attempt.check(repository)?;
        if repository.latest_number(attempt.cluster).await? > number {
            return Err(Error::Superseded { number });
        }
        if repository.store.length(&attempt.marker()).await?.is_none() {
            return Err(Error::NotShared { store: repository.location().to_string(), number });
        }
        Ok(())
    }

    /// Bounds the memory to the current files, and to the shards that this node still uploads.
    fn forget_outdated(&self, sources: &[Source]) {
        let Attempt { number, base, .. } = self.upload.attempt;
        self.shared.memories.lock().retain(|_, memory| memory.number >= base);
        self.with_memory(|memory| {
            let mut hashes = std::mem::take(&mut memory.hashes);
            let current = sources.iter().filter_map(|source| hashes.remove_entry(&source.identity));
            memory.hashes = current.collect();
            // Retention may delete older pieces, unless the last complete backup names them.
            memory.sent.retain(|_, piece| self.upload.reuse && piece.backup > base);
            memory.number = number;
        });
    }

    async fn find_reusable(&self) -> Result<HashMap<String, Piece>, Error> {
        let Attempt { number, base, .. } = self.upload.attempt;
        let mut reusable = HashMap::new();
        if self.upload.reuse && base > 0 {
            // Opening fails if that backup has another key.
            let list = match self.open_base().await {
                Ok(backup) => backup.list(self.upload.shard).await,
                Err(error) => Err(error),
            };
            match list {
                Ok(list) => {
                    reusable
                        .extend(list.pieces().map(|piece| (piece.sha256.clone(), piece.clone())));
                }
                Err(Error::NotInBackup { .. }) => {}
                Err(error) if error.concerns_one_backup() => {
                    self.found_damage.store(error.damaged_object().is_some(), Ordering::Relaxed);
                    tracing::info!(shard = %self.upload.shard, %error, "sending the whole shard");
                }
                Err(error) => return Err(error),
            }
        }
        reusable.extend(self.with_memory(|memory| memory.sent.clone()));
        reusable.retain(|_, piece| piece.backup <= number);
        Ok(reusable)
    }

    async fn open_base(&self) -> Result<Arc<Backup>, Error> {
        let attempt = &self.upload.attempt;
        let known = self.shared.base.lock().clone();
        if let Some(base) = known.filter(|base| base.attempt == attempt.id) {
            return Ok(base.backup);
        }
        let backup = self.shared.repository.open(attempt.cluster, Some(attempt.base)).await?;
        let backup = Arc::new(backup);
        let base = Base { attempt: attempt.id.clone(), backup: Arc::clone(&backup) };
        *self.shared.base.lock() = Some(base);
        Ok(backup)
    }

    async fn send_file(&self, source: Source) -> Result<ListedFile, Error> {
        let path = self.upload.directory.join(&source.name);
        let size = source.identity.bytes;
        let hashes = self.with_memory(|memory| memory.hashes.get(&source.identity).cloned());
        let mut hashes = hashes.unwrap_or_default().into_iter();
        let pieces = stream::iter(0..size.div_ceil(PIECE_BYTES_MAX)).map(|index| {
            let offset = index * PIECE_BYTES_MAX;
            self.send_piece(path.clone(), offset, PIECE_BYTES_MAX.min(size - offset), hashes.next())
        });
        let pieces: Vec<Piece> = pieces.buffered(PIECES_IN_FLIGHT_MAX).try_collect().await?;
        if source.settled {
            let hashes = pieces.iter().map(|piece| piece.sha256.clone()).collect();
            self.with_memory(|memory| memory.hashes.insert(source.identity, hashes));
        }
        if self.upload.remove_sent_files {
            blocking(move || fs::remove_file(&path).map_err(|error| Error::local(&path, &error)))
                .await?;
        }
        Ok(ListedFile { name: source.name, pieces })
    }

    async fn send_piece(
        &self,
        path: PathBuf,
        offset: u64,
        bytes: u64,
        remembered: Option<String>,
    ) -> Result<Piece, Error> {
        if let Some(sha256) = &remembered
            && let Some(piece) = self.reuse(sha256).await
        {
            return Ok(piece);
        }
        let _permit = self.shared.in_flight.acquire().await.map_err(Error::internal)?;
        let (contents, sha256) = self.read_piece(path.clone(), offset, bytes).await?;
        if remembered.is_some_and(|earlier| earlier != sha256) {
            let reason = "its contents have changed since an earlier backup, so it is damaged; run \
                          `breccia check`";
            return Err(Error::local(&path, &std::io::Error::other(reason)));
        }
        if let Some(piece) = self.reuse(&sha256).await {
            return Ok(piece);
        }
        let attempt = &self.upload.attempt;
        let name = self.piece_name(&path, offset, &sha256);
        let mut piece = Piece { backup: attempt.number, name, bytes, sha256, checked: None };
        if self.upload.resume
            && let Ok(confirmed) = self.confirm(&piece).await
        {
            piece = confirmed;
            self.progress.add_reused(bytes);
        } else {
            self.repair(&piece, &contents).await;
            let object = piece.object(attempt.cluster);
            let sealed = self.seal(object.clone(), contents).await?;
            self.put(&object, sealed).await?;
            let stamp = self.shared.repository.store.stamp(&object).await?;
            piece.checked = stamp.map(|stamp| Checked { backup: attempt.number, stamp });
            self.progress.add_transferred(bytes);
        }
        self.with_memory(|memory| memory.sent.insert(piece.sha256.clone(), piece.clone()));
        Ok(piece)
    }

    /// Derives the name of a piece from its place and contents, so that a later attempt finds it.
    fn piece_name(&self, path: &Path, offset: u64, sha256: &str) -> String {
        let Upload { attempt, shard, .. } = self.upload;
        let file = path.file_name().unwrap_or_default().display();
        let text = format!("{}/{shard}/{file}/{offset}/{sha256}", attempt.number);
        let mut name = match &self.shared.repository.key {
            Some(key) => key.hash_name(&text),
            None => hashes::sha256(text.as_bytes()),
        };
        name.truncate(PIECE_NAME_DIGITS);
        name
    }

    /// Reads and hashes a piece in slices. The buffer has room for encrypting it in place.
    async fn read_piece(
        &self,
        path: PathBuf,
        offset: u64,
        bytes: u64,
    ) -> Result<(Vec<u8>, String), Error> {
        let length = usize::try_from(bytes).map_err(Error::internal)?;
        let mut contents = Vec::with_capacity(length + key::OVERHEAD_BYTES);
        let mut hasher = hashes::Hasher::new();
        while contents.len() < length {
            let (path, start) = (path.clone(), contents.len());
            let slice_bytes = self.shared.sending.slice_bytes().min(bytes - start as u64);
            self.shared.reading.admit(slice_bytes).await;
            (contents, hasher) = blocking(move || {
                append_range(&path, offset + start as u64, slice_bytes, &mut contents)
                    .map_err(|error| Error::local(&path, &error))?;
                hasher.update(contents.get(start..).unwrap_or_default());
                Ok((contents, hasher))
            })
            .await?;
        }
        Ok((contents, hasher.finish()))
    }

    async fn send_list(&self, list: List) -> Result<Receipt, Error> {
        let Upload { attempt, shard, .. } = self.upload;
        let size_bytes = list.pieces().map(|piece| piece.bytes).sum();
        let new_bytes = list
            .pieces()
            .filter(|piece| piece.backup > attempt.base)
            .map(|piece| piece.bytes)
            .sum();
        let name = layout::new_list_name(*shard)?;
        let object = layout::record(attempt.cluster, attempt.number, &name);
        let json = blocking(move || serde_json::to_vec(&list).map_err(Error::internal)).await?;
        let sealed = self.seal(object.clone(), json).await?;
        let bytes = sealed.len() as u64;
        if bytes > RECORD_BYTES_MAX {
            return Err(Error::Invalid { reason: format!("shard {shard} has too many pieces") });
        }
        let (sha256, sealed) = blocking(move || Ok((hashes::sha256(&sealed), sealed))).await?;
        self.put(&object, sealed).await?;
        let list = ListReference { name, bytes, sha256 };
        let found_damage = self.found_damage.load(Ordering::Relaxed);
        Ok(Receipt {
            shard: *shard,
            size_bytes,
            new_bytes,
            found_damage,
            attempt: attempt.id.clone(),
            list,
        })
    }

    async fn seal(&self, object: String, mut contents: Vec<u8>) -> Result<Vec<u8>, Error> {
        let Some(key) = self.shared.repository.key.clone() else { return Ok(contents) };
        blocking(move || key.seal(&object, &mut contents).map(|()| contents)).await
    }

    async fn put(&self, object: &str, sealed: Vec<u8>) -> Result<(), Error> {
        let store = &self.shared.repository.store;
        store.put_throttled(object, sealed.into(), &self.shared.sending).await
    }

    fn with_memory<T>(&self, access: impl FnOnce(&mut Memory) -> T) -> T {
        let shard = (self.upload.attempt.cluster, self.upload.shard);
        access(self.shared.memories.lock().entry(shard).or_default())
    }
}

fn read_sources(directory: &Path) -> Result<Vec<Source>, Error> {
    let local = |error: io::Error| Error::local(directory, &error);
    let mut sources = Vec::new();
    for entry in fs::read_dir(directory).map_err(local)? {
        let entry = entry.map_err(local)?;
        let metadata = entry.metadata().map_err(local)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !metadata.is_file() || !layout::is_plain_name(&name) {
            let path = entry.path();
            let reason = format!("{} is not a regular file with a plain name", path.display());
            return Err(Error::Invalid { reason });
        }
        let modified = metadata.modified().map_err(local)?;
        let (device, inode, bytes) = (metadata.dev(), metadata.ino(), metadata.len());
        let settled = modified.elapsed().is_ok_and(|age| age >= REMEMBERED_AGE_MIN);
        sources.push(Source {
            name,
            identity: Identity { device, inode, bytes, modified },
            settled,
        });
    }
    if sources.is_empty() {
        return Err(Error::Invalid { reason: format!("{} has no files", directory.display()) });
    }
    // Older files are the most likely to be kept on disk only by their link in this directory.
    sources.sort_by_key(|source| source.identity.modified);
    Ok(sources)
}

fn append_range(path: &Path, offset: u64, bytes: u64, contents: &mut Vec<u8>) -> io::Result<()> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    if (file.take(bytes).read_to_end(contents)? as u64) < bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}
