//! How a node becomes a member of a cluster.
//!
//! 1. The new node opens (`start.rs`) with an empty data directory and an address or a token to join
//!    by. With a token it first gets the cluster's keys (`invited.rs`), and speaks TLS by them. It listens,
//!    and asks that node, or any other it was told of, to be taken in: [`join`].
//! 2. The member that is asked (`admission.rs`) registers it through the log of the meta shard, wakes
//!    the driver, and waits until a replica of the meta shard is placed on the new node.
//! 3. The driver (`driver.rs`), on the leader of the meta shard, places that replica, and has the
//!    shard's log send to it.
//! 4. The new node is told which replica is its own. It notes the cluster in its data directory, opens
//!    the replica empty (`storage/replicas.rs`), and learns from what its leader sends all that the
//!    cluster has agreed on. Then it is open.
//! 5. From now on the driver plans with it: shards move to it, one replica after the other.
//!
//! Each step may be done twice: a node that dies on the way asks again. One that was away for so long
//! that its replica was replaced asks, too: [`Rejoin`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_service::meta::ClusterState;
use breccia_tls::InvitationError;
use breccia_transport::tcp::{DialError, Dialed, HandshakeError, Rejection};
use breccia_transport::{TcpTransport, Transport};
use breccia_types::{ClusterId, KeysHeld, Member, NodeId, ReplicaId, ShardId};
use futures::future::join_all;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::key_exchange::{Joining, renew_keys};
use crate::access::keys::Keys;
use crate::cluster::control::{Answer, Ask, ask};
use crate::cluster::view::ClusterView;
use crate::open::OpenError;
use crate::storage::replicas::LocalReplicas;

/// How long a node that starts again waits to hear whether another run of it was seen.
const SEEN_WITHIN: Duration = Duration::from_secs(1);
/// How long the new node waits for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// The pause before it asks the same nodes again.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// How long a new node goes on asking before it gives up.
pub(crate) const JOIN_WITHIN: Duration = Duration::from_secs(120);

/// Why a node could not join.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The data directory belongs to another cluster.
    #[error(
        "this node belongs to cluster {ours}, but {address} to cluster {theirs}; to join that \
         one, start with an empty data directory"
    )]
    OtherCluster {
        /// The node's cluster.
        ours: String,
        /// Where the other one was found.
        address: String,
        /// The other cluster.
        theirs: String,
    },
    /// Another process is this node.
    #[error("{rejection}; stop one of them, and give it an empty data directory")]
    Copied {
        /// What was found.
        rejection: Rejection,
    },
    /// The node runs at its old address, too.
    #[error(
        "this node runs already, at {address}: its data directory was copied; start this one with \
         an empty data directory, or stop the other"
    )]
    RunsAlready {
        /// Where it runs.
        address: String,
    },
    /// Another node is expected at the address of one that was to found a cluster.
    #[error(
        "cluster {cluster} looks for its node {expected} at this address, and this data directory is \
         new; if the old one is lost, start with --join {address} and an empty data directory; if its disk is not mounted, mount \
         it; to found another cluster, choose another --peer address"
    )]
    Missed {
        /// The cluster.
        cluster: ClusterId,
        /// What it takes to join it: where a member of it is, or a token.
        address: String,
        /// The node that it misses.
        expected: NodeId,
    },
    /// The join token is none, or only half of one.
    #[error(transparent)]
    Token(#[from] InvitationError),
    /// The cluster does not take the node in with this join token, or without one.
    #[error("the cluster does not take this node in: {reason}")]
    NotInvited {
        /// Why not.
        reason: String,
    },
    /// The node is to be closed to strangers, and was given addresses alone.
    #[error(
        "other machines can reach this node, so it joins by --join TOKEN, which `breccia \
         join-token` prints; to join an open cluster by an address, add --allow-remote"
    )]
    NoToken,
    /// The node is to be closed to strangers, and its cluster is not.
    #[error(
        "other machines can reach this node, and its cluster lets everybody in: start it with \
         --allow-remote until `breccia secure required` has closed the cluster"
    )]
    OpenCluster,
    /// Nodes must prove who they are, and this member of the cluster has lost its keys.
    #[error(
        "this node has lost the keys of its cluster, {path}: start it with --join TOKEN, which \
         `breccia join-token` prints on another node"
    )]
    KeysLost {
        /// Where they should be.
        path: PathBuf,
    },
    /// No node that was named can take it in.
    #[error(
        "cannot join a cluster through {addresses}: {reason}; check that a node of the cluster \
         runs there and that its --peer address can be reached"
    )]
    Unreachable {
        /// Who was asked.
        addresses: String,
        /// What the last one said.
        reason: String,
    },
    /// The node was started to join a cluster, and never reached it.
    #[error(
        "this node was started to join a cluster and has not joined it yet; start it with --join and \
         the peer address of a node of that cluster, or remove {directory} to found another cluster"
    )]
    NeverJoined {
        /// The node's data directory.
        directory: PathBuf,
    },
    /// The node has begun to join a cluster and does not know it yet.
    #[error(
        "this node has begun to join cluster {cluster} and has not heard from it yet; start it \
         with --join and the peer address of a node of that cluster"
    )]
    Unfinished {
        /// The cluster.
        cluster: ClusterId,
    },
}

/// What a new node is told.
#[derive(Debug)]
pub(crate) struct Joined {
    pub(crate) cluster: ClusterId,
    pub(crate) meta_replica: ReplicaId,
    pub(crate) members: Vec<Member>,
}

/// Asks the nodes at these addresses, one after the other, to be taken in. A node that has
/// begun to join a cluster joins no other.
pub(crate) async fn join(
    transport: &TcpTransport,
    joining: &Joining,
    member: &Member,
    keys: &Arc<Keys>,
    begun: Option<ClusterId>,
) -> Result<Joined, OpenError> {
    let addresses = &joining.addresses;
    let deadline = Instant::now() + JOIN_WITHIN;
    let mut last = String::from("nobody was asked");
    loop {
        for address in addresses {
            match ask_one(transport, address, member, keys.told(), begun).await {
                Ok(joined) => return Ok(joined),
                Err(Setback::ForGood(error)) => return Err(error.into()),
                Err(Setback::ForNow(reason)) => {
                    if reason != last {
                        tracing::info!(%address, %reason, "not joined yet; goes on asking");
                    }
                    last = reason;
                }
            }
        }
        if Instant::now() + PAUSE > deadline {
            let addresses = addresses.join(", ");
            return Err(JoinError::Unreachable { addresses, reason: last }.into());
        }
        renew_keys(member, joining, keys, transport).await?;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes sure that a node which belongs to a cluster already belongs to that of the nodes it
/// was told to join, as far as they can be reached.
pub(crate) async fn check(
    transport: &TcpTransport,
    addresses: &[String],
    ours: ClusterId,
) -> Result<(), JoinError> {
    for address in addresses {
        match transport.dial(address).await {
            Ok(dialed) => return same_cluster(address, ours, dialed.cluster),
            Err(error) => refused(address, error)?,
        }
    }
    Ok(())
}

/// Makes sure that this node does not run at the address where it ran before, too: then this
/// is a copy of its data directory.
pub(crate) async fn check_not_copied(
    transport: &TcpTransport,
    node: NodeId,
    address: &str,
) -> Result<(), JoinError> {
    if address.is_empty() {
        return Ok(());
    }
    match transport.dial(address).await {
        Ok(dialed) if dialed.peer.node == node && !dialed.is_own => {
            Err(JoinError::RunsAlready { address: address.to_owned() })
        }
        Ok(_) => Ok(()),
        Err(error) => refused(address, error),
    }
}

/// Makes sure that the members have not seen another run of this node since: then this is a data
/// directory of which a copy runs, or ran. Whoever does not answer soon is not waited for.
pub(crate) async fn check_not_replaced(
    transport: &TcpTransport,
    node: NodeId,
    state: &ClusterState,
) -> Result<(), JoinError> {
    let others = state.members.keys().filter(|other| **other != node);
    let asking = others.map(|other| ask(transport, *other, &Ask::Led, SEEN_WITHIN));
    // Whoever has seen another run accepts no connection.
    let _ = join_all(asking).await;
    let mut rejected = transport.status().rejected.into_iter().map(|rejected| rejected.rejection);
    let is_own = |rejection: &Rejection| match rejection {
        Rejection::Stale { node: stale, .. } | Rejection::Twin { node: stale, .. } => {
            *stale == node
        }
        _ => false,
    };
    match rejected.find(is_own) {
        Some(rejection) => Err(JoinError::Copied { rejection }),
        None => Ok(()),
    }
}

fn same_cluster(
    address: &str,
    ours: ClusterId,
    theirs: Option<ClusterId>,
) -> Result<(), JoinError> {
    match theirs {
        Some(theirs) if theirs != ours => Err(JoinError::OtherCluster {
            ours: ours.to_string(),
            address: address.to_owned(),
            theirs: theirs.to_string(),
        }),
        _ => Ok(()),
    }
}

enum Setback {
    ForNow(String),
    ForGood(JoinError),
}

async fn ask_one(
    transport: &TcpTransport,
    address: &str,
    member: &Member,
    keys: KeysHeld,
    begun: Option<ClusterId>,
) -> Result<Joined, Setback> {
    let dialed = match transport.dial(address).await {
        Ok(dialed) => dialed,
        Err(error) => {
            let reason = error.to_string();
            if let DialError::Handshake { source: HandshakeError::Rejected(rejection), .. } = &error
                && matches!(rejection, Rejection::Unproved { .. })
            {
                let reason = rejection.to_string();
                return Err(Setback::ForGood(JoinError::NotInvited { reason }));
            }
            refused(address, error).map_err(Setback::ForGood)?;
            return Err(Setback::ForNow(reason));
        }
    };
    let Dialed { peer, cluster, .. } = dialed;
    if peer.node == member.node || cluster.is_none() {
        let reason = format!("the node at {address} belongs to no cluster yet");
        return Err(Setback::ForNow(reason));
    }
    if let Some(begun) = begun {
        same_cluster(address, begun, cluster).map_err(Setback::ForGood)?;
    }
    transport.peers().set(peer.node, address);
    let question = Ask::Join { member: member.clone(), keys: Some(keys) };
    match ask(transport as &dyn Transport, peer.node, &question, ANSWER_WITHIN).await {
        Ok(Answer::Joined { cluster, meta_replica, members }) => {
            Ok(Joined { cluster, meta_replica, members })
        }
        Ok(_) => Err(Setback::ForNow(format!("{address} answered something else"))),
        Err(error) => Err(Setback::ForNow(error.to_string())),
    }
}

/// Whether a connection was refused for a reason that will not pass.
fn refused(address: &str, error: DialError) -> Result<(), JoinError> {
    let DialError::Handshake { source: HandshakeError::Rejected(rejection), .. } = error else {
        return Ok(());
    };
    match rejection {
        Rejection::OtherCluster { dialing_cluster, accepting_cluster, .. } => {
            Err(JoinError::OtherCluster {
                ours: dialing_cluster.to_string(),
                address: address.to_owned(),
                theirs: accepting_cluster.to_string(),
            })
        }
        rejection @ (Rejection::Stale { .. } | Rejection::Twin { .. }) => {
            Err(JoinError::Copied { rejection })
        }
        _ => Ok(()),
    }
}

/// How often a node sees whether it still hears of what the cluster agrees on.
const TOUCH_EVERY: Duration = Duration::from_secs(2);
/// For how long it may hear nothing before it asks.
const OUT_OF_TOUCH: Duration = Duration::from_secs(5);

/// Brings a node back that was away for so long that its replica of the meta shard was
/// replaced meanwhile. Nobody sends to that any more, so that it would never learn of it.
pub(crate) struct Rejoin {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) member: watch::Receiver<Member>,
}

impl Rejoin {
    /// Looks, and asks the other nodes while nothing is heard, until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let touch = async {
            loop {
                tokio::time::sleep(TOUCH_EVERY).await;
                if self.is_out_of_touch() {
                    self.ask_around().await;
                }
            }
        };
        stop.run_until_cancelled(touch).await;
    }

    fn is_out_of_touch(&self) -> bool {
        let shards = self.replicas.shards.load();
        shards
            .get(&ShardId::META)
            .is_none_or(|meta| meta.group.since_contact().is_none_or(|since| since > OUT_OF_TOUCH))
    }

    /// Asks the other nodes, one after the other, which replica of the meta shard is placed
    /// here, and takes that up.
    async fn ask_around(&self) {
        let mut member = self.member.borrow().clone();
        let Some(state) = self.cluster.state() else { return };
        if let Some(known) = state.members.get(&member.node) {
            // One that was told to leave, and was forgotten while it was not heard, still leaves.
            member.status = known.status;
        }
        let question = Ask::Join { member: member.clone(), keys: None };
        for other in state.members.keys().filter(|other| **other != member.node) {
            match ask(self.transport.as_ref(), *other, &question, ANSWER_WITHIN).await {
                Ok(Answer::Joined { meta_replica, .. }) => {
                    if let Err(error) = self.replicas.renew_meta(meta_replica).await {
                        tracing::error!(%error, "the replica of the meta shard is not renewed");
                    }
                    return;
                }
                Ok(answer) => tracing::debug!(%other, ?answer, "answered something else"),
                Err(error) => tracing::debug!(%other, %error, "does not say what is placed here"),
            }
        }
    }
}
