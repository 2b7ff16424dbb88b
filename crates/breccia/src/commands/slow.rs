//! The command `slow`.

use std::time::Duration;

use anyhow::Result;
use breccia_client::statistics::{SlowRequest, SlowRequestsRequest, SlowRequestsResponse};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::payload::show;
use breccia_command::table_view::TableView;
use breccia_command::units::show_instant;
use breccia_types::Timestamp;
use clap::Args;

use super::stats::exit_for;

/// A stage is shown if it took at least the request's duration divided by this.
const SHOWN_DIVISOR: u64 = 20;

/// The length at which a statement is cut, except in JSON.
const STATEMENT_BYTES_MAX: usize = 80;

/// Arguments of `slow`.
#[derive(Debug, Args)]
pub(crate) struct SlowArgs {
    /// The number of requests to list, up to 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: u32,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists the latest slow requests of all nodes.
pub(crate) async fn run(args: SlowArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let slow =
        server.ask(server.slow_requests(SlowRequestsRequest { limit: Some(args.limit) })).await?;
    match args.server.json {
        true => write_json(&slow)?,
        false => write_line(&describe(&slow))?,
    }
    Ok(exit_for(&slow.missing))
}

fn describe(slow: &SlowRequestsResponse) -> String {
    if slow.requests.is_empty() {
        return match slow.threshold_micros {
            Some(micros) => format!("no request has taken {} or longer", milliseconds(micros)),
            None => "slow requests are not recorded; see --slow-threshold of `serve`".to_owned(),
        };
    }
    let mut view =
        TableView::new(&["began", "took", "request", "table", "key", "node", "time spent in"]);
    slow.requests.iter().for_each(|request| view.row(cells(request)));
    view.to_string()
}

fn cells(request: &SlowRequest) -> [String; 7] {
    let began = i64::try_from(request.began_at_micros / 1_000 * 1_000).unwrap_or(i64::MAX);
    let stages = request.stages.iter().filter(|it| it.micros >= request.micros / SHOWN_DIVISOR);
    let stages: Vec<_> =
        stages.map(|it| format!("{} {}", it.stage, milliseconds(it.micros))).collect();
    [
        show_instant(Timestamp::from_micros(began)),
        milliseconds(request.micros),
        operation(request),
        request.table.clone().unwrap_or_default(),
        request.key.as_ref().map(|key| show(key).into_owned()).unwrap_or_default(),
        request.node.clone(),
        stages.join(", "),
    ]
}

fn operation(request: &SlowRequest) -> String {
    let shown = excerpt(request.statement.as_ref().unwrap_or(&request.operation));
    match (request.commands, &request.user) {
        (1, None) => shown,
        (1, Some(user)) => format!("{user}: {shown}"),
        (commands, _) => format!("{} ({commands} commands)", request.operation),
    }
}

/// Returns the beginning of a statement, on one line.
pub(super) fn excerpt(statement: &str) -> String {
    let line = Vec::from_iter(statement.split_whitespace()).join(" ");
    let (shown, rest) = line.split_at(line.floor_char_boundary(STATEMENT_BYTES_MAX));
    format!("{}{}", show(shown.as_bytes()), if rest.is_empty() { "" } else { "…" })
}

fn milliseconds(micros: u64) -> String {
    format!("{:.1} ms", Duration::from_micros(micros).as_secs_f64() * 1e3)
}
