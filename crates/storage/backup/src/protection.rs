//! Protects backups from retention, and from the nodes that a recovery has banned.
//!
//! Pins and bans are objects in the store, because a recovery can lose the end of the meta shard's
//! log, and the store is all that banned nodes still share with their cluster.

use std::collections::BTreeSet;

use breccia_types::{ClusterId, NodeId};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::done::Done;
use crate::limits::RECORD_BYTES_MAX;
use crate::store::Found;
use crate::{Error, Repository, layout};

impl Repository {
    /// Exempts a complete backup from retention.
    ///
    /// # Errors
    /// [`Error::NoSuchBackup`], also if retention deletes the backup during the call.
    pub fn pin(&self, cluster: ClusterId, number: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            let missing = Error::NoSuchBackup { store: self.location().to_string(), number };
            let was_pinned = self.keep_if_pinned(cluster, number).await?;
            if self.read_done(cluster, number).await?.is_none() {
                return Err(missing);
            }
            let (done, pin) = (layout::done(cluster, number), layout::pin(cluster, number));
            let Found::Bytes(copy) = self.store.get(&done, RECORD_BYTES_MAX).await? else {
                return Err(missing);
            };
            self.store.put(&pin, copy).await?;
            // Retention deletes `done` and then looks for a pin, so one side sees the other.
            if self.store.length(&done).await?.is_some() {
                return Ok(());
            }
            if !was_pinned {
                self.store.delete(&[pin]).await?;
            }
            Err(missing)
        })
    }

    /// Makes a backup subject to retention again.
    ///
    /// # Errors
    /// [`Error::NoSuchBackup`] if there is neither a pin nor a backup with this number.
    pub fn unpin(&self, cluster: ClusterId, number: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            if self.is_pinned(cluster, number).await? {
                return self.store.delete(&[layout::pin(cluster, number)]).await;
            }
            let missing = || Error::NoSuchBackup { store: self.location().to_string(), number };
            self.read_done(cluster, number).await?.map(drop).ok_or_else(missing)
        })
    }

    /// Checks that a node that knows of these `bans` may change the cluster's backups. Bans that
    /// are new to the store are recorded, after the last backup before them has been pinned.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the store has a ban that the node does not know of.
    pub fn fence(
        &self,
        cluster: ClusterId,
        bans: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            let known: BTreeSet<_> = bans.iter().map(|node| node.get()).collect();
            let recorded = self.numbered_objects(&layout::bans(cluster)).await?;
            if !recorded.is_subset(&known) {
                return Err(Error::Fenced { store: self.location().to_string() });
            }
            if recorded == known {
                return Ok(());
            }
            self.store.create_root().await?;
            for number in self.numbers(cluster).await?.into_iter().rev() {
                match self.pin(cluster, number).await {
                    Ok(()) => break,
                    Err(error) if error.concerns_one_backup() => {}
                    Err(error) => return Err(error),
                }
            }
            for node in known.difference(&recorded) {
                let name = format!("{}/{node}", layout::bans(cluster));
                self.store.put(&name, Bytes::from_static(b"banned\n")).await?;
            }
            Ok(())
        })
    }

    /// Returns whether a backup is pinned. If retention has deleted `done` before it saw the pin,
    /// the object is restored from the copy in the pin.
    pub(crate) async fn keep_if_pinned(
        &self,
        cluster: ClusterId,
        number: u64,
    ) -> Result<bool, Error> {
        let copy = match self.store.get(&layout::pin(cluster, number), RECORD_BYTES_MAX).await? {
            Found::Nothing => return Ok(false),
            Found::Bytes(copy) if Done::decode(&copy, cluster, number).is_ok() => copy,
            Found::Bytes(_) | Found::TooLarge(_) => return Ok(true),
        };
        // If the lists are gone too, the pin is left over from a call that came too late.
        let records = self.store.entries(&layout::records(cluster, number)).await?;
        if !records.is_empty() && records.iter().all(|record| record.name != "done") {
            self.store.create(&layout::done(cluster, number), copy).await?;
        }
        Ok(true)
    }

    async fn is_pinned(&self, cluster: ClusterId, number: u64) -> Result<bool, Error> {
        Ok(self.store.length(&layout::pin(cluster, number)).await?.is_some())
    }

    pub(crate) async fn pins(&self, cluster: ClusterId) -> Result<BTreeSet<u64>, Error> {
        self.numbered_objects(&layout::pins(cluster)).await
    }

    async fn numbered_objects(&self, folder: &str) -> Result<BTreeSet<u64>, Error> {
        let entries = self.store.entries(folder).await?;
        Ok(entries.iter().filter_map(|entry| layout::parse_number(&entry.name)).collect())
    }
}
