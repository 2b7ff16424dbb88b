//! The command `balance`, and the report on load that `plan` prints.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::LoadReport;
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::table_view::TableView;
use breccia_command::units::show_duration;
use clap::{Args, ValueEnum};

/// Arguments of `balance`.
#[derive(Debug, Args)]
pub(crate) struct BalanceArgs {
    /// The new setting. Omit it to show the current one
    setting: Option<Setting>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Setting {
    On,
    Off,
}

/// Shows or changes whether the cluster is balanced by load.
pub(crate) async fn run(args: BalanceArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let change = args.setting.map(|setting| setting == Setting::On);
    let is_enabled = server.ask(server.balance_load(change)).await?.balance_load();
    if args.server.json {
        write_json(&serde_json::json!({ "balance_load": is_enabled }))?;
    } else if is_enabled {
        write_line("balancing by load is on; `breccia plan` shows the load")?;
    } else {
        write_line("balancing by load is off; leaders are spread by their number")?;
    }
    Ok(Exit::Done)
}

/// Prints the load of each node, and what the cluster does about it. An idle cluster has neither.
pub(crate) fn write_report(load: &LoadReport) -> Result<()> {
    let total: u64 = load.nodes.iter().map(|node| node.requests_per_second).sum();
    if !load.nodes.is_empty() {
        let mut view = TableView::new(&["node", "leads", "requests/s", "share"]);
        for node in &load.nodes {
            view.row([
                node.node.as_ref().map(|name| name.peer.clone()).unwrap_or_default(),
                node.leaders.to_string(),
                node.requests_per_second.to_string(),
                format!("{} %", node.requests_per_second * 100 / total.max(1)),
            ]);
        }
        write_line(&format!("\n{view}"))?;
    }
    for note in &load.notes {
        write_line(note)?;
    }
    for action in &load.actions {
        let age = show_duration(Duration::from_secs(action.seconds_ago.max(1)));
        write_line(&format!("{age} ago: {}", action.description))?;
    }
    Ok(())
}
