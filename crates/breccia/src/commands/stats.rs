//! The command `stats`.

use std::time::Duration;

use anyhow::Result;
use breccia_client::statistics::{
    BusyKey, BusyKeysRequest, Contents, MissingPart, StatsRequest, TableStats,
};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::payload::show;
use breccia_command::progress;
use breccia_command::table_view::TableView;
use breccia_command::units::show_size;
use clap::Args;
use serde::Serialize;

/// The default timeout for work that reads or rewrites a whole table.
pub(crate) const WHOLE_TABLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// The number of largest and of busiest keys that are shown.
const KEYS_SHOWN: u16 = 10;

/// Arguments of `stats`.
#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// The table to show by shard [default: the totals of all tables]
    table: Option<String>,
    /// Read every row, instead of estimating the figures of large tables from a sample
    #[arg(long)]
    exact: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Serialize)]
struct Report {
    tables: Vec<TableStats>,
    busiest: Vec<BusyKey>,
    missing: Vec<MissingPart>,
}

/// Shows the contents of tables, and their largest and busiest keys.
pub(crate) async fn run(args: StatsArgs) -> Result<Exit> {
    let (server, table) = (args.server.connect().await?, args.table);
    let busy = BusyKeysRequest { table: table.clone(), limit: Some(KEYS_SHOWN.into()) };
    let busy = server.ask(server.busy_keys(busy)).await?;
    let spinner = progress::spinner(if args.exact { "counting" } else { "sampling" });
    let request = server.stats(StatsRequest { table: table.clone(), exact: args.exact });
    let stats =
        server.ask(request.deadline(args.server.timeout.unwrap_or(WHOLE_TABLE_TIMEOUT))).await;
    spinner.finish_and_clear();
    let stats = stats?;
    let missing = [stats.missing, busy.missing].concat();
    let report = Report { tables: stats.tables, busiest: busy.keys, missing };
    match args.server.json {
        true => write_json(&report)?,
        false => write_line(&describe(&report, table.is_some()).join("\n\n"))?,
    }
    Ok(exit_for(&report.missing))
}

/// Warns of the parts that a result does not cover, and returns the exit code for that result.
pub(crate) fn exit_for(missing: &[MissingPart]) -> Exit {
    for MissingPart { part, reason } in missing {
        eprintln!("warning: {part} is not included: {reason}");
    }
    if missing.is_empty() { Exit::Done } else { Exit::Retry }
}

fn describe(report: &Report, by_shard: bool) -> Vec<String> {
    let first = if by_shard { "shard" } else { "table" };
    let headings = [first, "rows", "size", "on disk", "expired", "old versions", "deletions"];
    let mut contents = TableView::new(&headings);
    for table in &report.tables {
        for shard in table.shards.iter().filter(|_| by_shard) {
            contents.row(cells(&shard.shard, shard.contents));
        }
        contents.row(cells(if by_shard { "all" } else { &table.name }, table.total));
    }
    let mut parts = vec![contents.to_string()];
    if report.tables.iter().flat_map(|table| table.total).any(|total| total.estimated) {
        parts.push(
            "Figures with ~ are estimated from a sample; --exact reads every row.".to_owned(),
        );
    }

    let mut largest: Vec<_> =
        report.tables.iter().flat_map(|of| of.largest.iter().map(move |row| (of, row))).collect();
    largest.sort_by_key(|(_, row)| std::cmp::Reverse(row.bytes));
    let mut view = TableView::new(&["largest key", "table", "size"]);
    for (table, row) in largest.iter().take(KEYS_SHOWN.into()) {
        view.row([show(&row.key).into_owned(), table.name.clone(), show_size(row.bytes)]);
    }
    parts.extend((!largest.is_empty()).then(|| view.to_string()));

    let mut view = TableView::new(&["busiest key", "table", "reads", "writes"]);
    for BusyKey { table, key, reads, writes } in &report.busiest {
        view.row([show(key).into_owned(), table.clone(), reads.to_string(), writes.to_string()]);
    }
    parts.extend((!report.busiest.is_empty()).then(|| view.to_string()));
    parts
}

fn cells(name: &str, contents: Option<Contents>) -> [String; 7] {
    let contents = contents.unwrap_or_default();
    let marked = |figure: String| if contents.estimated { format!("~{figure}") } else { figure };
    [
        name.to_owned(),
        marked(contents.rows.to_string()),
        marked(show_size(contents.bytes)),
        show_size(contents.disk_bytes),
        marked(show_size(contents.expired_bytes)),
        marked(show_size(contents.old_version_bytes)),
        marked(contents.deletions.to_string()),
    ]
}
