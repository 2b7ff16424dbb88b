//! `recover`: continues from the surviving nodes after a majority is lost for good.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::{RecoverRequest, RecoverResponse, RecoveredShard};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::progress;
use breccia_command::table_view::TableView;
use breccia_command::units::show_second;
use clap::Args;

/// The default timeout. Replicas may have a long log to apply.
const RECOVER_WITHIN: Duration = Duration::from_secs(5 * 60);

/// Arguments of `recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The nodes that are lost for good: their ids in `breccia nodes`, or their addresses. Every
    /// other node must be running
    #[arg(long, value_name = "NODE", value_delimiter = ',', required = true)]
    lost: Vec<String>,
    /// Carry out the recovery. Without this option, the command only shows what may be lost
    #[arg(long)]
    yes: bool,
    /// Continue without the rows of shards of which no intact copy is left
    #[arg(long)]
    empty: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Shows the plan of a recovery, or carries it out.
pub(crate) async fn run(args: RecoverArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let lost = args.lost.iter().map(|node| node.trim().to_owned()).collect();
    let request = server.recover(RecoverRequest { lost, confirm: args.yes, empty: args.empty });
    let spinner = progress::spinner(if args.yes { "recovering" } else { "surveying the nodes" });
    let recovery = server.ask(request.deadline(server.timeout.unwrap_or(RECOVER_WITHIN))).await;
    spinner.finish_and_clear();
    let recovery = recovery?;
    if args.server.json {
        write_json(&recovery)?;
        return Ok(Exit::Done);
    }
    if !recovery.shards.is_empty() {
        let mut view = TableView::new(&["shard", "continues from", "may have lost"]);
        for shard in &recovery.shards {
            let source = shard.source.as_ref().map_or("no copy", |node| &node.peer);
            view.row([shard.shard.as_str(), source, &loss(shard)]);
        }
        write_line(&view.to_string())?;
    }
    if !recovery.aborted_transactions.is_empty() {
        write_line("These transactions may be applied in only some shards, so check their rows:")?;
        for part in &recovery.aborted_transactions {
            write_line(&format!("  {part}"))?;
        }
    }
    for line in about_backups(&recovery).into_iter().chain(conclusion(&recovery)) {
        write_line(&line)?;
    }
    Ok(Exit::Done)
}

fn loss(shard: &RecoveredShard) -> String {
    match (&shard.source, shard.complete_until_micros) {
        (None, _) => "all rows".to_owned(),
        (Some(_), None) => "any write".to_owned(),
        // Rounded down, so that the statement remains true.
        (Some(_), Some(micros)) => format!("writes after {}", show_second(micros)),
    }
}

fn about_backups(recovery: &RecoverResponse) -> Option<String> {
    Some(match (&recovery.backup_failure, &recovery.backup, recovery.recovered) {
        (Some(reason), _, true) => format!(
            "The backups may not be protected yet: {reason}. The cluster retries until the store \
             has the ban; check the pins with `breccia backup list`."
        ),
        (Some(reason), _, false) => format!("A backup may be newer, but cannot be read: {reason}."),
        (None, None, _) => return None,
        (None, Some(backup), true) => format!(
            "Backup {0} is pinned; when you no longer need it, run `breccia backup unpin {0}`.",
            backup.number
        ),
        (None, Some(backup), false) => {
            let (number, taken_at) = (backup.number, show_second(backup.taken_at_micros));
            match backup.newer_than.join(", ").as_str() {
                "" => format!(
                    "Backup {number} of {taken_at} is older than the surviving replicas. A \
                     recovery pins it."
                ),
                shards => format!(
                    "Backup {number} of {taken_at} is later than the last known write in {shards}. \
                     Unless those shards were idle, it has writes that the survivors lack. A \
                     recovery pins it, so you can compare its tables afterward."
                ),
            }
        }
    })
}

fn conclusion(recovery: &RecoverResponse) -> Vec<String> {
    let mut lost: Vec<_> = recovery.lost.iter().map(|node| node.peer.as_str()).collect();
    lost.sort_unstable();
    lost.dedup();
    let lost = lost.join(", ");
    if recovery.recovered {
        return vec![
            format!("Recovered: every shard has a leader. Banned: {lost}."),
            "Add new nodes, with empty data directories, to restore the replicas.".to_owned(),
        ];
    }
    let mut lines = vec![format!("Nothing was changed. A recovery permanently bans {lost}.")];
    let has_gap = recovery.shards.iter().any(|shard| shard.source.is_none());
    let options = if has_gap { "--yes --empty" } else { "--yes" };
    lines.push(format!("Make sure that the lost nodes stay off, then add {options} to proceed."));
    lines
}
