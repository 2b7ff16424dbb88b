//! Making backups: on request, by schedule, and when something is wrong.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::backup::{
    BackupConfig, BackupKey, BackupLocation, BackupSchedule, BackupStatus, CompletedBackup, Drill,
};
use breccia_node::restore::{BackupSource, Repository, RestoreOptions, restore};
use breccia_node::{Credentials, Node, NodeConfig, Severity};
use breccia_testkit::cluster::{self, Cluster, SHARDS, alone, free_address, open_again, single};
use breccia_testkit::waiting::wait_until;
use breccia_types::{AccessMode, Grant, RequestError, Right, ShardId, Table, TableOptions};
use bytes::Bytes;
use futures::future::{maybe_done, poll_immediate};

use crate::support::{assert_rows, put};

/// The size of the incompressible rows that `fill` writes.
const FILL_BYTES: u64 = 64 * 16_384;

pub(crate) fn settings(store: &Path, key: &BackupKey) -> BackupConfig {
    BackupConfig::new(BackupLocation::directory(store), Some(key.clone()))
}

pub(crate) fn new_key() -> BackupKey {
    BackupKey::generate().expect("a key")
}

/// Starts three nodes whose replicas and leaders have stopped moving.
async fn three_nodes(config: &BackupConfig) -> Cluster {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    enable(&cluster, config);
    cluster
}

fn enable(cluster: &Cluster, config: &BackupConfig) {
    cluster.nodes.iter().for_each(|node| node.backups().enable_backups(config.clone()));
}

async fn fill(node: &Node) {
    let table = node.create_table("filled", TableOptions::default()).await.expect("creates");
    for row in 0..64 {
        let value: Bytes = (0..16_384).map(|_| rand::random::<u8>()).collect();
        let put = table.put(crate::support::key(row), value);
        node.write(&table, put, None).await.expect("writes");
    }
}

async fn status_when(
    node: &Node,
    what: &str,
    is_so: impl Fn(&BackupStatus) -> bool,
) -> BackupStatus {
    let mut found = None;
    wait_until(what, async || {
        found = node.backups().backup_status().await.ok().filter(&is_so);
        found.is_some()
    })
    .await;
    found.expect("a status")
}

async fn outcome(node: &Node, number: u64) -> Result<CompletedBackup, String> {
    let status = status_when(node, "the backup ends", |it| it.outcome(number).is_some()).await;
    status.outcome(number).expect("ended").cloned().map_err(|failed| failed.reason.clone())
}

pub(crate) async fn back_up(node: &Node) -> Result<CompletedBackup, String> {
    outcome(node, node.backups().start_backup().await.expect("starts")).await
}

async fn drill(node: &Node, number: u64) -> Drill {
    let status = status_when(node, "the drill ends", |it| it.drill(number).is_some()).await;
    status.last_drill.expect("a drill")
}

pub(crate) async fn listed(node: &Node) -> Vec<u64> {
    let listing = node.backups().list_backups().await.expect("lists");
    listing.backups.iter().map(|backup| backup.number).collect()
}

async fn warnings(node: &Node) -> String {
    let findings = node.reports().doctor().await.expect("findings").into_iter();
    findings.filter(|it| it.severity > Severity::Info).map(|it| it.message + "\n").collect()
}

/// Writes rows during `work`, and checks that none of the writes fails or is lost.
async fn under_load<T>(node: &Node, table: &Table, work: impl Future<Output = T>) -> T {
    let is_done = AtomicBool::new(false);
    let writing = async {
        let mut rows = 0;
        // The limit keeps the rows within one page of a scan; the writes then start over.
        while !is_done.load(Ordering::Relaxed) {
            put(node, table, rows % 50).await;
            rows += 1;
        }
        rows.min(50)
    };
    let working = async {
        let output = work.await;
        is_done.store(true, Ordering::Relaxed);
        output
    };
    let (rows, output) = tokio::join!(writing, working);
    assert_rows(node, table, 0..rows).await;
    output
}

async fn filled_values(node: &Node) -> Vec<Bytes> {
    let table = node.table("filled").await.expect("a table");
    let mut values = Vec::new();
    for row in 0..64 {
        let found = node.get(&table, &crate::support::key(row)).await.expect("reads");
        values.push(found.expect("a row").value);
    }
    values
}

/// Restores the newest backup into a new node, and returns the values that `fill` wrote.
async fn restored_values(config: &BackupConfig) -> Vec<Bytes> {
    let data = tempfile::tempdir().expect("a directory");
    let repository = Repository::new(config.location.clone(), config.key.clone());
    let source = BackupSource::new(repository, None);
    restore(source, RestoreOptions::new(data.path())).await.expect("restores");
    let node = Node::open(single(data.path())).await.expect("opens");
    let values = filled_values(&node).await;
    node.shutdown().await;
    values
}

async fn restart(cluster: &mut Cluster, at: usize, backups: &BackupConfig) {
    let node = open_again(stop(cluster, at, backups).await).await;
    cluster.nodes.insert(at, node);
}

/// Stops a node, and returns the configuration for its next start.
async fn stop(
    cluster: &mut Cluster,
    at: usize,
    backups: &BackupConfig,
) -> impl Fn() -> NodeConfig + use<> {
    let stopped = cluster.nodes.remove(at);
    let address = stopped.cluster().peer_address();
    stopped.shutdown().await;
    let path = cluster.directories[at].path().to_owned();
    let backups = backups.clone();
    move || {
        let mut config = NodeConfig { shards: None, ..cluster::config(&path, &[]) };
        config.peering.as_mut().expect("peers").listen.clone_from(&address);
        NodeConfig { backups: Some(backups.clone()), ..config }
    }
}

fn pieces(store: &Path) -> Vec<PathBuf> {
    let is_piece = |path: &PathBuf| path.ancestors().nth(2).is_some_and(|it| it.ends_with("data"));
    files_below(store).into_iter().filter(is_piece).collect()
}

fn damage_pieces(store: &Path) {
    // The lengths stay the same, so only reading a piece reveals the damage.
    for piece in pieces(store) {
        let damaged: Vec<u8> = std::fs::read(&piece).expect("reads").iter().map(|b| !b).collect();
        std::fs::write(piece, damaged).expect("writes");
    }
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_back_up_under_load_and_later_backups_send_little() {
    let (store, key) = (tempfile::tempdir().expect("a directory"), new_key());
    let cluster = three_nodes(&settings(store.path(), &key)).await;
    let node = &cluster.nodes[1];
    fill(node).await;
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");

    let first = under_load(node, &table, back_up(node)).await.expect("completes");
    assert_eq!((first.number, u32::try_from(first.shards)), (1, Ok(SHARDS + 1)));
    assert!(first.new_bytes >= FILL_BYTES, "{first:?}");
    let second = back_up(&cluster.nodes[2]).await.expect("completes");
    assert!(second.bytes >= FILL_BYTES, "{second:?}");

    let listing = cluster.nodes[0].backups().list_backups().await.expect("lists");
    let found: Vec<_> = listing.backups.iter().map(|it| (it.number, it.size_bytes)).collect();
    assert_eq!(found, [(1, first.bytes), (2, second.bytes)]);
    assert_eq!(listing.backups[1].key_fingerprint, Some(key.fingerprint()));
    assert_eq!(cluster.nodes[2].backups().backup_times().last_backup, Some(second.taken_at));
    let audit = cluster.directories[1].path().join("audit/changes.ndjson");
    assert!(std::fs::read_to_string(audit).expect("reads").contains("start a backup"));

    // The flushes for the first backups can trigger a compaction, which rewrites a small shard.
    wait_until("a backup of unchanged files sends almost nothing", async || {
        back_up(node).await.expect("completes").new_bytes < FILL_BYTES / 20
    })
    .await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_makes_backups_deletes_old_ones_and_drills() {
    let store = tempfile::tempdir().expect("a directory");
    let (_data, node) = alone().await;
    let mut schedule = BackupSchedule::every(Duration::from_secs(1));
    schedule.keep = Some(Duration::from_secs(1));
    let rejected =
        node.backups().set_backup_schedule(Some(schedule)).await.expect_err("no settings");
    assert!(rejected.to_string().contains("--backup-url"), "{rejected}");
    node.backups().enable_backups(settings(store.path(), &new_key()));
    assert!(warnings(&node).await.contains("no backup schedule"));
    let too_often =
        node.backups().set_backup_schedule(Some(BackupSchedule::every(Duration::ZERO))).await;
    assert!(matches!(too_often, Err(RequestError::InvalidArgument { .. })), "{too_often:?}");
    assert!(node.backups().start_drill().await.is_err(), "there is no backup yet");
    fill(&node).await;

    node.backups().set_backup_schedule(Some(schedule)).await.expect("sets");
    outcome(&node, 3).await.expect("completes");
    wait_until("the first backup is deleted", async || {
        listed(&node).await.first().is_some_and(|oldest| *oldest > 1)
    })
    .await;
    let first = drill(&node, 1).await;
    assert!(matches!(first.outcome, Ok(1..)) && first.backup == 1, "{first:?}");
    assert!(node.backups().backup_times().last_drill.is_some());
    // The later backups still need the pieces that the first one sent.
    let second = drill(&node, node.backups().start_drill().await.expect("starts")).await;
    assert!(second.outcome.is_ok() && second.shard > first.shard, "{second:?}");
    assert_eq!(warnings(&node).await, "");

    node.backups().set_backup_schedule(None).await.expect("removes");
    assert_eq!(node.backups().backup_status().await.expect("a status").next_due_at, None);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_that_fails_its_drill_is_reported_and_sent_again() {
    let store = tempfile::tempdir().expect("a directory");
    let (_data, node) = alone().await;
    node.backups().enable_backups(settings(store.path(), &new_key()));
    fill(&node).await;
    back_up(&node).await.expect("completes");
    drill(&node, 1).await.outcome.expect("passes");

    damage_pieces(store.path());
    let failed = drill(&node, node.backups().start_drill().await.expect("starts")).await;
    assert!(failed.outcome.is_err(), "{failed:?}");
    assert!(warnings(&node).await.contains(&format!("restore drill of {}", failed.shard)));

    let next = back_up(&node).await.expect("completes");
    let repeated = drill(&node, failed.number + 1).await;
    assert_eq!((repeated.shard, repeated.backup), (failed.shard, next.number));
    repeated.outcome.expect("passes");

    // A failed verification has the same result for all shards.
    damage_pieces(store.path());
    node.backups().verify_backup(None).await.expect_err("finds the damage");
    assert!(warnings(&node).await.contains("verification has failed"));
    back_up(&node).await.expect("completes");
    node.backups().verify_backup(None).await.expect("is intact");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_after_damage_in_the_store_can_be_restored_and_doctor_reports_the_damage() {
    let store = tempfile::tempdir().expect("a directory");
    let config = settings(store.path(), &new_key());
    let data = tempfile::tempdir().expect("a directory");
    let chosen = NodeConfig { backups: Some(config.clone()), ..single(data.path()) };
    let node = Node::open(chosen).await.expect("opens");
    fill(&node).await;
    // RocksDB rewrites each newly flushed file once, when any snapshot is released. If that happened
    // just before the damage, no backup would need a damaged piece.
    node.statistics().compact_table("filled", b"", None).await.expect("compacts");
    wait_until("a backup reuses the files of the previous one", async || {
        back_up(&node).await.expect("completes").new_bytes < FILL_BYTES / 20
    })
    .await;
    drill(&node, 1).await.outcome.expect("passes");

    damage_pieces(store.path());
    let number = back_up(&node).await.expect("completes").number;
    let expected = filled_values(&node).await;
    assert!(restored_values(&config).await == expected);
    back_up(&node).await.expect("completes");
    let found = warnings(&node).await;
    assert!(found.contains(&format!("backup {number} found damaged or missing")), "{found}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_settings_fail_a_backup_with_the_cause_while_writes_continue() {
    let (store, key) = (tempfile::tempdir().expect("a directory"), new_key());
    let file = tempfile::NamedTempFile::new().expect("a file");
    let unwritable = file.path().join("backups");
    let cluster = three_nodes(&settings(&unwritable, &key)).await;
    let node = &cluster.nodes[0];
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    let odd = cluster.nodes.iter().find(|it| !it.leads(ShardId::META)).expect("a follower");

    let failing = async {
        let reason = back_up(node).await.expect_err("the store cannot be written");
        assert!(reason.contains(&file.path().display().to_string()), "{reason}");
        assert!(warnings(node).await.contains(&reason));

        enable(&cluster, &settings(store.path(), &key));
        let others = [
            (settings(store.path(), &new_key()), "--backup-key"),
            (settings(&store.path().join("other"), &key), "--backup-url"),
        ];
        for (config, cause) in others {
            odd.backups().enable_backups(config);
            let reason = back_up(node).await.expect_err("the settings differ");
            assert!(
                reason.contains(cause) && reason.contains(&odd.cluster().peer_address()),
                "{reason}"
            );
        }
    };
    under_load(node, &table, failing).await;

    odd.backups().enable_backups(settings(store.path(), &key));
    assert_eq!(back_up(node).await.expect("completes").number, 4);
    assert_eq!(listed(node).await, [4]);
    assert!(!warnings(node).await.contains("failed"));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_completes_although_it_loses_a_node_that_coordinates_and_sends() {
    let store = tempfile::tempdir().expect("a directory");
    let fast = settings(store.path(), &new_key());
    let mut slow = fast.clone();
    slow.bandwidth_bytes_per_second = Some(1_024);
    let mut cluster = three_nodes(&slow).await;
    fill(&cluster.nodes[0]).await;
    let at = cluster.nodes.iter().position(|it| it.leads(ShardId::META)).expect("a leader");
    let coordinator = cluster.nodes.remove(at);
    let node = cluster.nodes[0].clone();

    let first = node.backups().start_backup().await.expect("starts");
    let is_uploading = |status: &BackupStatus| {
        status.running.as_ref().is_some_and(|it| it.progress.bytes >= FILL_BYTES)
    };
    status_when(&node, "all nodes upload", is_uploading).await;
    let expected = filled_values(&node).await;
    enable(&cluster, &fast);
    coordinator.shutdown().await;

    assert_eq!(outcome(&node, first).await.expect("completes").number, first);
    assert_eq!(listed(&node).await, [first]);
    cluster.shut_down().await;
    assert!(restored_values(&fast).await == expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_resumes_with_what_is_in_the_store_after_a_sender_has_restarted() {
    let store = tempfile::tempdir().expect("a directory");
    let fast = settings(store.path(), &new_key());
    let mut cluster = Cluster::start_with(3, |config| {
        config.peering.as_mut().expect("peers").listen = free_address(&[]);
    })
    .await;
    cluster.spread().await;
    let node = cluster.nodes[0].clone();
    fill(&node).await;
    let expected = filled_values(&node).await;
    // Only unchanged files can be reused. A sender that lacks the last row exports a temporary
    // copy, and the flushes for a cut trigger a compaction unless level 0 starts out empty.
    cluster.settled(3, 0).await;
    let compacted = node.statistics().compact_table("filled", b"", None).await.expect("compacts");
    assert!(compacted.missing.is_empty(), "{compacted:?}");
    enable(&cluster, &fast);
    let mut stalled = fast.clone();
    stalled.bandwidth_bytes_per_second = Some(16);
    cluster.nodes[2].backups().enable_backups(stalled);

    let number = node.backups().start_backup().await.expect("starts");
    let progress =
        |it: &BackupStatus| it.running.as_ref().map(|it| it.progress).unwrap_or_default();
    let status = status_when(&node, "all nodes upload, and two have sent shards", |it| {
        progress(it).bytes >= FILL_BYTES && progress(it).new_bytes >= FILL_BYTES / 8
    })
    .await;
    // With new settings, the other nodes also forget what they have sent.
    enable(&cluster, &fast);
    restart(&mut cluster, 2, &fast).await;

    let backup = outcome(&node, number).await.expect("completes");
    assert_eq!(listed(&node).await, [number]);
    cluster.shut_down().await;
    let sizes = pieces(store.path()).into_iter().filter_map(|piece| piece.metadata().ok());
    let stored_bytes: u64 = sizes.map(|piece| piece.len()).sum();
    assert!(stored_bytes < backup.bytes + progress(&status).new_bytes, "{stored_bytes} {backup:?}");
    assert!(restored_values(&fast).await == expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_responds_to_its_peers_but_is_not_open_yet_takes_part_in_a_backup() {
    let store = tempfile::tempdir().expect("a directory");
    let config = settings(store.path(), &new_key());
    let mut cluster = Cluster::start_with(3, |config| {
        config.replicas = Some(1);
        config.peering.as_mut().expect("peers").listen = free_address(&[]);
    })
    .await;
    let node = cluster.nodes[0].clone();
    let starting = cluster.nodes[2].id();
    let has_shard = async || node.placement().held_by(starting).next().is_some();
    wait_until("the last node has the only copy of a shard", has_shard).await;
    cluster.at_rest().await;
    enable(&cluster, &config);

    // The start advances one step at a time, and halts as soon as the node reports its status.
    let mut opening = pin!(maybe_done(open_again(stop(&mut cluster, 2, &config).await)));
    wait_until("the node responds", async || {
        poll_immediate(opening.as_mut()).await;
        let nodes = node.reports().overview().await.expect("an overview").nodes;
        nodes.iter().any(|it| it.member.node == starting && it.status.is_some())
    })
    .await;
    back_up(&node).await.expect("completes");
    opening.as_mut().await;
    cluster.nodes.extend(opening.take_output());
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_during_a_backup_gets_one_that_begins_after_the_request() {
    let store = tempfile::tempdir().expect("a directory");
    let (_data, node) = alone().await;
    let mut config = settings(store.path(), &new_key());
    config.bandwidth_bytes_per_second = Some(FILL_BYTES / 2);
    node.backups().enable_backups(config);
    fill(&node).await;

    let first = node.backups().start_backup().await.expect("starts");
    let is_cut = |status: &BackupStatus| {
        status.outcome(first).is_some()
            || status.running.as_ref().is_some_and(|it| it.progress.bytes > 0)
    };
    status_when(&node, "the first backup is cut", is_cut).await;
    let requested_at = node.clock().now();
    let second = back_up(&node).await.expect("completes");
    assert!(second.number == first + 1 && second.taken_at >= requested_at, "{second:?}");
    assert_eq!(listed(&node).await, [first, second.number]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_is_not_shared_fails_with_the_nodes_name_and_retention_still_applies() {
    let (store, key) = (tempfile::tempdir().expect("a directory"), new_key());
    // Names that are not UTF-8 are displayed alike, so two directories appear to have one URL.
    let [shared, local] = [0xfe_u8, 0xff].map(|byte| store.path().join(OsStr::from_bytes(&[byte])));
    std::fs::create_dir(&local).expect("creates");
    let cluster = three_nodes(&settings(&shared, &key)).await;
    let node = &cluster.nodes[0];
    back_up(node).await.expect("completes");
    back_up(node).await.expect("completes");
    let mut schedule = BackupSchedule::every(Duration::from_hours(1));
    (schedule.keep, schedule.keep_daily) = (Some(Duration::ZERO), None);
    node.backups().set_backup_schedule(Some(schedule)).await.expect("sets");

    let odd = cluster.nodes.iter().find(|it| !it.leads(ShardId::META)).expect("a follower");
    odd.backups().enable_backups(settings(&local, &key));
    let reason = back_up(node).await.expect_err("the directory is not shared");
    assert!(
        reason.contains("shared directory") && reason.contains(&odd.cluster().peer_address()),
        "{reason}"
    );
    let reader = cluster.nodes.iter().find(|it| it.id() != odd.id()).expect("another node");
    wait_until("the first backup is deleted", async || listed(reader).await == [2]).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starting_a_backup_and_setting_the_schedule_need_their_permissions() {
    let store = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(1, |config| config.is_secured = true).await;
    enable(&cluster, &settings(store.path(), &new_key()));
    let node = &cluster.nodes[0];
    let mut handles = Vec::new();
    for (name, right) in [("eve", Right::Observe), ("otto", Right::Operate), ("ada", Right::Admin)]
    {
        node.access().create_user(name).await.expect("creates");
        node.access().set_grant(name, Grant::everywhere(right), true).await.expect("grants");
        let secret = node.access().create_token(name, None).await.expect("a token").secret;
        let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
        handles.push(node.asked_by(identity.expect("signs in")));
    }
    node.access().set_access_mode(AccessMode::Required).await.expect("sets");
    let (observer, operator, admin) = (&handles[0], &handles[1], &handles[2]);

    let schedule = Some(BackupSchedule::every(Duration::from_hours(1)));
    for denied in [
        observer.backups().start_backup().await.map(drop),
        observer.backups().start_drill().await.map(drop),
        operator.backups().set_backup_schedule(schedule).await,
    ] {
        assert!(matches!(denied, Err(RequestError::NotPermitted { .. })), "{denied:?}");
    }
    assert_eq!(back_up(operator).await.expect("completes").number, 1);
    admin.backups().set_backup_schedule(schedule).await.expect("sets");
    drop(handles);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_may_stop_while_it_works_on_a_backup_until_that_is_canceled() {
    let store = tempfile::tempdir().expect("a directory");
    let mut config = settings(store.path(), &new_key());
    config.bandwidth_bytes_per_second = Some(1_024);
    let cluster = three_nodes(&config).await;
    let node = &cluster.nodes[0];
    fill(node).await;
    let number = node.backups().start_backup().await.expect("starts");
    let check = async |of: &Node| {
        node.cluster().check_stop(&of.cluster().peer_address()).await.expect("checks")
    };
    for other in &cluster.nodes {
        wait_until("the backup needs it", async || check(other).await.backup == Some(number)).await;
        assert!(!check(other).await.is_safe());
    }
    for version in node.cluster().upgrade_status().await.expect("a status").nodes {
        assert!(version.needed_by.contains(&format!("backup {number}")), "{version:?}");
    }
    assert_eq!(cluster.nodes[1].backups().cancel_backup().await, Ok(Some(number)));
    let done = files_below(store.path()).into_iter().find(|path| path.ends_with("done"));
    assert_eq!(std::fs::read(done.expect("cannot complete")).expect("reads"), b"abandoned\n");
    assert_eq!(outcome(node, number).await, Err("it was canceled".to_owned()));
    assert_eq!(node.backups().cancel_backup().await, Ok(None));
    assert!(check(&cluster.nodes[1]).await.is_safe());
    assert!(!warnings(node).await.contains("failed"));

    config.bandwidth_bytes_per_second = None;
    enable(&cluster, &config);
    let next = back_up(node).await.expect("completes").number;
    assert_eq!(listed(node).await, [next]);
    cluster.shut_down().await;
}
