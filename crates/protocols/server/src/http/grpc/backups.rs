//! The gRPC services `Backups` and `BackupControl`.

use breccia_api::v1;
use breccia_api::v1::backup_control_server::BackupControl;
use breccia_api::v1::backups_server::Backups;
use breccia_types::RequestError;
use tonic::Request;

use crate::http::app::App;
use crate::http::backups;

type Result<T> = std::result::Result<T, RequestError>;

impl Backups for App {
    methods! {
        start_backup [Operate]: v1::StartBackupRequest => v1::StartBackupResponse,
        get_status [Observe]: v1::BackupStatusRequest => v1::BackupStatusResponse,
        list_backups [Observe]: v1::ListBackupsRequest => v1::ListBackupsResponse,
        set_schedule [Admin]: v1::SetScheduleRequest => v1::SetScheduleResponse,
        start_drill [Operate]: v1::StartDrillRequest => v1::StartDrillResponse,
        verify_backup [Operate]: v1::VerifyBackupRequest => v1::VerifyBackupResponse,
    }
}

impl BackupControl for App {
    methods! {
        cancel_backup [Operate]: v1::CancelBackupRequest => v1::CancelBackupResponse,
        pin_backup [Operate]: v1::PinBackupRequest => v1::PinBackupResponse,
    }
}

async fn cancel_backup(
    app: App,
    _: Request<v1::CancelBackupRequest>,
) -> Result<v1::CancelBackupResponse> {
    Ok(v1::CancelBackupResponse { number: app.node.backups().cancel_backup().await? })
}

async fn pin_backup(
    app: App,
    request: Request<v1::PinBackupRequest>,
) -> Result<v1::PinBackupResponse> {
    backups::pin(&app, request.get_ref().number, !request.get_ref().undo).await
}

async fn start_backup(
    app: App,
    _: Request<v1::StartBackupRequest>,
) -> Result<v1::StartBackupResponse> {
    Ok(v1::StartBackupResponse { number: app.node.backups().start_backup().await? })
}

async fn get_status(
    app: App,
    _: Request<v1::BackupStatusRequest>,
) -> Result<v1::BackupStatusResponse> {
    backups::status(&app).await
}

async fn list_backups(
    app: App,
    _: Request<v1::ListBackupsRequest>,
) -> Result<v1::ListBackupsResponse> {
    Ok(backups::backup_list(&app.node.backups().list_backups().await?))
}

async fn set_schedule(
    app: App,
    request: Request<v1::SetScheduleRequest>,
) -> Result<v1::SetScheduleResponse> {
    backups::set_schedule(&app, request.into_inner().schedule).await
}

async fn start_drill(
    app: App,
    _: Request<v1::StartDrillRequest>,
) -> Result<v1::StartDrillResponse> {
    Ok(v1::StartDrillResponse { number: app.node.backups().start_drill().await? })
}

async fn verify_backup(
    app: App,
    request: Request<v1::VerifyBackupRequest>,
) -> Result<v1::VerifyBackupResponse> {
    backups::verify(&app, request.into_inner().number).await
}
