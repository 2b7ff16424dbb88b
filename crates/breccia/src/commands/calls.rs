//! `calls`: lists, retries and drops the calls that services have stored, and resumes effects.

mod tables;

use std::time::Duration;

use anyhow::Result;
use breccia_client::service_admin::{
    CallFilter, CallHistoryRequest, ChangeCallsResponse, FailedShard,
};
use breccia_command::client::ServerArgs;
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{counted, write_json, write_line};
use clap::{Args, Subcommand};

/// The default timeout for retrying or dropping calls. It exceeds the nodes' own limits, so that
/// the command can report how many calls remain.
const CHANGE_WITHIN: Duration = Duration::from_secs(60);
const STATES: [&str; 6] = ["waiting", "running", "failing", "held", "parked", "dead"];
const OUTCOMES: [&str; 6] = ["succeeded", "rejected", "dropped", "canceled", "fired", "unknown"];

/// Arguments of `calls`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without a subcommand, this lists the pending calls that match all the given conditions, earliest \
due first. --json adds each call's full id, service, sender, request and trace id.

A call is waiting (not due yet, or queued), running, failing (it will be retried when it is due), \
parked (it has crashed, or failed for too long), dead (it was rejected and has no or_else call), \
or held (an effect in a restored cluster). Parked and dead calls remain until you retry or drop \
them.

All forms require the permission admin. The exit code is 5 if a shard did not respond, or if some \
of the matching calls were not changed; run the command again.")]
pub(crate) struct CallsArgs {
    #[command(subcommand)]
    command: Option<CallsCommand>,
    #[command(flatten)]
    conditions: Conditions,
    /// The maximum number of calls to list, at most 1000 [default: 100]
    #[arg(long, global = true, value_name = "N")]
    limit: Option<u32>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum CallsCommand {
    /// List the sends, timers and effects that ended last, oldest first
    History {
        /// Restrict to calls that ended in this way
        #[arg(long, value_parser = OUTCOMES)]
        outcome: Option<String>,
        /// Restrict to calls with this trace id, of which four digits are enough
        #[arg(long, value_name = "ID")]
        trace: Option<String>,
    },
    /// Run dead and parked calls again, and retry failing calls without delay. With --method, also
    /// enable that method if a crash has disabled it
    Retry(Target),
    /// Remove calls, so that they never run
    Drop {
        #[command(flatten)]
        target: Target,
        /// Also send the or_else call of each, as if its method had rejected it. A failed attempt
        /// of an effect may have reached the other system, so check there first
        #[arg(long)]
        refuse: bool,
        /// Also drop effects that are running. Their attempts are canceled, but the other system
        /// may still act
        #[arg(long)]
        force: bool,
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
    #[arg(long, global = true, value_parser = STATES)]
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
    if args.limit.is_some() && !matches!(command, CallsCommand::History { .. }) {
        return Err(Failure::usage("--limit applies only to listing calls").into());
    }
    match command {
        CallsCommand::History { .. } if conditions.state.is_some() || conditions.dead => {
            Err(Failure::usage("--state and --dead select pending calls; use --outcome").into())
        }
        CallsCommand::History { outcome, trace: trace_id } => {
            let (CallFilter { id, service, method, key, kind, .. }, limit) =
                (conditions, args.limit);
            let request =
                CallHistoryRequest { id, service, method, key, kind, outcome, trace_id, limit };
            history(server, request).await
        }
        CallsCommand::Retry(target) => retry(server, target.filter(conditions)?, within).await,
        CallsCommand::Drop { target, refuse, force } => {
            let (filter, node) = (target.filter(conditions)?, server.connect().await?);
            let dropping = match force {
                true => node.force_drop_calls(filter, refuse),
                false => node.drop_calls(filter, refuse),
            };
            let changed = node.ask(dropping.deadline(within)).await?;
            if server.json {
                write_json(&changed)?;
            }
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
    let listed = server.ask(server.describe_calls(filter, limit)).await?;
    if args.json { write_json(&listed) } else { write_line(&tables::pending(&listed)) }?;
    Ok(exit_after(&listed.failed_shards, "its calls are not listed"))
}

async fn history(args: &ServerArgs, request: CallHistoryRequest) -> Result<Exit> {
    let server = args.connect().await?;
    let listed = server.ask(server.call_history(request)).await?;
    if args.json { write_json(&listed) } else { write_line(&tables::finished(&listed)) }?;
    Ok(exit_after(&listed.failed_shards, "its calls are not listed"))
}

async fn retry(args: &ServerArgs, filter: CallFilter, within: Duration) -> Result<Exit> {
    let server = args.connect().await?;
    let retried = server.ask(server.retry_method(filter).deadline(within)).await?;
    if args.json {
        write_json(&retried)?;
    } else {
        retried.enabled_methods.iter().try_for_each(|it| write_line(&format!("enabled {it}")))?;
    }
    report("retried", &retried.calls.unwrap_or_default(), args.json)
}

/// Summarizes a change, unless its JSON has been written, and returns the exit code.
fn report(verb: &str, calls: &ChangeCallsResponse, is_json: bool) -> Result<Exit> {
    let skipped = match calls.skipped {
        0 => String::new(),
        skipped => format!("; skipped {skipped} that needed no change"),
    };
    if !is_json {
        write_line(&format!("{verb} {}{skipped}", counted(calls.changed, "call")))?;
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
