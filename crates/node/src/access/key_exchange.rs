//! How a node fetches the private keys of its cluster from another node.
//!
//! The node connects as a guest, over TLS, to any node that proves that it has the keys. A new node
//! presents a join token. A member that is missing some keys creates a token with the keys that it
//! has. Until nodes must authenticate each other, a member needs no token.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::ClusterState;
use breccia_tls::{Invitation, InvitationError, Keyring, PeerTls};
use breccia_transport::TcpTransport;
use breccia_transport::tcp::{Config, DialError, HandshakeError, RENEWED_WITHIN, Security, Timing};
use breccia_types::{Authorities, AuthorityId, Member, NodeClock, NodeId};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::audit::{Audit, Author, Outcome};
use crate::base::keys::{Keys, KeysError};
use crate::base::view::ClusterView;
use crate::cluster::control::{Answer, Ask, ask};
use crate::cluster::join::{JoinError, PAUSE};
use crate::open::OpenError;

/// How long another node may take to respond.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The pause before a member requests missing keys again.
const ASKED_EVERY: Duration = Duration::from_secs(1);

/// The parsed `--join` settings: node addresses and an optional token.
#[derive(Debug, Clone, Default)]
pub(crate) struct Joining {
    pub(crate) addresses: Vec<String>,
    pub(crate) invitation: Option<Invitation>,
}

impl Joining {
    /// Reads addresses and tokens. A node that belongs to a cluster skips a malformed token.
    pub(crate) fn read(join: &[String], is_member: bool) -> Result<Self, InvitationError> {
        let mut joining = Self::default();
        for text in join {
            if text.trim().starts_with(breccia_tls::invitation::BEGINS) {
                let invitation: Invitation = match text.parse() {
                    Err(_) if is_member => continue,
                    parsed => parsed?,
                };
                joining.addresses.extend(invitation.addresses.iter().cloned());
                joining.invitation = Some(invitation);
            } else {
                joining.addresses.push(text.clone());
            }
        }
        Ok(joining)
    }
}

/// Why a node did not supply the keys.
enum Setback {
    /// The node is unreachable or not ready.
    ForNow(String),
    /// The node at that address has different keys.
    Foreign(String),
    /// The node rejected the token.
    Refused(String),
}

/// Requests the cluster's keys from each address in turn, trying each at least once.
pub(crate) async fn ask_for_first_keys(
    own: &Member,
    joining: &Joining,
    invitation: &Invitation,
    within: Duration,
) -> Result<Keyring, JoinError> {
    let deadline = Instant::now() + within;
    let question = Ask::Keys { invitation: Some(invitation.clone()) };
    loop {
        let (mut last, mut refusal) = (String::from("no node was contacted"), None);
        for address in &joining.addresses {
            last = match ask_for_keys(own, address, invitation.authority, &question).await {
                Ok(given) => return Ok(given),
                Err(Setback::ForNow(reason)) => reason,
                Err(Setback::Foreign(reason)) => {
                    refusal.get_or_insert_with(|| InvitationError::Foreign.to_string());
                    reason
                }
                // This node may not have the newest key yet, while the next one does.
                Err(Setback::Refused(reason)) => refusal.insert(reason).clone(),
            };
            tracing::info!(%address, reason = last, "cannot fetch the cluster's keys");
        }
        // Do not wait for the other addresses: they may be gone permanently, or be this node's.
        if let Some(reason) = refusal {
            return Err(JoinError::NotInvited { reason });
        }
        if Instant::now() + PAUSE > deadline {
            let addresses = joining.addresses.join(", ");
            return Err(JoinError::Unreachable { addresses, reason: last });
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Replaces the keys of a node that is still joining, in case a rotation has made them obsolete.
/// While its CA is still trusted it fetches them as a member does; after that, with its token.
pub(crate) async fn renew_keys(
    own: &Member,
    joining: &Joining,
    keys: &Arc<Keys>,
    network: &TcpTransport,
) -> Result<(), OpenError> {
    let Some(used) = keys.used() else { return Ok(()) };
    let of_member = Invitation::of_member(&used).map_err(KeysError::from)?;
    let mut given = ask_for_first_keys(own, joining, &of_member, Duration::ZERO).await;
    if let (Err(JoinError::NotInvited { .. }), Some(token)) = (&given, &joining.invitation) {
        given = ask_for_first_keys(own, joining, token, Duration::ZERO).await;
    }
    match given {
        Ok(given) if given != *used && given.cluster() == used.cluster() => {
            Arc::clone(keys).on_disk(|keys| keys.adopt(given)).await?;
            Ok(keys.secure(Some(network), true, Duration::ZERO)?)
        }
        Ok(_) | Err(JoinError::Unreachable { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn ask_for_keys(
    own: &Member,
    address: &str,
    authority: AuthorityId,
    question: &Ask,
) -> Result<Keyring, Setback> {
    let guest = TcpTransport::new(Config {
        node: own.node,
        incarnation: own.incarnation,
        cluster: None,
        address: String::new(),
        timing: Timing::default(),
    });
    let asking = async {
        let tls = PeerTls::of_guest(authority);
        let tls = Some(tls.map_err(|error| Setback::ForNow(error.to_string()))?);
        guest.secure(Security { tls, is_required: true }, Duration::ZERO);
        let dialed = guest.dial(address).await.map_err(|error| match &error {
            DialError::Handshake { source: HandshakeError::Tls { .. }, .. } => {
                Setback::Foreign(error.to_string())
            }
            _ => Setback::ForNow(error.to_string()),
        })?;
        guest.peers().set(dialed.peer.node, address);
        match ask(&guest, dialed.peer.node, question, ANSWER_WITHIN).await {
            Ok(Answer::Keys { keys }) => Ok(*keys),
            Ok(Answer::NotInvited { reason }) => Err(Setback::Refused(reason)),
            Ok(_) => Err(Setback::ForNow(format!("unexpected response from {address}"))),
            Err(error) => Err(Setback::ForNow(error.to_string())),
        }
    };
    let answered = asking.await;
    guest.shutdown(Duration::ZERO).await;
    answered
}

/// Gives the cluster's keys to the nodes that are entitled to them.
pub(crate) struct KeyIssuer {
    pub(crate) keys: Arc<Keys>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) audit: Arc<Audit>,
}

impl KeyIssuer {
    pub(crate) async fn answer(&self, from: NodeId, invitation: Option<&Invitation>) -> Answer {
        let not_yet = |reason: &str| Answer::NotDone { reason: reason.to_owned() };
        let Some(state) = self.cluster.state() else {
            return not_yet("this node does not belong to a cluster yet");
        };
        let (Some(used), Some(agreed)) = (self.keys.used(), &state.authorities) else {
            return not_yet("this node has no keys yet");
        };
        let refusal = match invitation {
            _ if !agreed.is_required && state.members.contains_key(&from) => None,
            Some(invitation) => {
                let refused = invitation.check(&used, self.clock.now()).err();
                refused.map(|error| error.to_string())
            }
            None => Some("a join token is required to join this cluster".to_owned()),
        };
        let author = Author { user: format!("(node {from})"), from: None };
        let action = "get the keys of the cluster".to_owned();
        if let Some(reason) = refusal {
            self.audit.refused(author, action);
            return Answer::NotInvited { reason };
        }
        self.audit.changed(author, action, Outcome::Done).await;
        Answer::Keys { keys: Box::new(Keyring::clone(&used)) }
    }
}

/// Keeps this node on the keys that the meta shard specifies, and fetches missing keys from the
/// other nodes.
pub(crate) struct FollowKeys {
    pub(crate) own: Member,
    pub(crate) keys: Arc<Keys>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) network: Option<TcpTransport>,
    /// The CAs that the node has adopted. Held during each step, so that steps apply in order.
    pub(crate) followed: Mutex<Option<Authorities>>,
}

impl FollowKeys {
    /// Follows every change, until stopped.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut changes = self.cluster.changes();
        let following = async {
            loop {
                if !self.catch_up().await {
                    let _ = tokio::time::timeout(ASKED_EVERY, changes.changed()).await;
                } else if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        stop.run_until_cancelled(following).await;
    }

    /// Adopts the CAs in the current cluster state. Returns whether that succeeded.
    pub(crate) async fn catch_up(&self) -> bool {
        let mut followed = self.followed.lock().await;
        let Some(state) = self.cluster.state() else { return true };
        if let Some(agreed) = &state.authorities
            && followed.as_ref() != Some(agreed)
        {
            match self.follow(&state, agreed).await {
                Ok(true) => *followed = Some(agreed.clone()),
                Ok(false) => return false,
                Err(error) => {
                    tracing::error!(%error, "cannot use the cluster's keys");
                    return false;
                }
            }
        }
        true
    }

    async fn follow(&self, state: &ClusterState, agreed: &Authorities) -> Result<bool, KeysError> {
        let follow = |given: Option<Keyring>| {
            let agreed = agreed.clone();
            Arc::clone(&self.keys).on_disk(move |keys| keys.follow(&agreed, given.as_ref()))
        };
        if !follow(None).await? && !follow(self.ask_around(state, agreed).await).await? {
            return Ok(false);
        }
        // Nodes learn at different times that they must authenticate, so allow a grace period.
        let grace = if state.members.len() > 1 { RENEWED_WITHIN } else { Duration::ZERO };
        self.keys.secure(self.network.as_ref(), agreed.is_required, grace)?;
        if !self.keys.is_kept() {
            return Ok(false);
        }
        let (signing, is_required) = (agreed.signing, agreed.is_required);
        tracing::info!(%signing, is_required, "using the cluster's current keys");
        Ok(true)
    }

    async fn ask_around(&self, state: &ClusterState, agreed: &Authorities) -> Option<Keyring> {
        let used = self.keys.used();
        let own = used.and_then(|used| Invitation::of_member(&used).ok());
        let question = Ask::Keys { invitation: own };
        for other in state.members.values().filter(|member| member.node != self.own.node) {
            match ask_for_keys(&self.own, &other.peer, agreed.signing, &question).await {
                Ok(given) if given.agreed(None, agreed).is_some() => return Some(given),
                // That node is missing keys, too.
                Ok(_) => {}
                Err(
                    Setback::ForNow(reason) | Setback::Foreign(reason) | Setback::Refused(reason),
                ) => {
                    tracing::debug!(node = %other.node, reason, "cannot fetch keys")
                }
            }
        }
        None
    }
}
