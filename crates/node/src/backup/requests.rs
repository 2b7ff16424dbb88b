//! The requests of users about backups.

use std::sync::Arc;
use std::time::Duration;

use breccia_service::meta::backups::BackupChange;
use breccia_service::meta::{ClusterState, MetaReply, MetaWrite};
use breccia_types::{Level, RequestError, Right, ShardId};
use futures::future::BoxFuture;

use super::config::Store;
use super::disk::Disk;
use super::drill::verify_options;
use super::protocol::{BackupRequest, BackupResponse};
use super::{
    BackupError, BackupListing, BackupProgress, BackupSchedule, BackupStatus, BackupTimes,
};
use crate::cluster::meta::unexpected;
use crate::node::Node;
use crate::requests::context;
use crate::restore::{BackupSource, RestoreError, Verified, verify};

/// How long the coordinator may take to report its progress.
const PROGRESS_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// Requests a backup, and returns its number. The backup runs in the background, after any
    /// backup or drill that is running, and has every write that was acknowledged before the call.
    ///
    /// Poll [`Node::backup_status`] until [`BackupStatus::outcome`] has the result. Requires the
    /// `operate` permission.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if this node has no backup settings or the cluster's
    /// upgrade is unfinished, or any error of writing to the meta shard.
    pub fn start_backup(&self) -> BoxFuture<'_, Result<u64, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            self.backup_store()?;
            self.state_for_backups().await?;
            self.request_number(BackupChange::Request).await
        })
    }

    /// Requests a restore drill of one shard of the newest backup, and returns the drill's number.
    ///
    /// Poll [`Node::backup_status`] until [`BackupStatus::drill`] has the result. Requires the
    /// `operate` permission.
    ///
    /// # Errors
    /// As [`Node::start_backup`], or [`RequestError::InvalidArgument`] if there is no backup yet.
    pub fn start_drill(&self) -> BoxFuture<'_, Result<u64, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            self.backup_store()?;
            if self.state_for_backups().await?.backups.complete.is_none() {
                return Err(rejected("the cluster has no backup yet; run `breccia backup now`"));
            }
            self.request_number(BackupChange::RequestDrill).await
        })
    }

    /// Sets or removes the schedule. Without a schedule, no backup is ever deleted. Old backups are
    /// deleted after each backup, even a failed one. Requires the `admin` permission.
    ///
    /// # Errors
    /// As [`Node::start_backup`], except that removing the schedule needs no backup settings; or
    /// [`RequestError::InvalidArgument`] if the schedule is invalid.
    pub fn set_backup_schedule(
        &self,
        schedule: Option<BackupSchedule>,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            if let Some(schedule) = &schedule {
                check_schedule(schedule)?;
                self.backup_store()?;
            }
            self.state_for_backups().await?;
            let change =
                BackupChange::Schedule { schedule: schedule.map(BackupSchedule::to_record) };
            match self.change_audited(&MetaWrite::Backup { change }).await? {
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
            self.check_right(Right::Observe)?;
            let state = self.current_state().await?;
            let progress = match state.backups.running_since {
                Some(_) => self.progress_of(state.backups.latest).await,
                None => None,
            };
            let url = self.inner.backups.store().ok().map(|store| store.url());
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
            self.check_right(Right::Observe)?;
            let (store, cluster) = (self.backup_store()?, self.known_state()?.id);
            let listing = store.repository.list(cluster);
            let reason = match tokio::time::timeout_at(context::deadline(), listing).await {
                Ok(Ok(listing)) => return Ok(listing),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("the backup store {} did not respond in time", store.url()),
            };
            Err(RequestError::Storage { reason })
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
            self.check_right(Right::Operate)?;
            let mut source = BackupSource::new(self.backup_store()?.repository.clone(), number);
            source.cluster = Some(self.known_state()?.id);
            let verifying = self.verify_in_turn(source);
            let verified = tokio::time::timeout_at(context::deadline(), verifying).await;
            verified.map_err(|_| RequestError::DeadlineExceeded)?
        })
    }

    async fn verify_in_turn(&self, source: BackupSource) -> Result<Verified, RequestError> {
        let _turn = self.inner.backups.verifying.lock().await;
        let disk = Disk::of(self);
        tokio::select! {
            verified = verify(source, verify_options(self)) => {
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
        let state = self.inner.shared.view.state();
        state.map_or_else(BackupTimes::default, |state| BackupTimes {
            last_backup: state.backups.complete.as_ref().map(|backup| backup.taken_at),
            last_drill: state.backups.drill_passed_at,
        })
    }

    fn backup_store(&self) -> Result<Arc<Store>, RequestError> {
        self.inner.backups.store().map_err(|reason| rejected(&format!("this node has {reason}")))
    }

    async fn state_for_backups(&self) -> Result<Arc<ClusterState>, RequestError> {
        let state = self.current_state().await?;
        if state.level < Level::RECOVERY {
            return Err(rejected(&format!(
                "backups need feature level {}, but the cluster uses level {}; run `breccia \
                 upgrade finish`",
                Level::RECOVERY,
                state.level
            )));
        }
        Ok(state)
    }

    /// Returns a state with every change that was committed before the call.
    pub(super) async fn current_state(&self) -> Result<Arc<ClusterState>, RequestError> {
        self.inner.cluster.meta.refresh().await?;
        self.known_state()
    }

    pub(super) fn known_state(&self) -> Result<Arc<ClusterState>, RequestError> {
        self.inner.shared.view.state().ok_or_else(|| RequestError::ShardUnavailable {
            shard: ShardId::META,
            reason: "this node has not received the cluster state yet".to_owned(),
        })
    }

    async fn request_number(&self, change: BackupChange) -> Result<u64, RequestError> {
        match self.change_audited(&MetaWrite::Backup { change }).await? {
            MetaReply::Number { number } => Ok(number),
            other => Err(unexpected(&other)),
        }
    }

    async fn progress_of(&self, number: u64) -> Option<BackupProgress> {
        let (coordinator, request) =
            (self.leader(ShardId::META)?, BackupRequest::Progress { number });
        match self.ask_backup(coordinator, request, PROGRESS_WITHIN).await {
            Ok(BackupResponse::Progress { progress }) => Some(progress),
            _ => None,
        }
    }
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
            rejected(&reason)
        }
        _ => RequestError::Storage { reason },
    }
}

fn rejected(reason: &str) -> RequestError {
    RequestError::InvalidArgument { argument: "the request", reason: reason.to_owned() }
}
