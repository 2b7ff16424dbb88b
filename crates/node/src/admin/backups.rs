//! The requests of users about backups.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::backups::BackupChange;
use breccia_meta::{ClusterState, MetaReply, MetaWrite};
use breccia_types::{RequestError, Right, ShardId};
use futures::future::BoxFuture;

use crate::backup::{
    BackupConfig, BackupError, BackupListing, BackupProgress, BackupRequest, BackupResponse,
    BackupSchedule, BackupStatus, BackupTimes, CANCELED, Store, Worker,
};
use crate::base::context;
use crate::base::meta::unexpected;
use crate::handles::BackupsHandle;
use crate::restore::{BackupSource, RestoreError, Verified, verify};

/// How long the coordinator may take to report its progress.
const PROGRESS_WITHIN: Duration = Duration::from_secs(2);
/// How long a cancellation waits for the store, which may be the reason for it.
const CANCEL_WITHIN: Duration = Duration::from_secs(5);

impl BackupsHandle {
    /// Replaces [`NodeConfig::backups`](crate::NodeConfig::backups) for the backups that begin after
    /// the call, which does not contact the store.
    pub fn enable_backups(&self, config: BackupConfig) {
        self.node.inner.backups.enable(config);
    }

    /// Requests a backup, and returns its number. The backup runs in the background, after any
    /// backup or drill that is running, and has every write that was acknowledged before the call.
    ///
    /// Poll [`BackupsHandle::backup_status`] until [`BackupStatus::outcome`] has the result.
    /// Requires the
    /// `operate` permission.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if this node has no backup settings , or any
    /// error of writing to the meta shard.
    pub fn start_backup(&self) -> BoxFuture<'_, Result<u64, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            self.backup_store()?;
            self.node.inner.cluster.meta.current_state().await?;
            self.request_number(BackupChange::Request).await
        })
    }

    /// Cancels the running backup, and returns its number; `None` if no backup is running, or if it
    /// has just completed. Requires the `operate` permission.
    ///
    /// If this node cannot write to the store, a backup that was about to finish may still complete.
    ///
    /// # Errors
    /// Any error of writing to the meta shard.
    pub fn cancel_backup(&self) -> BoxFuture<'_, Result<Option<u64>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            let state = self.node.inner.cluster.meta.current_state().await?;
            let number = state.backups.latest;
            if !state.backups.is_running(number) {
                return Ok(None);
            }
            let in_store = self.cancel_in_store(&state).await;
            if in_store == Some(false) {
                return Ok(None);
            }
            let change = BackupChange::Fail { number, reason: CANCELED.to_owned() };
            let reply = self.node.access().change_audited(&MetaWrite::Backup { change }).await?;
            // The coordinator may have found the cancellation in the store, and recorded it first.
            Ok((reply == MetaReply::Done || in_store == Some(true)).then_some(number))
        })
    }

    /// Lets the store decide between the cancellation and the completion of the latest backup.
    /// Returns whether the backup is canceled, or `None` if the store is unavailable.
    async fn cancel_in_store(&self, state: &ClusterState) -> Option<bool> {
        let store = self.backup_store().ok()?;
        let canceling = async {
            store.repository.fence(state.id, self.node.inner.shared.view.bans()).await?;
            store.repository.cancel(state.id, state.backups.latest).await
        };
        tokio::time::timeout(CANCEL_WITHIN, canceling).await.ok()?.ok()
    }

    /// Exempts a complete backup from retention, which requires the `operate` permission, or ends
    /// the exemption, which requires `admin`.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if this node has no backup settings or the backup does not
    /// exist; [`RequestError::Storage`] if the store fails.
    pub fn pin_backup(
        &self,
        number: u64,
        is_pinned: bool,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(if is_pinned {
                Right::Operate
            } else {
                Right::Admin
            })?;
            let (store, view) = (self.backup_store()?, &self.node.inner.shared.view);
            let state = view.known_state()?;
            let repository = &store.repository;
            in_time(&store, repository.fence(state.id, view.bans())).await?;
            let (verb, changing) = match is_pinned {
                true => ("pin", repository.pin(state.id, number)),
                false => ("unpin", repository.unpin(state.id, number)),
            };
            in_time(&store, changing).await?;
            self.node.access().audit(format!("{verb} backup {number}")).await;
            Ok(())
        })
    }

    /// Requests a restore drill of one shard of the newest backup, and returns the drill's number.
    ///
    /// Poll [`BackupsHandle::backup_status`] until [`BackupStatus::drill`] has the result. Requires
    /// the `operate` permission.
    ///
    /// # Errors
    /// As [`BackupsHandle::start_backup`], or [`RequestError::InvalidArgument`] if there is no
    /// backup yet.
    pub fn start_drill(&self) -> BoxFuture<'_, Result<u64, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            self.backup_store()?;
            if self.node.inner.cluster.meta.current_state().await?.backups.complete.is_none() {
                return Err(RequestError::rejected(
                    "the cluster has no backup yet; run `breccia backup now`",
                ));
            }
            self.request_number(BackupChange::RequestDrill).await
        })
    }

    /// Sets or removes the schedule. Without a schedule, no backup is ever deleted. Old backups are
    /// deleted after each backup, even a failed one. Requires the `admin` permission.
    ///
    /// # Errors
    /// As [`BackupsHandle::start_backup`], except that removing the schedule needs no backup
    /// settings; or [`RequestError::InvalidArgument`] if the schedule is invalid.
    pub fn set_backup_schedule(
        &self,
        schedule: Option<BackupSchedule>,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Admin)?;
            if let Some(schedule) = &schedule {
                check_schedule(schedule)?;
                self.backup_store()?;
            }
            self.node.inner.cluster.meta.current_state().await?;
            let change =
                BackupChange::Schedule { schedule: schedule.map(BackupSchedule::to_record) };
            match self.node.access().change_audited(&MetaWrite::Backup { change }).await? {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the schedule, the progress of a running backup, and the latest results. Requires the
    /// `observe` permission.
    ///
    /// # Errors
    /// Any error of reading from the meta shard.
    pub fn backup_status(&self) -> BoxFuture<'_, Result<BackupStatus, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let state = self.node.inner.cluster.meta.current_state().await?;
            let progress = match state.backups.running_since {
                Some(_) => self.progress_of(state.backups.latest).await,
                None => None,
            };
            let url = self.node.inner.backups.store().ok().map(|store| store.url());
            Ok(BackupStatus::of(&state.backups, url, progress.unwrap_or_default()))
        })
    }

    /// Lists the cluster's complete backups in the store, the oldest first. Requires the `observe`
    /// permission.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if this node has no backup settings, or
    /// [`RequestError::Storage`] if the store cannot be read.
    pub fn list_backups(&self) -> BoxFuture<'_, Result<BackupListing, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let (store, cluster) =
                (self.backup_store()?, self.node.inner.shared.view.known_state()?.id);
            in_time(&store, store.repository.list(cluster)).await
        })
    }

    /// Reads every row of the cluster's backup `number`, or of the newest one, on this node.
    ///
    /// The call waits for any other verification on this node, and stops at the request's deadline.
    /// Requires the `operate` permission.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if this node has no backup settings or the backup does not
    /// exist, [`RequestError::DeadlineExceeded`], or [`RequestError::Storage`] if the backup is
    /// damaged or cannot be read, or if this node's disk is too full.
    pub fn verify_backup(
        &self,
        number: Option<u64>,
    ) -> BoxFuture<'_, Result<Verified, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            let mut source = BackupSource::new(self.backup_store()?.repository.clone(), number);
            source.cluster = Some(self.node.inner.shared.view.known_state()?.id);
            let verifying = self.verify_in_turn(source);
            let verified = tokio::time::timeout_at(context::deadline(), verifying).await;
            verified.map_err(|_| RequestError::DeadlineExceeded)?
        })
    }

    async fn verify_in_turn(&self, source: BackupSource) -> Result<Verified, RequestError> {
        let _turn = self.node.inner.backups.verifying.lock().await;
        let Worker { disk, verify_options, .. } = self.node.wiring().backup_worker();
        tokio::select! {
            verified = verify(source, verify_options) => {
                if verified.as_ref().is_err_and(RestoreError::is_damage)
                    && let Err(error) = self.suspect_store().await
                {
                    tracing::error!(%error, "later backups may reuse a damaged object");
                }
                verified.map_err(|error| not_verified(&error))
            }
            () = disk.until_near_reserve() => {
                let reason = "this node's disk is near its reserve; free disk space, or verify the \
                              backup on another node";
                Err(RequestError::Storage { reason: reason.to_owned() })
            }
        }
    }

    /// Returns the times of the last backup and of the last successful drill, as far as this node
    /// knows them. The call never waits.
    #[must_use]
    pub fn backup_times(&self) -> BackupTimes {
        let state = self.node.inner.shared.view.state();
        state.map_or_else(BackupTimes::default, |state| BackupTimes {
            last_backup: state.backups.complete.as_ref().map(|backup| backup.taken_at),
            last_drill: state.backups.drill_passed_at,
        })
    }

    /// Keeps later backups from reusing any object, since backups share them.
    async fn suspect_store(&self) -> Result<(), RequestError> {
        let meta = &self.node.inner.cluster.meta;
        meta.change(&MetaWrite::Backup { change: BackupChange::Suspect }).await.map(drop)
    }

    fn backup_store(&self) -> Result<Arc<Store>, RequestError> {
        self.node
            .inner
            .backups
            .store()
            .map_err(|reason| RequestError::rejected(format!("this node has {reason}")))
    }

    async fn request_number(&self, change: BackupChange) -> Result<u64, RequestError> {
        match self.node.access().change_audited(&MetaWrite::Backup { change }).await? {
            MetaReply::Number { number } => Ok(number),
            other => Err(unexpected(&other)),
        }
    }

    async fn progress_of(&self, number: u64) -> Option<BackupProgress> {
        let (coordinator, request) =
            (self.node.leader(ShardId::META)?, BackupRequest::Progress { number });
        match self.node.wiring().backup_rpc()(coordinator, request, PROGRESS_WITHIN).await {
            Ok(BackupResponse::Progress { progress }) => Some(progress),
            _ => None,
        }
    }
}

/// Waits for an operation on the store until the request's deadline.
async fn in_time<T>(
    store: &Store,
    operation: BoxFuture<'_, Result<T, BackupError>>,
) -> Result<T, RequestError> {
    let reason = match tokio::time::timeout_at(context::deadline(), operation).await {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error @ BackupError::NoSuchBackup { .. })) => {
            return Err(RequestError::rejected(error.to_string()));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the backup store {} did not respond in time", store.url()),
    };
    Err(RequestError::Storage { reason })
}

fn check_schedule(schedule: &BackupSchedule) -> Result<(), RequestError> {
    let reason = if schedule.interval.as_secs() == 0 {
        "the interval must be at least one second"
    } else if schedule.keep.is_none() && schedule.keep_daily.is_some() {
        "it keeps every backup forever, so a limit for daily backups has no effect; also limit \
         how long every backup is kept"
    } else {
        return Ok(());
    };
    Err(RequestError::InvalidArgument { argument: "the schedule", reason: reason.to_owned() })
}

fn not_verified(error: &RestoreError) -> RequestError {
    let reason = error.to_string();
    match error {
        RestoreError::Backup { cause, .. }
            if matches!(
                **cause,
                BackupError::NoBackups { .. } | BackupError::NoSuchBackup { .. }
            ) =>
        {
            RequestError::rejected(reason)
        }
        _ => RequestError::Storage { reason },
    }
}
