//! Membership by gossip, in which nodes exchange what they know about each other.
//!
//! chitchat's Scuttlebutt protocol spreads the information that nodes announce, and its phi accrual
//! detector (Hayashibara et al., "The phi accrual failure detector", SRDS 2004) identifies silent
//! nodes. This module adds what a database needs: a silent node is *suspect* before it is *dead*, a
//! node announces when it leaves, only the latest run of a node counts, and nodes reconnect after a
//! partition that lasted longer than chitchat remembers them.
//!
//! chitchat forgets a silent run quickly ([`GossipTiming::run_kept`]), because every datagram lists
//! every run, and a process that restarts every few seconds must not fill the datagram. The table
//! remembers nodes rather than runs, and keeps them longer.

mod fields;
mod sealing;
mod service;
mod udp;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use breccia_types::NodeId;
use chitchat::transport::Transport;
use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, spawn_chitchat};
use thiserror::Error;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use crate::membership::Membership;
use crate::view::{Incarnation, Load, NodeInfo, View};
pub use sealing::Sealing;
use service::{Announcement, Service};
use udp::BoundUdp;

/// The configuration of a [`GossipMembership`].
#[derive(Debug, Clone)]
pub struct GossipConfig {
    /// The cluster's identity. Messages from other clusters are ignored.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// The current run of this node, which must be larger than all earlier ones.
    pub incarnation: Incarnation,
    /// The information that this node announces. Other nodes send gossip to its `peer_addr`.
    pub info: NodeInfo,
    /// Some nodes of the cluster, as `host:port`. Names are resolved again every minute. Empty for
    /// a cluster's first node.
    pub seeds: Vec<String>,
    /// The gossip interval and the failure detection timeouts.
    pub timing: GossipTiming,
}

/// The gossip interval and the failure detection timeouts.
#[derive(Debug, Clone, Copy)]
pub struct GossipTiming {
    /// How often a node gossips, each time with up to three others; 500 ms by default.
    pub gossip_interval: Duration,
    /// How many times longer than usual a node may be silent before it is suspected; 8 by
    /// default, which is about 2.5 s among up to five nodes and 3.7 s among thirty.
    pub phi_threshold: f64,
    /// How long a node is suspected before it is dead; 5 s by default.
    pub dead_after: Duration,
    /// How long a dead node is remembered; 24 h by default.
    pub forget_after: Duration,
    /// How long chitchat keeps a run that is silent; 2 min by default.
    pub run_kept: Duration,
}

impl Default for GossipTiming {
    fn default() -> Self {
        Self {
            gossip_interval: Duration::from_millis(500),
            phi_threshold: 8.0,
            dead_after: Duration::from_secs(5),
            forget_after: Duration::from_secs(24 * 60 * 60),
            run_kept: Duration::from_secs(2 * 60),
        }
    }
}

/// The reason why gossip could not start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GossipError {
    /// The gossip library failed to start.
    #[error("cannot start gossip")]
    Start {
        /// The library's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Membership by gossip. Dropping this value stops gossip, and other nodes then detect the silence.
#[derive(Debug)]
pub struct GossipMembership {
    view: watch::Receiver<Arc<View>>,
    announcement: watch::Sender<Announcement>,
}

impl GossipMembership {
    /// Starts gossiping on `socket`, which should be bound to the same port number as the TCP peer
    /// listener.
    ///
    /// # Errors
    /// [`GossipError::Start`].
    pub async fn start(config: GossipConfig, socket: UdpSocket) -> Result<Self, GossipError> {
        let (_never_changed, sealing) = watch::channel(Sealing::default());
        Self::start_sealed(config, socket, sealing).await
    }

    /// Starts gossiping like [`Self::start`], and seals messages according to the current value of
    /// `sealing`.
    ///
    /// # Errors
    /// [`GossipError::Start`].
    pub async fn start_sealed(
        config: GossipConfig,
        socket: UdpSocket,
        sealing: watch::Receiver<Sealing>,
    ) -> Result<Self, GossipError> {
        Self::start_on(config, &BoundUdp::new(socket, sealing)).await
    }

    async fn start_on(
        config: GossipConfig,
        transport: &dyn Transport,
    ) -> Result<Self, GossipError> {
        let fields = fields::of(&config.info);
        let handle = spawn_chitchat(chitchat_config(&config), fields, transport)
            .await
            .map_err(|error| GossipError::Start { source: error.into() })?;
        let (announcement, heard) =
            watch::channel(Announcement { info: config.info.clone(), leaves: false });
        let (service, view) = Service::new(config, handle, heard);
        tokio::spawn(service.run());
        Ok(Self { view, announcement })
    }
}

#[async_trait]
impl Membership for GossipMembership {
    fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    fn set_client_addresses(&self, http: Option<SocketAddr>, resp: Option<SocketAddr>) {
        self.announcement.send_modify(|announcement| {
            announcement.info.http_addr = http;
            announcement.info.resp_addr = resp;
        });
    }

    fn set_load(&self, load: Load) {
        self.announcement.send_if_modified(|announcement| {
            std::mem::replace(&mut announcement.info.load, load) != load
        });
    }

    async fn leave(&self) {
        self.announcement.send_modify(|announcement| announcement.leaves = true);
        // The view's channel closes when the service exits, whether it has left or failed.
        let _ = self.view.clone().wait_for(|_| false).await;
    }
}

fn chitchat_config(config: &GossipConfig) -> ChitchatConfig {
    let timing = config.timing;
    let peer_addr = config.info.peer_addr;
    ChitchatConfig {
        chitchat_id: ChitchatId::new(
            config.node.get().to_string(),
            config.incarnation.get(),
            peer_addr,
        ),
        cluster_id: config.cluster.clone(),
        gossip_interval: timing.gossip_interval,
        listen_addr: peer_addr,
        seed_nodes: config.seeds.clone(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: timing.phi_threshold,
            initial_interval: timing.gossip_interval,
            dead_node_grace_period: timing.run_kept,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: timing.run_kept,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

#[cfg(test)]
mod tests;
