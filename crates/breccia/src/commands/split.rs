//! The command `split`.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::{SplitPolicyRequest, SplitStatusResponse};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_command::progress;
use breccia_command::units::{parse_size, show_size};
use clap::Args;
use indicatif::ProgressBar;
use tokio::time::{Instant, sleep};

/// The interval at which the progress of splits is polled.
const POLL: Duration = Duration::from_millis(500);
/// How long splits may make no progress, with nothing to trim and no backup running, before the
/// command reports it.
const PATIENCE: Duration = Duration::from_secs(60);

/// Arguments of `split`.
#[derive(Debug, Args)]
pub(crate) struct SplitArgs {
    /// The shard to split now, such as s3. Omit it to show the progress of splits
    #[arg(conflicts_with_all = ["to", "above"])]
    shard: Option<String>,
    /// The first slot of the upper half. By default, each half gets half of the data
    #[arg(long, value_name = "SLOT", requires = "shard")]
    at: Option<u32>,
    /// Split the largest shards until there are this many; 0 cancels that
    #[arg(long, value_name = "N")]
    to: Option<u32>,
    /// Split shards automatically above this size, such as 16GiB, or `never`
    #[arg(long, value_name = "SIZE")]
    above: Option<String>,
    /// Return immediately instead of waiting for the number of shards given by --to
    #[arg(long, requires = "to")]
    no_wait: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Splits a shard, changes when shards are split, or shows the progress of splits.
pub(crate) async fn run(args: SplitArgs) -> Result<Exit> {
    let above_bytes = args.above.as_deref().map(parse_limit).transpose()?;
    let server = args.server.connect().await?;
    if let Some(shard) = &args.shard {
        return split_one(&server, shard, &args).await;
    }
    let mut status = match (above_bytes, args.to) {
        (None, None) => server.ask(server.split_status()).await?,
        (above_bytes, shards) => {
            server.ask(server.set_split_policy(SplitPolicyRequest { above_bytes, shards })).await?
        }
    };
    let waits = args.to.is_some() && !args.no_wait;
    if waits {
        status = until_reached(&server, status).await?;
    }
    match args.server.json {
        true => write_json(&status)?,
        false => describe(&status).iter().try_for_each(|line| write_line(line))?,
    }
    let is_short = waits && status.shards < status.shards_requested;
    Ok(if is_short { Exit::Operator } else { Exit::Done })
}

async fn split_one(server: &Server, shard: &str, args: &SplitArgs) -> Result<Exit> {
    let spinner = progress::spinner("splitting");
    announce_backup(server, &spinner).await;
    let split = server.ask(server.split(shard, args.at)).await;
    spinner.finish_and_clear();
    let split = split?;
    if args.server.json {
        write_json(&split)?;
        return Ok(Exit::Done);
    }
    let children = split.children.iter();
    let children: Vec<_> = children
        .map(|it| format!("{} (slots {}-{})", it.shard, it.slot_first, it.slot_last))
        .collect();
    write_line(&format!(
        "{} ({}) is now {}; its requests waited {:.2} s",
        split.shard,
        show_size(split.disk_bytes),
        children.join(" and "),
        Duration::from_micros(split.pause_micros).as_secs_f64(),
    ))?;
    Ok(Exit::Done)
}

/// Parses `--above`. The server takes 0 to mean never.
fn parse_limit(text: &str) -> Result<u64, Failure> {
    match text.trim() {
        "never" => Ok(0),
        size => parse_size(size).ok().filter(|bytes| *bytes > 0).ok_or_else(|| {
            Failure::usage(format!("--above {text:?}: use a size, such as 16GiB, or never"))
        }),
    }
}

/// Waits until the cluster has the requested number of shards, or makes no progress toward it.
async fn until_reached(
    server: &Server,
    mut status: SplitStatusResponse,
) -> Result<SplitStatusResponse> {
    let (spinner, mut changed) = (progress::spinner("splitting"), Instant::now());
    while status.shards < status.shards_requested && changed.elapsed() < PATIENCE {
        let (shards, requested, began) = (status.shards, status.shards_requested, Instant::now());
        let may_pass = status.blocked.iter().any(|blocked| blocked.advice.is_none());
        let is_paused = may_pass && announce_backup(server, &spinner).await;
        if !is_paused {
            spinner
                .set_message(format!("{shards} of {requested} shards; Ctrl-C leaves it running"));
        }
        sleep(POLL).await;
        status = server.ask(server.split_status()).await?;
        if status.shards != shards || !status.unfinished.is_empty() {
            changed = Instant::now();
        } else if is_paused {
            changed += began.elapsed();
        }
    }
    spinner.finish_and_clear();
    Ok(status)
}

/// Reports a running backup, for which splits wait. Returns whether one is known to be running.
async fn announce_backup(server: &Server, spinner: &ProgressBar) -> bool {
    // The split reports its own errors.
    let Some(backup) = server.backup_status().await.ok().and_then(|status| status.running) else {
        return false;
    };
    progress::announce(spinner, format!("waiting for backup {}", backup.number));
    true
}

fn describe(status: &SplitStatusResponse) -> Vec<String> {
    let SplitStatusResponse { shards, shards_requested, above_bytes, unfinished, blocked } = status;
    let mut lines = vec![match (shards < shards_requested, shards) {
        (true, _) => {
            format!("{shards} of {shards_requested} shards; splits continue in the background")
        }
        (false, 1) => "1 shard".to_owned(),
        (false, _) => format!("{shards} shards"),
    }];
    lines.push(match above_bytes {
        Some(bytes) => format!("shards are split automatically above {}", show_size(*bytes)),
        None => "shards are not split automatically".to_owned(),
    });
    if !unfinished.is_empty() {
        lines.push(format!("being trimmed after a split: {}", unfinished.join(", ")));
    }
    lines.extend(blocked.iter().map(|it| match &it.advice {
        Some(advice) => format!("{} cannot be split: {}; {advice}", it.shard, it.reason),
        None => format!("{} will be split later: {}", it.shard, it.reason),
    }));
    lines
}
