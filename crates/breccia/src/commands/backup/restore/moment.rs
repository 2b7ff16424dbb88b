//! The steps that a restore to a moment adds to the restore of a backup.

use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::Code;
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_command::units::show_instant;
use breccia_node::restore::{BackupSource, Summary};
use breccia_types::Timestamp;
use breccia_types::time::{Clock, SystemClock};

use super::plan::Definition;
use crate::commands::backup::cluster::make_backup;

/// The time that is allowed for the new backup, after which retention runs.
const BACKUP_MARGIN: Duration = Duration::from_secs(60 * 60);

/// Makes a backup if the store has backups of this cluster, but none from after the moment.
pub(super) async fn back_up_changes(
    server: &Server,
    source: &BackupSource,
    moment: Timestamp,
) -> Result<()> {
    if moment > SystemClock.wall() {
        let moment = show_instant(moment);
        Err(Failure::fix(format!("{moment} is in the future; a time without a zone is in UTC")))?;
    }
    // Opening the table reports any problem with the store.
    let Ok(cluster) = source.repository.only_cluster().await else { return Ok(()) };
    let Ok(listing) = source.repository.list(cluster).await else { return Ok(()) };
    let newest = listing.backups.iter().max_by_key(|backup| backup.taken_at);
    if let Some(newest) = newest.filter(|newest| newest.taken_at < moment)
        && server.ask(server.nodes()).await?.cluster == cluster.to_string()
    {
        let given = listing.backups.iter().find(|backup| Some(backup.number) == source.number);
        let base = given.unwrap_or(newest);
        if !listing.pinned.contains(&base.number) {
            protect(server, base).await?;
        }
        let backup = make_backup(server).await.context("cannot back up the latest changes")?;
        eprintln!("made backup {}, which has the latest changes", backup.number);
    }
    Ok(())
}

/// Pins the backup from which the restore starts, if the next backup could make retention delete
/// it. The pin remains, because the user may need to try another moment.
async fn protect(server: &Server, base: &Summary) -> Result<()> {
    let is_safe = server.backup_status().await.is_ok_and(|status| {
        let keep = status.schedule.and_then(|schedule| schedule.keep_seconds);
        let kept_until = keep.map(|keep| base.taken_at.saturating_add(Duration::from_secs(keep)));
        kept_until.is_none_or(|until| until > SystemClock.wall().saturating_add(BACKUP_MARGIN))
    });
    if !is_safe {
        let number = base.number;
        let pinned = server.ask(server.pin_backup(number, true)).await;
        pinned.with_context(|| format!("cannot protect backup {number} from retention"))?;
        eprintln!(
            "pinned backup {number}, because retention could otherwise delete it; when you no \
             longer need it, run `breccia backup unpin {number}`"
        );
    }
    Ok(())
}

/// Returns a note if the columns may have changed since the backup. Feeds do not record columns.
pub(super) async fn note_on_columns(
    server: &Server,
    original: &Definition,
) -> Option<&'static str> {
    let columns = &original.options.columns;
    let may_differ = match server.table(&original.name).await {
        Ok(live) => live.description().options.columns != *columns,
        Err(error) => error.code() == Some(Code::UnknownTable) && !columns.is_empty(),
    };
    may_differ.then_some(
        "the columns are those of the backup; declare those that were added or changed after it \
         with `breccia table alter --column`",
    )
}
