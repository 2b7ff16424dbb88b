//! `step-down`: moves the leaders off a node, which keeps its replicas.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::Shard;
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_command::progress;
use clap::Args;
use indicatif::ProgressBar;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(250);
/// How long the leaders may take to move. A failed transfer is retried within this time.
const PATIENCE: Duration = Duration::from_secs(45);
/// How long the command waits before it says what it is waiting for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(3);

/// Arguments of `step-down`.
#[derive(Debug, Args)]
pub(crate) struct StepDownArgs {
    /// The node: its ID in `breccia nodes`, or one of its addresses
    node: String,
    /// Let the node lead again
    #[arg(long)]
    undo: bool,
    /// Return immediately instead of waiting until other nodes lead its shards
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Keeps leaders off a node, and waits until they have moved.
pub(crate) async fn run(args: StepDownArgs) -> Result<Exit> {
    let (server, name) = (args.server.connect().await?, &args.node);
    let response = server.ask(server.step_down(name, args.undo)).await?;
    let result = if args.undo {
        "may lead again"
    } else if args.no_wait {
        "is stepping down; `breccia shards` shows the leaders"
    } else {
        let spinner = progress::spinner("moving leaders");
        let moved =
            until_moved(&server, &response.node.clone().unwrap_or_default().id, &spinner).await;
        spinner.finish_and_clear();
        moved?;
        "leads no shards until you run this command with --undo"
    };
    match args.server.json {
        true => write_json(&response)?,
        false => write_line(&format!("{name} {result}"))?,
    }
    Ok(Exit::Done)
}

async fn until_moved(server: &Server, node: &str, spinner: &ProgressBar) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let shards = server.ask(server.shards()).await?.shards;
        let Some(obstacle) = obstacle(&shards, node) else { return Ok(()) };
        if began.elapsed() >= PATIENCE {
            let message = format!("{obstacle}; see `breccia doctor`, or cancel with --undo");
            return Err(Failure::new(Exit::Operator, message));
        }
        if began.elapsed() >= EXPLAIN_AFTER {
            progress::announce(spinner, obstacle);
        }
        sleep(POLL).await;
    }
}

/// Describes the node's shards that no other node leads yet, if there are any.
fn obstacle(shards: &[Shard], node: &str) -> Option<String> {
    let led_by = |leader: &str| {
        let is_held = |shard: &&Shard| {
            shard.leader == node || shard.replicas.iter().any(|replica| replica.node == node)
        };
        let found = shards.iter().filter(is_held).filter(|shard| shard.leader == leader);
        let names: Vec<_> = found.map(|shard| shard.name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(led) = led_by(node) {
        return Some(format!(
            "the node still leads {led}. A shard moves once another voter is healthy, and `meta` \
             once no backup is running"
        ));
    }
    led_by("").map(|leaderless| format!("no node leads {leaderless}"))
}

#[cfg(test)]
mod tests {
    use breccia_api::v1::Replica;

    use super::*;

    #[test]
    fn a_shard_without_a_leader_has_not_moved() {
        let of = |leader: &str, holder: &str| {
            let replicas = vec![Replica { node: holder.into(), ..Replica::default() }];
            let shard =
                Shard { name: "s0".into(), leader: leader.into(), replicas, ..Shard::default() };
            obstacle(&[shard], "a")
        };
        assert_eq!(of("", "a").as_deref(), Some("no node leads s0"));
        assert!(of("a", "a").is_some_and(|text| text.contains("still leads s0")));
        assert_eq!((of("b", "a"), of("", "b")), (None, None));
    }
}
