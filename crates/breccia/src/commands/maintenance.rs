//! `maintenance`: lets a node or a zone be down for a while without being replaced.

use std::time::Duration;

use anyhow::Result;
use breccia_client::admin::{MaintenancePeriod, MaintenanceTarget};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::units::{parse_duration, show_second};
use clap::{Args, Subcommand};

/// Arguments of `maintenance`.
#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    #[command(subcommand)]
    command: Option<MaintenanceCommand>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum MaintenanceCommand {
    /// Begin or extend a period during which the replicas of a node or a zone are not rebuilt
    Start {
        #[command(flatten)]
        target: TargetArgs,
        /// The length of the period from now, such as 2h; at most 24h
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        duration: Duration,
    },
    /// End a period before it expires
    End(TargetArgs),
    /// List the active periods (the default)
    List,
}

/// A node or a zone.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct TargetArgs {
    /// The node: its id in `breccia nodes`, or one of its addresses
    node: Option<String>,
    /// All nodes of this zone, instead of one node
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
}

impl TargetArgs {
    pub(super) fn get(&self) -> MaintenanceTarget<'_> {
        match &self.zone {
            Some(zone) => MaintenanceTarget::Zone(zone),
            None => MaintenanceTarget::Node(self.node.as_deref().unwrap_or_default()),
        }
    }
}

/// Makes the requested change, if any, and shows the periods that are then active.
pub(crate) async fn run(args: MaintenanceArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let response = match args.command.unwrap_or(MaintenanceCommand::List) {
        MaintenanceCommand::Start { target, duration } => {
            server.ask(server.start_maintenance(target.get(), duration)).await?
        }
        MaintenanceCommand::End(target) => server.ask(server.end_maintenance(target.get())).await?,
        MaintenanceCommand::List => server.ask(server.maintenance()).await?,
    };
    if args.server.json {
        write_json(&response)?;
    } else if response.periods.is_empty() {
        write_line("no node or zone is in maintenance")?;
    } else {
        for period in &response.periods {
            write_line(&describe(period))?;
        }
    }
    Ok(Exit::Done)
}

fn describe(period: &MaintenancePeriod) -> String {
    let subject = match &period.zone {
        Some(zone) => format!("zone {zone}"),
        None => format!("node {}", period.nodes.first().map_or("", |node| &node.peer)),
    };
    let until = show_second(period.until_micros);
    format!("{subject} is in maintenance until {until}")
}
