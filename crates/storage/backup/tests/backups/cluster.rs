//! A stand-in for a cluster: two shards and the meta shard, each with a directory of files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use breccia_backup::{
    Attempt, Completion, Error, Key, Location, Progress, Receipt, Repository, Summary, Upload,
    Uploader,
};
use breccia_types::{ClusterId, Level, ShardId, Timestamp};
use tempfile::TempDir;

pub(crate) const ID: ClusterId = ClusterId::new([0xab; 16]);
pub(crate) const LOW: ShardId = ShardId::new(7);
pub(crate) const HIGH: ShardId = ShardId::new(3);
pub(crate) const SHARDS: [ShardId; 3] = [LOW, HIGH, ShardId::META];

/// The names and contents of the files of each shard.
pub(crate) type Contents = BTreeMap<ShardId, BTreeMap<String, Vec<u8>>>;

pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) directory: TempDir,
    pub(crate) repository: Repository,
    pub(crate) uploader: Uploader,
}

pub(crate) fn key(digit: char) -> Option<Key> {
    Some(Key::parse(&digit.to_string().repeat(64)).unwrap())
}

/// Returns the time at which the backup with this number is taken.
pub(crate) fn hour(number: u64) -> Timestamp {
    Timestamp::from_micros(0).saturating_add(Duration::from_hours(number))
}

impl Cluster {
    /// Creates a cluster whose store is a directory that does not exist yet.
    pub(crate) fn new(key: Option<Key>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let repository = Repository::new(Location::directory(directory.path().join("store")), key);
        let uploader = Uploader::new(repository.clone(), None);
        let cluster = Self { id: ID, directory, repository, uploader };
        for shard in SHARDS {
            fs::create_dir(cluster.source(shard)).unwrap();
            cluster.write(shard, "1.sst", format!("the rows of {shard}").as_bytes());
        }
        cluster
    }

    /// Restarts the cluster with other settings.
    pub(crate) fn configure(&mut self, location: Location, key: Option<Key>) {
        self.repository = Repository::new(location, key);
        self.uploader = Uploader::new(self.repository.clone(), None);
    }

    pub(crate) fn set_key(&mut self, key: Option<Key>) {
        self.configure(self.repository.location().clone(), key);
    }

    pub(crate) fn store(&self) -> PathBuf {
        self.directory.path().join("store")
    }

    pub(crate) fn source(&self, shard: ShardId) -> PathBuf {
        self.directory.path().join(shard.to_string())
    }

    pub(crate) fn write(&self, shard: ShardId, name: &str, bytes: &[u8]) {
        fs::write(self.source(shard).join(name), bytes).unwrap();
    }

    pub(crate) fn contents(&self) -> Contents {
        SHARDS.into_iter().map(|shard| (shard, read_files(&self.source(shard)))).collect()
    }

    /// Returns the names of the cluster's objects in a folder, such as `data/1`.
    pub(crate) fn objects(&self, folder: &str) -> Vec<String> {
        let folder = format!("{}/{folder}", self.id);
        let path = self.store().join(&folder);
        let files = if path.exists() { read_files(&path) } else { BTreeMap::new() };
        files.into_keys().map(|name| format!("{folder}/{name}")).collect()
    }

    pub(crate) async fn begin(&self, number: u64) -> Attempt {
        self.repository.begin(self.id, number).await.unwrap()
    }

    pub(crate) fn request(&self, attempt: &Attempt, shard: ShardId) -> Upload {
        Upload::new(through_json(attempt), shard, self.source(shard))
    }

    pub(crate) async fn upload(&self, upload: Upload) -> Result<Receipt, Error> {
        self.uploader.upload(upload, &Progress::default()).await.map(|sent| through_json(&sent))
    }

    pub(crate) async fn upload_all(&self, attempt: &Attempt) -> Result<Completion, Error> {
        let mut completion = completion(attempt);
        for (shard, slots) in SHARDS.into_iter().zip([Some(0..=99), Some(100..=16_383), None]) {
            completion.add(self.upload(self.request(attempt, shard)).await?, slots);
        }
        Ok(completion)
    }

    pub(crate) async fn back_up(&self, number: u64) -> Result<Summary, Error> {
        let attempt = self.repository.begin(self.id, number).await?;
        self.repository.complete(self.upload_all(&attempt).await?).await
    }

    pub(crate) async fn restore(&self, number: u64) -> Result<Contents, Error> {
        let backup = self.repository.open(self.id, Some(number)).await?;
        let (target, mut contents) = (tempfile::tempdir().unwrap(), Contents::new());
        for shard in &backup.summary().shards {
            let directory = target.path().join(shard.id.to_string());
            backup.fetch(shard.id, &directory, &Progress::default()).await?;
            contents.insert(shard.id, read_files(&directory));
        }
        Ok(contents)
    }

    pub(crate) async fn listed(&self) -> Vec<u64> {
        let listing = self.repository.list(self.id).await.unwrap();
        listing.backups.iter().map(|backup| backup.number).collect()
    }
}

pub(crate) fn completion(attempt: &Attempt) -> Completion {
    Completion::new(attempt.clone(), hour(attempt.number), Level::new(7), Duration::from_millis(18))
}

pub(crate) fn read_files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries.map(|e| (e.file_name().into_string().unwrap(), fs::read(e.path()).unwrap())).collect()
}

/// Passes a value on as a message between nodes, which must be small.
fn through_json<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
    let json = serde_json::to_string(value).unwrap();
    assert!(json.len() < 400, "{json}");
    serde_json::from_str(&json).unwrap()
}
