//! `check`: compares the replicas of shards by content, and rebuilds those that differ.

use anyhow::Result;
use breccia_client::admin::{CheckRequest, CheckResponse, CheckedReplica};
use clap::Args;
use serde::Serialize;

use crate::client::ServerArgs;
use crate::exit::Exit;
use crate::output::{write_json, write_line};
use crate::progress;
use crate::units::show_size;

/// Arguments of `check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each replica verifies its files and reads all its rows while the shard continues to serve. A \
replica with a damaged file is rebuilt even without --repair. The command exits with code 6 \
if replicas differ, even if it repairs them, and with code 5 if a replica or a shard could not be \
read. --timeout applies to each shard; its default is 24h.")]
pub(crate) struct CheckArgs {
    /// The shards, such as s3 or meta [default: all]
    #[arg(value_name = "SHARD")]
    shards: Vec<String>,
    /// Rebuild each replica that differs from a majority of equal replicas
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
    let mut report = Report::default();
    for shard in shards {
        let request = server.check(CheckRequest { shard: shard.clone(), repair: args.repair });
        let lines = match server.ask(request.deadline(args.server.page_timeout())).await {
            Ok(check) => {
                let lines = describe(&check);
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

impl Report {
    fn exit(&self) -> Exit {
        if self.shards.iter().any(|check| !check.differing_tables.is_empty()) {
            Exit::Operator
        } else if self.unchecked.is_empty() && self.shards.iter().all(|check| check.equal) {
            Exit::Done
        } else {
            Exit::Retry
        }
    }
}

fn describe(check: &CheckResponse) -> String {
    let shard = &check.shard;
    if let Some(first) = check.replicas.first().filter(|_| check.equal) {
        let verdict = match check.replicas.len() {
            1 => "the only replica is readable".to_owned(),
            count => format!("{count} replicas are equal"),
        };
        return format!("{shard}: {verdict} ({} rows, {})", first.rows, show_size(first.bytes));
    }
    let heading = match check.differing_tables.as_slice() {
        [] => format!("{shard}: not every replica could be compared"),
        tables => format!("{shard}: replicas differ in {}", tables.join(", ")),
    };
    [heading].into_iter().chain(check.replicas.iter().map(replica)).collect::<Vec<_>>().join("\n")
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
        let equal = CheckResponse { equal: true, ..CheckResponse::default() };
        let differs = CheckResponse { differing_tables: vec!["t".into()], ..Default::default() };
        let unreadable = CheckResponse::default();
        let exit = |shards: &[&CheckResponse], unchecked| {
            let failed = || Unchecked { shard: "s1".into(), reason: "no leader".into() };
            let unchecked = std::iter::repeat_with(failed).take(unchecked).collect();
            Report { shards: shards.iter().copied().cloned().collect(), unchecked }.exit()
        };
        assert_eq!(exit(&[&equal], 0), Exit::Done);
        assert_eq!(exit(&[&equal], 1), Exit::Retry);
        assert_eq!(exit(&[&equal, &unreadable], 0), Exit::Retry);
        assert_eq!(exit(&[&unreadable, &differs], 1), Exit::Operator);
    }
}
