//! A node with a hung or slow disk gives up its leaders, and operators are told why.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use breccia_client::{Client, Code, TableId, TableOptions};
use breccia_prove::clients::{HttpConnection, Targets};
use breccia_prove::workload::{Workload, WorkloadConfig};
use breccia_testkit::faults::{Cluster, ClusterConfig, Operator, Syncs};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use futures::future::join_all;
use tokio::time::sleep;

use crate::{TURN, breccia};

const NODES: usize = 3;
const SHARDS: u32 = 3;
const POLL_EVERY: Duration = Duration::from_millis(100);
const HUNG: &str = "its disk is hung";
const SLOW: &str = "its disk is slow";

/// Three nodes, each of which leads a data shard.
struct Nodes {
    cluster: Cluster,
    ids: Vec<String>,
    /// The leader of the meta shard, which is the hardest case: it also runs the placement driver.
    victim: usize,
    observer: usize,
}

fn with_nodes(test: impl AsyncFnOnce(&mut Nodes)) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut nodes = Nodes::start().await;
        test(&mut nodes).await;
        assert_eq!(nodes.cluster.panics(), Vec::<String>::new());
        nodes.cluster.discard().await.expect("stops");
    });
}

impl Nodes {
    async fn start() -> Self {
        let config = ClusterConfig {
            binary: breccia(),
            nodes: NODES,
            shards: SHARDS,
            has_network: false,
            has_small_disks: false,
            has_service: false,
            has_tls: false,
            more: Vec::new(),
        };
        let cluster = Cluster::start_with_sync_faults(config, &[], PATIENCE).await.expect("starts");
        cluster.until_whole(PATIENCE).await.expect("all replicas vote");
        let mut nodes = Self { cluster, ids: Vec::new(), victim: 0, observer: 0 };
        for node in 0..NODES {
            nodes.ids.push(nodes.operator(node).id().await.expect("an ID"));
        }
        let mut meta = None;
        wait_until("the leaders are balanced", async || {
            let mut leaders = nodes.leaders().await;
            meta = leaders.remove("meta").flatten();
            meta.is_some() && (0..NODES).all(|node| leaders.values().any(|it| *it == Some(node)))
        })
        .await;
        let victim = meta.expect("a leader");
        Self { victim, observer: (victim + 1) % NODES, ..nodes }
    }

    fn operator(&self, node: usize) -> Operator {
        self.cluster.operator(node).expect("a node")
    }

    /// Returns a client that sends all its requests to one node.
    async fn client(&self, node: usize) -> Client {
        let address = self.cluster.addresses().get(node).expect("a node").http;
        Client::builder().connect_to(&address.to_string()).await.expect("connects")
    }

    /// The nodes other than the victim.
    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let victim = self.victim;
        (0..NODES).filter(move |node| *node != victim)
    }

    async fn until_others_know_rollback(&self) {
        for node in self.others() {
            let client = self.client(node).await;
            wait_until("the node has no previous copy", async || {
                client.previous_copies().await.expect("lists").is_empty()
            })
            .await;
        }
    }

    /// Starts a light load on every shard.
    async fn start_writes(&self) -> Workload {
        let (nodes, deadline) = (self.cluster.addresses(), Duration::from_secs(10));
        let targets = Targets { nodes, deadline, staleness: None, has_service: false };
        let config =
            WorkloadConfig { rate: 40, shards: SHARDS, deadline, ..WorkloadConfig::new(1) };
        let workload = Workload::start(Arc::new(targets), config);
        until_written(&workload).await;
        workload
    }

    /// Returns when the change took effect.
    fn set_syncs(&self, node: usize, syncs: Syncs) -> Instant {
        self.cluster.set_syncs(node, syncs).expect("changes the syncs");
        Instant::now()
    }

    async fn leaders(&self) -> BTreeMap<String, Option<usize>> {
        let shards = self.operator(self.observer).shards().await.expect("the shards");
        let number = |id: &String| self.ids.iter().position(|it| it == id);
        shards.into_iter().map(|shard| (shard.name, number(&shard.leader))).collect()
    }

    async fn others_lead_all(&self) -> bool {
        self.leaders().await.values().all(|leader| leader.is_some_and(|it| it != self.victim))
    }

    /// The nodes for which `doctor` on `asked` reports this cause.
    async fn blamed(&self, asked: usize, cause: &str) -> Vec<usize> {
        let findings = self.operator(asked).doctor().await.expect("findings");
        let is_blamed = |node: &usize| {
            let subject = format!("node {}", self.cluster.peer(*node).expect("a node"));
            findings.iter().any(|it| it.subject == subject && it.message.starts_with(cause))
        };
        (0..NODES).filter(is_blamed).collect()
    }

    async fn is_safe_to_stop(&self, node: usize) -> bool {
        let peer = self.cluster.peer(node).expect("a node");
        self.operator(self.observer).is_safe_to_stop(peer).await.expect("an answer")
    }

    async fn get(&self, node: usize, path: &str) -> (u16, String) {
        let address = self.cluster.addresses().get(node).expect("a node").http;
        let reply = HttpConnection::get(address, path, PATIENCE).await.expect("responds");
        (reply.status, String::from_utf8_lossy(&reply.body).into_owned())
    }

    async fn metric(&self, node: usize, name: &str) -> f64 {
        let (_, text) = self.get(node, "/metrics").await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("{name} is missing")).parse().expect("a number")
    }

    /// The statuses of `/health/ready` and `/health/serving`, and the gauge for a hung disk.
    async fn health(&self, node: usize) -> (u16, u16, f64) {
        let (ready, _) = self.get(node, "/health/ready").await;
        let (serving, _) = self.get(node, "/health/serving").await;
        (ready, serving, self.metric(node, "breccia_disk_hung").await)
    }
}

/// Creates the table `t` with the row `k`, and replaces it with an empty table. Returns the id of
/// the previous copy.
async fn replace_table(client: &Client) -> TableId {
    let table = client.create_table("t", TableOptions::default()).await.expect("creates");
    table.put("k", "v").await.expect("writes");
    client.stage_table("t").await.expect("stages");
    client.publish_table("t").allow_empty().await.expect("publishes");
    table.description().id
}

async fn until_written(workload: &Workload) {
    let since = workload.clock().now();
    wait_until("every shard accepts a write", async || workload.is_written_since(since)).await;
}

/// Waits for a condition. Only a poll that begins after the limit can fail, so that the time for a
/// response does not count against the node.
async fn within(seconds: u64, since: Instant, what: &str, is_so: impl AsyncFn() -> bool) {
    loop {
        let is_late = since.elapsed() > Duration::from_secs(seconds);
        if is_so().await {
            return;
        }
        assert!(!is_late, "not within {seconds} s: {what}");
        sleep(POLL_EVERY).await;
    }
}

async fn throughout(seconds: u64, assert: impl AsyncFn()) {
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(seconds) {
        assert().await;
        sleep(POLL_EVERY).await;
    }
}

#[test]
fn a_hung_disk_loses_its_leaders_within_five_seconds_and_is_reported() {
    with_nodes(async |nodes| {
        let Nodes { victim, observer, .. } = *nodes;
        let workload = nodes.start_writes().await;
        let since = nodes.set_syncs(victim, Syncs::Hung);
        within(5, since, "the leaders move", async || nodes.others_lead_all().await).await;
        until_written(&workload).await;
        for asked in 0..NODES {
            let is_named = async || nodes.blamed(asked, HUNG).await == [victim];
            within(5, since, "doctor names the disk", is_named).await;
        }
        assert_eq!(nodes.health(victim).await, (503, 503, 1.0));
        let is_healthy = async |node| nodes.health(node).await == (200, 200, 0.0);
        wait_until("another node is healthy", async || is_healthy(observer).await).await;
        assert!(!nodes.is_safe_to_stop(observer).await);
        wait_until("the victim may stop", async || nodes.is_safe_to_stop(victim).await).await;

        nodes.set_syncs(victim, Syncs::Normal);
        wait_until("the victim recovers", async || {
            is_healthy(victim).await && nodes.blamed(observer, HUNG).await.is_empty()
        })
        .await;

        // The same fault must be found without any writes.
        drop(workload);
        nodes.cluster.until_whole(PATIENCE).await.expect("catches up");
        // No response shows when the abandoned writes have finished.
        sleep(Duration::from_millis(500)).await;
        let since = nodes.set_syncs(victim, Syncs::Hung);
        let is_named = async || nodes.blamed(observer, HUNG).await == [victim];
        within(5, since, "doctor names the disk of an idle node", is_named).await;
    });
}

#[test]
fn a_slow_disk_loses_its_leaders_and_they_do_not_flap_back() {
    with_nodes(async |nodes| {
        let Nodes { victim, observer, .. } = *nodes;
        let workload = nodes.start_writes().await;
        let seconds_synced = async || nodes.metric(victim, "breccia_log_sync_seconds_sum").await;
        let before = seconds_synced().await;
        let since = nodes.set_syncs(victim, Syncs::Slow);
        for asked in 0..NODES {
            let is_named = async || nodes.blamed(asked, SLOW).await == [victim];
            within(15, since, "doctor names the disk", is_named).await;
        }
        within(30, since, "the leaders move", async || nodes.others_lead_all().await).await;
        until_written(&workload).await;
        assert!(seconds_synced().await >= before + 1.0, "the histogram lacks the slow syncs");
        wait_until("the disk is not called hung", async || {
            nodes.blamed(observer, HUNG).await.is_empty()
        })
        .await;

        let leads_nothing = async || {
            let leaders = nodes.leaders().await;
            assert!(leaders.values().all(|it| *it != Some(victim)), "{victim} leads: {leaders:?}");
        };
        throughout(2, &leads_nothing).await;
        nodes.set_syncs(victim, Syncs::Normal);
        throughout(10, &leads_nothing).await;
    });
}

/// The other nodes commit the rollback a second before the leader has synced it.
#[test]
fn reads_outlive_a_rollback_while_the_leader_of_the_meta_shard_has_a_slow_disk() {
    with_nodes(async |nodes| {
        let clients = join_all((0..NODES).map(|node| nodes.client(node))).await;
        let client = clients.get(nodes.observer).expect("a client");
        let previous = replace_table(client).await;
        let tables = join_all(clients.iter().map(async |client| client.table("t").await)).await;
        let tables: Vec<_> = tables.into_iter().map(|table| table.expect("opens")).collect();

        nodes.set_syncs(nodes.victim, Syncs::Slow);
        let reads = join_all(tables.iter().map(async |table| {
            for key in 0_u64.. {
                let code = table.get(key.to_string()).await.err().and_then(|error| error.code());
                let is_gone = matches!(code, Some(Code::TableDropped | Code::UnknownTable));
                assert!(!is_gone, "a read failed with {code:?}");
            }
        }));
        let rollback =
            client.roll_back_table("t").previous(previous).deadline(PATIENCE).into_future();
        tokio::select! {
            _ = reads => panic!("the reads have no end"),
            rolled_back = rollback => drop(rolled_back.expect("rolls back")),
        }
    });
}

/// The reads finish the rollback themselves, with writes that a leader never responds to.
#[test]
fn reads_outlive_a_rollback_during_which_a_leader_is_paused() {
    with_nodes(async |nodes| {
        let client = nodes.client(nodes.observer).await;
        replace_table(&client).await;

        // The slow disk makes each step long enough for the pause to interrupt it.
        nodes.set_syncs(nodes.victim, Syncs::Slow);
        let rollback = client.roll_back_table("t").deadline(PATIENCE).into_future();
        let reads = async {
            nodes.until_others_know_rollback().await;
            nodes.cluster.pause(nodes.victim).expect("pauses");
            join_all(nodes.others().map(|node| nodes.get(node, "/v1/tables/t/rows/k"))).await
        };
        let (_, replies) = tokio::join!(rollback, reads);
        nodes.cluster.resume(nodes.victim).expect("resumes");
        assert!(replies.iter().all(|(status, _)| *status == 200), "{replies:?}");
    });
}

#[test]
fn no_leader_moves_when_all_disks_are_equally_slow() {
    with_nodes(async |nodes| {
        let workload = nodes.start_writes().await;
        let before = nodes.leaders().await;
        for node in 0..NODES {
            nodes.set_syncs(node, Syncs::Slow);
        }
        // A single slow disk would be found within 15 s.
        let unmoved = throughout(18, async || {
            for (shard, leader) in nodes.leaders().await {
                // A leader whose followers respond late may be omitted from the list for a moment.
                assert!(leader.is_none() || before.get(&shard) == Some(&leader), "{shard} moved");
            }
        });
        tokio::join!(unmoved, until_written(&workload));
        wait_until("the same nodes lead", async || nodes.leaders().await == before).await;
        assert_eq!(nodes.blamed(nodes.observer, SLOW).await, Vec::<usize>::new());
        for node in 0..NODES {
            let seconds = nodes.metric(node, "breccia_log_sync_seconds_sum").await;
            assert!(seconds >= 5.0, "the syncs of node {node} took only {seconds} s");
        }
    });
}
