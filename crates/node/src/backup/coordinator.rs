//! Coordinates one backup, from choosing its number to deleting the backups that it replaces.

use std::sync::Arc;
use std::time::Duration;

use breccia_backup::{Damage, Retention};
use breccia_meta::ClusterState;
use breccia_meta::backups::{BackupChange, CompleteRecord};
use tokio::time::{sleep, timeout};

use super::attempt::BackupAttempt;
use super::config::Store;
use super::scheduler::{CANCELED, Coordinator, INTERRUPTED, RENUMBERED, WorkError};
use super::{BackupError, BackupSchedule};

/// How long a backup waits for the highest number in the store before it begins provisionally.
const NUMBER_WITHIN: Duration = Duration::from_secs(3);
/// The most attempts at one backup. Splits and drains wait for a backup, so it has to end.
const ATTEMPTS_MAX: u32 = 10;
/// The pause after the first attempt. Each further attempt adds as much.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Begins a backup, and makes its first attempt. Fails only if the meta shard is unavailable.
    pub(super) async fn back_up(&self, state: &ClusterState) -> Result<(), String> {
        let Some((number, store)) = Box::pin(self.begin(state)).await? else { return Ok(()) };
        tracing::info!(number, "beginning a backup");
        Box::pin(self.make_attempt(&store, number)).await
    }

    /// Continues a backup that a sender or a coordinator has interrupted.
    pub(super) async fn resume(&self, state: &ClusterState, number: u64) -> Result<(), String> {
        let attempts = state.backups.attempts();
        if attempts >= ATTEMPTS_MAX {
            return self.give_up(number, INTERRUPTED.to_owned()).await;
        }
        if attempts == 0 {
            // The number may be provisional, and belong to an older backup in the store.
            return self.request_again(number).await.map(drop);
        }
        tracing::info!(number, attempts, "resuming a backup once its senders are available");
        match self.store() {
            Ok(store) => Box::pin(self.make_attempt(&store, number)).await,
            Err(reason) => self.give_up(number, reason).await,
        }
    }

    /// Makes an attempt, and records the result. An interrupted backup is left running, so that
    /// this node or the next leader resumes it.
    async fn make_attempt(&self, store: &Store, number: u64) -> Result<(), String> {
        let state = self.current_state().await?;
        let ordinal = state.backups.attempts().saturating_add(1);
        let attempt = BackupAttempt { coordinator: self, store, state: &state, number, ordinal };
        let is_running = |state: &ClusterState| state.backups.is_running(number);
        let made = self.while_leading(is_running, Box::pin(attempt.run())).await;
        let error = match made {
            Some(Ok(backup)) => return self.complete(store, backup).await,
            Some(Err(error)) => error,
            None => WorkError::Interrupted(INTERRUPTED.to_owned()),
        };
        let after = self.current_state().await?;
        if is_running(&after) {
            let has_successor = after.backups.attempts() > ordinal;
            let may_resume = matches!(error, WorkError::Interrupted(_)) && ordinal < ATTEMPTS_MAX;
            if has_successor || may_resume {
                tracing::warn!(number, %error, "a backup was interrupted, and will resume");
                sleep(ATTEMPT_PAUSE * ordinal).await;
                return Ok(());
            }
        }
        self.give_up(number, error.to_string()).await?;
        // If the store is full, no backup completes until old ones are deleted.
        self.apply_retention(store).await
    }

    async fn complete(&self, store: &Store, backup: CompleteRecord) -> Result<(), String> {
        let CompleteRecord { number, bytes, new_bytes, duration_millis, .. } = backup;
        if !self.record(BackupChange::Complete { backup }).await? {
            return Ok(());
        }
        tracing::info!(number, bytes, new_bytes, duration_millis, "completed a backup");
        self.apply_retention(store).await
    }

    /// Records the start of a backup under a number that the store has not used. Returns `None` if
    /// the backup has already ended, or this node no longer leads.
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
        let (stored, store) = match found {
            Some(Ok(found)) => found,
            Some(Err(reason)) => return self.give_up(number, reason).await.map(|()| None),
            None => return Ok(None),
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
        Ok(self.request_again(from).await?
            && self.record(BackupChange::Begin { number: to }).await?)
    }

    /// Replaces the running backup with a request. Returns `false` if it has already ended.
    async fn request_again(&self, number: u64) -> Result<bool, String> {
        // With the request, a successor makes the backup if this coordinator stops halfway.
        self.record(BackupChange::Request).await?;
        self.record(BackupChange::Fail { number, reason: RENUMBERED.to_owned() }).await
    }

    async fn give_up(&self, number: u64, reason: String) -> Result<(), String> {
        let recorded = self.record(BackupChange::Fail { number, reason: reason.clone() }).await;
        // Otherwise the backup was canceled, or another coordinator has reported its failure.
        if recorded != Ok(false) && reason != CANCELED {
            tracing::error!(number, reason, "a backup failed");
        }
        recorded.map(drop)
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
            let pruned = store.repository.prune(state.id, retention, now).await;
            // The store may not show this damage, so the next backup could reuse the object.
            if matches!(pruned, Err(BackupError::Damaged { damage: Damage::Altered, .. })) {
                self.record(BackupChange::Suspect).await?;
            }
            pruned.map_err(|error| error.to_string())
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
