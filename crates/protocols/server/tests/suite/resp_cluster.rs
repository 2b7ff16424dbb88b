//! Clients of the Redis protocol that follow slots, against a cluster whose leaders change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_node::Node;
use breccia_ring::slot_of;
use breccia_server::resp::{Config, KeysOf, Server};
use breccia_testkit::cluster::config;
use breccia_testkit::redis::{self, Reply};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::{NodeId, ShardId};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Within what time a client finds a leader that there is.
const FOUND_WITHIN: Duration = Duration::from_secs(3);

/// A node that serves the Redis protocol.
struct Running {
    node: Node,
    address: String,
    stop: CancellationToken,
    serving: JoinHandle<std::io::Result<()>>,
    _directory: tempfile::TempDir,
}

impl Running {
    async fn start(first: Option<&Self>) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let known: Vec<&Node> = first.iter().map(|first| &first.node).collect();
        let config = config(directory.path(), &known);
        let node = Node::open(config).await.expect("opens");
        let config = Config::new(([127, 0, 0, 1], 0).into());
        let server = Server::bind(node.clone(), config).await.expect("a free port");
        let address = server.local_addr().to_string();
        node.cluster().announce(String::new(), address.clone());
        let stop = CancellationToken::new();
        let serving = tokio::spawn(server.run(stop.clone()));
        Self { node, address, stop, serving, _directory: directory }
    }

    fn id(&self) -> NodeId {
        self.node.id()
    }

    /// Ends the server, and the node without handing anything over.
    async fn crash(self) {
        self.stop.cancel();
        self.serving.await.expect("no panic").expect("ends");
    }
}

/// A connection whose replies are lines.
struct Connection(redis::Connection);

impl Connection {
    async fn open(address: &str) -> Option<Self> {
        redis::Connection::open(address).await.ok().map(Self)
    }

    /// A connection that follows slots.
    async fn following(address: &str) -> Option<Self> {
        let mut connection = Self::open(address).await?;
        connection.ask("CLUSTER SLOTS").await?;
        Some(connection)
    }

    /// The first line of the reply. `None` if the connection broke.
    async fn ask(&mut self, command: &str) -> Option<String> {
        self.ask_all(command).await?.into_iter().next()
    }

    /// The lines of the reply, those of values included.
    async fn ask_all(&mut self, command: &str) -> Option<Vec<String>> {
        let words: Vec<&str> = command.split(' ').collect();
        let replies = timeout(PATIENCE, self.0.ask(&words)).await.ok()?.ok()?;
        let lines = replies.iter().map(Reply::to_string);
        Some(lines.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect())
    }
}

/// Ends nodes in order.
async fn end(nodes: Vec<Running>) {
    for node in nodes {
        node.stop.cancel();
        node.node.shutdown().await;
    }
}

/// A key of a shard.
fn key_in(node: &Node, shard: ShardId) -> String {
    let partition = node.redis_table().options.partition;
    let mut keys = (0..).map(|n| format!("key-{n}"));
    let found =
        keys.find(|key| node.placement().shard_of(slot_of(partition, key.as_bytes())) == shard);
    found.expect("every shard has keys")
}

/// Four nodes, with three replicas of each of four shards; a shard, its leader, and the node
/// that holds no replica of it.
async fn four() -> (Vec<Running>, ShardId, NodeId, NodeId) {
    let mut nodes: Vec<Running> = Vec::new();
    for _ in 0..4 {
        nodes.push(Running::start(nodes.first()).await);
    }
    let deadline = Instant::now() + PATIENCE;
    loop {
        assert!(Instant::now() < deadline, "never settled");
        sleep(Duration::from_millis(100)).await;
        let first = &nodes.first().expect("a node").node;
        let overview = first.reports().overview().await.expect("an overview");
        let shards: Vec<_> = overview.shards.iter().filter(|shard| shard.shard < 4).collect();
        let is_settled = shards.iter().all(|shard| {
            let is_up = |replica: &breccia_node::ReplicaOverview| replica.lag == Some(0);
            shard.leader.is_some() && shard.replicas.len() == 3 && shard.replicas.iter().all(is_up)
        });
        // The driver keeps moving leaders until each node leads one shard.
        let leaders: BTreeSet<_> = shards.iter().filter_map(|shard| shard.leader).collect();
        if !is_settled || leaders.len() < 4 {
            continue;
        }
        let without = |shard: &breccia_node::ShardOverview| {
            let holds = |node: NodeId| shard.replicas.iter().any(|replica| replica.node == node);
            nodes.iter().map(Running::id).find(|node| !holds(*node))
        };
        // The first node is asked for the overview, and goes on.
        let found = shards.iter().find_map(|shard| {
            let leader = shard.leader.filter(|leader| *leader != first.id())?;
            Some((ShardId::new(shard.shard), leader, without(shard)?))
        });
        if let Some((shard, leader, without)) = found {
            return (nodes, shard, leader, without);
        }
    }
}

/// Follows slots from a node on, as a client does that knows this node only; how often it was
/// sent elsewhere.
async fn follow(from: &str, command: &str) -> usize {
    let deadline = Instant::now() + FOUND_WITHIN;
    let mut address = from.to_owned();
    let mut moves = 0;
    let mut told = Vec::new();
    loop {
        assert!(Instant::now() < deadline, "from {from} no leader was found: {told:?}");
        let reply = match Connection::following(&address).await {
            Some(mut connection) => {
                timeout(FOUND_WITHIN, connection.ask(command)).await.ok().flatten()
            }
            None => None,
        };
        told.push((address.clone(), reply.clone()));
        match reply.as_deref() {
            Some("+OK") => return moves,
            Some(moved) if moved.starts_with("-MOVED ") => {
                moves += 1;
                moved.rsplit(' ').next().expect("an address").clone_into(&mut address);
            }
            // The node is gone, or cannot answer now: the one that is known is asked again.
            _ => {
                from.clone_into(&mut address);
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// A review found that a node without a replica of a shard sent clients to the leader that it
/// had last heard of for as long as nothing was forwarded, however long that had been dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_leader_died_a_client_that_follows_slots_finds_the_next_through_every_node() {
    let (mut nodes, shard, leader, without) = four().await;
    let key = key_in(&nodes.first().expect("a node").node, shard);
    let set = format!("SET {key} v");
    for node in &nodes {
        // Every node learns who leads, the one without a replica by forwarding.
        let mut plain = Connection::open(&node.address).await.expect("a connection");
        assert_eq!(plain.ask(&set).await.as_deref(), Some("+OK"));
        follow(&node.address, &set).await;
    }
    let at = nodes.iter().position(|node| node.id() == leader).expect("the leader");
    let dead = nodes.remove(at);
    let dead_address = dead.address.clone();
    dead.crash().await;
    // Once there is another leader, which a node with a replica knows first.
    let follower = nodes.iter().find(|node| node.id() != without).expect("a follower");
    wait_until("another leader", async || {
        let mut plain = Connection::open(&follower.address).await.expect("a connection");
        plain.ask(&set).await.as_deref() == Some("+OK")
    })
    .await;
    let blind = nodes.iter().find(|node| node.id() == without).expect("it is there");
    follow(&blind.address, &set).await;
    for node in &nodes {
        follow(&node.address, &set).await;
    }
    // So it is when what was learned by forwarding is too old to count.
    wait_until("it is forgotten", async || blind.node.cluster().certain_leader(shard).is_none())
        .await;
    let mut asking = Connection::open(&blind.address).await.expect("a connection");
    let map = asking.ask_all("CLUSTER NODES").await.expect("a map");
    let dead_node = map.iter().find(|line| line.contains(&dead_address)).expect("a member still");
    assert!(dead_node.ends_with("connected"), "it leads no slots: {map:?}");
    let slot = blind.node.placement().slot_range(shard).expect("slots");
    let next = nodes.iter().find(|node| node.node.leads(shard)).expect("the new leader");
    let line = map.iter().find(|line| line.contains(&next.address)).expect("its line");
    let leads = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse::<u16>().is_ok_and(|first| first <= *slot.start())
            && last.parse::<u16>().is_ok_and(|last| last >= *slot.end())
    };
    assert!(line.split(' ').any(leads), "the new leader leads {slot:?}: {map:?}");
    // Nobody is sent to the dead node any more, and where slots are is told without it.
    for node in &nodes {
        let mut aware = Connection::following(&node.address).await.expect("a connection");
        let reply = aware.ask(&set).await.expect("a reply");
        assert!(!reply.ends_with(&dead_address), "{reply}");
    }
    end(nodes).await;
}

/// The same, when the leader is alive and another leads: it is not asked in vain for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_leader_moved_a_client_that_follows_slots_finds_it_in_a_few_steps() {
    let (nodes, shard, leader, without) = four().await;
    let key = key_in(&nodes.first().expect("a node").node, shard);
    let set = format!("SET {key} v");
    let blind = nodes.iter().find(|node| node.id() == without).expect("it is there");
    let mut plain = Connection::open(&blind.address).await.expect("a connection");
    assert_eq!(plain.ask(&set).await.as_deref(), Some("+OK"));
    let old = nodes.iter().find(|node| node.id() == leader).expect("the leader");
    // A transfer can time out, and the driver soon undoes one that succeeds.
    wait_until("it is handed over", async || {
        old.node.cluster().hand_over().await;
        !old.node.leads(shard)
    })
    .await;
    for node in &nodes {
        let moves = follow(&node.address, &set).await;
        assert!(moves <= 3, "{moves} times");
    }
    end(nodes).await;
}

/// The master of each node by CLUSTER NODES or CLUSTER REPLICAS, and `-` for a master. One that
/// leads no slots is left out, as it is by CLUSTER SHARDS.
fn masters_in_nodes(lines: &[String]) -> BTreeMap<String, String> {
    let masters = lines.iter().filter_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        match *fields {
            [_, _, "master" | "myself,master", "-", _, _, _, "connected"] => None,
            [id, _, flags, master, _, _, _, "connected", ..] => {
                assert_eq!(flags.ends_with("slave"), master != "-", "{line}");
                Some((id.to_owned(), master.to_owned()))
            }
            _ => None,
        }
    });
    masters.collect()
}

/// The same by CLUSTER SHARDS, which begins each shard with its master.
fn masters_in_shards(lines: &[String]) -> BTreeMap<String, String> {
    let words = lines.iter().map(String::as_str).filter(|line| !line.starts_with(['*', '$', ':']));
    let words: Vec<&str> = words.collect();
    let (mut masters, mut id, mut master) = (BTreeMap::new(), "", "");
    for pair in words.windows(2) {
        match *pair {
            ["id", found] => id = found,
            ["role", "master"] => {
                master = id;
                masters.insert(id.to_owned(), "-".to_owned());
            }
            ["role", "replica"] => {
                masters.insert(id.to_owned(), master.to_owned());
            }
            _ => {}
        }
    }
    masters
}

/// A review found that one question called a node a replica, and another called it a master.
async fn assert_roles_agree(asking: &mut Connection, nodes: &[Running]) {
    let idle = nodes.last().expect("a node");
    let deadline = Instant::now() + PATIENCE;
    loop {
        assert!(Instant::now() < deadline, "no node is a replica for long enough to be asked");
        // What leads nothing stands by for another.
        idle.node.cluster().hand_over().await;
        let map = asking.ask_all("CLUSTER NODES").await.expect("a map");
        let shards = asking.ask_all("CLUSTER SHARDS").await.expect("shards");
        let mut by_nodes = masters_in_nodes(&map);
        let mut by_replicas = BTreeMap::new();
        for id in by_nodes.keys() {
            let told = asking.ask_all(&format!("CLUSTER REPLICAS {id}")).await.expect("replicas");
            by_replicas.extend(masters_in_nodes(&told));
        }
        let has_replica = by_nodes.values().any(|master| master.as_str() != "-");
        if has_replica && asking.ask_all("CLUSTER NODES").await.as_ref() == Some(&map) {
            assert_eq!(masters_in_shards(&shards), by_nodes, "{map:?} {shards:?}");
            by_nodes.retain(|_, master| master.as_str() != "-");
            assert_eq!(by_replicas, by_nodes, "{map:?}");
            return;
        }
        // Leaders have moved meanwhile.
        sleep(Duration::from_millis(50)).await;
    }
}

/// Clients split an address at its last colon, and would take brackets for a part of the host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ipv6_address_is_told_without_brackets() {
    let (nodes, shard, _, without) = four().await;
    let blind = nodes.iter().find(|node| node.id() == without).expect("it is there");
    let get = format!("GET {}", key_in(&blind.node, shard));
    // Nobody listens there, and nobody connects.
    for node in nodes.iter().filter(|node| node.id() != without) {
        node.node.cluster().announce(String::new(), "[::1]:7379".to_owned());
    }
    let deadline = Instant::now() + PATIENCE;
    loop {
        assert!(Instant::now() < deadline, "the new addresses are never told");
        let mut aware = Connection::following(&blind.address).await.expect("a connection");
        let reply = aware.ask(&get).await.expect("a reply");
        if reply.contains("::1") {
            assert!(reply.starts_with("-MOVED ") && reply.ends_with(" ::1:7379"), "{reply}");
            let slots = aware.ask_all("CLUSTER SLOTS").await.expect("slots");
            assert!(slots.iter().any(|line| line == "::1"), "{slots:?}");
            break;
        }
        sleep(Duration::from_millis(50)).await;
    }
    end(nodes).await;
}

/// Libraries ask every node that leads slots, and join the answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_tell_of_the_shards_they_lead_have_each_key_once_together() {
    const KEYS: usize = 200;
    let (nodes, ..) = four().await;
    let mut plain = Connection::open(&nodes.first().expect("a node").address).await.expect("opens");
    for number in 0..KEYS {
        let reply = plain.ask(&format!("SET key-{number} v")).await;
        assert_eq!(reply.as_deref(), Some("+OK"));
    }
    let stop = CancellationToken::new();
    let (mut scanned, mut listed, mut counted) = (Vec::new(), Vec::new(), 0);
    for node in &nodes {
        let mut config = Config::new(([127, 0, 0, 1], 0).into());
        config.keys_of = KeysOf::Node;
        let server = Server::bind(node.node.clone(), config).await.expect("a free port");
        let address = server.local_addr().to_string();
        tokio::spawn(server.run(stop.clone()));
        let mut connection = Connection::open(&address).await.expect("opens");
        let keys = |lines: Vec<String>| lines.into_iter().filter(|line| line.starts_with("key-"));
        scanned.extend(keys(connection.ask_all("SCAN 0 COUNT 1000").await.expect("a page")));
        listed.extend(keys(connection.ask_all("KEYS *").await.expect("keys")));
        let size = connection.ask("DBSIZE").await.expect("a size");
        let slots = connection.ask_all("CLUSTER SLOTS").await.expect("slots");
        let named = slots.iter().filter(|line| line.len() == 40).collect::<Vec<_>>();
        let ranges = slots.first().and_then(|line| line.strip_prefix('*')?.parse().ok());
        let leaders =
            nodes.iter().filter(|node| !node.node.cluster().led_shards().is_empty()).count();
        if leaders == nodes.len() {
            assert_eq!(Some(named.len()), ranges, "a master is no replica: {slots:?}");
        }
        counted += size.trim_start_matches(':').parse::<usize>().expect("a number");
    }
    let distinct: BTreeSet<_> = scanned.iter().collect();
    assert_eq!((scanned.len(), distinct.len(), listed.len(), counted), (KEYS, KEYS, KEYS, KEYS));
    // The default.
    assert_eq!(plain.ask("DBSIZE").await, Some(format!(":{KEYS}")));

    assert_roles_agree(&mut plain, &nodes).await;
    let unknown = plain.ask("CLUSTER REPLICAS none").await;
    assert_eq!(unknown.as_deref(), Some("-ERR Unknown node none"));
    stop.cancel();
    end(nodes).await;
}
