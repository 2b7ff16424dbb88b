//! The fault `backup`: takes a backup under load, restores it, and checks that it is one instant of
//! the whole cluster.
//!
//! Writers store pairs of keys in different shards, the second key only after the first one was
//! acknowledged. A backup must have every pair that was complete before it began, and must never
//! have a second key without its first. The restored values of the workload's keys join their
//! histories, and a service's index and scheduled calls are checked with [`Notes`].
//! A restored example service is audited, as are the accounts of the transactions.

use std::collections::HashSet;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use breccia_testkit::process::in_folder;
use futures::future::{OptionFuture, try_join_all};
use hyper::Request;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::inject::Patience;
use super::notes::Notes;
use super::plan::Step;
use super::rows::{ROWS_WITHIN, Rows};
use crate::clients::{Address, Targets};
use crate::cluster::Cluster;
use crate::example::{ExampleClients, RestoreAudit};
use crate::history::{Moment, Protocol, RunClock};
use crate::transactions::audit_nodes;
use crate::workload::{Workload, key_in_shard};

/// The backup settings of every node. Each node runs in a folder of its own inside the run's.
pub const BACKUP_ARGUMENTS: [&str; 4] = ["--backup-url", "../backups", "--backup-key", "none"];
/// The number of clients that write pairs concurrently.
const WRITERS: usize = 4;
/// The number of pairs that are complete before the backup begins.
const PAIRS_BEFORE: usize = 20;
const WRITE_DEADLINE: Duration = Duration::from_secs(1);
const READ_DEADLINE: Duration = Duration::from_secs(5);
/// The unit of the time for which a backup runs before a node is killed.
const BACKUP_SLICE: Duration = Duration::from_millis(40);
const PAUSE: Duration = Duration::from_millis(50);

/// A complete backup.
struct Taken {
    number: u64,
    /// The pairs that were complete before it began.
    before: Vec<u64>,
    /// The time from its request to its completion.
    during: Range<Moment>,
}

/// Takes a backup while pairs are written, and checks what it restores. Every second form kills the
/// victim during a first attempt.
pub(super) async fn back_up_and_restore(
    cluster: &mut Cluster,
    workload: &Workload,
    victim: usize,
    step: Step,
    patience: Patience,
) -> Result<()> {
    let pairs = Pairs::new(cluster.config().shards);
    let targets = cluster.targets(WRITE_DEADLINE);
    let notes = targets.has_service.then(|| Notes::new(pairs.shards));
    let writing = try_join_all((0..WRITERS).map(|_| pairs.write(&targets)));
    let noting = try_join_all(notes.iter().map(|notes| notes.write(&targets, &pairs.is_stopped)));
    let audit = workload.example.as_ref().map(ExampleClients::before_backup);
    let audit = OptionFuture::from(audit).await.transpose()?;
    let transfers = workload.ledger.as_ref().map_or(0, |ledger| ledger.acknowledged());
    let backing_up = async {
        let noted = match &notes {
            Some(notes) => notes.until_calls_are_due().await,
            None => 0,
        };
        let taken = take(cluster, (&pairs, workload.clock()), victim, step, patience).await;
        pairs.is_stopped.store(true, Ordering::Relaxed);
        taken.map(|taken| (taken, noted))
    };
    let (_, _, (taken, noted)) = tokio::try_join!(writing, noting, backing_up)?;
    let Taken { number, before, during } = taken;
    let binary = &cluster.config().binary;
    let folder = cluster.folder().join(format!("restored-{number}"));
    std::fs::create_dir(&folder)?;
    let restoring = timeout(patience.whole, restore(binary, &folder, number, audit.as_ref()));
    let (mut node, address) = restoring.await.context("the restore timed out")??;
    let restored = Targets { nodes: [address].into(), ..cluster.targets(READ_DEADLINE) };
    let checking = async {
        pairs.check(&before, &restored_keys(binary, &folder, &pairs.name).await?)?;
        if let Some(notes) = &notes {
            notes.check(&restored, noted, patience.writable).await?;
        }
        workload.read_restored(restored.driver(Protocol::Grpc), during).await
    };
    let mut checked = timeout(patience.whole, checking).await;
    if let (Ok(Ok(())), Some(audit)) = (&checked, &audit) {
        let resume = output(binary, &folder, &["calls", "resume", "--server", "data/admin.sock"]);
        checked = Ok(audit.run(address, resume, patience.whole).await);
    }
    if let (Ok(Ok(())), Some(ledger)) = (&checked, &workload.ledger) {
        let audited = audit_nodes(&[address], ledger, transfers, patience.whole).await;
        checked = Ok(audited.map(|()| ledger.add_restored_cluster()));
    }
    node.kill().await?;
    let checked = checked.context("the restored node did not respond in time")?;
    checked.with_context(|| format!("backup {number} failed its check"))?;
    Ok(std::fs::remove_dir_all(&folder)?)
}

/// Requests backups until one is complete.
async fn take(
    cluster: &mut Cluster,
    (pairs, clock): (&Pairs, RunClock),
    victim: usize,
    step: Step,
    patience: Patience,
) -> Result<Taken> {
    while pairs.complete.lock().len() < PAIRS_BEFORE {
        sleep(PAUSE).await;
    }
    let (binary, folder) = (cluster.config().binary.clone(), cluster.folder().to_owned());
    let addresses = cluster.addresses();
    let asked = addresses.get((victim + 1) % addresses.len()).context("there is no node")?;
    let server = asked.http.to_string();
    let mut interruption = step.form.is_multiple_of(2).then_some(BACKUP_SLICE * (step.form + 1));
    let start = Instant::now();
    loop {
        let before = pairs.complete.lock().clone();
        let arguments = ["backup", "now", "--json", "--server", &server];
        let requested = clock.now();
        let attempt = async {
            let attempt = timeout(patience.whole, output(&binary, &folder, &arguments)).await;
            (attempt, clock.now())
        };
        let ((attempt, completed), restarted) = tokio::join!(attempt, async {
            let Some(delay) = interruption.take() else { return Ok(()) };
            sleep(delay).await;
            cluster.kill(victim).await?;
            sleep(step.hold).await;
            cluster.start_node(victim)
        });
        restarted?;
        match attempt.context("the backup neither completed nor failed in time")? {
            Ok(backup) => {
                let number = serde_json::from_str::<Value>(&backup)?.get("number").cloned();
                let number = number.as_ref().and_then(Value::as_u64);
                let number = number.context("the backup has no number")?;
                return Ok(Taken { number, before, during: requested..completed });
            }
            Err(error) if start.elapsed() > patience.whole => return Err(error),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Restores a backup into a new process, and waits until it is ready.
///
/// The process shares the clients' network and listens on loopback, so it keeps the security mode
/// of the backup, in which clients need no credentials.
async fn restore(
    binary: &Path,
    folder: &Path,
    number: u64,
    audit: Option<&RestoreAudit>,
) -> Result<(Child, Address)> {
    let mut serve = command(binary, folder);
    serve.envs(audit.map(RestoreAudit::variable));
    serve.args(["serve", "--data", "data", "--http", "127.0.0.1:0", "--resp", "127.0.0.1:0"]);
    serve.args(["--memory", "64MiB", "--backup-key", "none", "--restore", "../backups"]);
    serve.args(["--backup", &number.to_string()]);
    let log = folder.join("log");
    let mut node = serve.stdout(Stdio::piped()).stderr(std::fs::File::create(&log)?).spawn()?;
    let mut lines = BufReader::new(node.stdout.as_mut().context("no standard output")?).lines();
    let (mut http, mut resp) = (None, None);
    loop {
        let line = lines.next_line().await?;
        let line = line.with_context(|| format!("the restore failed; see {}", log.display()))?;
        match line.split_once(' ') {
            Some(("http", address)) => http = Some(address.parse()?),
            Some(("resp", address)) => resp = Some(address.parse()?),
            _ if line == "ready" => break,
            _ => {}
        }
    }
    drop(lines);
    let (http, resp) = http.zip(resp).context("the restored node did not print its addresses")?;
    Ok((node, Address { http, resp }))
}

/// Returns the keys with a prefix that the node in a folder has.
async fn restored_keys(binary: &Path, folder: &Path, prefix: &str) -> Result<HashSet<String>> {
    let export =
        ["export", "redis", "--rows-only", "--prefix", prefix, "--server", "data/admin.sock"];
    let rows = output(binary, folder, &export).await?;
    let key_of = |line: &str| {
        let row: Value = serde_json::from_str(line)?;
        Ok(row.get("key").and_then(Value::as_str).context("a row has no key")?.to_owned())
    };
    rows.lines().map(key_of).collect()
}

fn command(binary: &Path, folder: &Path) -> tokio::process::Command {
    let mut command = tokio::process::Command::from(in_folder(Command::new(binary), folder));
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a command of the binary, and returns its standard output.
pub(crate) async fn output(binary: &Path, folder: &Path, arguments: &[&str]) -> Result<String> {
    let output = command(binary, folder).args(arguments).output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{}` failed: {}", arguments.join(" "), error.trim());
    Ok(String::from_utf8(output.stdout)?)
}

/// The pairs of one backup, which are identified by their numbers.
struct Pairs {
    /// The prefix of all keys.
    name: String,
    shards: u32,
    begun: AtomicU64,
    /// The pairs whose second key was acknowledged.
    complete: Mutex<Vec<u64>>,
    is_stopped: AtomicBool,
}

impl Pairs {
    fn new(shards: u32) -> Self {
        Self {
            name: format!("pair-{:016x}", rand::random::<u64>()),
            shards,
            begun: AtomicU64::new(0),
            complete: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// The keys of a pair, in neighboring shards.
    fn keys(&self, pair: u64) -> [String; 2] {
        let shard = u32::try_from(pair % u64::from(self.shards)).unwrap_or(0);
        [("first", shard), ("second", shard + 1)].map(|(half, shard)| {
            let name = format!("{}-{half}", self.name);
            key_in_shard(&name, pair, (shard, self.shards)).as_str().to_owned()
        })
    }

    /// Writes one pair after another, until the writers are stopped.
    async fn write(&self, targets: &Targets) -> Result<()> {
        let mut node = 0;
        while !self.is_stopped.load(Ordering::Relaxed) {
            let pair = self.begun.fetch_add(1, Ordering::Relaxed);
            for key in self.keys(pair) {
                let (path, start) = (format!("/v1/tables/redis/rows/{key}"), Instant::now());
                node += 1;
                while Rows::ask(targets, node, Request::put(&path), vec![b'1']).await != Some(200) {
                    ensure!(start.elapsed() < ROWS_WITHIN, "{key} was not written in time");
                    node += 1;
                    sleep(PAUSE).await;
                }
            }
            self.complete.lock().push(pair);
        }
        Ok(())
    }

    /// Checks the restored keys, given the pairs that were complete before the backup began.
    fn check(&self, before: &[u64], restored: &HashSet<String>) -> Result<()> {
        let mut acknowledged = before.iter().flat_map(|pair| self.keys(*pair));
        if let Some(key) = acknowledged.find(|key| !restored.contains(key)) {
            bail!("{key} is missing, although it was acknowledged before the backup began");
        }
        for pair in 0..self.begun.load(Ordering::Relaxed) {
            let [first, second] = self.keys(pair);
            if restored.contains(&second) && !restored.contains(&first) {
                bail!("it has {second}, but not {first}, which was acknowledged earlier");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_pair_and_a_second_key_without_its_first_are_reported() {
        let pairs = Pairs::new(4);
        pairs.begun.store(2, Ordering::Relaxed);
        let ([a, b], [c, d]) = (pairs.keys(0), pairs.keys(1));
        let passes = |keys: &[&String]| {
            pairs.check(&[0], &keys.iter().map(|key| (*key).clone()).collect()).is_ok()
        };
        assert!(passes(&[&a, &b]) && passes(&[&a, &b, &c]) && passes(&[&a, &b, &c, &d]));
        assert!(!passes(&[&a]) && !passes(&[&a, &b, &d]));
    }
}
