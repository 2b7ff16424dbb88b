//! Finding and opening the backups in a store.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use breccia_types::ClusterId;
use futures::future::{BoxFuture, join_all};
use tokio::sync::Semaphore;

use crate::done::{ABANDONED, Done, Unauthenticated};
use crate::limits::{PIECES_IN_FLIGHT_MAX, RECORD_BYTES_MAX, REQUESTS_IN_FLIGHT_MAX};
use crate::store::{Found, Store};
use crate::{Backup, Damage, Error, Key, Location, Summary, layout};

/// A store of backups, together with the key for them. Clones share their connections.
///
/// Every method can fail with [`Error::Unreachable`], [`Error::ReadOnly`], [`Error::OtherCluster`]
/// or [`Error::InvalidLocation`]; those that write can also fail with [`Error::Full`].
#[derive(Clone)]
pub struct Repository {
    pub(crate) store: Arc<Store>,
    pub(crate) key: Option<Key>,
    /// One permit for each piece that is being fetched.
    pub(crate) fetching: Arc<Semaphore>,
}

/// The complete backups of a cluster, oldest first.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The backups that the repository can open. Their pieces have not been checked.
    pub backups: Vec<Summary>,
    /// The numbers of the backups that have another key, a newer format or a damaged `done` object,
    /// each with the reason.
    pub unusable: Vec<(u64, Error)>,
    /// The numbers of the backups that are exempt from retention.
    pub pinned: BTreeSet<u64>,
}

impl Repository {
    /// Creates the repository without accessing the store. With a key, it writes only encrypted
    /// backups and reads only backups that the key authenticates.
    #[must_use]
    pub fn new(location: Location, key: Option<Key>) -> Self {
        let fetching = Arc::new(Semaphore::new(PIECES_IN_FLIGHT_MAX));
        Self { store: Arc::new(Store::new(location)), key, fetching }
    }

    /// Returns where the backups are stored.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.store.location
    }

    /// Returns the fingerprint of the key, if there is a key.
    #[must_use]
    pub fn key_fingerprint(&self) -> Option<String> {
        self.key.as_ref().map(Key::fingerprint)
    }

    /// Returns the clusters that have a complete backup at the location, in the order of their ids.
    pub fn clusters(&self) -> BoxFuture<'_, Result<Vec<ClusterId>, Error>> {
        Box::pin(async move {
            let candidates: Vec<_> = match self.location().cluster {
                Some(cluster) => vec![cluster],
                None => {
                    let folders = self.store.folders("").await?;
                    folders.iter().filter_map(|name| layout::parse_cluster(name)).collect()
                }
            };
            let mut clusters = Vec::new();
            for cluster in candidates {
                match self.open(cluster, None).await {
                    Err(Error::NoBackups { .. }) => {}
                    Err(error) if !error.concerns_one_backup() => return Err(error),
                    _ => clusters.push(cluster),
                }
            }
            clusters.sort_unstable();
            Ok(clusters)
        })
    }

    /// Returns the cluster that the location names, or else the only one that has backups there.
    ///
    /// # Errors
    /// [`Error::NoBackups`] or [`Error::SeveralClusters`].
    pub fn only_cluster(&self) -> BoxFuture<'_, Result<ClusterId, Error>> {
        Box::pin(async move {
            let (clusters, store) = (self.clusters().await?, self.location().to_string());
            match *clusters {
                [] => Err(Error::NoBackups { store }),
                [cluster] => Ok(cluster),
                _ => Err(Error::SeveralClusters { store, clusters }),
            }
        })
    }

    /// Lists a cluster's complete backups. A directory that does not exist has none.
    pub fn list(&self, cluster: ClusterId) -> BoxFuture<'_, Result<Listing, Error>> {
        Box::pin(async move {
            let (numbers, mut listing) = (self.numbers(cluster).await?, Listing::default());
            for chunk in numbers.chunks(REQUESTS_IN_FLIGHT_MAX) {
                let opening = chunk.iter().map(|number| self.open(cluster, Some(*number)));
                let opened = join_all(opening).await;
                for (number, opened) in chunk.iter().zip(opened) {
                    match opened {
                        Ok(backup) => listing.backups.push(backup.summary().clone()),
                        Err(Error::NoSuchBackup { .. }) => {}
                        Err(error) if error.concerns_one_backup() => {
                            listing.unusable.push((*number, error));
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
            listing.pinned = self.pins(cluster).await?;
            Ok(listing)
        })
    }

    /// Opens the backup with this number, or else the newest complete one. This checks the format
    /// and the key, but not the feature level or the pieces. If the newest backup is unusable, the
    /// result is an error and never an older backup.
    ///
    /// # Errors
    /// [`Error::NoBackups`], [`Error::NoSuchBackup`], [`Error::NewerFormat`], [`Error::WrongKey`],
    /// [`Error::KeyRequired`], [`Error::NotEncrypted`] or [`Error::Damaged`].
    pub fn open(
        &self,
        cluster: ClusterId,
        number: Option<u64>,
    ) -> BoxFuture<'_, Result<Backup, Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            let candidates = match number {
                Some(number) => vec![number],
                None => self.numbers(cluster).await?,
            };
            for number in candidates.into_iter().rev() {
                if let Some(found) = self.read_done(cluster, number).await? {
                    let done = found.authenticate(cluster, self.key.as_ref())?;
                    return Ok(Backup::new(self.clone(), cluster, done));
                }
            }
            let store = self.location().to_string();
            Err(match number {
                Some(number) => Error::NoSuchBackup { store, number },
                None => Error::NoBackups { store },
            })
        })
    }

    /// Returns the newest backup that can be opened, has all its pieces with their lengths, and
    /// does not need the object `without`. The contents of the pieces are not read.
    pub fn newest_intact<'a>(
        &'a self,
        cluster: ClusterId,
        without: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<u64>, Error>> {
        Box::pin(async move {
            for number in self.numbers(cluster).await?.into_iter().rev() {
                let checked = match self.open(cluster, Some(number)).await {
                    Ok(backup) => backup.check_present_without(without).await,
                    Err(error) => Err(error),
                };
                match checked {
                    Ok(()) => return Ok(Some(number)),
                    Err(error) if error.concerns_one_backup() => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(None)
        })
    }

    /// Returns the message of `error`. If the error concerns a single backup, the message also
    /// names the newest intact one, as [`Repository::newest_intact`] finds it.
    pub fn explain<'a>(&'a self, cluster: ClusterId, error: &'a Error) -> BoxFuture<'a, String> {
        Box::pin(async move {
            if !error.concerns_one_backup() {
                return error.to_string();
            }
            match self.newest_intact(cluster, error.damaged_object()).await {
                Ok(Some(number)) => format!(
                    "{error}; judging by object sizes, the newest intact backup is {number}"
                ),
                Ok(None) if error.damaged_object().is_some() => {
                    format!("{error}; there is no intact backup")
                }
                Ok(None) | Err(_) => error.to_string(),
            }
        })
    }

    /// Returns the highest number under which a backup of the cluster has begun, or 0.
    pub fn latest_number(&self, cluster: ClusterId) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { Ok(self.numbers(cluster).await?.last().copied().unwrap_or(0)) })
    }

    /// Returns the numbers of all backups, complete or not, in ascending order.
    pub(crate) async fn numbers(&self, cluster: ClusterId) -> Result<Vec<u64>, Error> {
        self.check_cluster(cluster)?;
        self.numbers_in(&layout::backups(cluster)).await
    }

    pub(crate) async fn numbers_in(&self, folder: &str) -> Result<Vec<u64>, Error> {
        let folders = self.store.folders(folder).await?;
        let mut numbers: Vec<_> =
            folders.iter().filter_map(|name| layout::parse_number(name)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Returns `None` if the backup is not complete.
    pub(crate) async fn read_done(
        &self,
        cluster: ClusterId,
        number: u64,
    ) -> Result<Option<Unauthenticated>, Error> {
        let name = layout::done(cluster, number);
        match self.store.get(&name, RECORD_BYTES_MAX).await? {
            Found::Nothing => Ok(None),
            Found::Bytes(bytes) if bytes == ABANDONED => Ok(None),
            Found::Bytes(bytes) => Done::decode(&bytes, cluster, number).map(Some),
            Found::TooLarge(_) => Err(Error::damaged(&name, Damage::Altered, None)),
        }
    }

    pub(crate) fn check_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        if self.location().cluster.is_some_and(|named| named != cluster) {
            return Err(Error::OtherCluster { store: self.location().to_string(), cluster });
        }
        Ok(())
    }
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Repository").field(self.location()).field(&self.key).finish()
    }
}
