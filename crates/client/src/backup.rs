//! Making and inspecting backups. The responses are the messages of the gRPC services `Backups` and
//! `BackupControl`.

use breccia_api::v1;

use crate::client::Client;
use crate::request::Request;
use crate::service::{Call, Repeats, Sets};

pub use breccia_api::v1::{
    BackupSchedule, BackupStatusResponse, CancelBackupResponse, CompletedBackup, FailedBackup,
    ListBackupsResponse, PinBackupResponse, RestoreDrill, RunningBackup, SetScheduleResponse,
    StartBackupResponse, StartDrillResponse, StoredBackup, UnusableBackup, VerifyBackupResponse,
};

impl Client {
    /// Requests a backup, and returns its number immediately. Poll [`Client::backup_status`] until
    /// the last complete or the last failed backup has this number or a higher one. A retry can
    /// cause an additional backup.
    pub fn start_backup(
        &self,
    ) -> Request<Call<v1::StartBackupRequest, StartBackupResponse, Repeats>> {
        Call::new(self, "/breccia.v1.Backups/StartBackup", None, v1::StartBackupRequest {})
    }

    /// Returns the backup schedule, the progress of the running backup, and the latest results.
    pub fn backup_status(
        &self,
    ) -> Request<Call<v1::BackupStatusRequest, BackupStatusResponse, Repeats>> {
        Call::new(self, "/breccia.v1.Backups/GetStatus", None, v1::BackupStatusRequest {})
    }

    /// Lists the cluster's complete backups in the store, oldest first.
    pub fn list_backups(
        &self,
    ) -> Request<Call<v1::ListBackupsRequest, ListBackupsResponse, Repeats>> {
        Call::new(self, "/breccia.v1.Backups/ListBackups", None, v1::ListBackupsRequest {})
    }

    /// Replaces the backup schedule, or removes it if `schedule` is `None`.
    pub fn set_backup_schedule(
        &self,
        schedule: Option<BackupSchedule>,
    ) -> Request<Call<v1::SetScheduleRequest, SetScheduleResponse, Sets>> {
        Call::new(
            self,
            "/breccia.v1.Backups/SetSchedule",
            None,
            v1::SetScheduleRequest { schedule },
        )
    }

    /// Cancels the running backup, if there is one.
    pub fn cancel_backup(
        &self,
    ) -> Request<Call<v1::CancelBackupRequest, CancelBackupResponse, Sets>> {
        Call::new(self, "/breccia.v1.BackupControl/CancelBackup", None, v1::CancelBackupRequest {})
    }

    /// Exempts a complete backup from retention or, if `pinned` is false, ends the exemption.
    pub fn pin_backup(
        &self,
        number: u64,
        pinned: bool,
    ) -> Request<Call<v1::PinBackupRequest, PinBackupResponse, Sets>> {
        let request = v1::PinBackupRequest { number, undo: !pinned };
        Call::new(self, "/breccia.v1.BackupControl/PinBackup", None, request)
    }

    /// Requests a restore drill, and returns its number immediately. Poll [`Client::backup_status`]
    /// until the last drill has this number or a higher one.
    pub fn start_drill(&self) -> Request<Call<v1::StartDrillRequest, StartDrillResponse, Repeats>> {
        Call::new(self, "/breccia.v1.Backups/StartDrill", None, v1::StartDrillRequest {})
    }

    /// Has one node read every row of the backup `number`, or of the newest one. A large backup
    /// needs a long timeout. If the backup is damaged, the error names the damage.
    pub fn verify_backup(
        &self,
        number: Option<u64>,
    ) -> Request<Call<v1::VerifyBackupRequest, VerifyBackupResponse, Repeats>> {
        let request = v1::VerifyBackupRequest { number };
        Call::new(self, "/breccia.v1.Backups/VerifyBackup", None, request)
    }
}
