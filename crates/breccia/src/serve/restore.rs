//! `--restore`: fills an empty data directory from a backup before the node starts.

use std::fs;

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_command::progress;
use breccia_command::units::show_instant;
use breccia_node::Node;
use breccia_node::restore::{
    BackupSource, ClusterRestore, Repository, RestoreOptions, Restored, restore, was_restored,
};
use clap::Args;

use super::config::{Config, open_store};
use super::first_admin::save_restored_admin;
use crate::commands::backup::store::{explained, show_progress};
use crate::program::Program;

/// The file in the data directory that marks [`finish`] as done, so that a token file that the
/// operator has removed is not created again.
const FINISHED_FILE: &str = "restored.finished";

/// The options that restore a backup. They apply to one start, so they are not settings.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Restore a backup from this store into the empty data directory, and serve it as a new
    /// cluster. With --peers, each node fetches its own shards. An encrypted backup needs
    /// --backup-key
    #[arg(long, value_name = "URL")]
    restore: Option<String>,
    /// The number of the backup to restore [default: the newest]
    #[arg(long, value_name = "N", requires = "restore")]
    backup: Option<u64>,
    /// The number of nodes among which a restore with --peers divides the shards [default: the
    /// number of peers]
    #[arg(long, value_name = "N", requires = "restore", value_parser = clap::value_parser!(u32).range(1..))]
    restore_nodes: Option<u32>,
}

impl RestoreArgs {
    pub(super) const fn is_requested(&self) -> bool {
        self.restore.is_some()
    }

    /// The restore that this node carries out together with its peers, if that is requested.
    pub(super) fn with_peers(&self, config: &Config) -> Result<Option<ClusterRestore>> {
        let peers = u32::try_from(config.discovery.peers.len())?;
        let Some(url) = self.restore.as_ref().filter(|_| peers > 0) else { return Ok(None) };
        let nodes = self.restore_nodes.unwrap_or(peers).max(peers);
        Ok(Some(ClusterRestore::new(self.source(url, config)?, nodes)))
    }

    fn source(&self, url: &str, config: &Config) -> Result<BackupSource> {
        let (location, key) = open_store(url, config.backup.key.as_deref())?;
        Ok(BackupSource::new(Repository::new(location, key), self.backup))
    }

    /// Restores the backup on this node alone, if one is requested. Must be called before anything is
    /// created in the data directory.
    pub(super) async fn run(&self, config: &Config, program: &Program) -> Result<Option<Restored>> {
        let Some(url) = &self.restore else { return Ok(None) };
        if !config.join.is_empty() {
            let message = "--restore creates a new cluster, so it cannot be combined with --join: \
                           restore on one node and let the others join it, or use --peers";
            return Err(Failure::usage(message).into());
        }
        if self.restore_nodes.is_some() {
            return Err(Failure::usage("--restore-nodes needs `serve` with --peers").into());
        }
        let source = self.source(url, config)?;
        let bar = progress::spinner("opening the backup");
        let mut options = RestoreOptions::new(&config.data);
        options.is_secured = config.requires_users;
        options.disk_reserve_bytes = config.disk_reserve_bytes;
        options.on_progress = Some(show_progress(&bar, "restoring"));
        tracing::info!("restoring a backup; the node serves when the restore is complete");
        let restored = restore(source.clone(), options).await;
        bar.finish_and_clear();
        let restored = explained(&source.repository, restored).await?;
        report(&restored, !program.services().is_empty());
        Ok(Some(restored))
    }
}

fn report(restored: &Restored, has_services: bool) {
    let (backup, taken_at) = (restored.backup, show_instant(restored.taken_at));
    if restored.was_already_restored {
        tracing::warn!(backup, "ignoring --restore: the data directory is already restored");
        return;
    }
    tracing::warn!(
        backup,
        %taken_at,
        "restored the backup; later writes are lost, and tokens that were revoked since then are \
         valid again"
    );
    tracing::warn!("the restored cluster has no backup schedule; run `breccia backup every 1h`");
    if has_services {
        tracing::warn!(
            "the restored cluster holds the effects of its services; to run them, use `breccia \
             calls resume`"
        );
    }
    if restored.is_secured {
        tracing::warn!("the restored cluster has a new CA; clients must trust the new ca.pem");
    }
}

/// Completes a restore once the node is running, even if an earlier process did the restoring.
pub(super) async fn finish(node: &Node, config: &Config) {
    let marker = config.data.join(FINISHED_FILE);
    if !was_restored(&config.data) || marker.exists() {
        return;
    }
    if let Err(error) = save_restored_admin(node, &config.data).await {
        tracing::warn!(
            error = %format_args!("{error:#}"),
            "cannot create a token for the user admin; restart the node, or use admin.sock to \
             create one"
        );
    } else if let Err(error) = fs::write(&marker, "") {
        tracing::warn!(%error, path = %marker.display(), "cannot mark the restore as finished");
    }
}
