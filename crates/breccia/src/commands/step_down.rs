//! `step-down`: moves the leaders off a node, which keeps its replicas.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use tokio::time::{Instant, sleep};

use crate::client::{Server, ServerArgs};
use crate::exit::{Exit, Failure};
use crate::output::{write_json, write_line};
use crate::progress;

const POLL: Duration = Duration::from_millis(250);
/// How long the leaders may take to move. A failed transfer is retried within this time.
const PATIENCE: Duration = Duration::from_secs(45);

/// Arguments of `step-down`.
#[derive(Debug, Args)]
pub(crate) struct StepDownArgs {
    /// The node: its ID in `breccia nodes`, or one of its addresses
    node: String,
    /// Let the node lead again
    #[arg(long)]
    undo: bool,
    /// Return immediately instead of waiting until the node leads no shard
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
        let moved = until_moved(&server, &response.node.clone().unwrap_or_default().id).await;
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

async fn until_moved(server: &Server, node: &str) -> Result<(), Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let shards = server.ask(server.shards()).await?.shards;
        let led: Vec<_> =
            shards.iter().filter(|it| it.leader == node).map(|it| &*it.name).collect();
        if led.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let message = format!(
                "the node still leads {}. A shard moves once another voter is healthy, and `meta` \
                 once no backup is running; see `breccia doctor`, or cancel with --undo",
                led.join(", ")
            );
            return Err(Failure::new(Exit::Operator, message));
        }
        sleep(POLL).await;
    }
}
