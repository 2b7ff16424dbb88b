//! Nodes that prove who they are: how they join, get their keys and replace them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use breccia_node::{Heard, JoinError, Node, NodeConfig, OpenError, Peering};
use breccia_testkit::cluster::{self, Cluster, free_address, open_again, settled, shut_down};
use breccia_testkit::waiting::wait_until;
use breccia_types::{AccessMode, AuthorityId, Grant, Right, Table};

use crate::support::{assert_rows, put};

const HOUR: Duration = Duration::from_secs(3_600);

fn secured(config: &mut NodeConfig) {
    config.is_secured = true;
}

/// A node that was told to join by these addresses and tokens.
fn joining(path: &Path, join: &str) -> NodeConfig {
    let mut config = cluster::config(path, &[]);
    let peering = config.peering.take();
    let peering = peering.map(|peering| Peering { join: vec![join.to_owned()], ..peering });
    NodeConfig { shards: None, peering, ..config }
}

async fn token(node: &Node) -> String {
    node.access().create_join_token(HOUR).await.expect("a token").token
}

/// Why a node does not open, and does not take long to say so.
async fn refused(config: NodeConfig) -> OpenError {
    let began = Instant::now();
    let error = Node::open(config).await.err().expect("it is refused");
    assert!(began.elapsed() < Duration::from_secs(10), "{error}");
    error
}

async fn have_only(nodes: &[&Node], is_theirs: impl Fn(AuthorityId) -> bool) {
    wait_until("all nodes go by the new keys alone", async || {
        nodes.iter().all(|node| {
            let keys = node.access().cluster_keys();
            keys.is_some_and(|keys| {
                keys.agreed.is_required
                    && keys.agreed.trusted == [keys.agreed.signing]
                    && is_theirs(keys.agreed.signing)
                    && keys.certificates.matches("BEGIN").count() == 1
            })
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_by_one_token_and_strangers_are_told_so_at_once() {
    let mut nodes = Cluster::start_with(1, secured).await;
    let founder = nodes.nodes[0].clone();
    let directory = tempfile::tempdir().expect("a directory");
    let error = refused(joining(directory.path(), &founder.cluster().peer_address())).await;
    assert!(matches!(error, OpenError::Join(JoinError::NotInvited { .. })), "{error}");
    assert!(error.to_string().contains("breccia join-token"), "{error}");

    let token = token(&founder).await;
    let half = refused(joining(directory.path(), &token[..token.len() / 2])).await.to_string();
    assert!(half.contains("copy all"), "{half}");
    let ended = founder.access().create_join_token(Duration::ZERO).await.expect("a token").token;
    let ended = refused(joining(directory.path(), &ended)).await.to_string();
    assert!(ended.contains("has expired"), "{ended}");
    let mut elsewhere = Cluster::start_with(1, secured).await;
    let foreign = self::token(&elsewhere.nodes[0]).await;

    let by = |token: &str| {
        let token = token.to_owned();
        move |config: &mut NodeConfig| {
            let peering = config.peering.as_mut().expect("it has peers");
            peering.join = vec![token.clone()];
        }
    };
    nodes.join_with(&by(&token)).await;
    nodes.join_with(&by(&token)).await;
    nodes.settled(3, 0).await;
    let table = founder.redis_table();
    for row in 0..20 {
        put(&nodes.nodes[row as usize % 3], table, row).await;
    }
    wait_until("they hear each other's gossip", async || {
        let heard = |node: &Node| {
            node.cluster().watched().iter().filter(|w| w.heard == Heard::Lately).count()
        };
        nodes.nodes.iter().all(|node| heard(node) == 2)
    })
    .await;

    // It finds the others again without a token, and takes none of another cluster.
    let (node, directory) = (nodes.nodes.pop(), nodes.directories.pop());
    let directory = directory.expect("three").keep();
    node.expect("three").shutdown().await;
    let config = || joining(&directory, &foreign);
    let error = refused(config()).await;
    assert!(matches!(error, OpenError::Join(JoinError::OtherCluster { .. })), "{error}");
    let again =
        open_again(|| NodeConfig { shards: None, ..cluster::config(&directory, &[]) }).await;
    settled(&founder, 3, 0).await;
    assert_rows(&again, table, 0..20).await;
    shut_down([&again].into_iter().chain(&nodes.nodes)).await;
    elsewhere.nodes.pop().expect("one").shutdown().await;
    std::fs::remove_dir_all(directory).expect("removes");
}

/// A token lists the addresses of all members, and a replacement often reuses one of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_although_its_own_address_is_listed_first() {
    let mut nodes = Cluster::start_with(1, secured).await;
    let token = token(&nodes.nodes[0]).await;
    nodes
        .join_with(&|config: &mut NodeConfig| {
            let peering = config.peering.as_mut().expect("it has peers");
            peering.listen = free_address(&[]);
            peering.join = vec![peering.listen.clone(), token.clone()];
        })
        .await;
    assert_eq!(nodes.nodes[1].members().len(), 2);
    shut_down(&nodes.nodes).await;
}

/// Writes through every node until told to stop; how many rows there are then.
async fn write_meanwhile(
    nodes: &[Node],
    table: &Arc<Table>,
    during: impl Future<Output = ()>,
) -> u32 {
    let (rows, is_over) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
    let writing = nodes.iter().cloned().map(|node| {
        let (rows, is_over, table) = (Arc::clone(&rows), Arc::clone(&is_over), Arc::clone(table));
        tokio::spawn(async move {
            while !is_over.load(Ordering::SeqCst) {
                put(&node, &table, rows.fetch_add(1, Ordering::SeqCst)).await;
            }
        })
    });
    let writing: Vec<_> = writing.collect();
    during.await;
    is_over.store(true, Ordering::SeqCst);
    for writer in writing {
        writer.await.expect("no write has failed");
    }
    rows.load(Ordering::SeqCst)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_gets_keys_and_replaces_them_without_a_failed_write() {
    let mut nodes = Cluster::start(3).await;
    nodes.settled(3, 0).await;
    let founder = nodes.nodes[0].clone();
    let table = Arc::clone(founder.redis_table());
    let error = founder.access().create_join_token(HOUR).await.err().expect("open").to_string();
    assert!(error.contains(&founder.cluster().peer_address()), "{error}");

    let all: Vec<Node> = nodes.nodes.clone();
    let known: Vec<&Node> = all.iter().collect();
    let rows = write_meanwhile(&all, &table, async {
        founder.access().create_user("anna").await.expect("a user");
        founder
            .access()
            .set_grant("anna", Grant::everywhere(Right::Admin), true)
            .await
            .expect("a right");
        founder
            .access()
            .set_password("anna", Some("correct horse".to_owned()))
            .await
            .expect("a password");
        founder.access().set_access_mode(AccessMode::Required).await.expect("agreed");
        have_only(&known, |_| true).await;
        for _ in 0..2 {
            let before = founder.access().cluster_keys().expect("keys").agreed.signing;
            founder.access().replace_cluster_keys().await.expect("begins");
            have_only(&known, |signing| signing != before).await;
        }
    })
    .await;
    assert_eq!(founder.count(&table).await, Ok(u64::from(rows)));
    drop(all);

    let directory = tempfile::tempdir().expect("a directory");
    let error = refused(joining(directory.path(), &founder.cluster().peer_address())).await;
    assert!(matches!(error, OpenError::Join(JoinError::NotInvited { .. })), "{error}");

    // One that is away is waited for.
    let (away, place) = (nodes.nodes.pop(), nodes.directories.pop());
    let place = place.expect("three");
    away.expect("three").shutdown().await;
    let before = founder.access().cluster_keys().expect("keys").agreed.signing;
    founder.access().replace_cluster_keys().await.expect("begins");
    let again = founder.access().replace_cluster_keys().await.expect_err("begun").to_string();
    assert!(again.contains("a rotation is already in progress"), "{again}");
    let config = || NodeConfig { shards: None, ..cluster::config(place.path(), &[]) };
    let back = open_again(config).await;
    have_only(&[&founder, &back], |signing| signing != before).await;
    settled(&founder, 3, 0).await;

    // Without its keys it is nobody, until it is invited again.
    back.shutdown().await;
    drop(back);
    std::fs::remove_file(place.path().join("cluster-keys.json")).expect("removes");
    let error = wait_for_refusal(config).await;
    assert!(matches!(error, OpenError::Join(JoinError::KeysLost { .. })), "{error}");
    let token = token(&founder).await;
    let back = Node::open(joining(place.path(), &token)).await.expect("opens");
    settled(&founder, 3, 0).await;
    shut_down([&back].into_iter().chain(&nodes.nodes)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_from_any_node_counts_although_a_rotation_has_just_begun() {
    let mut cluster = Cluster::start_with(1, secured).await;
    for (begins, invites) in [(0, 0), (0, 1), (2, 1)] {
        let nodes: Vec<_> = cluster.nodes.iter().collect();
        let before = nodes[0].access().cluster_keys().expect("keys").agreed.signing;
        nodes[begins].access().replace_cluster_keys().await.expect("begins");
        let token = token(nodes[invites]).await;
        have_only(&nodes, |signing| signing != before).await;
        let directory = tempfile::tempdir().expect("a directory");
        cluster.nodes.push(Node::open(joining(directory.path(), &token)).await.expect("joins"));
        cluster.directories.push(directory);
    }
    cluster.shut_down().await;
}

/// Why a node does not open whose directory is let go shortly.
async fn wait_for_refusal(config: impl Fn() -> NodeConfig) -> OpenError {
    loop {
        match refused(config()).await {
            OpenError::Store(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            error => return error,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stands_alone_makes_lost_keys_anew() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = || {
        let mut config = cluster::config(directory.path(), &[]);
        secured(&mut config);
        config
    };
    let node = Node::open(config()).await.expect("opens");
    let before = node.access().cluster_keys().expect("keys").agreed.signing;
    node.shutdown().await;
    drop(node);
    std::fs::remove_file(directory.path().join("cluster-keys.json")).expect("removes");
    let node = open_again(config).await;
    have_only(&[&node], |signing| signing != before).await;
    node.shutdown().await;
}

/// The directory of a node that fetched the keys of a cluster and stopped before it registered.
fn with_keys_of(member: &Path) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let identity = r#"{"format":2,"node_id":77,"joining":true}"#;
    std::fs::write(directory.path().join("node.json"), identity).expect("writes");
    let [from, to] = [member, directory.path()].map(|path| path.join("cluster-keys.json"));
    std::fs::copy(from, to).expect("copies");
    directory
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_keys_are_replaced_while_it_joins_fetches_new_ones_or_is_told_why_not() {
    let mut cluster = Cluster::start_with(1, secured).await;
    let founder = cluster.nodes[0].clone();
    let [early, late] = [(); 2].map(|()| with_keys_of(cluster.directories[0].path()));
    let before = founder.access().cluster_keys().expect("keys").agreed.signing;
    let revoked = token(&founder).await;
    founder.access().replace_cluster_keys().await.expect("begins");
    let valid = token(&founder).await;
    have_only(&[&founder], |signing| signing != before).await;

    let error = refused(joining(early.path(), &revoked)).await.to_string();
    assert!(error.contains("was revoked by a CA rotation"), "{error}");
    assert_eq!(founder.members().len(), 1);
    cluster.nodes.push(Node::open(joining(late.path(), &valid)).await.expect("joins"));

    let before = founder.access().cluster_keys().expect("keys").agreed.signing;
    founder.access().replace_cluster_keys().await.expect("begins");
    have_only(&[&founder, &cluster.nodes[1]], |signing| signing != before).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_restarts_whatever_its_settings_for_the_first_start_say() {
    let mut cluster = Cluster::start(2).await;
    let other = Cluster::start(1).await;
    cluster.nodes.pop().expect("two").shutdown().await;
    let path = cluster.directories[1].path();
    for join in ["brj_half".to_owned(), other.nodes[0].cluster().peer_address()] {
        let node = open_again(|| NodeConfig { shards: Some(77), ..joining(path, &join) }).await;
        assert_eq!(node.members().len(), 2);
        node.shutdown().await;
    }
    other.shut_down().await;
    cluster.shut_down().await;
}
