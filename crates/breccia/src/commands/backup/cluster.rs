//! The backup commands that a running cluster carries out.

use std::time::{Duration, Instant};

use anyhow::Result;
use breccia_client::backup::{
    BackupStatusResponse, CompletedBackup, FailedBackup, ListBackupsResponse,
};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::progress;
use indicatif::ProgressBar;

use super::{print, report};

const POLL_EVERY: Duration = Duration::from_millis(200);
/// How long the status may be unavailable, for example during an election or a restart, before a
/// command stops waiting.
const STATUS_WITHIN: Duration = Duration::from_secs(2 * 60);

/// Requests a backup, and waits until it has completed or failed.
pub(super) async fn now(args: &ServerArgs) -> Result<Exit> {
    print(args.json, &make_backup(&args.connect().await?).await?, report::completed)?;
    Ok(Exit::Done)
}

pub(super) async fn make_backup(server: &Server) -> Result<CompletedBackup, Failure> {
    let number = server.ask(server.start_backup()).await?.number;
    let bar = progress::spinner(&format!("waiting for backup {number} to begin"));
    let outcome = poll(server, |status| {
        show_progress(&bar, &status);
        outcome(status, number)
    });
    let outcome = outcome.await;
    bar.finish_and_clear();
    outcome?.map_err(|FailedBackup { number, reason, .. }| {
        Failure::new(Exit::Operator, format!("backup {number} failed: {reason}"))
    })
}

/// The result of the request for the backup `number`, which any later backup also satisfies.
fn outcome(
    status: BackupStatusResponse,
    number: u64,
) -> Option<Result<CompletedBackup, FailedBackup>> {
    let complete = status.last_complete.filter(|backup| backup.number >= number);
    let failed = status.last_failure.filter(|backup| backup.number >= number);
    complete.map(Ok).or(failed.map(Err))
}

fn show_progress(bar: &ProgressBar, status: &BackupStatusResponse) {
    let Some(backup) = status.running.filter(|backup| backup.bytes > 0) else { return };
    let label =
        format!("backup {}, {} of {} shards", backup.number, backup.shards_done, backup.shards);
    progress::go_on(bar, Some(backup.bytes), &label);
    bar.set_position(backup.done_bytes);
}

/// Requests a restore drill, and waits until it has ended.
pub(super) async fn drill(args: &ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let number = server.ask(server.start_drill()).await?.number;
    let spinner = progress::spinner("restoring and reading a shard");
    let drill = poll(&server, |status| status.last_drill.filter(|it| it.number >= number)).await;
    spinner.finish_and_clear();
    let drill = drill?;
    print(args.json, &drill, report::drill)?;
    Ok(if drill.failure.is_some() { Exit::Operator } else { Exit::Done })
}

/// Reads the status until `result` finds a result in it. The cluster records the end of every
/// backup and drill, even if its coordinator changes.
async fn poll<T>(
    server: &Server,
    result: impl Fn(BackupStatusResponse) -> Option<T>,
) -> Result<T, Failure> {
    let mut answered_at = Instant::now();
    loop {
        match server.ask(server.backup_status()).await.map(&result) {
            Ok(Some(result)) => return Ok(result),
            Ok(None) => answered_at = Instant::now(),
            Err(failure)
                if failure.exit() != Exit::Fix && answered_at.elapsed() < STATUS_WITHIN => {}
            Err(failure) => {
                let advice = "the work may continue: see `breccia backup status`";
                return Err(Failure::new(failure.exit(), format!("{failure}; {advice}")));
            }
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

pub(super) async fn cancel(args: &ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    print(args.json, &server.ask(server.cancel_backup()).await?, |canceled| {
        match canceled.number {
            Some(number) => format!("canceled backup {number}"),
            None => "no backup is running".to_owned(),
        }
    })?;
    Ok(Exit::Done)
}

pub(super) async fn pin(args: &ServerArgs, number: u64, is_pinned: bool) -> Result<Exit> {
    let server = args.connect().await?;
    print(
        args.json,
        &server.ask(server.pin_backup(number, is_pinned)).await?,
        |_| match is_pinned {
            true => {
                format!("backup {number} is kept until you run `breccia backup unpin {number}`")
            }
            false => format!("backup {number} is subject to retention"),
        },
    )?;
    Ok(Exit::Done)
}

pub(super) async fn list(args: &ServerArgs) -> Result<ListBackupsResponse> {
    let server = args.connect().await?;
    Ok(server.ask(server.list_backups()).await?)
}

/// The output of `backup status`.
#[derive(serde::Serialize)]
struct Status {
    cluster: Option<String>,
    #[serde(flatten)]
    backups: BackupStatusResponse,
}

pub(super) async fn status(args: &ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let (status, nodes) =
        tokio::join!(server.ask(server.backup_status()), server.ask(server.nodes()));
    // The status is useful even without the ID.
    let status = Status { cluster: nodes.ok().map(|nodes| nodes.cluster), backups: status? };
    print(args.json, &status, |it| report::status(it.cluster.as_deref(), &it.backups))?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requested_backup_or_a_later_one_ends_the_wait() {
        for (complete, failed, expected) in
            [(4, 3, None), (5, 3, Some(true)), (4, 5, Some(false)), (6, 5, Some(true))]
        {
            let status = BackupStatusResponse {
                last_complete: Some(CompletedBackup { number: complete, ..Default::default() }),
                last_failure: Some(FailedBackup { number: failed, ..Default::default() }),
                ..Default::default()
            };
            assert_eq!(outcome(status, 5).map(|outcome| outcome.is_ok()), expected);
        }
    }
}
