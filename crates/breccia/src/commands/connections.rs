//! The command `connections`.

use anyhow::Result;
use breccia_client::statistics::{ClientConnection, InterruptRequest};
use breccia_command::client::ServerArgs;
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_command::payload::show;
use breccia_command::table_view::TableView;
use breccia_command::units::show_instant;
use breccia_types::Timestamp;
use clap::Args;

use super::slow::excerpt;
use super::stats::exit_for;

/// Arguments of `connections`.
#[derive(Debug, Args)]
pub(crate) struct ConnectionsArgs {
    /// Cancel the current statement of this connection
    #[arg(long, value_name = "PID", conflicts_with = "terminate")]
    cancel: Option<i32>,
    /// Close this connection, which rolls back its transaction and releases its locks
    #[arg(long, value_name = "PID")]
    terminate: Option<i32>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists the PostgreSQL connections of all nodes, or interrupts one.
pub(crate) async fn run(args: ConnectionsArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    if let Some(process_id) = args.cancel.or(args.terminate) {
        let terminate = args.terminate.is_some();
        let response =
            server.ask(server.interrupt(InterruptRequest { process_id, terminate })).await?;
        if !response.found {
            let message = format!("there is no connection {process_id}");
            return Err(Failure::new(Exit::Negative, message).into());
        }
        let action = if terminate { "close" } else { "cancel its statement" };
        match args.server.json {
            true => write_json(&response)?,
            false => write_line(&format!("told connection {process_id} to {action}"))?,
        }
        return Ok(Exit::Done);
    }
    let listed = server.ask(server.connections()).await?;
    match args.server.json {
        true => write_json(&listed)?,
        false => write_line(&describe(&listed.connections))?,
    }
    Ok(exit_for(&listed.missing))
}

fn describe(connections: &[ClientConnection]) -> String {
    if connections.is_empty() {
        return "no PostgreSQL client is connected".to_owned();
    }
    let mut view =
        TableView::new(&["pid", "user", "client", "state", "since", "waits for", "statement"]);
    for connection in connections {
        let blockers = Vec::from_iter(connection.blocked_by.iter().map(i32::to_string));
        view.row([
            connection.process_id.to_string(),
            show(connection.user.as_bytes()).into_owned(),
            connection.client.clone(),
            connection.state.clone(),
            show_instant(Timestamp::from_micros(connection.since_micros / 1_000 * 1_000)),
            blockers.join(", "),
            connection.statement.as_deref().map(excerpt).unwrap_or_default(),
        ]);
    }
    view.to_string()
}
