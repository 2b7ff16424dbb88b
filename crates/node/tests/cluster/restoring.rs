//! Backups that are restored as new clusters, verified, and read without a cluster.

mod schemas;
mod together;
mod whole_transactions;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_node::backup::BackupConfig;
use breccia_node::passes::PassEnd;
use breccia_node::restore::{
    BackupPages, BackupSource, BackupTable, FetchProgress, Key, Location, OnProgress, Repository,
    RestoreError, RestoreOptions, Restored, VerifyOptions, restore, verify,
};
use breccia_node::{Credentials, DirectoryError, JoinError, Node, NodeConfig, OpenError};
use breccia_testkit::cluster::{self, Cluster, SHARDS, config, open_again, single};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{Row, RowVersion, Scan};
use breccia_types::{AccessMode, Grant, Right, ShardId, TableKind, TableOptions};
use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::indexes::{checked_rows, create_index, create_offers};
use crate::passes::{create_typed_offers, ended, start_paused};
use crate::support::{assert_rows, key, put};

const HOUR: Duration = Duration::from_secs(3_600);
const TABLES: [&str; 4] = ["plain", "expiring", "versioned", "sums"];
/// The number of rows in each of these tables. One row of `versioned` is then deleted.
const ROWS: u32 = 30;

/// A directory with encrypted backups.
struct Store {
    directory: TempDir,
    key: Key,
}

impl Store {
    fn new() -> Self {
        Self { directory: temporary(), key: Key::generate().expect("a key") }
    }

    fn source_with(&self, key: Key, number: Option<u64>) -> BackupSource {
        let location = Location::directory(self.directory.path());
        BackupSource::new(Repository::new(location, Some(key)), number)
    }

    fn newest(&self) -> BackupSource {
        self.source_with(self.key.clone(), None)
    }

    async fn back_up(&self, nodes: &[Node]) -> u64 {
        for node in nodes {
            let location = Location::directory(self.directory.path());
            node.backups().enable_backups(BackupConfig::new(location, Some(self.key.clone())));
        }
        let number = nodes[0].backups().start_backup().await.expect("starts");
        let status = async || nodes[0].backups().backup_status().await.expect("a status");
        wait_until("the backup ends", async || status().await.outcome(number).is_some()).await;
        status().await.outcome(number).expect("it has ended").expect("it is complete").number
    }

    async fn restore(&self, data: &Path) -> Result<Restored, RestoreError> {
        restore(self.newest(), RestoreOptions::new(data)).await
    }

    fn pieces(&self) -> BTreeSet<PathBuf> {
        let cluster = entries(self.directory.path()).pop().expect("a cluster");
        entries(&cluster.join("data")).iter().flat_map(|number| entries(number)).collect()
    }
}

fn temporary() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("lists");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Returns a callback, and a signal that it raises once two shards are finished.
fn after_two_shards() -> (OnProgress, Arc<Notify>) {
    let reached = Arc::new(Notify::new());
    let signal = Arc::clone(&reached);
    let on_progress = move |progress: &FetchProgress| {
        if progress.shards_done == 2 {
            signal.notify_one();
        }
    };
    (Arc::new(on_progress), reached)
}

async fn fill(node: &Node) {
    let create = async |name, kind: &str, ttl| {
        let kind = kind.parse().expect("a kind");
        let options = TableOptions { kind, ttl, ..TableOptions::default() };
        node.create_table(name, options).await.expect("creates")
    };
    let plain = create("plain", "plain", None).await;
    let expiring = create("expiring", "plain", Some(HOUR)).await;
    let versioned = create("versioned", "versioned", None).await;
    let sums = create("sums", "monoid:sum:i64", None).await;
    let dropped = create("dropped", "plain", None).await;
    let TableKind::Monoid(sum) = &sums.options.kind else { panic!("not a monoid table") };
    let operand = Bytes::from(sum.parse_operand(b"21").expect("an operand"));
    for row in 0..ROWS {
        for table in [&plain, &expiring, &versioned, &versioned, &dropped] {
            put(node, table, row).await;
        }
        for _ in 0..2 {
            node.write(&sums, sums.merge(key(row), operand.clone()), None).await.expect("merges");
        }
    }
    node.write(&versioned, versioned.delete(key(12)), None).await.expect("deletes");
    node.drop_table("dropped").await.expect("drops");
}

async fn rows(node: &Node, name: &str, prefix: &'static str) -> Vec<Row> {
    let table = node.table(name).await.expect("a table");
    let scan = Scan { prefix: prefix.into(), ..Scan::default() };
    node.scan(&table, scan).await.expect("scans").rows
}

async fn versions(node: &Node, prefix: &'static str) -> Vec<RowVersion> {
    let table = node.table("versioned").await.expect("a table");
    let scan = Scan { prefix: prefix.into(), ..Scan::default() };
    node.scan_versions(&table, scan).await.expect("scans").rows
}

async fn contents(node: &Node) -> (Vec<Vec<Row>>, Vec<RowVersion>) {
    let mut tables = Vec::new();
    for name in TABLES {
        tables.push(rows(node, name, "").await);
    }
    (tables, versions(node, "").await)
}

async fn all<R: Send + 'static>(mut pages: BackupPages<R>) -> Vec<R> {
    let mut all = Vec::new();
    while let Some(page) = pages.next_page().await.expect("reads") {
        all.extend(page);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_are_restored_into_one_that_four_more_join() {
    let (store, original) = (Store::new(), Cluster::start(3).await);
    original.spread().await;
    let node = original.nodes[0].clone();
    fill(&node).await;
    node.access().create_user("ada").await.expect("creates");
    node.cluster().set_replicas(5).await.expect("sets");
    original.at_rest().await;
    let (expected, tables) = (contents(&node).await, node.tables().await.expect("tables"));
    let users = node.access().users().await.expect("users");
    let number = store.back_up(&original.nodes).await;
    put(&node, &node.table("plain").await.expect("a table"), 1_000).await;
    original.shut_down().await;

    let data = temporary();
    let restored = store.restore(data.path()).await.expect("restores");
    assert_eq!((restored.backup, restored.was_already_restored), (number, false));
    assert_ne!(restored.cluster, restored.from_cluster);
    let first = Node::open(config(data.path(), &[])).await.expect("opens");
    assert_eq!(first.members().iter().map(|it| it.node).collect::<Vec<_>>(), [first.id()]);
    assert_eq!(first.tables().await.expect("tables"), tables);
    assert_eq!(first.access().users().await.expect("users"), users);
    assert_eq!(first.cluster().replicas_wanted(), Some(5));
    assert!(first.access().cluster_keys().is_none());
    assert_eq!(first.backups().backup_status().await.expect("a status").last_complete, None);
    assert_eq!(contents(&first).await, expected);

    let mut cluster = Cluster { nodes: vec![first], directories: vec![data] };
    for _ in 0..4 {
        cluster.join().await;
    }
    cluster.settled(5, 0).await;
    // Without the first node, the rows can only come from the snapshots that it sent.
    cluster.nodes.remove(0).shutdown().await;
    let node = &cluster.nodes[0];
    assert_eq!(contents(node).await, expected);
    let new = node.create_table("dropped", TableOptions::default()).await.expect("creates");
    assert!(tables.iter().all(|table| table.id.get() + 1 < new.id.get()), "an id is reused");
    for row in 0..5 {
        put(node, &new, row).await;
    }
    assert_rows(node, &new, 0..5).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secured_backup_yields_a_secured_cluster_with_a_new_ca() {
    let store = Store::new();
    let original = Cluster::start_with(1, |config| config.is_secured = true).await;
    let node = original.nodes[0].clone();
    node.access().create_user("ada").await.expect("creates");
    node.access().set_grant("ada", Grant::everywhere(Right::Admin), true).await.expect("grants");
    let secret = node.access().create_token("ada", None).await.expect("a token").secret;
    node.access().set_access_mode(AccessMode::Required).await.expect("sets");
    let old = node.access().cluster_keys().expect("a CA").agreed.signing;
    store.back_up(&original.nodes).await;
    original.shut_down().await;

    // Neither the restore nor the node is told to be secure.
    let data = temporary();
    assert!(store.restore(data.path()).await.expect("restores").is_secured);
    let first = Node::open(config(data.path(), &[])).await.expect("opens");
    assert_eq!(first.access().access_mode(), AccessMode::Required);
    let agreed = first.access().cluster_keys().expect("a CA").agreed;
    assert!(agreed.is_required && !agreed.trusted.contains(&old), "{agreed:?}");
    first.access().sign_in(Credentials { user: None, secret, from: None }).await.expect("signs in");

    let uninvited = temporary();
    let error = Node::open(config(uninvited.path(), &[&first])).await.err().expect("is rejected");
    assert!(matches!(error, OpenError::Join(JoinError::NotInvited { .. })), "{error}");
    let token = first.access().create_join_token(HOUR).await.expect("a token").token;
    let mut cluster = Cluster { nodes: vec![first], directories: vec![data] };
    let invited = |config: &mut NodeConfig| {
        config.peering.as_mut().expect("it has peers").join = vec![token.clone()];
    };
    cluster.join_with(&invited).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_key_piece_or_directory_is_rejected_with_the_cause() {
    let (store, (_original, node)) = (Store::new(), cluster::alone().await);
    let nodes = [node];
    put(&nodes[0], nodes[0].redis_table(), 0).await;
    let intact = store.back_up(&nodes).await;
    let shared = store.pieces();
    put(&nodes[0], nodes[0].redis_table(), 1).await;
    store.back_up(&nodes).await;
    nodes[0].shutdown().await;
    let parent = temporary();
    let data = parent.path().join("data");

    let wrong = store.source_with(Key::generate().expect("a key"), None);
    let error = restore(wrong, RestoreOptions::new(&data)).await.expect_err("a wrong key");
    assert!(error.to_string().contains("key") && !error.is_damage(), "{error}");
    let mut options = RestoreOptions::new(&data);
    options.disk_reserve_bytes = Some(u64::MAX);
    let error = restore(store.newest(), options).await.expect_err("no space");
    assert!(matches!(error, RestoreError::Space { .. }), "{error}");
    let occupied = temporary();
    fs::write(occupied.path().join("thesis.txt"), "words").expect("writes");
    let error = store.restore(occupied.path()).await.expect_err("not empty");
    assert!(matches!(error, RestoreError::NotEmpty { .. }), "{error}");
    assert_eq!(entries(occupied.path()).len(), 1);

    let piece = store.pieces().difference(&shared).next().expect("a new piece").clone();
    let assert_names_piece = |error: RestoreError| {
        let (name, message) = (piece.file_name().expect("a name"), error.to_string());
        assert!(error.is_damage() && message.contains(&*name.to_string_lossy()), "{message}");
        assert!(message.contains(&format!("intact backup is {intact}")), "{message}");
    };
    let mut bytes = fs::read(&piece).expect("reads");
    fs::remove_file(&piece).expect("removes");
    assert_names_piece(store.restore(&data).await.expect_err("a missing piece"));
    assert!(!data.exists(), "a restore that failed its checks has written something");

    *bytes.last_mut().expect("a byte") ^= 1;
    fs::write(&piece, bytes).expect("writes");
    let scratch = temporary();
    let verified = verify(store.newest(), VerifyOptions::new(scratch.path())).await;
    assert_names_piece(verified.expect_err("a damaged piece"));
    assert!(entries(scratch.path()).is_empty());
    assert_names_piece(store.restore(&data).await.expect_err("a damaged piece"));

    // The advice works in the same directory, and an open backup can become a secured cluster.
    let mut options = RestoreOptions::new(&data);
    options.is_secured = true;
    restore(store.source_with(store.key.clone(), Some(intact)), options).await.expect("restores");
    let node = Node::open(single(&data)).await.expect("opens");
    assert_rows(&node, node.redis_table(), 0..1).await;
    assert!(node.access().cluster_keys().is_some_and(|keys| keys.agreed.is_required));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_is_rejected_and_can_be_repeated_until_it_completes() {
    let (store, (_original, node)) = (Store::new(), cluster::alone().await);
    for row in 0..ROWS {
        put(&node, node.redis_table(), row).await;
    }
    let number = store.back_up(std::slice::from_ref(&node)).await;
    node.shutdown().await;

    let data = temporary();
    let (on_progress, reached) = after_two_shards();
    let mut options = RestoreOptions::new(data.path());
    options.on_progress = Some(on_progress);
    tokio::select! {
        biased;
        () = reached.notified() => {}
        ended = restore(store.newest(), options) => panic!("not interrupted: {ended:?}"),
    }
    let error = Node::open(single(data.path())).await.err().expect("is rejected");
    assert!(matches!(error, OpenError::Directory(DirectoryError::Restoring { .. })), "{error}");
    assert!(!data.path().join("node.json").exists(), "older versions would open the directory");

    let mut result = None;
    wait_until("the interrupted restore releases the directory", async || {
        let attempt = result.insert(store.restore(data.path()).await);
        !matches!(attempt, Err(RestoreError::InUse { .. }))
    })
    .await;
    let restored = result.expect("an attempt").expect("restores");
    assert!(!restored.was_already_restored);
    let node = Node::open(single(data.path())).await.expect("opens");
    put(&node, node.redis_table(), ROWS).await;
    node.shutdown().await;
    drop(node);

    let other = store.source_with(store.key.clone(), Some(number + 1));
    let error = restore(other, RestoreOptions::new(data.path())).await.expect_err("another one");
    assert!(matches!(error, RestoreError::OtherBackup { .. }), "{error}");
    let error = Store::new().restore(data.path()).await.expect_err("another store");
    assert!(error.to_string().contains("is not empty"), "{error}");
    for (cluster, is_same) in [(restored.from_cluster, true), (restored.cluster, false)] {
        let location = Location::directory(store.directory.path().join(cluster.to_string()));
        let source = BackupSource::new(Repository::new(location, None), None);
        let again = restore(source, RestoreOptions::new(data.path())).await;
        assert_eq!(again.is_ok(), is_same, "{again:?}");
    }
    fs::remove_dir_all(store.directory.path()).expect("removes the store");
    let again = store.restore(data.path()).await.expect("needs no store");
    assert_eq!((again.was_already_restored, again.cluster), (true, restored.cluster));
    let node = open_again(|| single(data.path())).await;
    assert_rows(&node, node.redis_table(), 0..ROWS + 1).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_verified_and_read_without_a_cluster() {
    let (store, original, scratch) = (Store::new(), Cluster::start(1).await, temporary());
    let node = original.nodes[0].clone();
    fill(&node).await;
    store.back_up(&original.nodes).await;
    let is_clean = async || entries(scratch.path()).is_empty();

    let mut options = VerifyOptions::new(scratch.path());
    let whole = verify(store.newest(), options.clone()).await.expect("verifies");
    assert_eq!(whole.rows(), u64::from(4 * ROWS - 1));
    assert_eq!(whole.shards.len(), SHARDS as usize + 1);
    options.shard = Some(ShardId::new(2));
    let one = verify(store.newest(), options.clone()).await.expect("verifies");
    assert_eq!(one.shards, [whole.shards[0], whole.shards[3]]);
    assert!(is_clean().await);
    options.shard = Some(ShardId::new(SHARDS));
    let error = verify(store.newest(), options.clone()).await.expect_err("no such shard");
    assert!(matches!(error, RestoreError::UnknownShard { .. }), "{error}");

    let (on_progress, reached) = after_two_shards();
    (options.shard, options.on_progress) = (None, Some(on_progress));
    tokio::select! {
        biased;
        () = reached.notified() => {}
        ended = verify(store.newest(), options) => panic!("not interrupted: {ended:?}"),
    }
    wait_until("an abandoned verification removes its files", is_clean).await;

    let prefix = "key-0001";
    let open = async |name| BackupTable::open(store.newest(), name, scratch.path()).await;
    for name in TABLES {
        let table = open(name).await.expect("opens");
        assert_eq!(*table.description(), *node.table(name).await.expect("a table"));
        let mut read = all(table.rows(prefix.into())).await;
        read.sort_by_key(|row| row.key.clone());
        assert_eq!(read.len(), if name == "versioned" { 9 } else { 10 });
        assert_eq!(read, rows(&node, name, prefix).await);
    }
    let pages = open("versioned").await.expect("opens").versions(prefix.into());
    let mut read = all(pages.expect("is versioned")).await;
    read.sort_by_key(|version| version.key.clone());
    assert_eq!((read.len(), read), (21, versions(&node, prefix).await));
    assert!(matches!(open("dropped").await, Err(RestoreError::UnknownTable { .. })));
    assert!(entries(scratch.path()).is_empty());
    original.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_overlaps_splits_restores_every_row_once() {
    let (store, original) = (Store::new(), Cluster::start(1).await);
    let node = &original.nodes[0];
    fill(node).await;
    let expected = contents(node).await;
    node.splits().split(ShardId::new(0), None).await.expect("splits");
    let (split, _) =
        tokio::join!(node.splits().split(ShardId::new(1), None), store.back_up(&original.nodes));
    split.expect("splits before or after the backup");
    original.shut_down().await;

    let data = temporary();
    store.restore(data.path()).await.expect("restores");
    let restored = Node::open(config(data.path(), &[])).await.expect("opens");
    assert_eq!(contents(&restored).await, expected);
    cluster::split_all(&restored).await;
    cluster::trimmed(&restored).await;
    assert_eq!(contents(&restored).await, expected);
    restored.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_indexes_of_its_tables() {
    let store = Store::new();
    let original = temporary();
    let node = open_again(|| NodeConfig { shards: Some(1), ..single(original.path()) }).await;
    create_offers(&node, 100).await;
    let index = create_index(&node, "price").await.index;
    store.back_up(std::slice::from_ref(&node)).await;
    node.shutdown().await;

    let scratch = temporary();
    let table = BackupTable::open(store.newest(), "offers", scratch.path()).await.expect("opens");
    assert_eq!(table.indexes(), std::slice::from_ref(&index));
    let data = temporary();
    store.restore(data.path()).await.expect("restores");
    let node = open_again(|| single(data.path())).await;
    assert!(create_index(&node, "stock").await.index.id > index.id);
    assert_eq!(checked_rows(&node).await, 300);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_does_not_resume_a_non_atomic_statement() {
    let original = temporary();
    let config = NodeConfig { shards: Some(1), ..single(original.path()) };
    let node = Node::open(config).await.expect("opens");
    create_typed_offers(&node, 10).await;
    let id = start_paused(&node).await;
    let store = Store::new();
    store.back_up(std::slice::from_ref(&node)).await;
    node.shutdown().await;

    let data = temporary();
    store.restore(data.path()).await.expect("restores");
    let node = Node::open(NodeConfig { shards: None, ..single(data.path()) }).await.expect("opens");
    assert_eq!(ended(&node, id).await.end, Some(PassEnd::Interrupted));
    node.shutdown().await;
}
