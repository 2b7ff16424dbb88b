//! `calls`: lists, retries and drops the calls that services have stored, and resumes effects.

use std::time::Duration;

use anyhow::Result;
use breccia_client::service_admin::{
    CallFilter, ChangeCallsResponse, FailedShard, ListCallsResponse, StoredCall,
};
use breccia_types::Timestamp;
use clap::{Args, Subcommand};

use crate::client::ServerArgs;
use crate::exit::{Exit, Failure};
use crate::output::{write_json, write_line};
use crate::table_view::TableView;
use crate::units::show_instant;

/// The default timeout for retrying or dropping calls. It exceeds the nodes' own limits, so that
/// the command can report how many calls remain.
const CHANGE_WITHIN: Duration = Duration::from_secs(60);
/// The number of digits of an id in the table.
const ID_DIGITS_SHOWN: usize = 8;
/// The number of characters of a key or an error in the table.
const TEXT_CHARS_SHOWN: usize = 200;

/// Arguments of `calls`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without a subcommand, this lists the pending calls that match all the given conditions, earliest \
due first. --json adds each call's full id, service, sender and request.

A call is waiting (not due yet, or running), failing (it will be retried), parked (it has failed \
for a day), dead (it was rejected and has no or_else call), or held (an effect in a restored \
cluster). Parked and dead calls remain until you retry or drop them.

All forms require the permission admin. The exit code is 5 if a shard did not respond, or if some \
of the matching calls were not changed; run the command again.")]
pub(crate) struct CallsArgs {
    #[command(subcommand)]
    command: Option<CallsCommand>,
    #[command(flatten)]
    conditions: Conditions,
    /// The maximum number of calls to list, at most 1000 [default: 100]
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum CallsCommand {
    /// Run dead and parked calls again, and retry failing calls without delay
    Retry(Target),
    /// Remove calls, so that they never run
    Drop {
        #[command(flatten)]
        target: Target,
        /// Also send the or_else call of each, as if its method had rejected it. A failed attempt
        /// of an effect may have reached the other system, so check there first
        #[arg(long)]
        refuse: bool,
    },
    /// Let a cluster that was restored from a backup run its effects
    Resume,
}

/// The conditions are global, so that they apply wherever they are on the command line.
#[derive(Debug, Args)]
struct Conditions {
    /// Restrict to the call with this id, of which four digits are enough
    #[arg(long, global = true, value_name = "ID")]
    id: Option<String>,
    /// Restrict to calls to this service, given by its full name
    #[arg(long, global = true, value_name = "NAME")]
    service: Option<String>,
    /// Restrict to calls to this method, which need not exist any longer
    #[arg(long, global = true, value_name = "NAME")]
    method: Option<String>,
    /// Restrict to calls to or from this key
    #[arg(long, global = true, value_name = "KEY", allow_hyphen_values = true)]
    key: Option<String>,
    /// Restrict to calls of this kind
    #[arg(long, global = true, value_parser = ["send", "timer", "effect", "scheduled"])]
    kind: Option<String>,
    /// Restrict to calls in this state
    #[arg(long, global = true, value_parser = ["waiting", "failing", "held", "parked", "dead"])]
    state: Option<String>,
    /// Restrict to dead and parked calls
    #[arg(long, global = true)]
    dead: bool,
}

/// The calls to retry or drop, in addition to the [`Conditions`].
#[derive(Debug, Args)]
struct Target {
    /// The id of one call, of which four digits are enough
    #[arg(value_name = "ID")]
    call: Option<String>,
    /// Confirm that all calls are meant, if there is no id and no condition
    #[arg(long)]
    all: bool,
}

impl Target {
    fn filter(self, conditions: CallFilter) -> Result<CallFilter, Failure> {
        if self.call.is_some() && conditions.id.is_some() {
            return Err(Failure::usage("give the id either as an argument or with --id"));
        }
        let filter = CallFilter { id: self.call.or(conditions.id), all: self.all, ..conditions };
        if filter == CallFilter::default() {
            return Err(Failure::usage(
                "no calls selected: give an id, a condition such as --dead or --method, or --all",
            ));
        }
        Ok(filter)
    }
}

/// Runs `calls` or one of its subcommands.
pub(crate) async fn run(args: CallsArgs) -> Result<Exit> {
    let Conditions { id, service, method, key, kind, state, dead } = args.conditions;
    let conditions = CallFilter { id, service, method, key, kind, state, dead, all: false };
    let (server, within) = (&args.server, args.server.timeout.unwrap_or(CHANGE_WITHIN));
    let Some(command) = args.command else { return list(server, conditions, args.limit).await };
    if args.limit.is_some() {
        return Err(Failure::usage("--limit applies only to listing calls").into());
    }
    match command {
        CallsCommand::Retry(target) => {
            let (filter, node) = (target.filter(conditions)?, server.connect().await?);
            let changed = node.ask(node.retry_calls(filter).deadline(within)).await?;
            report("retried", &changed, server.json)
        }
        CallsCommand::Drop { target, refuse } => {
            let (filter, node) = (target.filter(conditions)?, server.connect().await?);
            let changed = node.ask(node.drop_calls(filter, refuse).deadline(within)).await?;
            report("dropped", &changed, server.json)
        }
        CallsCommand::Resume if conditions != CallFilter::default() => {
            Err(Failure::usage("resume applies to all effects, and takes no conditions").into())
        }
        CallsCommand::Resume => resume(server).await,
    }
}

async fn list(args: &ServerArgs, filter: CallFilter, limit: Option<u32>) -> Result<Exit> {
    let server = args.connect().await?;
    let listed = server.ask(server.list_calls(filter, limit)).await?;
    if args.json { write_json(&listed) } else { write_line(&table(&listed)) }?;
    Ok(exit_after(&listed.failed_shards, "its calls are not listed"))
}

fn table(listed: &ListCallsResponse) -> String {
    if listed.calls.is_empty() {
        return "no matching calls".to_owned();
    }
    let mut view = TableView::new(&["id", "kind", "method", "key", "state", "due", "error"]);
    for StoredCall { id, kind, method, key, state, due_micros, error, .. } in &listed.calls {
        view.row([
            id.chars().take(ID_DIGITS_SHOWN).collect(),
            kind.clone(),
            method.clone(),
            cell(key.as_deref().unwrap_or_default()),
            state.clone(),
            show_instant(Timestamp::from_micros(due_micros - due_micros % 1_000_000)),
            cell(error.as_deref().unwrap_or_default()),
        ]);
    }
    match listed.total.saturating_sub(listed.calls.len() as u64) {
        0 => view.to_string(),
        more => format!("{view}\n... and {more} more; add a condition, or raise --limit"),
    }
}

/// Shortens text that came from a client or another system, and escapes its control characters,
/// which a terminal would interpret.
fn cell(text: &str) -> String {
    let mut cell = String::new();
    for (count, character) in text.chars().enumerate() {
        match character {
            _ if count == TEXT_CHARS_SHOWN => return cell + "...",
            _ if character.is_control() => cell.extend(character.escape_default()),
            _ => cell.push(character),
        }
    }
    cell
}

fn report(verb: &str, calls: &ChangeCallsResponse, is_json: bool) -> Result<Exit> {
    let skipped = match calls.skipped {
        0 => String::new(),
        skipped => format!("; skipped {skipped} that needed no change"),
    };
    match is_json {
        true => write_json(calls)?,
        false => write_line(&format!("{verb} {}{skipped}", counted(calls.changed, "call")))?,
    }
    let exit = exit_after(&calls.failed_shards, "run the command again");
    if calls.remaining == 0 {
        return Ok(exit);
    }
    let reason = calls.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
    eprintln!("not {verb}: {}{reason}; run the command again", counted(calls.remaining, "call"));
    Ok(Exit::Retry)
}

async fn resume(args: &ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let resumed = server.ask(server.resume_effects()).await?;
    let (effects, shards) = (counted(resumed.effects, "effect"), counted(resumed.shards, "shard"));
    match resumed.shards {
        _ if args.json => write_json(&resumed)?,
        0 if resumed.failed_shards.is_empty() => write_line("effects were not being held")?,
        _ => write_line(&format!("resumed {effects} in {shards}"))?,
    }
    Ok(exit_after(&resumed.failed_shards, "run the command again"))
}

/// Reports the shards that did not respond, and returns the exit code.
fn exit_after(failed: &[FailedShard], consequence: &str) -> Exit {
    for FailedShard { shard, reason } in failed {
        eprintln!("shard {shard} did not respond ({reason}); {consequence}");
    }
    if failed.is_empty() { Exit::Done } else { Exit::Retry }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
