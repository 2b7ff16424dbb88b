//! Injects a fault and recovers from it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::time::sleep;

use super::advice::AdviceCounts;
use super::backup::back_up_and_restore;
use super::bad_code::call_bad_code;
use super::drill::Drill;
use super::fault::Fault;
use super::hog::hog;
use super::plan::{Incident, Step, Victim};
use super::rows::{BALLAST, BALLAST_WITHIN, ROWS_WITHIN, Rows, exhaust};
use crate::cluster::{Cluster, Fill};
use crate::workload::{Gap, Workload};

/// How long before the end of a fault the node is asked what it should not answer from memory,
/// and for how long.
const PROBE_BEFORE: Duration = Duration::from_millis(400);
pub(super) const PROBE_FOR: Duration = Duration::from_millis(1_500);
/// The slices of a slow node.
const STANDS: Duration = Duration::from_millis(60);
const RUNS: Duration = Duration::from_millis(30);
/// Rows that live for long, of which a node with a wrong clock must not lose any.
const LASTING: Rows = Rows { name: "lasting", count: 40, bytes: 100, lives: Some(LASTS) };
const LASTS: Duration = Duration::from_secs(600);
/// Long values that a node misses, and how soon it must have them when it is back: one that was lost
/// on its way is not to be waited for until it is certain.
const BIG_BYTES: [usize; 4] = [1 << 20, 8 << 20, 24 << 20, 64 << 20];
/// The longest that nodes with small disks get: these are in memory, so they cannot be larger.
const BIG_BYTES_ON_SMALL_DISKS: usize = 8 << 20;
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(25);
const BIG_DEADLINE: Duration = Duration::from_secs(20);
/// The unit of the time for which a recovery runs before its coordinator is killed.
const RECOVERY_SLICE: Duration = Duration::from_millis(300);
/// The number of shards at which no more are split, so that long runs keep their pace.
const SHARDS_MAX: usize = 48;
/// How long a node is paused during a split: long enough for the others to elect a leader.
const PAUSED_IN_SPLIT: Duration = Duration::from_secs(3);
/// How often it is looked whether shards are written again.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// How long nodes may take for what they must do.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// To take all requests after a start.
    pub ready: Duration,
    /// To end after SIGTERM.
    pub end: Duration,
    /// To have all replicas in order again.
    pub whole: Duration,
    /// To take writes in every shard when all is in order.
    pub writable: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            ready: Duration::from_secs(60),
            end: Duration::from_secs(30),
            whole: Duration::from_secs(120),
            writable: Duration::from_secs(30),
        }
    }
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Happened {
    /// What.
    pub fault: Fault,
    /// To which node.
    pub node: usize,
    /// The longest time that a shard was not written, from the beginning of the fault until
    /// all was well again.
    pub gap: Gap,
}

/// Has a fault happen, takes it back, and waits until all is well again.
///
/// # Errors
/// If it does not get well in time, or something could not be done.
pub async fn inject(
    cluster: &mut Cluster,
    workload: &mut Workload,
    step: Step,
    patience: Patience,
) -> Result<Happened> {
    let node = victim(cluster, step.victim).await;
    workload.forget_gaps();
    let mut injection = Injection { cluster, workload, node, step, patience };
    let done = injection.run().await;
    let well = injection.until_well().await;
    done.and(well).with_context(|| format!("fault {} on node {node}", step.fault))?;
    Ok(Happened { fault: step.fault, node, gap: workload.longest_gap() })
}

/// The node that it happens to.
pub(super) async fn victim(cluster: &Cluster, victim: Victim) -> usize {
    match victim {
        Victim::Node(node) => node,
        Victim::LeaderOf(shard) => {
            let leaders = cluster.leaders().await;
            let shard = shard % leaders.len().max(1);
            leaders.get(shard).map_or(0, |leader| leader.node)
        }
    }
}

struct Injection<'a> {
    cluster: &'a mut Cluster,
    workload: &'a mut Workload,
    node: usize,
    step: Step,
    patience: Patience,
}

impl Injection<'_> {
    async fn run(&mut self) -> Result<()> {
        let (node, hold) = (self.node, self.step.hold);
        match self.step.fault {
            Fault::Kill => {
                self.cluster.kill(node).await?;
                sleep(hold).await;
                self.cluster.start_node(node)
            }
            Fault::KillAll => {
                for node in 0..self.cluster.len() {
                    self.cluster.kill(node).await?;
                }
                (0..self.cluster.len()).try_for_each(|node| self.cluster.start_node(node))
            }
            Fault::Terminate => {
                let ended = self.cluster.terminate(node, self.patience.end).await;
                sleep(hold).await;
                self.cluster.start_node(node)?;
                ended
            }
            Fault::Pause => {
                self.cluster.pause(node)?;
                self.hold_and_probe().await;
                self.cluster.resume(node)
            }
            Fault::Slow => self.slow_down().await,
            Fault::Partition | Fault::OneWay | Fault::Link => {
                for (from, to) in self.step.cuts(node, self.cluster.len()) {
                    self.cluster.cut(from, to)?;
                }
                self.hold_and_probe().await;
                self.cluster.mend_network()
            }
            Fault::Disk => self.fill_disks(&[node]).await,
            Fault::Disks => {
                let nodes = self.cluster.len();
                let most: Vec<usize> = (0..=nodes / 2).map(|at| (node + at) % nodes).collect();
                self.fill_disks(&most).await
            }
            Fault::Wipe => {
                self.cluster.kill(node).await?;
                self.cluster.wipe(node)?;
                sleep(hold).await;
                self.cluster.join(node, self.patience.ready).await
            }
            Fault::Clock => self.set_clock_wrong().await,
            Fault::Big => self.write_big_rows().await,
            Fault::Hog => hog(self.cluster, node, hold).await,
            Fault::Lose => self.lose_majority().await,
            Fault::Backup => {
                back_up_and_restore(self.cluster, self.workload, node, self.step, self.patience)
                    .await
            }
            Fault::BadCode => {
                call_bad_code(self.cluster, self.workload, self.step, self.patience).await
            }
            Fault::Split => self.split().await,
            Fault::Corrupt | Fault::SlowDisk | Fault::HungDisk | Fault::OneWayLink => {
                let Self { cluster, workload, patience, step, .. } = self;
                let counts = &mut AdviceCounts::default();
                let drill = Drill { cluster, workload, patience: *patience, counts };
                drill
                    .run(Incident::of(Step { victim: Victim::Node(node), ..*step }))
                    .await
                    .map(drop)
            }
        }
    }

    /// Requests a split, and disturbs it. Then requests more, which the next faults may disturb.
    async fn split(&mut self) -> Result<()> {
        let (node, form) = (self.node, self.step.form);
        let shards = self.cluster.leaders().await;
        let chosen = shards.iter().filter(|it| it.shard != "meta").cycle().nth(form as usize * 7);
        let Some(chosen) = chosen.filter(|_| shards.len() < SHARDS_MAX) else { return Ok(()) };
        let splitting = tokio::spawn(self.cluster.split(node, &chosen.shard));
        sleep(self.step.hold).await;
        let victims: Vec<usize> = match form % 4 {
            0 => Vec::new(),
            1 => vec![chosen.node],
            2 => vec![node],
            _ => (0..self.cluster.len()).collect(),
        };
        if form % 8 < 4 {
            for victim in &victims {
                self.cluster.kill(*victim).await?;
            }
            victims.iter().try_for_each(|victim| self.cluster.start_node(*victim))?;
        } else if let Some(&victim) = victims.first() {
            self.cluster.pause(victim)?;
            sleep(PAUSED_IN_SPLIT).await;
            self.workload.probe(victim, PROBE_FOR);
            self.cluster.resume(victim)?;
        }
        let split = splitting.await?;
        if victims.is_empty()
            && let Err(error) = split
        {
            // A split that the previous fault has requested may come first.
            ensure!(format!("{error:#}").contains("split already"), error);
        }
        self.until_well().await?;
        self.cluster.request_shards(node, shards.len() + 2, self.patience.writable).await
    }

    /// Destroys a majority of the nodes under load, recovers, and replaces them.
    ///
    /// A recovery may lose writes that only the lost nodes had, which the checker would report. So
    /// the victim is killed last, once every commit needs all remaining nodes. The survivors then
    /// have every acknowledged write in their logs, but do not know that the last ones committed.
    async fn lose_majority(&mut self) -> Result<()> {
        let nodes = self.cluster.len();
        let lost: Vec<usize> = (0..=nodes / 2).map(|at| (self.node + at) % nodes).collect();
        let survivor = (self.node + nodes - 1) % nodes;
        for node in lost.iter().skip(1).take((nodes - 1) / 2) {
            self.cluster.kill(*node).await?;
        }
        // The first acknowledgment may still be for a write that the killed nodes had committed.
        for _ in 0..2 {
            until_written(self.workload, self.patience).await?;
        }
        sleep(self.step.hold).await;
        for node in &lost {
            self.cluster.kill(*node).await?;
        }
        if self.step.form.is_multiple_of(2) {
            // The recovery takes a few seconds, so the forms interrupt it at different steps.
            let interrupted = self.cluster.recover(survivor, &lost, self.patience.whole);
            let _ = tokio::time::timeout(RECOVERY_SLICE * (self.step.form + 1), interrupted).await;
            self.cluster.kill(survivor).await?;
            self.cluster.start_node(survivor)?;
        }
        self.cluster.recover(survivor, &lost, self.patience.whole).await?;
        for node in lost {
            // With TLS, the CA may have been rotated, and the node cannot even be told of its ban.
            if self.step.form.is_multiple_of(3) && !self.cluster.config().has_tls {
                self.cluster.start_banned(node, self.patience.ready).await?;
            }
            self.cluster.wipe(node)?;
            self.cluster.join(node, self.patience.ready).await?;
        }
        Ok(())
    }

    /// A node comes back with a wrong clock, and later with the right one.
    async fn set_clock_wrong(&mut self) -> Result<()> {
        let targets = self.cluster.targets(self.patience.writable);
        LASTING.write(&targets, ROWS_WITHIN).await?;
        let off = self.step.clock_ahead();
        self.cluster.kill(self.node).await?;
        self.cluster.set_clock(self.node, off)?;
        self.cluster.start_node(self.node)?;
        let back = self.until_well().await;
        sleep(self.step.hold).await;
        let kept = LASTING.check(&targets, ROWS_WITHIN).await;
        self.cluster.kill(self.node).await?;
        self.cluster.set_clock(self.node, 0)?;
        self.cluster.start_node(self.node)?;
        back.and(kept).with_context(|| format!("the node's clock was off by {off} s"))
    }

    /// A node is away while long values are written, and has them soon after it is back.
    async fn write_big_rows(&mut self) -> Result<()> {
        let form = usize::try_from(self.step.form).unwrap_or(0);
        let bytes = BIG_BYTES.get(form % BIG_BYTES.len()).copied().unwrap_or(0);
        let bytes = match self.cluster.has_small_disks() {
            true => bytes.min(BIG_BYTES_ON_SMALL_DISKS),
            false => bytes,
        };
        let big = Rows { name: "big", count: 2, bytes, lives: None };
        let targets = self.cluster.targets(BIG_DEADLINE);
        self.cluster.kill(self.node).await?;
        let written = big.write(&targets, ROWS_WITHIN).await;
        self.cluster.start_node(self.node)?;
        written?;
        self.cluster.until_ready(self.node, self.patience.ready).await?;
        self.cluster.until_whole(CAUGHT_UP_WITHIN).await?;
        big.delete(&targets, ROWS_WITHIN).await
    }

    /// Holds the fault, and asks the node shortly before it ends and after.
    async fn hold_and_probe(&mut self) {
        sleep(self.step.hold.saturating_sub(PROBE_BEFORE)).await;
        self.workload.probe(self.node, PROBE_FOR);
        sleep(PROBE_BEFORE).await;
    }

    async fn slow_down(&mut self) -> Result<()> {
        let start = Instant::now();
        while start.elapsed() < self.step.hold {
            self.cluster.pause(self.node)?;
            sleep(STANDS).await;
            self.cluster.resume(self.node)?;
            sleep(RUNS).await;
        }
        Ok(())
    }

    async fn fill_disks(&mut self, nodes: &[usize]) -> Result<()> {
        let done = self.work_without_room(nodes).await;
        done.and(nodes.iter().try_for_each(|node| self.cluster.empty_disk(*node)))?;
        if self.writes_ballast() {
            // One such row can be nine tenths of a small shard, which could then not be split.
            self.until_well().await?;
            BALLAST.delete(&self.cluster.targets(self.patience.writable), ROWS_WITHIN).await?;
        }
        Ok(())
    }

    fn writes_ballast(&self) -> bool {
        self.step.fault == Fault::Disks && self.step.fill() == Fill::Full
    }

    async fn work_without_room(&mut self, nodes: &[usize]) -> Result<()> {
        let fill = self.step.fill();
        for node in nodes {
            self.cluster.fill_disk(*node, fill)?;
        }
        if self.writes_ballast() {
            exhaust(&self.cluster.targets(BALLAST_WITHIN)).await?;
        }
        sleep(self.step.hold / 2).await;
        if self.step.form.is_multiple_of(3) {
            for node in nodes {
                self.cluster.kill(*node).await?;
                self.cluster.start_node(*node)?;
            }
        }
        sleep(self.step.hold / 2).await;
        Ok(())
    }

    async fn until_well(&mut self) -> Result<()> {
        until_well(self.cluster, self.workload, self.patience).await
    }
}

/// Waits until every node and shard is as before the fault.
pub(super) async fn until_well(
    cluster: &mut Cluster,
    workload: &Workload,
    patience: Patience,
) -> Result<()> {
    for node in 0..cluster.len() {
        cluster.until_ready(node, patience.ready).await?;
    }
    cluster.until_whole(patience.whole).await?;
    until_written(workload, patience).await
}

/// Waits until every shard has acknowledged another write.
async fn until_written(workload: &Workload, patience: Patience) -> Result<()> {
    let (start, since) = (Instant::now(), workload.clock().now());
    while !workload.is_written_since(since) {
        if start.elapsed() > patience.writable {
            bail!("a shard accepted no write within {:?}", patience.writable);
        }
        sleep(POLL_EVERY).await;
    }
    Ok(())
}
