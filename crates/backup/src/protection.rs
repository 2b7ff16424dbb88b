//! Protects backups from retention, and from the nodes that a recovery has banned.
//!
//! Pins and bans are objects in the store, because a recovery can lose the end of the meta shard's
//! log, and the store is all that banned nodes still share with their cluster.

use std::collections::BTreeSet;

use breccia_types::{ClusterId, NodeId};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{Error, Repository, layout};

impl Repository {
    /// Exempts a complete backup from retention.
    ///
    /// # Errors
    /// [`Error::NoSuchBackup`], also if retention has begun to delete the backup.
    pub fn pin(&self, cluster: ClusterId, number: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_cluster(cluster)?;
            let missing = Error::NoSuchBackup { store: self.location().to_string(), number };
            if self.read_done(cluster, number).await?.is_none() {
                return Err(missing);
            }
            self.store.put(&layout::pin(cluster, number), Bytes::from_static(b"pinned\n")).await?;
            // Retention deletes the markers and then looks for a pin, so one side sees the other.
            let records = self.store.entries(&layout::records(cluster, number)).await?;
            if records.iter().any(|it| it.name.starts_with(layout::MARKER_PREFIX)) {
                return Ok(());
            }
            self.store.delete(&[layout::pin(cluster, number)]).await?;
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

    pub(crate) async fn is_pinned(&self, cluster: ClusterId, number: u64) -> Result<bool, Error> {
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
