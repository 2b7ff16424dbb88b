//! One attempt at a backup: choosing the senders, cutting the shards, and uploading them.
//!
//! A sender's exports do not survive its restart, and no other replica has the state at the cut. An
//! interrupted backup therefore makes a new attempt, with a new cut of all shards. Most files are
//! the same as before, so the same senders have little to send again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_backup::{Attempt, Completion, Receipt, Summary};
use breccia_meta::ClusterState;
use breccia_meta::backups::{AttemptRecord, BackupChange, CompleteRecord, DamageRecord};
use breccia_shard::transactions::Request;
use breccia_types::{Level, NodeId, ShardId};
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::config::Store;
use super::decision::{preferred_senders, sender_wait};
use super::protocol::{Job, JobOutput, NEEDS_UPGRADE, ShardToUpload};
use super::scheduler::{CANCELED, Coordinator, INTERRUPTED, WorkError};
use super::{BackupError, BackupProgress};
use crate::cut::{Cut, CutGuard, CutId, Unfinished, missing_finishes};

/// How often a backup tries to find a moment at which no migration commits.
const CUTS_MAX: usize = 8;

/// How long a backup waits for every shard to have a leader. An election takes less time.
const LEADERS_WITHIN: Duration = Duration::from_secs(10);
/// How long an interrupted backup waits for that at least, because a node may be restarting.
const RESTARTED_WITHIN: Duration = Duration::from_secs(60);
/// The shortest pause between two choices of the senders. Each choice queries all nodes, so the
/// pause grows to a twentieth of the time waited.
const CHOICE_PAUSE_MIN: Duration = Duration::from_millis(250);

/// The node that sends each shard.
type Senders = BTreeMap<ShardId, NodeId>;

/// The random id of the process of each sender. Stopping nodes report none.
type Processes = BTreeMap<NodeId, Option<u64>>;

/// An attempt at the running backup.
pub(super) struct BackupAttempt<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) store: &'a Store,
    /// The state before the attempt.
    pub(super) state: &'a ClusterState,
    /// The number of the backup.
    pub(super) number: u64,
    /// The position among the attempts at this backup, from 1.
    pub(super) ordinal: u32,
}

impl BackupAttempt<'_> {
    /// Puts a complete backup into the store.
    pub(super) async fn run(&self) -> Result<CompleteRecord, WorkError> {
        *self.coordinator.backups.coordinated.lock() = (self.number, BackupProgress::default());
        let began = Instant::now();
        let mut senders = self.choose_senders().await.map_err(WorkError::Failed)?;
        self.record(&senders).await.map_err(WorkError::Interrupted)?;
        let processes = self.probe(&senders).await?;
        let mut damaged_shards = 0;
        let summary = match self.send(&mut senders, &mut damaged_shards).await {
            Ok(summary) => summary,
            Err(WorkError::Failed(reason)) => return Err(self.classify(reason, &processes).await),
            Err(interrupted) => return Err(interrupted),
        };
        let found = DamageRecord {
            backup: self.number,
            found_at: summary.taken_at,
            shards: damaged_shards,
        };
        let is_recorded = damaged_shards > 0 && self.state.level >= Level::SAFE_DEFAULTS;
        let earlier = self.state.backups.complete.as_ref().and_then(|last| last.damage);
        Ok(CompleteRecord {
            damage: is_recorded.then_some(found).or(earlier),
            number: self.number,
            taken_at: summary.taken_at,
            key_fingerprint: summary.key_fingerprint,
            replicas: senders.into_iter().collect(),
            bytes: summary.size_bytes,
            new_bytes: summary.new_bytes,
            duration_millis: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            writes_held_micros: u64::try_from(summary.writes_held.as_micros()).unwrap_or(u64::MAX),
        })
    }

    const fn is_resuming(&self) -> bool {
        self.ordinal > 1
    }

    /// Chooses the senders. After an interruption, the previous ones get time to return.
    async fn choose_senders(&self) -> Result<Senders, String> {
        let record = &self.state.backups;
        let preferred = preferred_senders(record);
        let now = self.coordinator.clock.now();
        let senders_within = sender_wait(record, self.store.bandwidth_bytes_per_second, now);
        let leaders_within =
            if self.is_resuming() { senders_within.max(RESTARTED_WITHIN) } else { LEADERS_WITHIN };
        let began = Instant::now();
        loop {
            let chosen = (self.coordinator.choose_sources)(preferred.to_vec()).await;
            let waited = began.elapsed();
            match chosen {
                Ok(chosen) if waited < senders_within && self.lacks_any(&chosen, preferred) => {}
                Err(_) if waited < leaders_within => {}
                chosen => return chosen,
            }
            sleep(CHOICE_PAUSE_MIN.max(waited / 20)).await;
        }
    }

    /// Whether a preferred sender was not chosen, although it still has its replica.
    fn lacks_any(&self, chosen: &Senders, preferred: &[(ShardId, NodeId)]) -> bool {
        let placement = self.coordinator.meta.cluster.placement();
        preferred.iter().any(|(shard, node)| {
            chosen.get(shard).is_some_and(|other| other != node)
                && placement.voters(*shard).any(|voter| voter == *node)
        })
    }

    async fn record(&self, senders: &Senders) -> Result<(), String> {
        let senders = senders.iter().map(|(shard, node)| (*shard, *node)).collect();
        let attempt = AttemptRecord { number: self.number, ordinal: self.ordinal, senders };
        if !self.coordinator.record(BackupChange::Attempt { attempt }).await? {
            return Err(INTERRUPTED.to_owned());
        }
        Ok(())
    }

    /// Checks the settings of the senders, and identifies their processes.
    async fn probe(&self, senders: &Senders) -> Result<Processes, WorkError> {
        let nodes: BTreeSet<_> = senders.values().copied().collect();
        let probing: Vec<_> =
            nodes.iter().map(|node| self.coordinator.probe(*node, self.store)).collect();
        let probes = try_join_all(probing).await.map_err(|error| match error {
            // A node that has just restarted may not have received its settings yet.
            WorkError::Failed(reason) if self.is_resuming() => WorkError::Interrupted(reason),
            other => other,
        })?;
        Ok(nodes.into_iter().zip(probes).map(|(node, probe)| (node, probe.process)).collect())
    }

    /// Treats a failure as an interruption if a sender has stopped or restarted, which can surface
    /// as an error of any step.
    async fn classify(&self, reason: String, before: &Processes) -> WorkError {
        let probing: Vec<_> =
            before.keys().map(|node| self.coordinator.probe(*node, self.store)).collect();
        let probes = join_all(probing).await;
        let mut pairs = probes.into_iter().zip(before.values());
        let is_unchanged = pairs.all(|(probe, process)| {
            // A sender without an id was already stopping when the attempt began.
            process.is_some() && probe.is_ok_and(|probe| probe.process == *process)
        });
        if is_unchanged { WorkError::Failed(reason) } else { WorkError::Interrupted(reason) }
    }

    async fn send(
        &self,
        senders: &mut Senders,
        damaged_shards: &mut u64,
    ) -> Result<Summary, WorkError> {
        let repository = &self.store.repository;
        self.coordinator.fence(self.store).await.map_err(WorkError::Failed)?;
        let attempt = match repository.begin(self.state.id, self.number).await {
            Ok(attempt) => attempt,
            Err(error) => return self.on_store_error(error, senders).await,
        };
        let (cut, guard) = self.cut(senders).await.map_err(WorkError::Failed)?;
        // Levels only rise, so no shard in the cut has a higher one than the cluster has now.
        let after = self.coordinator.current_state().await.map_err(WorkError::Interrupted)?;
        let (receipts, unfinished) =
            self.upload(self.jobs(&attempt, cut.id, senders), senders.len()).await?;
        // An earlier return drops the guard too, which removes the exports that no job has taken.
        drop(guard);

        if unfinished.len() < receipts.len() && unfinished.iter().any(Unfinished::has_decisions) {
            return Err(WorkError::Failed(NEEDS_UPGRADE.to_owned()));
        }
        let finishes =
            missing_finishes(&unfinished).map_err(|it| WorkError::Failed(it.to_string()))?;
        // An earlier version would ignore the finishes.
        let least = if finishes.is_empty() { Level::INITIAL } else { Level::SNAPSHOTS };
        let mut completion =
            Completion::new(attempt, cut.timestamp, after.level.max(least), cut.held);
        for (shard, finishes) in finishes {
            completion.add_finishes(shard, Request::Finish(finishes).encode().into());
        }
        for receipt in receipts {
            *damaged_shards += u64::from(receipt.found_damage);
            let is_meta = receipt.shard == ShardId::META;
            let slots = after.placement.slots_ever(receipt.shard).filter(|_| !is_meta);
            completion.add(receipt, slots);
        }
        self.coordinator.fence(self.store).await.map_err(WorkError::Failed)?;
        match repository.complete(completion).await {
            Ok(summary) => Ok(summary),
            Err(error) => self.on_store_error(error, senders).await,
        }
    }

    async fn cut(&self, senders: &mut Senders) -> Result<(Cut, CutGuard), String> {
        loop {
            let cut = self.cut_between_migrations(senders).await;
            // No split begins during a backup, but one may have begun just before it.
            let placement = self.coordinator.meta.cluster.placement();
            if cut.is_ok() || !senders.keys().any(|shard| placement.has_ended(*shard)) {
                return cut;
            }
            *senders = self.choose_senders().await?;
        }
    }

    /// A table cannot be restored from a cut that has the rows of a migration, but not its schema.
    async fn cut_between_migrations(&self, senders: &Senders) -> Result<(Cut, CutGuard), String> {
        let meta = &self.coordinator.meta;
        let migrations = async || match meta.current_state().await {
            Ok(state) => Ok(state.rules.migrations.clone()),
            Err(error) => Err(error.to_string()),
        };
        for _ in 0..CUTS_MAX {
            let before = migrations().await?;
            if before.prepared.is_some() {
                let deadline = crate::base::context::deadline();
                meta.await_migration(deadline).await.map_err(|error| error.to_string())?;
            }
            let cut = self.coordinator.cuts.cut_for_backup(senders.clone()).await?;
            if migrations().await?.last_number == before.last_number {
                return Ok(cut);
            }
        }
        Err(format!("transactions altered tables during each of {CUTS_MAX} attempts"))
    }

    fn jobs(&self, attempt: &Attempt, cut: CutId, senders: &Senders) -> BTreeMap<NodeId, Job> {
        let mut by_node = BTreeMap::<NodeId, Vec<_>>::new();
        for (&shard, &node) in senders {
            let reuses = !self.state.backups.suspect_shards.contains(&shard);
            by_node.entry(node).or_default().push(ShardToUpload { shard, reuses });
        }
        let ordinal = self.ordinal;
        let job = |shards| Job::Upload {
            attempt: attempt.clone(),
            cut,
            shards,
            ordinal,
            records_finishes: true,
        };
        by_node.into_iter().map(|(node, shards)| (node, job(shards))).collect()
    }

    /// Has the nodes upload their shards, and publishes the sum of their progress.
    async fn upload(
        &self,
        jobs: BTreeMap<NodeId, Job>,
        shards: usize,
    ) -> Result<(Vec<Receipt>, Vec<Unfinished>), WorkError> {
        let reports = Mutex::new(BTreeMap::new());
        let on_progress = |node: NodeId, progress: BackupProgress| {
            let mut reports = reports.lock();
            reports.insert(node, progress);
            let shards = u64::try_from(shards).unwrap_or(u64::MAX);
            let mut sum = BackupProgress { shards, ..BackupProgress::default() };
            for report in reports.values() {
                sum.shards_done += report.shards_done;
                sum.bytes += report.bytes;
                sum.done_bytes += report.done_bytes;
                sum.new_bytes += report.new_bytes;
            }
            *self.coordinator.backups.coordinated.lock() = (self.number, sum);
        };
        let mut all = (Vec::new(), Vec::new());
        for output in self.coordinator.run_jobs(jobs, &on_progress).await? {
            if let JobOutput::Uploaded { receipts, unfinished } = output {
                all.0.extend(receipts);
                all.1.extend(unfinished);
            }
        }
        Ok(all)
    }

    /// Recognizes a cancellation, or a completion by an earlier attempt, that has reached the store
    /// but not the meta shard. Otherwise, names the node that sent the shard that an error is about.
    async fn on_store_error(
        &self,
        error: BackupError,
        senders: &Senders,
    ) -> Result<Summary, WorkError> {
        let repository = &self.store.repository;
        if matches!(error, BackupError::Superseded { .. }) {
            if repository.is_canceled(self.state.id, self.number).await == Ok(true) {
                return Err(WorkError::Failed(CANCELED.to_owned()));
            }
            if self.is_resuming()
                && let Ok(backup) = repository.open(self.state.id, Some(self.number)).await
            {
                return Ok(backup.summary().clone());
            }
        }
        Err(WorkError::Failed(match error.shard().and_then(|shard| senders.get(&shard)) {
            Some(node) => self.coordinator.blame(*node, &error.to_string()),
            None => error.to_string(),
        }))
    }
}
