//! CLUSTER, which reports to cluster-aware clients which node leads which slots.
//!
//! For itself, a node announces the address that the client connected to, unless it advertises
//! another one. A client that came through a forwarded port thus reconnects the same way. For other
//! nodes, it announces their advertised client addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_ring::Placement;
use breccia_types::id::SLOT_COUNT;
use breccia_types::{Member, NodeId, ShardId};
use bytes::Bytes;

use super::{ServerCommand, help, server};
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, answer};
use crate::connection::clients::Client;
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::front::{Front, KeysOf, Options, Topology};
use crate::keys::keyspace::KeyspaceQuery;
use crate::number::integer;
use crate::slots;
use crate::table::{Spec, commands, contain, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Cluster
    "cluster" -2 [] NO_KEYS contain(SUBCOMMANDS), "3.0.0" "O(N)" "Describes the cluster.";
};

const SUBCOMMANDS: &[Spec] = commands! { Cluster
    "cluster|info" 2 [STALE] NO_KEYS parse(|_, _| cluster(ClusterQuery::Info)),
        "3.0.0" "O(1)" "Returns the state of the cluster.";
    "cluster|myid" 2 [STALE] NO_KEYS parse(|_, _| cluster(ClusterQuery::MyId)),
        "3.0.0" "O(1)" "Returns the node's id.";
    "cluster|slots" 2 [STALE] NO_KEYS parse(|_, _| cluster(ClusterQuery::Slots)),
        "3.0.0" "O(N)" "Returns the nodes for each range of slots.";
    "cluster|shards" 2 [STALE] NO_KEYS parse(|_, _| cluster(ClusterQuery::Shards)),
        "7.0.0" "O(N)" "Returns each leader with its slots and replicas.";
    "cluster|nodes" 2 [STALE] NO_KEYS parse(|_, _| cluster(ClusterQuery::Nodes)),
        "3.0.0" "O(N)" "Lists the nodes.";
    "cluster|replicas" 3 [ADMIN STALE] NO_KEYS parse(replicas),
        "5.0.0" "O(1)" "Lists the replicas of a node.";
    "cluster|slaves" 3 [ADMIN STALE] NO_KEYS parse(replicas),
        "3.0.0" "O(1)" "Lists the replicas of a node.";
    "cluster|keyslot" 3 [STALE] NO_KEYS parse(keyslot),
        "3.0.0" "O(N)" "Returns the slot of a key.";
    "cluster|countkeysinslot" 3 [STALE] NO_KEYS parse(countkeysinslot),
        "3.0.0" "O(1)" "Counts the keys in a slot.";
    "cluster|getkeysinslot" 4 [STALE] NO_KEYS parse(getkeysinslot),
        "3.0.0" "O(N)" "Returns keys in a slot, up to a given number.";
    "cluster|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "5.0.0" "O(1)" "Lists the subcommands.";
};

/// A query about the slot map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClusterQuery {
    /// The state of the cluster.
    Info,
    /// The id of the node that is asked.
    MyId,
    /// The nodes of ranges of slots.
    Slots,
    /// The slots and nodes of what Redis calls shards.
    Shards,
    /// The nodes, and the slots of each.
    Nodes,
    /// The replicas of what a node leads.
    Replicas {
        /// The id of that node.
        node: Bytes,
    },
}

const fn cluster(query: ClusterQuery) -> Parsed {
    server(ServerCommand::Cluster(query))
}

fn replicas(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    cluster(ClusterQuery::Replicas { node: arguments.bytes(2) })
}

fn keyslot(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let slot = slots::of(arguments.get(2)).get();
    answer(move |reply| reply.integer(i64::from(slot)))
}

fn countkeysinslot(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let slot = slot(arguments.get(2))?;
    Ok(Command::Keyspace(KeyspaceQuery::CountInSlot { slot }))
}

fn getkeysinslot(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let slot = slot(arguments.get(2))?;
    let most = integer(arguments.get(3))?;
    let most = usize::try_from(most).map_err(|_| ReplyError::SlotOrCount)?;
    Ok(Command::Keyspace(KeyspaceQuery::KeysInSlot { slot, most }))
}

fn slot(text: &[u8]) -> Result<u16, ReplyError> {
    let slot = integer(text)?;
    let slot = u16::try_from(slot).ok().filter(|slot| *slot < SLOT_COUNT);
    slot.ok_or(ReplyError::InvalidSlot)
}

/// Executes a query about the cluster. Once a client has requested the slot map, it receives MOVED
/// redirects instead of having its commands forwarded.
///
/// # Errors
/// [`ReplyError::UnknownNode`]. Nothing is encoded then.
pub(crate) async fn execute(
    front: &Front,
    client: &Client,
    query: &ClusterQuery,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    let map = SlotMap::new(front.node.topology().await, &front.shared.options, client);
    if let ClusterQuery::Slots | ClusterQuery::Shards | ClusterQuery::Nodes = query {
        client.set_follows_slots();
    }
    match query {
        ClusterQuery::Info => encoder.verbatim(&map.info()),
        ClusterQuery::MyId => encoder.bulk(map.own.to_cluster_name().as_bytes()),
        ClusterQuery::Slots => map.encode_slots(encoder),
        ClusterQuery::Shards => map.encode_shards(encoder),
        ClusterQuery::Nodes => encoder.verbatim(&map.nodes()),
        ClusterQuery::Replicas { node } => {
            let replicas = map.replicas_of(node)?;
            encoder.array(replicas.len());
            replicas.iter().for_each(|line| encoder.bulk(line.as_bytes()));
        }
    }
    Ok(())
}

/// Where slots are, at one moment.
struct SlotMap {
    own: NodeId,
    placement: Arc<Placement>,
    nodes: BTreeMap<NodeId, Endpoint>,
    leaders: BTreeMap<ShardId, NodeId>,
    keys_of: KeysOf,
    answers: bool,
}

/// Where clients reach a node.
struct Endpoint {
    ip: String,
    port: u16,
    /// Where other nodes reach it.
    bus_port: u16,
}

/// Some slots and the nodes that hold them, their leader first.
struct Range {
    first: u16,
    last: u16,
    nodes: Vec<NodeId>,
}

/// The slots that one node leads, which Redis calls a shard.
#[derive(Default)]
struct Led {
    ranges: Vec<Range>,
    /// In Redis, a node is either a master or the replica of one master. These nodes therefore lead
    /// nothing, hold all of the ranges, and are listed under no other leader.
    replicas: Vec<NodeId>,
}

impl SlotMap {
    fn new(topology: Topology, options: &Options, client: &Client) -> Self {
        let Topology { own, placement, members, leaders, answers } = topology;
        let known = members.into_iter();
        let mut nodes: BTreeMap<_, _> =
            known.filter_map(|member| Some((member.node, Endpoint::of(&member)?))).collect();
        let endpoint = Endpoint {
            ip: client.local_address.ip().to_string(),
            port: client.local_address.port(),
            bus_port: nodes.get(&own).map_or(0, |endpoint| endpoint.bus_port),
        };
        if !options.is_advertised || !nodes.contains_key(&own) {
            nodes.insert(own, endpoint);
        }
        let leaders = placement.shards().map(|(shard, _)| {
            let leader = leaders.get(&shard).copied().filter(|leader| nodes.contains_key(leader));
            // This node forwards until it knows better, and then says so with MOVED.
            (shard, leader.unwrap_or(own))
        });
        let leaders = leaders.collect();
        Self { own, placement, nodes, leaders, keys_of: options.keys_of, answers }
    }

    /// All slots in order, those of neighbouring shards on the same nodes together.
    fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for (shard, slots) in self.placement.shards() {
            let leader = self.leaders.get(&shard).copied();
            let holders = self.placement.replicas(shard).iter().map(|place| place.node);
            let others = holders.filter(|node| Some(*node) != leader);
            let mut others: Vec<_> = others.filter(|node| self.may_be_replica(*node)).collect();
            others.sort_unstable();
            let nodes = leader.into_iter().chain(others);
            let nodes: Vec<_> = nodes.filter(|node| self.nodes.contains_key(node)).collect();
            match ranges.last_mut() {
                Some(last) if last.nodes == nodes => last.last = *slots.end(),
                _ => ranges.push(Range { first: *slots.start(), last: *slots.end(), nodes }),
            }
        }
        ranges
    }

    /// Whether a node may be listed as a replica. Some libraries treat a node as either a master or
    /// a replica, and query only the masters for keys. If each node reports only its own keys,
    /// every node that leads slots must appear as a master.
    fn may_be_replica(&self, node: NodeId) -> bool {
        self.keys_of == KeysOf::Cluster || !self.leaders.values().any(|leader| *leader == node)
    }

    fn info(&self) -> String {
        let epoch = self.placement.epoch().get();
        // Clients take `fail` for a cluster that answers nothing, and do not connect.
        let state = if self.answers { "ok" } else { "fail" };
        let mut leading: Vec<_> = self.leaders.values().collect();
        leading.sort_unstable();
        leading.dedup();
        [
            format!("cluster_state:{state}"),
            format!("cluster_slots_assigned:{SLOT_COUNT}"),
            format!("cluster_slots_ok:{SLOT_COUNT}"),
            "cluster_slots_pfail:0".to_owned(),
            "cluster_slots_fail:0".to_owned(),
            format!("cluster_known_nodes:{}", self.nodes.len()),
            format!("cluster_size:{}", leading.len()),
            format!("cluster_current_epoch:{epoch}"),
            format!("cluster_my_epoch:{epoch}"),
            "cluster_stats_messages_sent:0".to_owned(),
            "cluster_stats_messages_received:0".to_owned(),
            "total_cluster_links_buffer_limit_exceeded:0".to_owned(),
            String::new(),
        ]
        .join("\r\n")
    }

    /// A line for each node.
    fn nodes(&self) -> String {
        let all = by_leader(self.ranges());
        self.nodes.keys().filter_map(|node| Some(self.line(*node, &all)? + "\n")).collect()
    }

    /// The lines of a node's replicas.
    fn replicas_of(&self, master: &[u8]) -> Result<Vec<String>, ReplyError> {
        let master = master.to_ascii_lowercase();
        let found = self.nodes.keys().find(|node| node.to_cluster_name().as_bytes() == master);
        let node = found.ok_or_else(|| ReplyError::UnknownNode { name: shown(&master) })?;
        let all = by_leader(self.ranges());
        let replicas = all.get(node).map(|led| led.replicas.as_slice()).unwrap_or_default();
        Ok(replicas.iter().filter_map(|replica| self.line(*replica, &all)).collect())
    }

    /// The line for a node in CLUSTER NODES, including all slots that it leads.
    fn line(&self, node: NodeId, all: &BTreeMap<NodeId, Led>) -> Option<String> {
        let Endpoint { ip, port, bus_port } = self.nodes.get(&node)?;
        let (id, epoch) = (node.to_cluster_name(), self.placement.epoch().get());
        let myself = if node == self.own { "myself," } else { "" };
        let master = all.iter().find(|(_, led)| led.replicas.contains(&node));
        let role = match master {
            Some((master, _)) => format!("slave {}", master.to_cluster_name()),
            None => "master -".to_owned(),
        };
        let ranges = all.get(&node).into_iter().flat_map(|led| &led.ranges);
        let slots: String =
            ranges.map(|range| format!(" {}-{}", range.first, range.last)).collect();
        let state = format!("{myself}{role} 0 0 {epoch} connected{slots}");
        Some(format!("{id} {ip}:{port}@{bus_port} {state}"))
    }

    fn encode_slots(&self, encoder: &mut Encoder) {
        let ranges = self.ranges();
        encoder.array(ranges.len());
        for range in ranges {
            encoder.array(2 + range.nodes.len());
            encoder.integer(i64::from(range.first));
            encoder.integer(i64::from(range.last));
            for node in &range.nodes {
                let Some(endpoint) = self.nodes.get(node) else { continue };
                encoder.array(4);
                encoder.bulk(endpoint.ip.as_bytes());
                encoder.integer(i64::from(endpoint.port));
                encoder.bulk(node.to_cluster_name().as_bytes());
                encoder.array(0);
            }
        }
    }

    fn encode_shards(&self, encoder: &mut Encoder) {
        let shards = by_leader(self.ranges());
        encoder.array(shards.len());
        for (leader, Led { ranges, replicas }) in shards {
            encoder.map(2);
            encoder.bulk(b"slots");
            encoder.array(2 * ranges.len());
            for range in &ranges {
                encoder.integer(i64::from(range.first));
                encoder.integer(i64::from(range.last));
            }
            encoder.bulk(b"nodes");
            encoder.array(1 + replicas.len());
            let replicas = replicas.into_iter().map(|node| (node, "replica"));
            for (node, role) in [(leader, "master")].into_iter().chain(replicas) {
                let Some(Endpoint { ip, port, .. }) = self.nodes.get(&node) else { continue };
                let id = node.to_cluster_name();
                encoder.map(7);
                for (name, value) in
                    [("id", id.as_str()), ("ip", ip), ("endpoint", ip), ("role", role)]
                {
                    encoder.bulk(name.as_bytes());
                    encoder.bulk(value.as_bytes());
                }
                encoder.bulk(b"port");
                encoder.integer(i64::from(*port));
                encoder.bulk(b"replication-offset");
                encoder.integer(0);
                encoder.bulk(b"health");
                encoder.bulk(b"online");
            }
        }
    }
}

/// The slots that each node leads, and the nodes that are listed as its replicas.
fn by_leader(ranges: Vec<Range>) -> BTreeMap<NodeId, Led> {
    let holders: BTreeSet<_> = ranges.iter().flat_map(|range| &range.nodes).copied().collect();
    let mut all: BTreeMap<NodeId, Led> = BTreeMap::new();
    for range in ranges {
        if let Some(leader) = range.nodes.first().copied() {
            all.entry(leader).or_default().ranges.push(range);
        }
    }
    for node in holders {
        if all.contains_key(&node) {
            continue;
        }
        let fitting = all
            .values_mut()
            .filter(|led| led.ranges.iter().all(|range| range.nodes.contains(&node)));
        if let Some(led) = fitting.min_by_key(|led| led.replicas.len()) {
            led.replicas.push(node);
        }
    }
    all
}

impl Endpoint {
    /// `None` if the node has not said yet where clients reach it.
    fn of(member: &Member) -> Option<Self> {
        let (ip, port) = member.resp.rsplit_once(':')?;
        let bus_port = member.peer.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let ip = ip.trim_matches(['[', ']']).to_owned();
        Some(Self { ip, port: port.parse().ok()?, bus_port: bus_port.unwrap_or(0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who stands by for each leader, given the nodes that have each range, its leader first.
    fn standing_by(ranges: &str) -> String {
        let range = |nodes: &str| {
            let nodes = nodes.split(' ').map(|node| NodeId::new(node.parse().expect("a number")));
            Range { first: 0, last: 0, nodes: nodes.collect() }
        };
        let all = by_leader(ranges.split(", ").map(range).collect());
        let shown = all.iter().map(|(leader, led)| {
            let replicas = led.replicas.iter().map(|node| format!(" {}", node.get()));
            format!("{}:{}", leader.get(), replicas.collect::<String>())
        });
        shown.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_node_is_a_master_or_the_replica_of_one_that_it_can_replace() {
        for (ranges, expected) in [
            ("1 2 3", "1: 2 3"),
            ("1 2 3, 2 1 3, 3 1 2", "1:, 2:, 3:"),
            ("1 2 3, 2 1 3", "1: 3, 2:"),
            ("1 3 4, 2 3 4", "1: 3, 2: 4"),
            ("1 2 3, 1 2 4", "1: 2"),
        ] {
            assert_eq!(standing_by(ranges), expected, "{ranges}");
        }
    }
}
