//! Opens the node of a process, and prepares it for clients.

use anyhow::{Context, Result};
use breccia_node::restore::ClusterRestore;
use breccia_node::{Node, NodeConfig, OpenError, Peering, StartingKeys};
use breccia_server::{Extensions, http};
use breccia_types::limits::{SHARDS_DEFAULT, SHARDS_DEFAULT_MAX};

use super::config::{Config, belongs_to_cluster};
use super::first_admin::require_users;
use super::{Listeners, cannot_listen};
use crate::commands::backup::store::{explained, failure};

/// Opens the node. Unless it bootstraps a cluster alone, it may have to wait for other nodes, so
/// health checks are answered meanwhile.
pub(super) async fn open_node(
    config: &Config,
    extensions: &Extensions,
    listeners: &Listeners,
    restore: Option<ClusterRestore>,
) -> Result<Node> {
    let is_alone = config.join.is_empty() && config.discovery.peers.is_empty();
    if is_alone && !belongs_to_cluster(&config.data) {
        return open(config, extensions, restore).await;
    }
    let names = config.advertise.iter().chain(&config.tls_names).cloned().collect();
    let keys = StartingKeys::read(&config.data, names);
    let (tls, origins) = (listeners.tls.clone(), &config.cors_origins);
    let answering = http::answer_while_starting_with_cors(&listeners.http, tls, keys, origins);
    tokio::select! {
        node = open(config, extensions, restore) => node,
        never = answering => match never {},
    }
}

async fn open(
    config: &Config,
    extensions: &Extensions,
    restore: Option<ClusterRestore>,
) -> Result<Node> {
    let mut chosen = node_config(config);
    chosen.backups = config.backup.load()?;
    chosen.restore.clone_from(&restore);
    extensions.extend(&mut chosen);
    let node = Node::open(chosen).await;
    let node = match node {
        Err(OpenError::Listen(error)) => {
            return Err(cannot_listen("--peer", &error.address, &error.source).into());
        }
        Err(OpenError::Restore(error)) if let Some(restore) = &restore => {
            explained(&restore.source.repository, Err(error)).await?
        }
        node => node.with_context(|| format!("cannot open {}", config.data.display()))?,
    };
    if let (Some(asked), Some(wanted)) = (config.replicas, node.cluster().replicas_wanted())
        && asked != wanted
    {
        tracing::warn!(
            asked,
            wanted,
            "--replicas only applies to a new cluster; change it with `breccia replicas`"
        );
    }
    if let Err(error) = prepare(&node, config).await {
        node.shutdown().await;
        return Err(error);
    }
    Ok(node)
}

async fn prepare(node: &Node, config: &Config) -> Result<()> {
    if config.requires_users {
        require_users(node, &config.data).await?;
    }
    match node.wait_until_formed().await {
        Err(OpenError::Restore(error)) => Err(failure(error).into()),
        formed => Ok(formed?),
    }
}

fn node_config(config: &Config) -> NodeConfig {
    let mut chosen = NodeConfig::new(&config.data);
    chosen.shards = config.shards;
    chosen.shards_default = shards_for(config.threads);
    chosen.weight = config.weight;
    // A start that fails must leave the way back to the previous version open.
    chosen.holds_upgrade = true;
    chosen.replicas = config.replicas;
    chosen.peering = Some(Peering {
        listen: config.peer.to_string(),
        advertise: config.advertise.clone(),
        join: config.join.clone(),
        zone: config.zone.clone(),
        membership: config.membership.into(),
    });
    chosen.is_secured = config.requires_users;
    chosen.tls_names.clone_from(&config.tls_names);
    chosen.memory_bytes = config.memory_bytes;
    chosen.threads = config.threads;
    chosen.disk_reserve_bytes = config.disk_reserve_bytes;
    chosen.query_disk_bytes = config.query_disk_bytes;
    chosen.copy_bytes_per_second = config.copy_bytes_per_second;
    chosen.fsync = config.fsync;
    chosen.discovery = config.discovery.clone();
    chosen.slow_threshold = config.slow_threshold;
    chosen
}

/// The default number of shards. A shard is applied and queried by one thread at a time.
fn shards_for(threads: usize) -> u32 {
    u32::try_from(threads).unwrap_or(u32::MAX).clamp(SHARDS_DEFAULT, SHARDS_DEFAULT_MAX)
}
