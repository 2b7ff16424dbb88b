//! The commands that change the placement of shards: `drain` and `replicas`.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::{NodeSummary, PlanRequest, Shard};
use breccia_client::{Code, Error};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::confirm::confirm;
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::progress;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::time::{Instant, sleep};

/// The interval at which the progress of a drain is polled.
const POLL: Duration = Duration::from_millis(500);
/// Each poll involves every node, so the interval grows with the drain's duration, up to this.
const POLL_MAX: Duration = Duration::from_secs(5);
/// How long a drain may make no progress before the command reports it.
const PATIENCE: Duration = Duration::from_secs(60);

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The node: its ID in `breccia nodes`, or one of its addresses
    node: String,
    /// Cancel the drain and keep the node in the cluster
    #[arg(long)]
    undo: bool,
    /// Return immediately instead of waiting until the node is empty
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `replicas`.
#[derive(Debug, Args)]
pub(crate) struct ReplicasArgs {
    /// The new number of replicas, 1 to 9. Omit it to show the current number
    replicas: Option<u32>,
    /// Do not ask on a terminal before copies are discarded
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// The progress of a node that is being drained.
enum Left {
    /// The node still holds this many shards.
    Shards(usize),
    /// The node is empty, but its process is still running.
    Process,
    /// The node has been removed from the cluster.
    Nothing,
}

/// Starts or cancels a drain, and waits until the node is empty.
pub(crate) async fn drain(args: DrainArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let order = match args.undo {
        true => server.cancel_drain(&args.node),
        false => server.drain(&args.node),
    };
    let node = server.ask(order).await?.node;
    let tell = |state: &str, sentence: String| match args.server.json {
        true => write_line(&json!({ "node": node, "state": state }).to_string()),
        false => write_line(&sentence),
    };
    let name = &args.node;
    if args.undo {
        tell("stays", format!("{name} stays in the cluster"))?;
        return Ok(Exit::Done);
    }
    if let Some(obstacle) = obstacle(&server, &node).await {
        eprintln!("warning: the drain cannot finish at present: {obstacle}");
    }
    if args.no_wait {
        tell("leaves", format!("{name} is being drained; `breccia doctor` shows the progress"))?;
        return Ok(Exit::Done);
    }
    let spinner = progress::spinner("draining");
    let left = until_empty(&server, &node, &spinner).await;
    spinner.finish_and_clear();
    match left? {
        Left::Nothing => {
            tell("forgotten", format!("{name} is drained and removed from the cluster"))?
        }
        Left::Process => tell(
            "empty",
            format!("{name} is empty: stop its process, and the cluster will remove it"),
        )?,
        Left::Shards(shards) => {
            let cause = obstacle(&server, &node).await.map(|it| format!(": {it}"));
            let cause = cause.unwrap_or_default();
            let message = format!(
                "{name} still holds {shards} shards, and the drain has made no progress for a \
                 minute{cause}. It continues in the background: `breccia doctor` shows what is \
                 blocking it, and `--undo` cancels it",
            );
            return Err(Failure::new(Exit::Operator, message).into());
        }
    }
    Ok(Exit::Done)
}

/// Describes a shard that the plan leaves on a node. Errors are ignored, because the drain does not
/// depend on the answer.
async fn obstacle(server: &Server, node: &str) -> Option<String> {
    let request = PlanRequest { drain: vec![node.to_owned()], replicas: None };
    let plan = server.plan(request).await.ok().filter(|plan| !plan.stuck.is_empty())?;
    let shards = server.shards().await.ok()?.shards;
    let stays = |shard: &Shard| {
        let mut removals =
            plan.moves.iter().filter(|step| step.shard == shard.name && step.action == "remove");
        shard.replicas.iter().any(|replica| replica.node == node)
            && !removals.any(|step| step.node.as_ref().is_some_and(|name| name.id == node))
    };
    let is_left = |name: &str| shards.iter().any(|shard| shard.name == name && stays(shard));
    let stuck = plan.stuck.iter().find(|stuck| is_left(&stuck.shard))?;
    Some(format!("{} cannot move, because {}", stuck.shard, stuck.reason))
}

async fn until_empty(server: &Server, node: &str, spinner: &ProgressBar) -> Result<Left> {
    let (mut shards_left, mut changed) = (None, Instant::now());
    let began = Instant::now();
    loop {
        let pause = (began.elapsed() / 20).clamp(POLL, POLL_MAX);
        let left = what_is_left(server, node).await?;
        if matches!(left, Left::Process)
            && let Some(number) = backup_needing(server, node).await?
        {
            progress::announce(spinner, format!("waiting for backup {number}"));
            sleep(pause).await;
            continue;
        }
        let Left::Shards(shards) = left else { return Ok(left) };
        spinner.set_message(format!("{shards} shards left"));
        if shards_left != Some(shards) {
            (shards_left, changed) = (Some(shards), Instant::now());
        } else if changed.elapsed() > PATIENCE {
            return Ok(left);
        }
        sleep(pause).await;
    }
}

/// The running backup, if it would fail without the node.
async fn backup_needing(server: &Server, node: &str) -> Result<Option<u64>, Failure> {
    match server.safe_to_stop(node).await {
        Ok(check) => Ok(check.backup),
        Err(error) if rules_out_backup(&error) => Ok(None),
        Err(error) => {
            let failure = server.failed(error);
            let message = format!(
                "the node is empty, but a backup may still need it: {failure}; run `breccia \
                 safe-to-stop` before you stop it"
            );
            Err(Failure::new(failure.exit(), message))
        }
    }
}

/// Whether the node has just been removed.
const fn rules_out_backup(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::InvalidArgument, .. })
}

async fn what_is_left(server: &Server, node: &str) -> Result<Left> {
    let nodes = server.ask(server.nodes()).await?.nodes;
    let is_it = |summary: &&NodeSummary| summary.id == node;
    let Some(summary) = nodes.iter().find(is_it) else { return Ok(Left::Nothing) };
    let shards = server.ask(server.shards()).await?.shards;
    // A running node keeps its replica of the meta shard until it stops.
    let is_running = summary.unreachable.is_none();
    let counts = |shard: &&Shard| {
        (shard.name != "meta" || !is_running)
            && shard.replicas.iter().any(|replica| replica.node == node)
    };
    Ok(match shards.iter().filter(counts).count() {
        0 if is_running => Left::Process,
        shards => Left::Shards(shards),
    })
}

/// Shows or sets the number of replicas of each shard.
pub(crate) async fn replicas(args: ReplicasArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    if let Some(new) = args.replicas.filter(|new| *new > 0 && !args.yes)
        && let old = server.ask(server.replicas(None)).await?.replicas
        && new < old
    {
        confirm(&format!("Keep only {new} of the {old} copies of every row?")).await?;
    }
    let replicas = server.ask(server.replicas(args.replicas)).await?.replicas;
    if args.server.json {
        write_line(&json!({ "replicas": replicas }).to_string())?;
        return Ok(Exit::Done);
    }
    write_line(&format!(
        "each shard gets {replicas} {}, if there are enough nodes; `breccia shards` shows the \
         current state",
        if replicas == 1 { "replica" } else { "replicas" },
    ))?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use breccia_client::Actor;

    use super::*;

    #[test]
    fn a_failed_check_does_not_mean_that_no_backup_needs_the_node() {
        let refused = |code, actor| Error::Refused { code, actor, message: String::new() };
        let source = Box::new(tonic::Status::unavailable("reset"));
        assert!(!rules_out_backup(&Error::Unreachable { tries: 1, source }));
        assert!(!rules_out_backup(&refused(Code::ShardUnavailable, Actor::Operator)));
        assert!(rules_out_backup(&refused(Code::InvalidArgument, Actor::Fix)));
    }
}
