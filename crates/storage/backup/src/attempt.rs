//! The coordinator's part of a backup: beginning it and completing it.
//!
//! Each number has one `done` object, which can be created only once. A backup begins by creating
//! it, with the contents [`ABANDONED`], for all earlier backups that are not complete. From then on
//! the last complete backup cannot change, so retention keeps the pieces that this backup reuses.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use breccia_types::{ClusterId, Level, ShardId, Timestamp};
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::done::{ABANDONED, Done, DoneShard};
use crate::limits::FORMAT;
use crate::{Backup, Error, Receipt, Repository, Summary, hashes, layout};

/// One attempt to make a backup, which the coordinator sends to the nodes that upload its shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attempt {
    /// The cluster that is being backed up.
    pub cluster: ClusterId,
    /// The backup's number.
    pub number: u64,
    /// Distinguishes attempts under the same number.
    pub(crate) id: String,
    pub(crate) key_fingerprint: Option<String>,
    /// The number of the last complete backup, or 0.
    pub(crate) base: u64,
}

/// Everything that the coordinator needs to complete a backup.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Completion {
    attempt: Attempt,
    taken_at: Timestamp,
    level: Level,
    writes_held: Duration,
    shards: Vec<(Receipt, Option<RangeInclusive<u16>>)>,
    finishes: BTreeMap<ShardId, Vec<u8>>,
}

impl Repository {
    /// Begins a backup, and creates the store's directory if necessary. Afterwards, no backup with
    /// a lower number can become complete.
    ///
    /// # Errors
    /// [`Error::Superseded`] if a higher number has begun, or this number is complete.
    pub fn begin(&self, cluster: ClusterId, number: u64) -> BoxFuture<'_, Result<Attempt, Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            if number == 0 {
                return Err(Error::Invalid { reason: "backups are numbered from 1".into() });
            }
            let (id, key_fingerprint) = (hashes::random()?, self.key_fingerprint());
            let mut attempt = Attempt { cluster, number, id, key_fingerprint, base: 0 };
            self.store.create_root().await?;
            // Racing coordinators write before they list, so at least one sees the other.
            self.store.put(&attempt.marker(), Bytes::from_static(b"begun\n")).await?;
            let numbers = self.numbers(cluster).await?;
            if numbers.last().is_some_and(|latest| *latest > number)
                || self.store.length(&layout::done(cluster, number)).await?.is_some()
            {
                return Err(Error::Superseded { number });
            }
            for earlier in numbers.into_iter().rev().filter(|earlier| *earlier < number) {
                if !self.abandon(cluster, earlier).await? {
                    // That backup has already abandoned those before it.
                    attempt.base = earlier;
                    break;
                }
            }
            Ok(attempt)
        })
    }

    /// Keeps a backup from completing, even if it has not begun in the store yet. Returns `false` if
    /// the backup is already complete.
    pub fn cancel(&self, cluster: ClusterId, number: u64) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            self.store.create_root().await?;
            self.abandon(cluster, number).await
        })
    }

    /// Returns whether a backup was abandoned although no later one has begun.
    pub fn is_canceled(
        &self,
        cluster: ClusterId,
        number: u64,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let bytes = self.store.length(&layout::done(cluster, number)).await?;
            Ok(bytes == Some(ABANDONED.len() as u64)
                && self.latest_number(cluster).await? == number)
        })
    }

    /// Ensures that a backup never completes. Returns false if it is already complete.
    async fn abandon(&self, cluster: ClusterId, number: u64) -> Result<bool, Error> {
        let name = layout::done(cluster, number);
        // Checking first protects complete backups in a store that ignores the write's condition.
        match self.store.length(&name).await? {
            Some(bytes) => Ok(bytes == ABANDONED.len() as u64),
            None => self.store.create(&name, Bytes::from_static(ABANDONED)).await,
        }
    }

    /// Checks that every list and piece is in the store with its length, and then makes the backup
    /// complete. After an error of the store, the outcome is unknown, and the call can be repeated.
    ///
    /// # Errors
    /// [`Error::Superseded`]; [`Error::Damaged`], whose shard identifies the upload; or
    /// [`Error::Invalid`] if a receipt is from another attempt, or shards or slots are missing.
    pub fn complete(&self, completion: Completion) -> BoxFuture<'_, Result<Summary, Error>> {
        Box::pin(async move {
            let attempt = completion.attempt.clone();
            let (cluster, number) = (attempt.cluster, attempt.number);
            attempt.check(self)?;
            let done = completion.into_done()?;
            let (name, bytes) = (layout::done(cluster, number), done.encode(self.key.as_ref())?);
            let backup = Backup::new(self.clone(), cluster, done);
            if let Some(found) = self.read_done(cluster, number).await? {
                let same = found.done.encode(self.key.as_ref())? == bytes;
                return same.then(|| backup.summary().clone()).ok_or(Error::Superseded { number });
            }
            if self.latest_number(cluster).await? > number {
                return Err(Error::Superseded { number });
            }
            backup.check_present().await?;
            if !self.store.create(&name, bytes.into()).await? {
                return Err(Error::Superseded { number });
            }
            // If this process was paused, retention may have deleted the whole folder, including
            // the object that should have stopped the write. Retention deletes the marker first.
            if self.store.length(&attempt.marker()).await?.is_none() {
                self.store.delete(&[name]).await?;
                return Err(Error::Superseded { number });
            }
            Ok(backup.summary().clone())
        })
    }
}

impl Attempt {
    /// Returns the name of the object that shows that this attempt has begun.
    pub(crate) fn marker(&self) -> String {
        layout::record(self.cluster, self.number, &format!("{}{}", layout::MARKER_PREFIX, self.id))
    }

    /// Checks that `repository` is configured like the one in which the attempt began.
    pub(crate) fn check(&self, repository: &Repository) -> Result<(), Error> {
        repository.check_cluster(self.cluster)?;
        let (needed, given) = (self.key_fingerprint.clone(), repository.key_fingerprint());
        if needed == given {
            return Ok(());
        }
        let show = |fingerprint: Option<String>| fingerprint.unwrap_or_else(|| "none".into());
        Err(Error::KeysDiffer { needed: show(needed), given: show(given) })
    }
}

impl Completion {
    /// Creates a completion without shards. `taken_at` is the timestamp of the cut.
    #[must_use]
    pub fn new(attempt: Attempt, taken_at: Timestamp, level: Level, writes_held: Duration) -> Self {
        Self {
            attempt,
            taken_at,
            level,
            writes_held,
            shards: Vec::new(),
            finishes: BTreeMap::new(),
        }
    }

    /// Adds an uploaded shard with its slots, which are `None` for the meta shard.
    pub fn add(&mut self, receipt: Receipt, slots: Option<RangeInclusive<u16>>) {
        self.shards.push((receipt, slots));
    }

    /// Sets the [`ShardSummary::finishes`](crate::ShardSummary::finishes) of a shard.
    pub fn add_finishes(&mut self, shard: ShardId, command: Vec<u8>) {
        self.finishes.insert(shard, command);
    }

    fn into_done(mut self) -> Result<Done, Error> {
        let mut shards = Vec::new();
        for (receipt, slots) in self.shards {
            let Receipt { shard: id, size_bytes, new_bytes, attempt, list, .. } = receipt;
            if attempt != self.attempt.id {
                let reason = format!("shard {id} was uploaded for another attempt");
                return Err(Error::Invalid { reason });
            }
            let finishes = self.finishes.remove(&id).unwrap_or_default();
            shards.push(DoneShard { id, slots, size_bytes, new_bytes, list, finishes });
        }
        shards.sort_by_key(|shard| shard.id);
        let done = Done {
            format: FORMAT,
            cluster: self.attempt.cluster.to_string(),
            number: self.attempt.number,
            attempt: self.attempt.id,
            taken_at_micros: self.taken_at,
            level: self.level,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            key_fingerprint: self.attempt.key_fingerprint,
            writes_held_micros: u64::try_from(self.writes_held.as_micros()).unwrap_or(u64::MAX),
            size_bytes: shards.iter().map(|shard| shard.size_bytes).sum(),
            new_bytes: shards.iter().map(|shard| shard.new_bytes).sum(),
            shards,
        };
        done.check_shards().map_err(|reason| Error::Invalid { reason: reason.into() })?;
        Ok(done)
    }
}
