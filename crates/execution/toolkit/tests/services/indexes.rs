//! Indexes that are added to existing tables, rolled back, and written by several releases at once.

mod functions;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::{IndexProgress, Node, NodeConfig, Severity};
use breccia_testkit::cluster::{SHARDS, open_again, single, split_all, trimmed, voting};
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::limits::INDEX_STEP_ROWS;
use breccia_toolkit::{
    AnyService, CallError, Caller, Calls, Combine, Index, Partition, Plain, Result, Service,
    Services, Snapshot, Tables, Transaction,
};
use breccia_types::kv::Scan;
use breccia_types::{Partition as Rule, TableOptions};
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tonic::Code;

use crate::support::{Member, shut_down};

const NAME: &str = "test.Jobs";
const GROUPS: u64 = 16;
/// Rows that are due at this time have no entry.
const UNLISTED: u64 = 7;

struct Jobs {
    jobs: Plain<(u64, u64), u64>,
    by_due: Option<Index<u64, (u64, u64)>>,
}

/// Sets the due time of a range of jobs in one group, or removes them if `due` is 0.
#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(uint64, tag = "2")]
    from: u64,
    #[prost(uint64, tag = "3")]
    count: u64,
    #[prost(uint64, tag = "4")]
    due: u64,
    #[prost(uint64, tag = "5")]
    lifetime_millis: u64,
}

/// The result of comparing the index with its table.
#[derive(Clone, PartialEq, Message)]
struct Audit {
    #[prost(uint64, tag = "1")]
    entries: u64,
    /// The entries that are missing or have no row.
    #[prost(uint64, tag = "2")]
    wrong: u64,
}

impl Combine for Audit {
    fn combine(self, other: Self) -> Self {
        Self { entries: self.entries + other.entries, wrong: self.wrong + other.wrong }
    }
}

impl Jobs {
    fn change(&self, tx: &mut Transaction<'_>, change: Change) -> Result<()> {
        for job in change.from..change.from + change.count {
            let key = (change.group, job);
            match (change.due, change.lifetime_millis) {
                (0, _) => drop(self.jobs.take(tx, key)?),
                (due, 0) => self.jobs.put(tx, key, &due),
                (due, millis) => self.jobs.put_for(tx, key, &due, Duration::from_millis(millis)),
            }
        }
        Ok(())
    }

    /// Ignores errors from the index, which must not make an incomplete index look empty.
    fn audit(&self, shard: &Snapshot<'_>, (): ()) -> Result<Audit> {
        let Some(index) = &self.by_due else { return Ok(Audit::default()) };
        let entries: BTreeSet<_> = index.scan(shard).flatten().collect();
        let rows = self.jobs.scan(shard, ()).map(|row| row.map(|(key, due)| (due, key)));
        let mut rows = rows.collect::<Result<BTreeSet<_>>>()?;
        rows.retain(|(due, _)| *due != UNLISTED);
        let wrong = entries.symmetric_difference(&rows).count() as u64;
        Ok(Audit { entries: entries.len() as u64, wrong })
    }
}

fn service(open: impl Fn(&mut Tables) -> Jobs + Send + Sync + 'static) -> Service<Jobs> {
    let group = |change: &Change| Partition::of::<u64>("group", change.group);
    let service = Service::new(NAME, &[], open).write("Change", group, Jobs::change);
    service.reduce("Audit", Jobs::audit, |audit: Audit| audit)
}

fn without_index() -> Service<Jobs> {
    service(|tables| Jobs { jobs: tables.plain("jobs"), by_due: None })
}

fn with_index() -> Service<Jobs> {
    with_index_that_panics_at(0)
}

fn with_index_that_panics_at(fatal: u64) -> Service<Jobs> {
    service(move |tables| {
        let jobs = tables.plain("jobs");
        let by_due = tables.index("by_due", &jobs, move |due: &u64| {
            assert_ne!(*due, fatal, "it was asked to");
            (*due != UNLISTED).then_some(*due)
        });
        Jobs { jobs, by_due: Some(by_due) }
    })
}

async fn start(service: impl AnyService, join: &[&Node]) -> Member {
    Member::open(service, folder(), join).await
}

pub(crate) fn folder() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

/// Opens a node that accepts no peers, and therefore stops faster.
pub(crate) async fn alone(service: impl AnyService, folder: TempDir) -> Member {
    let services = Services::new([Arc::new(service) as Arc<dyn AnyService>]);
    let config = || {
        let mut config = NodeConfig { shards: Some(SHARDS), ..single(folder.path()) };
        services.extend(&mut config);
        config
    };
    // An index function that panics holds the database for as long as it prints its backtrace.
    let node = open_again(config).await;
    services.open(&node).await.expect("opens the services");
    Member { calls: services.calls(node.clone()), node, folder }
}

async fn restart(old: Member, service: impl AnyService) -> Member {
    old.node.shutdown().await;
    let Member { folder, node, calls } = old;
    drop((node, calls));
    alone(service, folder).await
}

async fn change(calls: &Calls, change: Change) {
    let request = change.encode_to_vec().into();
    calls.call((NAME, "Change"), request, Caller::default()).await.expect("changes");
}

/// Sets the due time of the same jobs in every group.
async fn set_all(calls: &Calls, (from, count): (u64, u64), due: u64) {
    let of = |group| change(calls, Change { group, from, count, due, lifetime_millis: 0 });
    futures::future::join_all((0..GROUPS).map(of)).await;
}

async fn try_audit(calls: &Calls, within: Duration) -> Result<Audit, CallError> {
    let caller = Caller { within: Some(within), ..Caller::default() };
    let reply = calls.call((NAME, "Audit"), Vec::new().into(), caller).await?;
    Ok(Audit::decode(reply).expect("an audit"))
}

async fn audit(calls: &Calls) -> Audit {
    try_audit(calls, Duration::from_secs(60)).await.expect("audits")
}

async fn progress(node: &Node) -> IndexProgress {
    node.services().index_progress(Duration::from_secs(10)).await.pop().expect("an index")
}

/// Changes random jobs until `stop` is set.
async fn churn(calls: Calls, seed: u64, jobs: u64, stop: Arc<AtomicBool>) {
    let mut random = StdRng::seed_from_u64(seed);
    while !stop.load(Ordering::Relaxed) {
        let (group, from) = (random.random_range(0..GROUPS), random.random_range(0..jobs));
        let (count, due) = (random.random_range(1..20), random.random_range(0..10));
        let lifetime_millis = if random.random_bool(0.2) { random.random_range(1..300) } else { 0 };
        change(&calls, Change { group, from, count, due, lifetime_millis }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_index_covers_older_rows_and_is_repaired_after_a_rollback() {
    let member = alone(without_index(), folder()).await;
    set_all(&member.calls, (0, 30), 1).await;
    let member = restart(member, with_index()).await;
    assert_eq!(audit(&member.calls).await, Audit { entries: 30 * GROUPS, wrong: 0 });
    assert!(progress(&member.node).await.is_ready());

    // The partition rule finds each entry in the shard of its row.
    let index = member.node.table("by_due").await.expect("the index");
    assert_eq!(index.options.partition, Rule::SECOND_COMPONENT);
    let entries = member.node.scan(&index, Scan::default()).await.expect("scans").rows;
    for entry in entries.iter().step_by(30) {
        assert!(member.node.get(&index, &entry.key).await.expect("reads").is_some());
    }

    let member = restart(member, without_index()).await;
    assert!(progress(&member.node).await.is_ready(), "nothing has been written yet");
    set_all(&member.calls, (0, 10), 0).await;
    set_all(&member.calls, (10, 5), 2).await;
    set_all(&member.calls, (15, 5), UNLISTED).await;
    set_all(&member.calls, (100, 3), 3).await;
    // Only the expiry of this row changes.
    let expiring = Change { group: 0, from: 29, count: 1, due: 1, lifetime_millis: 3_600_000 };
    change(&member.calls, expiring).await;
    let stale = progress(&member.node).await;
    assert_eq!((stale.shards_stale, stale.is_readable), (stale.shards, false), "{stale}");

    let member = restart(member, with_index()).await;
    assert_eq!(audit(&member.calls).await, Audit { entries: 18 * GROUPS, wrong: 0 });
    let expiries = async |name| {
        let table = member.node.table(name).await.expect("a table");
        let rows = member.node.scan(&table, Scan::default()).await.expect("scans").rows;
        rows.iter().filter_map(|row| row.expires_at).collect::<Vec<_>>()
    };
    assert_eq!(expiries("jobs").await.len(), 1);
    assert_eq!(expiries("by_due").await, expiries("jobs").await);

    let member = restart(member, without_index()).await;
    set_all(&member.calls, (0, 200), 0).await;
    let member = restart(member, with_index()).await;
    assert_eq!(audit(&member.calls).await, Audit::default(), "the table is empty");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_built_in_several_steps_while_its_rows_change() {
    let jobs = INDEX_STEP_ROWS * 3 / 4;
    let member = alone(without_index(), folder()).await;
    set_all(&member.calls, (0, jobs), 1).await;
    let member = restart(member, with_index()).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writer = |seed| tokio::spawn(churn(member.calls.clone(), seed, jobs, Arc::clone(&stop)));
    let writers: Vec<_> = (0..4).map(writer).collect();
    let found = audit(&member.calls).await;
    stop.store(true, Ordering::Relaxed);
    futures::future::try_join_all(writers).await.expect("writes");
    assert!(found.wrong == 0 && found.entries > jobs, "{found:?}");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_right_whenever_it_is_read_while_old_and_new_leaders_alternate() {
    let new = start(with_index(), &[]).await;
    let old = start(without_index(), &[&new.node]).await;
    let third = start(with_index(), &[&new.node]).await;
    voting(&new.node, 3).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writer = |seed| tokio::spawn(churn(new.calls.clone(), seed, 50, Arc::clone(&stop)));
    let writers: Vec<_> = (0..4).map(writer).collect();
    for _ in 0..2 {
        wait_until("the old release has made the index stale", async || {
            new.node.cluster().hand_over().await;
            third.node.cluster().hand_over().await;
            progress(&new.node).await.shards_stale > 0
        })
        .await;
        wait_until("the new release has repaired the index", async || {
            old.node.cluster().hand_over().await;
            // A shard that the old release still leads contributes nothing.
            let found = try_audit(&new.calls, Duration::from_millis(500)).await;
            assert!(!found.as_ref().is_ok_and(|found| found.wrong > 0), "{found:?}");
            found.is_ok_and(|found| found.entries > 0) && progress(&new.node).await.is_ready()
        })
        .await;
    }
    stop.store(true, Ordering::Relaxed);
    futures::future::try_join_all(writers).await.expect("writes");
    old.node.shutdown().await;
    assert_eq!(audit(&third.calls).await.wrong, 0);
    shut_down(&[new, third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_an_index_that_cannot_be_built_reports_the_progress_but_not_the_row() {
    let member = alone(without_index(), folder()).await;
    set_all(&member.calls, (0, 3), 1).await;
    change(&member.calls, Change { group: 5, from: 2, count: 1, due: 13, lifetime_millis: 0 })
        .await;
    let member = restart(member, with_index_that_panics_at(13)).await;
    wait_until("one shard is left", async || {
        let progress = progress(&member.node).await;
        progress.problem.is_some() && progress.shards_ready == 3
    })
    .await;
    let findings = member.node.reports().doctor().await.expect("findings");
    let finding = findings.iter().find(|it| it.message.contains("ready in 3 of 4 shards"));
    assert_eq!(finding.map(|it| it.severity), Some(Severity::Warning), "{findings:?}");
    let row = "\"5/2\" makes the index function panic";
    assert!(finding.is_some_and(|it| it.message.contains(row)), "{findings:?}");
    assert_eq!(member.node.reports().backlog().incomplete_indexes, 1);
    let rejected = try_audit(&member.calls, Duration::from_secs(1)).await;
    let Err(CallError::Refused(status)) = rejected else { panic!("{rejected:?}") };
    assert_eq!(status.code(), Code::Unavailable);
    for part in ["\"by_due\"", "ready in 3 of 4 shards", "a row cannot be indexed"] {
        assert!(status.message().contains(part), "{status}");
    }
    assert!(!status.message().contains("5/2"), "{status}");
    let member = restart(member, with_index()).await;
    assert_eq!(audit(&member.calls).await, Audit { entries: 3 * GROUPS, wrong: 0 });
    member.node.shutdown().await;
}

/// Opens a node with rows, and with an empty index in the form that it has below feature level 8:
/// its table has the partition rule of other tables, and no schema or shard records it.
async fn with_inherited_index(jobs: u64) -> Member {
    let member = alone(without_index(), folder()).await;
    set_all(&member.calls, (0, jobs), 13).await;
    let options = TableOptions { partition: Rule::Before(0), ..TableOptions::default() };
    member.node.services().service_table(NAME, "by_due", &options).await.expect("creates");
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_from_before_the_upgrade_is_not_read_until_it_is_repaired() {
    // This release cannot finish the repair.
    let member = restart(with_inherited_index(2).await, with_index_that_panics_at(13)).await;
    let rule = async |node: &Node| node.table("by_due").await.expect("exists").options.partition;
    wait_until("the repair has started", async || {
        let all = member.node.services().index_progress(Duration::from_secs(10)).await;
        all.iter().any(|progress| progress.shards_building == progress.shards)
    })
    .await;
    let rejected = try_audit(&member.calls, Duration::from_secs(1)).await;
    let Err(CallError::Refused(status)) = rejected else { panic!("{rejected:?}") };
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(rule(&member.node).await, Rule::SECOND_COMPONENT);

    let member = restart(member, with_index()).await;
    wait_until("the index is repaired", async || progress(&member.node).await.is_ready()).await;
    assert_eq!(audit(&member.calls).await, Audit { entries: 2 * GROUPS, wrong: 0 });
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_from_before_the_upgrade_keeps_its_entries_when_its_shards_are_split() {
    let member = restart(with_inherited_index(5).await, with_index()).await;
    wait_until("the index is repaired", async || progress(&member.node).await.is_ready()).await;
    wait_until("the index has its true partition rule", async || {
        let index = member.node.catalog().table_now("by_due").await.expect("exists");
        index.options.partition == Rule::SECOND_COMPONENT
    })
    .await;
    split_all(&member.node).await;
    assert_eq!(audit(&member.calls).await, Audit { entries: 5 * GROUPS, wrong: 0 });
    set_all(&member.calls, (3, 4), 14).await;
    trimmed(&member.node).await;
    assert_eq!(audit(&member.calls).await, Audit { entries: 7 * GROUPS, wrong: 0 });
    member.node.shutdown().await;
}
