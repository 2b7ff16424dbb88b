//! `backup restore`: copies one table of a backup into a running cluster.
//!
//! `plan` decides whether and how the target can be restored, `target` inspects and prepares it,
//! `rows` reads the backup, and `sender` writes to the cluster.

mod plan;
mod rows;
mod sender;
mod target;

use anyhow::Result;
use breccia_node::restore::{BackupSource, BackupTable, Summary};
use breccia_types::{Right, TableKind};
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::json;

use self::plan::{Definition, Plan};
use self::rows::Copied;
use self::sender::Sender;
use super::print;
use super::store::{StoreArgs, open_table, show_progress, until_signal};
use crate::client::{Server, ServerArgs};
use crate::confirm::confirm;
use crate::exit::{Exit, Failure, exit_of};
use crate::progress;
use crate::units::show_second;

/// Arguments of `backup restore`.
#[derive(Debug, Args)]
#[command(
    allow_missing_positional = true,
    after_help = "\
The table is restored with its options, columns, expiry times and versions. The command reads the \
store itself, one shard at a time, so the directory TMPDIR needs room for the largest shard.

A restore is not atomic, so stop the clients of the table first. After an interruption, run the \
command again with the same backup number and --replace.

The command needs the permissions read, write and manage on the table, or admin for a service's \
table."
)]
pub(super) struct RestoreArgs {
    /// The number of the backup [default: the newest]
    #[arg(value_name = "N")]
    backup: Option<u64>,
    /// The table in the backup
    table: String,
    /// Restore the table under this name
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Discard the existing table's rows and options, after checking that the backup is readable
    #[arg(long)]
    replace: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    store: StoreArgs,
}

pub(super) async fn run(args: RestoreArgs, server_args: &ServerArgs) -> Result<Exit> {
    let server = server_args.connect().await?;
    let mut advice = "nothing was changed".to_owned();
    let restored = until_signal(async {
        let (table, plan) = prepare(args, &server).await?;
        let backup = table.backup().clone();
        advice = format!(
            "table {} may be missing or incomplete: run the command again with the backup number \
             {} and --replace",
            plan.name, backup.number
        );
        Ok((carry_out(&server, table, &plan).await?, plan, backup))
    });
    let (copied, plan, backup) = restored
        .await
        .map_err(|error| Failure::new(exit_of(&error), format!("{error:#}; {advice}")))?;
    print_result(&copied, &plan, &backup, server_args.json)?;
    Ok(Exit::Done)
}

/// Makes all checks, and changes nothing.
async fn prepare(args: RestoreArgs, server: &Server) -> Result<(BackupTable, Plan)> {
    let is_store_given = args.store.is_given();
    let mut source = BackupSource::new(args.store.open()?, args.backup);
    let bar = spinner("opening the backup");
    let mut table = open_table(&source, &args.table).await?;
    let name = args.name.as_ref().unwrap_or(&args.table);
    let original = Definition {
        name: args.table.clone(),
        options: table.description().options.clone(),
        service: table.service().map(str::to_owned),
    };
    // Inspecting a Redis database would already create its table.
    plan::check_names(&original, name).map_err(Failure::fix)?;
    let origin = table.backup().cluster.to_string();
    if !is_store_given && server.ask(server.nodes()).await?.cluster != origin {
        let store = source.repository.location();
        let message = format!(
            "the backup in {store} was made by another cluster, {origin}; to restore from it, or \
             from the store in `breccia backup status`, name the store with --backup-url"
        );
        return Err(Failure::fix(message).into());
    }
    let existing = target::inspect(server, name).await?;
    let plan = Plan::new(&original, name, existing.as_ref(), args.replace)?;
    target::check_permissions(server, &plan).await?;
    drop(bar);
    if !plan.is_destructive() {
        return Ok((table, plan));
    }
    if !args.yes {
        let (number, taken) =
            (table.backup().number, show_second(table.backup().taken_at.as_micros()));
        confirm(&format!("Discard all rows of {name}, and restore backup {number} of {taken}?"))
            .await?;
    }
    // A newer backup may complete while this one is being checked.
    (source.cluster, source.number) = (Some(table.backup().cluster), Some(table.backup().number));
    table.report_to(show_progress(&spinner("checking the backup"), "checking"));
    rows::copy(table, &mut Sender::discarding()).await?;
    Ok((open_table(&source, &args.table).await?, plan))
}

async fn carry_out(server: &Server, mut table: BackupTable, plan: &Plan) -> Result<Copied> {
    let bar = spinner(&format!("preparing {}", plan.name));
    let inferred = table.inferred_columns().await?;
    let target = target::prepare(server, plan).await?;
    if let Some(names) = inferred.filter(|_| plan.rights.contains(&Right::Manage)) {
        let (columns, key) = (&plan.options.columns, plan.options.key_template.clone());
        server.ask_if_offered(server.set_inferred_columns(&plan.name, columns, key, names)).await?;
    }
    table.report_to(show_progress(&bar, "restoring from"));
    let copied = rows::copy(table, &mut Sender::new(server, &target)).await?;
    target::check_undisturbed(server, &target, &copied.collections).await?;
    Ok(copied)
}

/// Returns a spinner that disappears when it is dropped, as it is after an error or a signal.
fn spinner(label: &str) -> ProgressBar {
    progress::spinner(label).with_finish(ProgressFinish::AndClear)
}

fn print_result(copied: &Copied, plan: &Plan, backup: &Summary, is_json: bool) -> Result<()> {
    let Copied { rows, expired, .. } = copied;
    let document = json!({
        "table": plan.name,
        "number": backup.number,
        "cluster": backup.cluster.to_string(),
        "taken_at_micros": backup.taken_at.as_micros(),
        "rows": rows,
        "expired_rows": expired,
        "replaced": plan.is_destructive(),
        "notes": plan.notes,
    });
    print(is_json, &document, |_| {
        let unit = if plan.options.kind == TableKind::Versioned { "versions" } else { "rows" };
        let (number, taken) = (backup.number, show_second(backup.taken_at.as_micros()));
        let mut lines = vec![format!(
            "restored {rows} {unit} into {} from backup {number} of {taken}",
            plan.name
        )];
        if *expired > 0 {
            lines.push(format!("note: {expired} other {unit} have expired since the backup"));
        }
        lines.extend(plan.notes.iter().map(|note| format!("note: {note}")));
        lines.join("\n")
    })
}
