//! The commands that look ahead before maintenance: `plan` and `safe-to-stop`.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::{MaintenanceTarget, PlanRequest, PlanResponse, SafeToStopResponse};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::table_view::TableView;
use breccia_command::units::{show_duration, show_size};
use breccia_node::Snapshots;
use clap::Args;

use crate::commands::balance;
use crate::commands::maintenance::TargetArgs;

/// The number of shards that a sentence names before it counts the rest.
const SHARDS_NAMED_MAX: usize = 8;

/// Arguments of `plan`.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Plan for draining these nodes: their ids in `breccia nodes`, or their addresses
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    drain: Vec<String>,
    /// Plan for this number of replicas per shard
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `safe-to-stop`.
#[derive(Debug, Args)]
pub(crate) struct SafeToStopArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Shows the moves that a change would cause, or those that are still ahead.
pub(crate) async fn plan(args: PlanArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let drain = args.drain.iter().map(|node| node.trim().to_owned()).collect();
    let plan = server.ask(server.plan(PlanRequest { drain, replicas: args.replicas })).await?;
    if args.server.json {
        write_json(&plan)?;
        return Ok(Exit::Done);
    }
    if !plan.moves.is_empty() {
        let mut view = TableView::new(&["shard", "action", "node"]);
        for step in &plan.moves {
            let node = step.node.as_ref().map_or("", |node| &node.peer);
            view.row([step.shard.as_str(), &step.action, node]);
        }
        write_line(&view.to_string())?;
    }
    write_line(&summary(&plan))?;
    if let Some(replicas) = args.replicas.filter(|replicas| *replicas > plan.replicas_min) {
        write_line(&format!("{replicas} replicas need {replicas} nodes with enough disk space"))?;
    }
    for stuck in &plan.stuck {
        write_line(&format!("{} cannot move: {}", stuck.shard, stuck.reason))?;
    }
    if let Some(load) = &plan.load {
        balance::write_report(load)?;
    }
    Ok(Exit::Done)
}

fn summary(plan: &PlanResponse) -> String {
    let copies = plan.moves.iter().filter(|step| step.action == "copy").count();
    let work = match (plan.moves.len(), copies) {
        (0, _) if !plan.stuck.is_empty() => "no replica can move".to_owned(),
        (0, _) => "no replica needs to move".to_owned(),
        (_, 0) => "no data is copied".to_owned(),
        (_, copies) => format!(
            "{copies} {} copied ({}, at least {})",
            if copies == 1 { "replica is" } else { "replicas are" },
            show_size(plan.copied_bytes),
            show_duration(Duration::from_secs(plan.seconds_min.max(1))),
        ),
    };
    match plan.replicas_min {
        0 => format!("{work}; some shards have lost all of their replicas"),
        1 => format!("{work}; afterward, some shards have only one replica"),
        replicas => format!("{work}; afterward, every shard has at least {replicas} replicas"),
    }
}

/// Exits with 0 if the node or zone can be stopped, and with 1 if a shard or a backup needs it.
pub(crate) async fn safe_to_stop(args: SafeToStopArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let check = match args.target.get() {
        MaintenanceTarget::Node(node) => server.ask(server.safe_to_stop(node)).await?,
        MaintenanceTarget::Zone(zone) => server.ask(server.safe_to_stop_zone(zone)).await?,
    };
    if args.server.json {
        write_json(&check)?;
    } else {
        write_line(&verdict(&check))?;
        if let Some(seconds) = check.longest_query_seconds.filter(|seconds| *seconds > 0) {
            let kind = if check.node.is_some() { "node" } else { "zone" };
            eprintln!(
                "note: a query has been reading from this {kind} for {seconds} s; it can fail if \
                 it still runs {} s after the stop",
                Snapshots::DRAIN_TIMEOUT.as_secs()
            );
        }
    }
    Ok(if check.safe { Exit::Done } else { Exit::Negative })
}

fn verdict(check: &SafeToStopResponse) -> String {
    if check.safe {
        return "yes: every shard keeps its majority".to_owned();
    }
    if let Some(number) = check.backup.filter(|_| check.needed_by.is_empty()) {
        return format!(
            "no: backup {number} would fail; wait for it, or run `breccia backup cancel`"
        );
    }
    let nodes: Vec<_> = check.unavailable.iter().map(|node| node.peer.as_str()).collect();
    let cause = match nodes.as_slice() {
        [] => "too few other nodes have a voting replica".to_owned(),
        [node] => format!("{node} is down or behind, or its disk is failing; see `breccia doctor`"),
        nodes => format!(
            "{} are down or behind, or cannot reach each other; see `breccia doctor`",
            nodes.join(", ")
        ),
    };
    format!("no: {} would have no majority, because {cause}", list_shards(&check.needed_by))
}

fn list_shards(shards: &[String]) -> String {
    match shards.split_at_checked(SHARDS_NAMED_MAX) {
        Some((named, rest)) if rest.len() > 1 => {
            format!("{} and {} more shards", named.join(", "), rest.len())
        }
        _ => shards.join(", "),
    }
}
