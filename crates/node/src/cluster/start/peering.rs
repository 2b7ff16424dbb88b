//! Connects a starting node to the other nodes.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::ClusterState;
use breccia_replication::raft::Replicas;
use breccia_router::METHOD as FORWARDED;
use breccia_router::reduce::METHOD as REDUCE;
use breccia_transport::tcp::Listener;
use breccia_transport::{Access, MethodTable, TcpTransport};
use breccia_types::ShardId;
use tokio::time::Instant;

use super::{OpenError, Options, Starting};
use crate::cluster::clocks::Clocks;
use crate::cluster::control::{ASK, Control, ENTER, JOIN};
use crate::cluster::join::{JoinError, Joined};
use crate::cluster::membership::{self, FailureDetector};
use crate::cluster::missed::{is_known, watch_while_alone};
use crate::cluster::{join, members};
use crate::config::Peering;
use crate::recovery::bans;
use crate::redis::messenger::{METHOD as HUB, Messenger};
use crate::requests;
use crate::shared::NodeShared;
use crate::storage::replicas::LocalReplicas;

/// How long a new node waits for the cluster state. Many nodes may be waiting for one leader.
const STATE_WITHIN: Duration = Duration::from_secs(5 * 60);
/// How long a new node waits for the cluster state before it repeats its join request.
const JOIN_REPEATED_AFTER: Duration = Duration::from_secs(5);

impl Starting {
    /// Listens for other nodes, joins the cluster if this node is new, and compares clocks. A
    /// standalone node only cleans up its replicas.
    pub(super) async fn meet_cluster(
        &mut self,
        shared: &NodeShared,
        replicas: &Arc<LocalReplicas>,
        requests: &requests::Handle,
        control: &Control,
    ) -> Result<Option<FailureDetector>, OpenError> {
        let NodeShared { network, clock, health, tasks, .. } = shared;
        let (Some(tcp), Some(peering)) = (network, self.options.peering.clone()) else {
            replicas.clean_up().await?;
            return Ok(None);
        };
        let Options { discovery, is_secured, .. } = &self.options;
        discovery.serve(tcp, Arc::clone(&control.key_issuer), self.formation.clone(), *is_secured);
        let awaits_name = !discovery.peers.is_empty();
        let methods = MethodTable::new()
            .serve(Replicas::METHODS, Access::Members, replicas.groups.handler())?
            .serve(FORWARDED.0..=FORWARDED.0, Access::Members, Arc::new(requests.router.clone()))?
            .serve(REDUCE.0..=REDUCE.0, Access::Members, Arc::new(requests.reducer.clone()))?
            .serve(HUB.0..=HUB.0, Access::Members, Arc::<Messenger>::clone(&shared.messenger))?
            .serve(JOIN.0..=JOIN.0, Access::Anyone, Arc::new(control.clone()))?
            .serve(ASK.0..=ASK.0, Access::Members, Arc::new(control.clone()))?
            .serve(ENTER.0..=ENTER.0, Access::Guests, Arc::new(control.clone()))?;
        let listener = tcp.listen(&peering.listen, Arc::new(methods)).await?;
        let address = listener.local_addr();
        self.member.peer = advertised(&peering, &listener);
        let stop = tasks.stop.clone();
        let listening = async move {
            // The transport's shutdown also stops the listener.
            let _ = stop.run_until_cancelled(listener.run()).await;
        };
        tasks.spawn("peer-listener", listening);
        replicas.clean_up().await?;
        let own_address = membership::own_address(&self.member.peer, awaits_name).await;
        self.enter(tcp, &peering, replicas).await?;
        let mut watching = None;
        if let Some((state, own_address)) = self.cluster.state().zip(own_address) {
            let (kind, join) = (peering.membership, &peering.join);
            let (own, listening) = ((&self.member, own_address), (address, self.keys.sealing()));
            watching = membership::start(kind, own, listening, &state, join).await;
        }
        let clocks = Clocks {
            node: self.member.node,
            clock: Arc::clone(clock),
            cluster: Arc::clone(&self.cluster),
            transport: Arc::clone(&shared.transport),
            replicas: Arc::clone(replicas),
        };
        // The first comparison usually settles the clock.
        clock.unsettle();
        clocks.compare(Duration::ZERO).await;
        tasks.spawn("clock-watch", clocks.watch(tasks.stop.clone()));
        if is_known(&peering) {
            let (cluster, health) = (Arc::clone(&self.cluster), Arc::clone(health));
            let watching = watch_while_alone(tcp.clone(), cluster, health, tasks.stop.clone());
            tasks.spawn("isolation-watch", watching);
        }
        Ok(watching)
    }

    /// Ensures that the node belongs to the cluster that it was configured to join, and that it has
    /// the cluster state.
    async fn enter(
        &mut self,
        tcp: &TcpTransport,
        peering: &Peering,
        replicas: &LocalReplicas,
    ) -> Result<(), OpenError> {
        self.get_keys(tcp).await?;
        if let Some(state) = self.cluster.state() {
            members::set_addresses(self.member.node, &state, None, &tcp.peers());
            join::check_level(tcp, self.member.node, &state).await?;
            if let Some(known) = state.members.get(&self.member.node)
                && known.peer != self.member.peer
            {
                join::check_not_copied(tcp, known.node, &known.peer).await?;
            }
            match join::check(tcp, &peering.join, state.id).await {
                // The address that a member once joined through may have been reused since.
                Err(error @ JoinError::OtherCluster { .. }) if state.members.len() > 1 => {
                    tracing::warn!(%error, "ignoring --join");
                }
                checked => checked?,
            }
            let node = self.member.node;
            join::check_not_replaced(tcp, node, &state).await?;
            if bans::is_rejected(tcp, node) {
                bans::store(&replicas.engine, vec![node]).await?;
                return Err(JoinError::Banned { node }.into());
            }
            return Ok(());
        }
        let begun = self.directory.as_ref().and_then(|directory| directory.cluster);
        let joined = join::join(tcp, &self.joining, &self.member, &self.keys, begun).await?;
        let cluster = joined.cluster;
        if let Some(directory) = &mut self.directory {
            directory.set_cluster(cluster)?;
        }
        // The transport either has no cluster yet or already has this one.
        if let Err(error) = tcp.adopt(cluster) {
            tracing::debug!(%error, "the transport already has a cluster id");
        }
        tracing::info!(%cluster, "joined the cluster; waiting for the cluster state");
        self.receive_state(tcp, replicas, joined).await
    }

    /// Opens the new replica of the meta shard, and waits until it has caught up with its own
    /// placement. The join request is repeated meanwhile: the driver may have replaced the replica
    /// while this node was silent, or the leader may be a node that joined later.
    async fn receive_state(
        &self,
        tcp: &TcpTransport,
        replicas: &LocalReplicas,
        mut joined: Joined,
    ) -> Result<(), OpenError> {
        let cluster = joined.cluster;
        replicas.open(ShardId::META, joined.meta_replica).await?;
        let deadline = Instant::now() + STATE_WITHIN;
        loop {
            for member in joined.members.iter().filter(|member| member.node != self.member.node) {
                tcp.peers().set(member.node, &member.peer);
            }
            let replica = joined.meta_replica;
            let is_current = |state: &ClusterState| state.meta_placement.last_replica() >= replica;
            let time_left = deadline.saturating_duration_since(Instant::now());
            let repeating = Box::pin(async {
                tokio::time::sleep(JOIN_REPEATED_AFTER).await;
                join::join(tcp, &self.joining, &self.member, &self.keys, Some(cluster)).await
            });
            joined = tokio::select! {
                _ = self.cluster.wait_until(time_left, is_current) => break,
                repeated = repeating => repeated?,
            };
            if joined.meta_replica != replica {
                replicas.renew_meta(joined.meta_replica, &joined.bans).await?;
            }
        }
        // With any state, the node can finish catching up in the background.
        self.cluster.state().map(drop).ok_or(OpenError::Silence { cluster })
    }
}

/// The address at which other nodes reach this listener.
fn advertised(peering: &Peering, listener: &Listener) -> String {
    let listening = listener.local_addr();
    match &peering.advertise {
        Some(host) if let Ok(ip) = host.parse() => {
            std::net::SocketAddr::new(ip, listening.port()).to_string()
        }
        Some(host) => format!("{host}:{}", listening.port()),
        None => listening.to_string(),
    }
}
