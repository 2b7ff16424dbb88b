//! Coordinates one backup, from choosing its number to deleting the backups that it replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_backup::{Attempt, Completion, Receipt, Retention};
use breccia_service::meta::ClusterState;
use breccia_service::meta::backups::{BackupChange, CompleteRecord};
use breccia_types::{ClusterId, NodeId, ShardId};
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::config::Store;
use super::protocol::{Job, JobOutput, ShardToUpload};
use super::scheduler::{CANCELED, Coordinator, INTERRUPTED, RENUMBERED};
use super::{BackupError, BackupProgress, BackupSchedule};
use crate::cut::CutId;

/// How long a backup waits for the highest number in the store before it begins provisionally.
const NUMBER_WITHIN: Duration = Duration::from_secs(3);
/// How long a backup waits for every shard to have a leader. An election takes less time.
const LEADERS_WITHIN: Duration = Duration::from_secs(10);
const LEADERS_POLL: Duration = Duration::from_millis(250);

/// The node that sends each shard.
type Chosen = BTreeMap<ShardId, NodeId>;

impl Coordinator {
    /// Makes a backup, and records its result. Fails only if the meta shard cannot be written.
    pub(super) async fn back_up(&self, state: &ClusterState) -> Result<(), String> {
        let Some((number, store)) = Box::pin(self.begin(state)).await? else { return Ok(()) };
        tracing::info!(number, "beginning a backup");
        let is_running = |state: &ClusterState| state.backups.is_running(number);
        let made = self.while_leading(is_running, Box::pin(self.make(&store, number))).await;
        let backup = match made.unwrap_or_else(|| Err(INTERRUPTED.to_owned())) {
            Ok(backup) => backup,
            Err(reason) => {
                self.give_up(number, reason).await?;
                // If the store is full, no backup completes until old ones are deleted.
                return self.apply_retention(&store).await;
            }
        };
        let CompleteRecord { bytes, new_bytes, duration_millis, .. } = backup;
        if !self.record(BackupChange::Complete { backup }).await? {
            return Ok(());
        }
        tracing::info!(number, bytes, new_bytes, duration_millis, "completed a backup");
        self.apply_retention(&store).await
    }

    /// Records the start of a backup under a number that the store has not used. Returns `None` if
    /// the backup has already ended.
    async fn begin(&self, state: &ClusterState) -> Result<Option<(u64, Arc<Store>)>, String> {
        // The store is ahead of the record if a recovery has lost the end of the meta shard's log.
        let mut finding = Box::pin(async {
            let store = self.store()?;
            let latest = store.repository.latest_number(state.id).await;
            latest.map(|latest| (latest, store)).map_err(|error| error.to_string())
        });
        // If the store hangs, the backup must still begin, so that it can be seen and canceled.
        let mut found = timeout(NUMBER_WITHIN, &mut finding).await.ok();
        let stored = if let Some(Ok((latest, _))) = &found { *latest } else { 0 };
        let number = stored.max(state.backups.latest).saturating_add(1);
        if !self.leads() || !self.record(BackupChange::Begin { number }).await? {
            return Ok(None);
        }
        let is_running = |state: &ClusterState| state.backups.is_running(number);
        if found.is_none() {
            found = self.while_leading(is_running, finding).await;
        }
        let (stored, store) = match found.unwrap_or_else(|| Err(INTERRUPTED.to_owned())) {
            Ok(found) => found,
            Err(reason) => return self.give_up(number, reason).await.map(|()| None),
        };
        if stored < number {
            return Ok(Some((number, store)));
        }
        let checking = store.repository.is_canceled(state.id, number);
        match self.while_leading(is_running, checking).await {
            None => Ok(None),
            Some(Ok(true)) => self.give_up(number, CANCELED.to_owned()).await.map(|()| None),
            Some(_) => {
                let next = stored.saturating_add(1);
                Ok(self.renumber(number, next).await?.then_some((next, store)))
            }
        }
    }

    async fn renumber(&self, from: u64, to: u64) -> Result<bool, String> {
        // With the request, a successor makes the backup if this coordinator stops halfway.
        self.record(BackupChange::Request).await?;
        let end = BackupChange::Fail { number: from, reason: RENUMBERED.to_owned() };
        Ok(self.record(end).await? && self.record(BackupChange::Begin { number: to }).await?)
    }

    pub(super) async fn give_up(&self, number: u64, reason: String) -> Result<(), String> {
        let recorded = self.record(BackupChange::Fail { number, reason: reason.clone() }).await;
        // Otherwise the backup was canceled, or another coordinator has reported its failure.
        if recorded != Ok(false) && reason != CANCELED {
            tracing::error!(number, reason, "a backup failed");
        }
        recorded.map(drop)
    }

    /// Puts a complete backup into the store.
    async fn make(&self, store: &Store, number: u64) -> Result<CompleteRecord, String> {
        let began = Instant::now();
        let state = self.current_state().await?;
        let mut chosen = self.choose(&state).await?;
        let nodes: BTreeSet<_> = chosen.values().copied().collect();
        let probing: Vec<_> = nodes.iter().map(|node| self.probe(*node, store)).collect();
        try_join_all(probing).await?;
        self.fence(store).await?;
        let attempt = store.repository.begin(state.id, number).await;
        check_not_canceled(store, state.id, attempt.as_ref().err()).await?;
        let attempt = attempt.map_err(|error| error.to_string())?;

        let (cut, guard) = loop {
            let cut = self.cuts.cut_for_backup(chosen.clone()).await;
            // No split begins during a backup, but one may have begun just before it.
            let placement = self.meta.cluster.placement();
            match cut {
                Err(_) if chosen.keys().any(|shard| placement.has_ended(*shard)) => {
                    chosen = self.choose(&state).await?;
                }
                cut => break cut?,
            }
        };
        // Levels only rise, so no shard in the cut has a higher one than the cluster has now.
        let after = self.current_state().await?;
        let jobs = upload_jobs(&attempt, cut.id, &chosen, &state.backups.suspect_shards);
        let receipts = self.upload(number, jobs, chosen.len()).await?;
        // An earlier return drops the guard too, which removes the exports that no job has taken.
        drop(guard);

        let mut completion = Completion::new(attempt, cut.timestamp, after.level, cut.held);
        for receipt in receipts {
            let is_meta = receipt.shard == ShardId::META;
            let slots = after.placement.slots_ever(receipt.shard).filter(|_| !is_meta);
            completion.add(receipt, slots);
        }
        self.fence(store).await?;
        let summary = store.repository.complete(completion).await;
        check_not_canceled(store, state.id, summary.as_ref().err()).await?;
        let summary = summary.map_err(|error| self.explain(&error, &chosen))?;
        Ok(CompleteRecord {
            number,
            taken_at: summary.taken_at,
            key_fingerprint: summary.key_fingerprint,
            replicas: chosen.into_iter().collect(),
            bytes: summary.size_bytes,
            new_bytes: summary.new_bytes,
            duration_millis: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            writes_held_micros: u64::try_from(cut.held.as_micros()).unwrap_or(u64::MAX),
        })
    }

    async fn choose(&self, state: &ClusterState) -> Result<Chosen, String> {
        let last = state.backups.complete.as_ref().map_or(&[][..], |last| &last.replicas);
        let deadline = Instant::now() + LEADERS_WITHIN;
        loop {
            match (self.choose_sources)(last.to_vec()).await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(LEADERS_POLL).await,
                chosen => return chosen,
            }
        }
    }

    /// Has the nodes upload their shards, and publishes the sum of their progress.
    async fn upload(
        &self,
        number: u64,
        jobs: BTreeMap<NodeId, Job>,
        shards: usize,
    ) -> Result<Vec<Receipt>, String> {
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
            *self.backups.coordinated.lock() = (number, sum);
        };
        let mut all = Vec::new();
        for output in self.run_jobs(jobs, &on_progress).await? {
            if let JobOutput::Uploaded { receipts } = output {
                all.extend(receipts);
            }
        }
        Ok(all)
    }

    /// Names the node that sent the shard that an error is about.
    fn explain(&self, error: &BackupError, chosen: &Chosen) -> String {
        match error.shard().and_then(|shard| chosen.get(&shard)) {
            Some(node) => self.blame(*node, &error.to_string()),
            None => error.to_string(),
        }
    }

    /// Deletes the backups that the schedule no longer keeps.
    async fn apply_retention(&self, store: &Store) -> Result<(), String> {
        let state = self.current_state().await?;
        let schedule = state.backups.schedule;
        let Some(BackupSchedule { keep: Some(keep), keep_daily, .. }) =
            schedule.map(BackupSchedule::of)
        else {
            return Ok(());
        };
        let retention = Retention::new(keep, keep_daily.unwrap_or_default());
        let now = self.clock.now();
        let pruning = async {
            self.fence(store).await?;
            store
                .repository
                .prune(state.id, retention, now)
                .await
                .map_err(|error| error.to_string())
        };
        let is_unchanged = |state: &ClusterState| state.backups.schedule == schedule;
        let failure = match self.while_leading(is_unchanged, pruning).await {
            None => return Ok(()),
            Some(Ok(pruned)) => {
                tracing::info!(deleted = ?pruned.backups, pruned.bytes, "applied retention");
                None
            }
            Some(Err(error)) => {
                tracing::error!(%error, "cannot delete old backups");
                Some(error)
            }
        };
        if failure != state.backups.retention_failure {
            self.record(BackupChange::Retain { failure }).await?;
        }
        Ok(())
    }
}

/// Recognizes a cancellation that has reached the store, but not yet the meta shard.
async fn check_not_canceled(
    store: &Store,
    cluster: ClusterId,
    error: Option<&BackupError>,
) -> Result<(), String> {
    if let Some(BackupError::Superseded { number }) = error
        && store.repository.is_canceled(cluster, *number).await == Ok(true)
    {
        return Err(CANCELED.to_owned());
    }
    Ok(())
}

fn upload_jobs(
    attempt: &Attempt,
    cut: CutId,
    chosen: &Chosen,
    suspect: &BTreeSet<ShardId>,
) -> BTreeMap<NodeId, Job> {
    let mut by_node = BTreeMap::<NodeId, Vec<_>>::new();
    for (&shard, &node) in chosen {
        by_node
            .entry(node)
            .or_default()
            .push(ShardToUpload { shard, reuses: !suspect.contains(&shard) });
    }
    let job = |(node, shards)| (node, Job::Upload { attempt: attempt.clone(), cut, shards });
    by_node.into_iter().map(job).collect()
}
