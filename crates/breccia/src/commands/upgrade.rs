//! `upgrade`: shows the progress of a rolling upgrade, and finishes it.

use anyhow::Result;
use breccia_client::admin::{NodeVersion, UpgradeResponse};
use clap::{Args, ValueEnum};

use crate::client::ServerArgs;
use crate::exit::Exit;
use crate::output::{write_json, write_line};
use crate::table_view::TableView;

/// Arguments of `upgrade`.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Pass `finish` to enable the new features once all nodes run the new version. After that,
    /// older versions cannot join, and you cannot roll back
    step: Option<Step>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Step {
    Finish,
}

/// Shows the progress of the upgrade, or finishes it.
pub(crate) async fn run(args: UpgradeArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let status = match args.step {
        Some(Step::Finish) => server.ask(server.finish_upgrade()).await?,
        None => server.ask(server.upgrade()).await?,
    };
    if args.server.json {
        write_json(&status)?;
        return Ok(Exit::Done);
    }
    let mut view = TableView::new(&["node", "version", "supports level", "can be stopped now"]);
    for node in &status.nodes {
        let known =
            node.level_known.map_or_else(|| "unknown".to_owned(), |known| known.to_string());
        let version = node.version.clone().unwrap_or_else(|| "unreachable".to_owned());
        view.row([node.peer.clone(), version, known, may_stop(node)]);
    }
    write_line(&view.to_string())?;
    write_line(&what_next(&status))?;
    Ok(Exit::Done)
}

fn may_stop(node: &NodeVersion) -> String {
    match node.needed_by.as_slice() {
        [] => "yes".to_owned(),
        [shard] => format!("no: {shard} needs it"),
        [shard, others @ ..] => format!("no: {shard} and {} more need it", others.len()),
    }
}

fn what_next(status: &UpgradeResponse) -> String {
    let level = status.level;
    if let Some(next) = status.next_level {
        return format!(
            "feature level {level}; every node supports level {next}: run `breccia upgrade finish` \
             to enable it, after which older versions are rejected"
        );
    }
    let newest = status.nodes.iter().filter_map(|node| node.level_known).max();
    let is_old = |node: &&NodeVersion| node.level_known < newest;
    let old: Vec<_> = status.nodes.iter().filter(is_old).collect();
    match old.iter().find(|node| node.needed_by.is_empty()).or(old.first()) {
        Some(next) if newest > Some(level) => {
            let many = status.nodes.len();
            format!(
                "feature level {level}; {} of {many} nodes run the new version; upgrade next: {}",
                many - old.len(),
                next.peer
            )
        }
        _ => format!("feature level {level}, the highest that these versions support"),
    }
}
