//! `check`: compares the replicas of shards by content, and rebuilds those that differ.

use anyhow::Result;
use breccia_client::admin::{CheckRequest, CheckResponse, CheckedReplica};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::progress;
use breccia_command::units::show_size;
use clap::Args;
use serde::Serialize;

/// Arguments of `check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each replica verifies its files and reads all its rows while the shard continues to serve. A \
replica with a damaged file is rebuilt even without --repair. The command exits with code 6 \
if replicas differ or an index lacks rows, even if it repairs them, and with code 5 if a replica \
is missing, or a replica or a shard could not be read. --timeout applies to each shard; its \
default is 24h.")]
pub(crate) struct CheckArgs {
    /// The shards, such as s3 or meta [default: all]
    #[arg(value_name = "SHARD")]
    shards: Vec<String>,
    /// Rebuild each replica that differs from a majority of equal replicas, and each incomplete
    /// index
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// The results for all shards.
#[derive(Debug, Default, Serialize)]
struct Report {
    shards: Vec<CheckResponse>,
    unchecked: Vec<Unchecked>,
    /// The number of replicas that each shard should have on the present nodes.
    replicas_expected: usize,
}

/// A shard whose check failed.
#[derive(Debug, Serialize)]
struct Unchecked {
    shard: String,
    reason: String,
}

/// Checks one shard after another.
pub(crate) async fn run(args: CheckArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let mut shards = args.shards;
    if shards.is_empty() {
        shards.extend(server.ask(server.shards()).await?.shards.into_iter().map(|it| it.name));
    }
    let bar = progress::count(u64::try_from(shards.len())?, "comparing replicas");
    let replicas_expected = replicas_expected(&server).await?;
    let mut report = Report { replicas_expected, ..Report::default() };
    for shard in shards {
        let request = server.check(CheckRequest { shard: shard.clone(), repair: args.repair });
        let lines = match server.ask(request.deadline(args.server.page_timeout())).await {
            Ok(check) => {
                let lines = describe(&check, replicas_expected, args.repair);
                report.shards.push(check);
                lines
            }
            // A shard without a leader must not hide the results of the others.
            Err(failure) if matches!(failure.exit(), Exit::Retry | Exit::Operator) => {
                let line = format!("{shard}: not checked: {failure}");
                report.unchecked.push(Unchecked { shard, reason: failure.to_string() });
                line
            }
            Err(failure) => {
                bar.finish_and_clear();
                return Err(failure.into());
            }
        };
        if !args.server.json {
            bar.suspend(|| write_line(&lines))?;
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    if args.server.json {
        write_json(&report)?;
    }
    Ok(report.exit())
}

async fn replicas_expected(server: &Server) -> Result<usize> {
    let wanted = usize::try_from(server.ask(server.replicas(None)).await?.replicas)?;
    let nodes = server.ask(server.nodes()).await?.nodes;
    Ok(nodes.iter().filter(|node| !node.leaving).count().min(wanted))
}

impl Report {
    fn exit(&self) -> Exit {
        let is_whole =
            |check: &CheckResponse| check.equal && check.replicas.len() >= self.replicas_expected;
        let is_faulty = |check: &CheckResponse| {
            !check.differing_tables.is_empty() || !check.tables_missing_entries.is_empty()
        };
        if self.shards.iter().any(is_faulty) {
            Exit::Operator
        } else if self.unchecked.is_empty() && self.shards.iter().all(is_whole) {
            Exit::Done
        } else {
            Exit::Retry
        }
    }
}

fn describe(check: &CheckResponse, expected: usize, repairs: bool) -> String {
    let shard = &check.shard;
    if let Some(first) = check.replicas.first().filter(|_| check.equal) {
        let verdict = match check.replicas.len() {
            1 => "the only replica is readable".to_owned(),
            count => format!("{count} replicas are equal"),
        };
        // The meta shard has no tables, so its records are not counted as rows.
        let size = match shard.as_str() {
            "meta" => String::new(),
            _ => format!(" ({} rows, {})", first.rows, show_size(first.bytes)),
        };
        let missing = match check.replicas.len() < expected {
            true => format!("; it should have {expected}, so check again when they are built"),
            false => String::new(),
        };
        return format!("{shard}: {verdict}{size}{missing}");
    }
    let mut lines = Vec::new();
    if !check.differing_tables.is_empty() {
        lines.push(format!("{shard}: replicas differ in {}", check.differing_tables.join(", ")));
    }
    for table in &check.tables_missing_entries {
        let action = if repairs { "it is being rebuilt" } else { "rebuild it with --repair" };
        lines.push(format!("{shard}: an index of {table} lacks rows; {action}"));
    }
    if lines.is_empty() {
        lines.push(format!("{shard}: not every replica could be compared"));
    }
    lines.extend(check.replicas.iter().map(replica));
    lines.join("\n")
}

fn replica(replica: &CheckedReplica) -> String {
    let node = replica.node.as_ref().map_or("", |node| &node.peer);
    let detail = replica.reason.clone().unwrap_or_else(|| format!("{} rows", replica.rows));
    let action = match replica.verdict.as_str() {
        _ if replica.rebuilding => "; the cluster is rebuilding it",
        "differs" => "; rebuild it with --repair",
        "undecided" => "; there is no majority of equal replicas",
        _ => "",
    };
    format!("  {node}: {} ({detail}){action}", replica.verdict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_needs_an_operator_and_an_incomplete_check_a_retry() {
        let of = |count| {
            let replicas = vec![CheckedReplica::default(); count];
            CheckResponse { equal: true, replicas, ..CheckResponse::default() }
        };
        let equal = of(3);
        let differs = CheckResponse { differing_tables: vec!["t".into()], ..Default::default() };
        let unreadable = CheckResponse::default();
        let exit = |shards: &[&CheckResponse], unchecked| {
            let failed = || Unchecked { shard: "s1".into(), reason: "no leader".into() };
            let unchecked = std::iter::repeat_with(failed).take(unchecked).collect();
            let shards = shards.iter().copied().cloned().collect();
            Report { shards, unchecked, replicas_expected: 3 }.exit()
        };
        assert_eq!(exit(&[&equal], 0), Exit::Done);
        assert_eq!(exit(&[&equal], 1), Exit::Retry);
        assert_eq!(exit(&[&equal, &of(2)], 0), Exit::Retry, "a replica is being rebuilt");
        assert_eq!(exit(&[&equal, &unreadable], 0), Exit::Retry);
        assert_eq!(exit(&[&unreadable, &differs], 1), Exit::Operator);
        let tables_missing_entries = vec!["t".into()];
        let incomplete = CheckResponse { tables_missing_entries, ..Default::default() };
        assert_eq!(exit(&[&equal, &incomplete], 0), Exit::Operator);
    }
}
