//! How a node becomes a member of a cluster.
//!
//! 1. The new node starts (`start.rs`) with an empty data directory and an address or a join token.
//!    With a token, it first fetches the cluster's keys (`access/key_exchange.rs`) and uses them
//!    for TLS. It listens, and sends a join request to each given node in turn: [`join`].
//! 2. The member that receives the request (`admission.rs`) registers the node through the log of
//!    the meta shard, wakes the placement driver, and waits until a replica of the meta shard is
//!    placed on the new node.
//! 3. The placement driver (`driver/joins.rs`), on the leader of the meta shard, places the
//!    replicas of all waiting nodes, and adds each to the shard's log once its node responds.
//! 4. The response tells the new node its replica id. The node records the cluster in its data
//!    directory, opens the empty replica (`storage/replicas.rs`), and receives the cluster state
//!    from the leader. The node is then open.
//! 5. From now on, the driver includes the node in its plans, and moves replicas to it one at a
//!    time.
//!
//! Every step is idempotent, so a node that crashes while joining sends the request again. So does
//! a node that was offline for so long that its replica was replaced: [`Rejoin`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::ClusterState;
use breccia_tls::InvitationError;
use breccia_transport::tcp::{DialError, Dialed, HandshakeError, Rejection};
use breccia_transport::{TcpTransport, Transport};
use breccia_types::{ClusterId, KeysHeld, Level, Member, NodeId, ReplicaId, ShardId};
use futures::future::join_all;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::key_exchange::{Joining, renew_keys};
use crate::base::keys::Keys;
use crate::base::view::ClusterView;
use crate::cluster::control::{Answer, Ask, ask};
use crate::open::OpenError;
use crate::storage::replicas::LocalReplicas;

/// How long a restarting node waits to learn whether the members have seen another run of it.
const SEEN_WITHIN: Duration = Duration::from_secs(1);
/// How long the new node waits for a response.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// The pause before the new node retries the same addresses.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// How long a new node keeps retrying before it gives up.
pub(crate) const JOIN_WITHIN: Duration = Duration::from_secs(120);

/// Why a node could not join.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The data directory belongs to another cluster.
    #[error(
        "this node belongs to cluster {ours}, but {address} belongs to cluster {theirs}; to join \
         that cluster, start with an empty data directory"
    )]
    OtherCluster {
        /// The node's cluster.
        ours: String,
        /// The address at which the other cluster was found.
        address: String,
        /// The other cluster.
        theirs: String,
    },
    /// Another process has the same node id.
    #[error("{rejection}; stop one of them, and give it an empty data directory")]
    Copied {
        /// The connection rejection that revealed the other process.
        rejection: Rejection,
    },
    /// The node is also still running at its previous address.
    #[error(
        "this node is already running at {address}: its data directory was copied; start this \
         process with an empty data directory, or stop the other one"
    )]
    RunsAlready {
        /// The address of the other process.
        address: String,
    },
    /// An existing cluster expects one of its members at the address of this new node.
    #[error(
        "cluster {cluster} expects its node {expected} at this address, but this data directory is \
         new. If the node's disk is not mounted, mount it. If its data is lost, start with --join \
         {address} and an empty data directory. To bootstrap another cluster, choose another \
         --peer address"
    )]
    Missed {
        /// The existing cluster.
        cluster: ClusterId,
        /// The value for `--join`: the address of a member, or a placeholder for a token.
        address: String,
        /// The member that the cluster expects.
        expected: NodeId,
    },
    /// The join token is malformed or truncated.
    #[error(transparent)]
    Token(#[from] InvitationError),
    /// The cluster rejected the join token, or requires one.
    #[error("the cluster rejected this node: {reason}")]
    NotInvited {
        /// The reason for the rejection.
        reason: String,
    },
    /// The node is secured, but was given only addresses and no join token.
    #[error(
        "other machines can reach this node, so it must join with --join TOKEN, which `breccia \
         join-token` prints; to join an open cluster by address, add --allow-remote"
    )]
    NoToken,
    /// The node is secured, but its cluster is open.
    #[error(
        "other machines can reach this node, but its cluster is open to everyone; start it with \
         --allow-remote until you have secured the cluster with `breccia secure required`"
    )]
    OpenCluster,
    /// Nodes must authenticate each other, but this member has lost its keys.
    #[error(
        "this node has lost the keys of its cluster ({path}); start it with --join TOKEN, which \
         `breccia join-token` prints on another node, or with --peers and --secret, which the \
         restore of a secured cluster on several nodes requires"
    )]
    KeysLost {
        /// The path of the missing key file.
        path: PathBuf,
    },
    /// None of the given nodes could admit this node in time.
    #[error(
        "cannot join a cluster through {addresses}: {reason}; check that a node of the cluster is \
         running there and that its --peer address is reachable"
    )]
    Unreachable {
        /// The addresses that were tried.
        addresses: String,
        /// The error of the last attempt.
        reason: String,
    },
    /// The node was first started to join a cluster, never reached it, and now has no address to
    /// join.
    #[error(
        "this node was started to join a cluster and has not joined it yet; start it with --join \
         and the peer address of a node of that cluster, or remove {directory} to bootstrap a new \
         cluster"
    )]
    NeverJoined {
        /// The node's data directory.
        directory: PathBuf,
    },
    /// The node started to join a cluster, has not received its state, and now has no address to
    /// join.
    #[error(
        "this node started to join cluster {cluster} but has not received its state yet; start it \
         with --join and the peer address of a node of that cluster"
    )]
    Unfinished {
        /// The cluster.
        cluster: ClusterId,
    },
    /// Another node runs an older version, at a feature level that rules out a rolling upgrade.
    #[error(
        "the node at {address} runs an older version at feature level {level}, and this version \
         runs only beside version 0.4.0 at level {}. Either stop all nodes and start them with \
         this version, or first upgrade them one at a time to 0.4.0 and run `breccia upgrade finish`",
        Level::PREVIOUS_RELEASE
    )]
    OlderCluster {
        /// The address of the other node.
        address: String,
        /// The feature level of its cluster.
        level: Level,
    },
    /// Another node has a different processor architecture.
    #[error("{rejection}")]
    OtherArchitecture {
        /// The architectures of both nodes.
        rejection: Rejection,
    },
    /// A recovery has declared this node lost.
    #[error("{}", Rejection::Banned { node: *node })]
    Banned {
        /// This node.
        node: NodeId,
    },
}

/// The response to a successful join request.
#[derive(Debug)]
pub(crate) struct Joined {
    pub(crate) cluster: ClusterId,
    pub(crate) meta_replica: ReplicaId,
    pub(crate) members: Vec<Member>,
    pub(crate) bans: Vec<NodeId>,
}

/// Sends a join request to each address in turn until one succeeds. A node that has started to join
/// a cluster (`begun`) never joins another one.
pub(crate) async fn join(
    transport: &TcpTransport,
    joining: &Joining,
    member: &Member,
    keys: &Arc<Keys>,
    begun: Option<ClusterId>,
) -> Result<Joined, OpenError> {
    let addresses = &joining.addresses;
    let deadline = Instant::now() + JOIN_WITHIN;
    let mut last = String::from("no node was contacted");
    loop {
        for address in addresses {
            match ask_one(transport, address, member, keys.told(), begun).await {
                Ok(joined) => return Ok(joined),
                Err(Setback::ForGood(error)) => return Err(error.into()),
                Err(Setback::ForNow(reason)) => {
                    if reason != last {
                        tracing::info!(%address, %reason, "cannot join the cluster yet; retrying");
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

/// Checks that the nodes given with `--join` belong to this member's cluster, as far as they are
/// reachable.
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

/// If this node's data is below the level of the previous release, checks that no member still runs
/// an older version at that level.
pub(crate) async fn check_level(
    transport: &TcpTransport,
    node: NodeId,
    state: &ClusterState,
) -> Result<(), JoinError> {
    if state.level >= Level::PREVIOUS_RELEASE {
        return Ok(());
    }
    let others = state.members.values().filter(|member| member.node != node);
    let checks = others.map(|member| check_level_at(transport, &member.peer));
    join_all(checks).await.into_iter().collect()
}

/// Checks that this version may run beside the node at an address, if that node is reachable.
async fn check_level_at(transport: &TcpTransport, address: &str) -> Result<(), JoinError> {
    let Some(level) = transport.level_of_older_node(address).await else { return Ok(()) };
    if level < Level::PREVIOUS_RELEASE {
        return Err(JoinError::OlderCluster { address: address.to_owned(), level });
    }
    // The cluster may have reached this level after this node last stored the cluster's state.
    transport.require_level(level);
    Ok(())
}

/// Checks that this node is not also running at its previous address, which would mean that this
/// data directory is a copy.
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

/// Checks that the members have not seen another run of this node, which would mean that a copy of
/// this data directory is or was in use. Members that are slow to respond are skipped.
pub(crate) async fn check_not_replaced(
    transport: &TcpTransport,
    node: NodeId,
    state: &ClusterState,
) -> Result<(), JoinError> {
    let others = state.members.keys().filter(|other| **other != node);
    let asking = others.map(|other| ask(transport, *other, &Ask::Led, SEEN_WITHIN));
    // Only the connection matters: a member that has seen another run rejects it.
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
                // A node that is still joining rejects even valid keys, and a token can list the
                // address of such a node, or of this one. `renew_keys` detects invalid keys.
                if keys.shown.is_some() {
                    let reason = format!("the node at {address} did not accept this node's keys");
                    return Err(Setback::ForNow(reason));
                }
                let reason = rejection.to_string();
                return Err(Setback::ForGood(JoinError::NotInvited { reason }));
            }
            if let DialError::Handshake { source: HandshakeError::Rejected(rejection), .. } = &error
                && matches!(rejection, Rejection::NoCommonVersion { .. })
            {
                check_level_at(transport, address).await.map_err(Setback::ForGood)?;
            }
            refused(address, error).map_err(Setback::ForGood)?;
            return Err(Setback::ForNow(reason));
        }
    };
    let Dialed { peer, cluster, .. } = dialed;
    if peer.node == member.node || cluster.is_none() {
        let reason = format!("the node at {address} does not belong to a cluster yet");
        return Err(Setback::ForNow(reason));
    }
    match begun {
        Some(begun) => same_cluster(address, begun, cluster).map_err(Setback::ForGood)?,
        None => check_level_at(transport, address).await.map_err(Setback::ForGood)?,
    }
    transport.peers().set(peer.node, address);
    let question = Ask::Join { member: member.clone(), keys: Some(keys) };
    match ask(transport as &dyn Transport, peer.node, &question, ANSWER_WITHIN).await {
        Ok(Answer::Joined { cluster, meta_replica, members, bans }) => {
            Ok(Joined { cluster, meta_replica, members, bans })
        }
        Ok(_) => Err(Setback::ForNow(format!("unexpected response from {address}"))),
        Err(error) => Err(Setback::ForNow(error.to_string())),
    }
}

/// Fails if a connection was rejected for a permanent reason.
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
        rejection @ Rejection::OtherArchitecture { .. } => {
            Err(JoinError::OtherArchitecture { rejection })
        }
        _ => Ok(()),
    }
}

/// How often a node checks that it is still in contact with the meta shard's leader.
const TOUCH_EVERY: Duration = Duration::from_secs(2);
/// How long a node may be out of contact before it queries the other nodes.
const OUT_OF_TOUCH: Duration = Duration::from_secs(5);

/// Brings back a node that was offline for so long that its replica of the meta shard was replaced.
/// The leader no longer sends to the old replica, so the node would otherwise never find out.
pub(crate) struct Rejoin {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) member: watch::Receiver<Member>,
}

impl Rejoin {
    /// Queries the other nodes whenever contact with the meta shard is lost, until stopped.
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

    /// Asks each other node in turn which replica of the meta shard is placed on this node, and
    /// switches to that replica.
    async fn ask_around(&self) {
        let mut member = self.member.borrow().clone();
        let Some(state) = self.cluster.state() else { return };
        if let Some(known) = state.members.get(&member.node) {
            // A draining node that was removed while it was out of contact must remain draining.
            member.status = known.status;
        }
        let question = Ask::Join { member: member.clone(), keys: None };
        for other in state.members.keys().filter(|other| **other != member.node) {
            match ask(self.transport.as_ref(), *other, &question, ANSWER_WITHIN).await {
                Ok(Answer::Joined { meta_replica, bans, .. }) => {
                    if let Err(error) = self.replicas.renew_meta(meta_replica, &bans).await {
                        tracing::error!(%error, "cannot replace the replica of the meta shard");
                    }
                    return;
                }
                Ok(answer) => {
                    tracing::debug!(%other, ?answer, "unexpected rejoin response")
                }
                Err(error) => tracing::debug!(%other, %error, "rejoin request failed"),
            }
        }
    }
}
