//! Decides whether a starting node bootstraps a cluster.

use std::sync::Arc;

use breccia_meta::ClusterState;
use breccia_store::Engine;
use breccia_types::ShardId;

use super::{OpenError, Starting};
use crate::cluster::discovery::Discovered;
use crate::cluster::founding::{Wanted, found_if_new};
use crate::cluster::join::JoinError;
use crate::cluster::missed::{check_not_missed, is_known};
use crate::restore::{Founder, RestoreError, was_restored};
use crate::storage::directory::DirectoryError;

impl Starting {
    /// Bootstraps a cluster, unless the node belongs to one or is configured to join one.
    pub(super) async fn found(&mut self, databases: &Arc<dyn Engine>) -> Result<(), OpenError> {
        let engine = Arc::clone(databases);
        let shards_default = self.options.shards_default;
        let (founder, shards, replicas) =
            (self.member.clone(), self.options.shards, self.options.replicas);
        let keys = self.options.is_secured.then(|| Arc::clone(&self.keys));
        let directory = self.directory.as_ref();
        let begun = directory.and_then(|directory| directory.cluster);
        let has_joined = directory.is_some_and(|directory| directory.is_joining);
        let never_joined = directory.filter(|directory| directory.is_joining && begun.is_none());
        let never_joined = never_joined.map(|directory| directory.path.clone());
        let is_new = {
            let engine = Arc::clone(&engine);
            let read = tokio::task::spawn_blocking(move || {
                ClusterState::load(engine.open_shard(ShardId::META)?.as_ref())
            });
            read.await.map_err(|error| OpenError::Thread(error.into()))??.is_none()
        };
        if is_new {
            self.discover(begun.is_some()).await?;
        }
        let joins = self.options.peering.as_ref().is_some_and(|peering| !peering.join.is_empty());
        let bootstraps = is_new && !joins && begun.is_none() && never_joined.is_none();
        if let Some(peering) = &self.options.peering
            && is_known(peering)
            && bootstraps
        {
            check_not_missed(peering, self.member.node).await?;
            tracing::info!(
                "bootstrapping a new cluster; to join an existing one instead, start with --join"
            );
        }
        if bootstraps {
            self.restore_catalog(databases).await?;
        }
        let founding = tokio::task::spawn_blocking(move || {
            let meta = engine.open_shard(ShardId::META)?;
            let is_member = ClusterState::load(meta.as_ref())?.is_some();
            match (is_member, joins, begun, never_joined) {
                (false, true, ..) => Ok(()),
                (false, false, Some(cluster), _) => {
                    Err(OpenError::Join(JoinError::Unfinished { cluster }))
                }
                (false, false, None, Some(directory)) => {
                    Err(OpenError::Join(JoinError::NeverJoined { directory }))
                }
                // The configured number of shards was ignored when the node joined, so do not check
                // it.
                (true, ..) if has_joined => Ok(()),
                _ => {
                    let shards = if is_member { shards } else { shards.or(Some(shards_default)) };
                    let wanted = Wanted { shards, replicas, keys: keys.as_deref() };
                    Ok(found_if_new(engine.as_ref(), &founder, wanted)?)
                }
            }
        });
        founding.await.map_err(|error| OpenError::Thread(error.into()))??;
        let meta = databases.open_shard(ShardId::META)?;
        self.cluster.publish_from(meta.as_ref());
        if let Some(directory) = &mut self.directory {
            if self.cluster.state().is_none() {
                directory.set_joining()?;
            }
            directory.set_initialised()?;
            if let (Some(state), None) = (self.cluster.state(), directory.cluster) {
                directory.set_cluster(state.id)?;
            }
        }
        Ok(())
    }

    /// Bootstraps the cluster from a backup, if one is configured.
    async fn restore_catalog(&self, engine: &Arc<dyn Engine>) -> Result<(), OpenError> {
        let Some(data_dir) = self.directory.as_ref().map(|it| it.path.clone()) else {
            return Ok(());
        };
        match &self.options.restore {
            Some(restore) => {
                let (engine, keys) = (Arc::clone(engine), Arc::clone(&self.keys));
                let (member, is_secured) = (self.member.clone(), self.options.is_secured);
                let founder = Founder { member, data_dir, engine, keys, is_secured };
                Ok(Box::pin(restore.bootstrap(founder)).await?)
            }
            None if was_restored(&data_dir) => {
                Err(DirectoryError::Restoring { path: data_dir }.into())
            }
            None => Ok(()),
        }
    }

    /// Lets a new node find a cluster to join among its peers, unless it was given one.
    async fn discover(&mut self, has_begun_to_join: bool) -> Result<(), OpenError> {
        let discovery = &self.options.discovery;
        let peering = self.options.peering.as_mut();
        let Some(peering) = peering.filter(|it| it.join.is_empty() && !discovery.peers.is_empty())
        else {
            return Ok(());
        };
        if has_begun_to_join {
            // The node has the keys, and must no longer tell others that it is empty.
            self.joining.addresses.clone_from(&discovery.peers);
        } else {
            let Discovered { joining, is_forming, is_restored } =
                discovery.run(peering, self.member.node).await?;
            if self.options.restore.is_some() && joining.is_some() && !is_restored {
                return Err(RestoreError::ClusterExists.into());
            }
            self.joining = joining.unwrap_or_default();
            self.formation.set_forming(is_forming);
            if let Some(directory) = &mut self.directory {
                directory.set_forming(is_forming)?;
            }
        }
        peering.join.clone_from(&self.joining.addresses);
        Ok(())
    }
}
