//! How nodes that all have the same settings form one cluster.
//!
//! A node with an empty data directory asks every listed peer about its state, and joins as soon as
//! one is a member. It bootstraps a cluster only if it is the first peer and every other one
//! answers that it is empty too. A silent peer may hold the cluster, so the node waits for it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_tls::{Invitation, SharedSecret};
use breccia_transport::tcp::{Config, Timing, inquire};
use breccia_transport::{MethodTable, TcpTransport};
use breccia_types::{AccessMode, NodeId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::access::key_exchange::{Joining, KeyIssuer};
use crate::cluster::formation::Formation;
use crate::cluster::join::PAUSE;
use crate::config::Peering;
use crate::open::OpenError;

/// The lifetime of the join token that a member gives to a holder of the secret.
const TOKEN_LASTS: Duration = Duration::from_secs(10 * 60);
/// The number of inquiries after which a new node pauses once. Every node asks every peer, so a
/// fixed pause would let the inquiries grow with the square of their number.
const INQUIRIES_PER_PAUSE: usize = 10;

/// The settings with which a new node finds its cluster, or bootstraps it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discovery {
    /// The peer addresses of the first nodes, in the same order on every node. If there are none, a
    /// new node bootstraps a cluster at once.
    pub peers: Vec<String>,
    /// The secret for which a member hands out a join token. If it is empty, none is handed out.
    pub secret: SharedSecret,
}

/// A node's answer to an inquiry.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Standing {
    /// The node has no data. `run` identifies its process, and `host` is what it advertises.
    Empty { run: u64, host: Option<String>, peers: Vec<String> },
    /// The node is joining, or its cluster is not secured yet.
    Starting,
    /// The node is a member, and admits others: with the token, if the cluster needs one.
    Member {
        token: Option<Invitation>,
        is_forming: bool,
        /// Whether the cluster is, or was, restored on several nodes.
        #[serde(default)]
        is_restored: bool,
    },
}

/// What a new node has learned from its peers.
#[derive(Debug)]
pub(crate) struct Discovered {
    /// The cluster to join; `None` if this node must bootstrap it.
    pub(crate) joining: Option<Joining>,
    /// Whether the cluster has yet to form.
    pub(crate) is_forming: bool,
    /// Whether the cluster to join is, or was, restored on several nodes.
    pub(crate) is_restored: bool,
}

impl Discovery {
    /// Waits until this new node can join a cluster, or must bootstrap it.
    pub(crate) async fn run(
        &self,
        peering: &Peering,
        node: NodeId,
    ) -> Result<Discovered, OpenError> {
        let (address, timing, run) = (String::new(), Timing::default(), rand::random());
        let transport =
            TcpTransport::new(Config { node, incarnation: 0, cluster: None, address, timing });
        let (host, peers) = (peering.advertise.clone(), self.peers.clone());
        let standing = Standing::Empty { run, host, peers };
        self.answer_on(&transport, move || standing.clone());
        let listener = transport.listen(&peering.listen, Arc::new(MethodTable::new())).await?;
        // The listener ends only with the transport.
        let ((), discovered) = tokio::join!(listener.run(), async {
            let discovered = self.ask_until_decided(run).await;
            transport.shutdown(Duration::ZERO).await;
            discovered
        });
        Ok(discovered)
    }

    async fn ask_until_decided(&self, run: u64) -> Discovered {
        let mut logged = String::new();
        let pauses = u32::try_from(self.peers.len().div_ceil(INQUIRIES_PER_PAUSE)).unwrap_or(1);
        loop {
            let answers = join_all(self.peers.iter().map(|peer| self.ask(peer))).await;
            match decide(run, &self.peers, answers) {
                Ok(discovered) => return discovered,
                Err(reason) if reason != logged => {
                    tracing::info!("waiting for {reason}");
                    logged = reason;
                }
                Err(_) => {}
            }
            tokio::time::sleep(PAUSE * pauses).await;
        }
    }

    async fn ask(&self, peer: &str) -> Result<Standing, String> {
        let question = self.secret.question();
        let answer = inquire(peer, &question).await.map_err(|error| error.to_string())?;
        let content = self.secret.read(&question, &answer);
        let content = content.ok_or("it has another --secret")?;
        serde_json::from_slice(&content).map_err(|_| "its answer cannot be read".to_owned())
    }

    /// Answers the inquiries of new nodes for a node that is joining or has joined.
    pub(crate) fn serve(
        &self,
        transport: &TcpTransport,
        issuer: Arc<KeyIssuer>,
        formation: Formation,
        is_secured: bool,
    ) {
        let has_secret = !self.secret.is_empty();
        self.answer_on(transport, move || {
            let Some(state) = issuer.cluster.state() else { return Standing::Starting };
            // A second member would keep the first from requiring users to sign in.
            if is_secured && state.access != AccessMode::Required {
                return Standing::Starting;
            }
            let (is_forming, is_restored) = (formation.is_forming(), state.restore.is_some());
            let member = |token| Standing::Member { token, is_forming, is_restored };
            let agreed = state.authorities.as_ref().filter(|it| it.is_required && has_secret);
            let Some(agreed) = agreed else { return member(None) };
            let keys = issuer.keys.used().and_then(|used| used.agreed(None, agreed));
            let ends = issuer.clock.now().saturating_add(TOKEN_LASTS);
            let token = keys.and_then(|keys| Invitation::new(&keys, Vec::new(), ends).ok());
            token.map_or(Standing::Starting, |token| member(Some(token)))
        });
    }

    fn answer_on(
        &self,
        transport: &TcpTransport,
        standing: impl Fn() -> Standing + Send + Sync + 'static,
    ) {
        let secret = self.secret.clone();
        transport.answer_inquiries(move |question| {
            let content = || serde_json::to_vec(&standing()).unwrap_or_default();
            secret.answer(question, content).unwrap_or_default()
        });
    }
}

/// Decides what the new node with the process id `own_run` does, given the answer of each peer.
/// The error says what it must wait for.
fn decide(
    own_run: u64,
    peers: &[String],
    answers: Vec<Result<Standing, String>>,
) -> Result<Discovered, String> {
    let (mut joining, mut obstacle, mut is_restored) = (Joining::default(), None, false);
    let (mut runs, mut is_first, mut has_formed) = (BTreeSet::new(), false, false);
    for (position, (peer, answer)) in peers.iter().zip(answers).enumerate() {
        let reason = match answer {
            Ok(Standing::Member { token, is_forming, is_restored: is_theirs_restored }) => {
                is_restored |= is_theirs_restored;
                has_formed |= !is_forming;
                joining.addresses.push(peer.clone());
                joining.invitation = joining.invitation.or(token);
                continue;
            }
            Ok(Standing::Empty { peers: theirs, .. }) if theirs != peers => {
                "its --peers differ from this node's".to_owned()
            }
            // A name may still resolve to an address that another node has taken over.
            Ok(Standing::Empty { host: Some(host), .. }) if is_another_name(peer, &host) => {
                format!("the node at that address advertises {host}")
            }
            Ok(Standing::Empty { run, .. }) if !runs.insert(run) => {
                "it is the same process as another peer".to_owned()
            }
            Ok(Standing::Empty { run, .. }) => {
                is_first |= position == 0 && run == own_run;
                continue;
            }
            Ok(Standing::Starting) => "it is still starting".to_owned(),
            Err(reason) => reason,
        };
        obstacle
            .get_or_insert(format!("{peer} before joining or bootstrapping a cluster: {reason}"));
    }
    match (obstacle, peers.first()) {
        _ if !joining.addresses.is_empty() => {
            Ok(Discovered { joining: Some(joining), is_forming: !has_formed, is_restored })
        }
        (Some(obstacle), _) => Err(obstacle),
        (None, Some(first)) if !is_first => Err(format!("{first} to bootstrap the cluster")),
        (None, _) => Ok(Discovered { joining: None, is_forming: true, is_restored }),
    }
}

/// Whether the address `peer` and `host` are both names, and different ones.
fn is_another_name(peer: &str, host: &str) -> bool {
    let listed = peer.rsplit_once(':').map_or(peer, |(listed, _)| listed);
    let is_name = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
    is_name(listed) && is_name(host) && !listed.eq_ignore_ascii_case(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_peer_bootstraps_and_only_if_all_are_distinct_and_empty() {
        let peers = ["a:1", "b:1", "c:1"].map(str::to_owned).to_vec();
        let named = |run, host: &str| {
            Ok(Standing::Empty { run, host: Some(host.to_owned()), peers: peers.clone() })
        };
        let empty = |run| named(run, "10.0.0.1");
        let silent = || Err("refused".to_owned());
        let member =
            |is_forming| Ok(Standing::Member { token: None, is_forming, is_restored: false });
        let reversed = peers.iter().rev().cloned().collect();
        let reordered = Ok(Standing::Empty { run: 2, host: None, peers: reversed });
        for (own, answers, expected) in [
            (1, [empty(1), empty(2), named(3, "C")], "joining: None, is_forming: true"),
            (2, [empty(1), empty(2), empty(3)], "a:1 to bootstrap"),
            (9, [empty(1), empty(2), empty(3)], "a:1 to bootstrap"),
            (1, [empty(1), empty(2), silent()], "c:1 before"),
            (1, [empty(1), Ok(Standing::Starting), empty(3)], "b:1 before"),
            (1, [empty(1), empty(2), empty(2)], "c:1 before"),
            (1, [empty(1), empty(2), named(3, "d")], "advertises d"),
            (1, [empty(1), reordered, empty(3)], "b:1 before"),
            (1, [empty(1), silent(), member(false)], "addresses: [\"c:1\"]"),
            (1, [empty(1), member(true), member(false)], "is_forming: false"),
            (2, [member(true), empty(2), empty(3)], "is_forming: true"),
        ] {
            let decision = format!("{:?}", decide(own, &peers, answers.to_vec()));
            assert!(decision.contains(expected), "{answers:?}: {decision}");
        }
    }
}
