//! `backup restore`: copies one table of a backup into a running cluster.
//!
//! `plan` decides whether and how the target can be restored, `target` inspects and prepares it,
//! `rows` reads the backup, and `sender` writes to the cluster. `moment` has the extra steps of
//! `--at`.

mod moment;
mod names;
mod plan;
mod publish;
mod rows;
mod sender;
mod target;

use anyhow::Result;
use breccia_client::Table;
use breccia_command::client::{Server, ServerArgs};
use breccia_command::confirm::confirm;
use breccia_command::exit::{Exit, Failure, exit_of};
use breccia_command::output::counted;
use breccia_command::progress;
use breccia_command::signals::until_signal;
use breccia_command::units::{parse_moment, show_instant};
use breccia_node::restore::{BackupSource, BackupTable, Summary};
use breccia_transfer::index::builds;
use breccia_transfer::index::definitions::{self, IndexDefinition};
use breccia_transfer::replace::{self, StagedLoad};
use breccia_types::table::staged_name;
use breccia_types::{Right, TableKind, Timestamp};
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::json;

use self::names::LiveNames;
use self::plan::{Definition, Plan, Preparation};
use self::rows::Copied;
use self::sender::Sender;
use super::print;
use super::store::{StoreArgs, open_table, show_progress};
use crate::commands::table::hidden_rows::{self, Extent};

/// Arguments of `backup restore`.
#[derive(Debug, Args)]
#[command(
    allow_missing_positional = true,
    after_help = "\
The table is restored with its options, columns or schema, indexes, expiry times and versions. \
The command reads the store itself, one shard at a time, so the directory TMPDIR needs room for \
the largest shard.

The rows are loaded into the copy NAME:next, which then replaces the table at once, unless \
the table has been written in the meantime. A Redis database, a service's table and an existing \
empty table are written directly instead.

With --at, the table is restored from the last backup before that moment, and the changes in the \
next one. The table must have had a change feed since the earlier backup: see `breccia table alter \
--changes`. If there is no later backup, the command makes one, which needs the permission operate. \
TMPDIR then needs room for two shards.

The command needs the permissions read, write and manage on the table, or admin for a service's \
table."
)]
pub(super) struct RestoreArgs {
    /// The number of the backup [default: the newest]
    #[arg(value_name = "N")]
    backup: Option<u64>,
    /// The table. If it has been renamed since the backup, give its present name
    table: String,
    /// Take the table that has this name in the backup, even if tables have been renamed since
    #[arg(long)]
    by_name: bool,
    /// Restore the table as it was at this time, such as 2026-12-01T14:02:59Z, or this long ago,
    /// such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Option<Timestamp>,
    /// Restore the table under this name
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Replace the existing table's rows and options
    #[arg(long)]
    replace: bool,
    /// Also discard the writes that the table receives during the restore
    #[arg(long, requires = "replace")]
    discard_writes: bool,
    /// Drop the staged copy that an earlier restore or import has left
    #[arg(long)]
    discard: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    store: StoreArgs,
}

pub(super) async fn run(args: RestoreArgs, server_args: &ServerArgs) -> Result<Exit> {
    let server = server_args.connect().await?;
    let (at, discard) = (args.at, args.discard);
    let may_replace = args.replace;
    let original = args.table.clone();
    let (mut advice, mut staged) = ("nothing was changed".to_owned(), None);
    let restored = until_signal(async {
        let (table, mut plan) = prepare(args, &server).await?;
        let (backup, name) = (table.backup().clone(), &plan.name.clone());
        if !plan.is_staged() {
            let same = at.map_or(format!("the backup number {}", backup.number), |moment| {
                format!("--at {}", show_instant(moment))
            });
            advice = format!(
                "table {name} may be missing or incomplete: run the command again with {same} and \
                 --replace --discard-writes"
            );
            let target = target::prepare(&server, &plan).await?;
            return Ok((copy_into(&server, table, &plan, &target).await?, plan, backup));
        }
        let retention = table
            .feed_retention()
            .filter(|_| plan.preparation == Preparation::Create && original == *name);
        let target = replace::stage(&server, name, Some(&plan.options), discard).await?;
        let id = target.description().id;
        let target = staged.insert(target);
        let load_name = format!("restore of backup {}", backup.number);
        let load = StagedLoad::begin(&server, target, &load_name).await?;
        target::remove_schema(&server, &plan, target).await?;
        let copied = copy_into(&server, table, &plan, target).await?;
        if let Some(schema) = &copied.schema {
            let schema = serde_json::to_string(schema)?;
            server.ask(server.restore_schema(name, id, Some(schema))).await?;
        }
        load.finish(&server).await?;
        advice = format!(
            "the rows are loaded: if `breccia table list` still shows {name}:next, `breccia \
             table publish {name}` replaces the table with them"
        );
        staged = None;
        builds::wait_for_all(&server, &staged_name(name)).await?;
        publish::publish(&server, &mut plan, id, may_replace).await?;
        if retention.is_some() && plan.preparation == Preparation::Create {
            advice = "the table was restored, but has no change feed".to_owned();
            server.ask(server.set_feed(name, retention)).await?;
        }
        Ok((copied, plan, backup))
    });
    let restored = restored.await;
    if let Some(staged) = staged {
        replace::abandon(&server, &staged).await;
    }
    let (copied, plan, backup) =
        restored.map_err(|error| Failure::new(exit_of(&error), format!("{error:#}; {advice}")))?;
    print_result(&copied, &plan, (&backup, at), server_args.json)?;
    for key in copied.schema.iter().flat_map(|restored| &restored.schema.foreign_keys) {
        definitions::report_unlinked(&plan.name, &key.name);
    }
    definitions::report_restored(&server, &plan.name, &original).await;
    // Any row that was written after the backup may be meant for other columns.
    let extent = if at.is_some() { Extent::AllRows } else { Extent::Sample };
    hidden_rows::warn(&server, &plan.name, &plan.options.columns, extent).await;
    Ok(Exit::Done)
}

/// Makes all checks, and changes nothing.
async fn prepare(args: RestoreArgs, server: &Server) -> Result<(BackupTable, Plan)> {
    let is_store_given = args.store.is_given();
    let mut source = BackupSource::new(args.store.open_for(server).await?, args.backup);
    if let Some(at) = args.at {
        moment::back_up_changes(server, &source, at).await?;
    }
    let names = if args.by_name { None } else { Some(LiveNames::of(server).await?) };
    source.live_table = names.as_ref().and_then(|names| names.identify(&args.table));
    let bar = spinner("opening the backup");
    let mut table = open_table(&source, &args.table, args.at).await?;
    names.map_or(Ok(()), |names| names.check(&table, &args.table))?;
    let name = args.name.as_ref().unwrap_or(&args.table);
    let original = Definition {
        name: args.table.clone(),
        options: table.description().options.clone(),
        service: table.service().map(str::to_owned),
        is_typed: table.is_typed(),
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
    let mut plan = Plan::new(&original, name, existing.as_ref(), args.replace)?;
    plan.permit_discarding(args.discard_writes)?;
    target::check_permissions(server, &plan).await?;
    if args.at.is_some() && !table.is_typed() {
        plan.notes.extend(moment::note_on_columns(server, &original).await);
    }
    drop(bar);
    if table.description().name != args.table {
        eprintln!(
            "the backup has table {} under its earlier name {}",
            args.table,
            table.description().name
        );
    }
    if !plan.is_destructive() {
        return Ok((table, plan));
    }
    if !args.yes {
        let origin = show_origin(table.backup(), args.at);
        confirm(&format!("Replace all rows of {name} with those {origin}?")).await?;
    }
    if plan.is_staged() {
        return Ok((table, plan));
    }
    // A newer backup may complete while this one is being checked.
    (source.cluster, source.number) = (Some(table.backup().cluster), Some(table.backup().number));
    table.report_to(show_progress(&spinner("checking the backup"), "checking"));
    rows::copy(table, &mut Sender::discarding()).await?;
    Ok((open_table(&source, &args.table, args.at).await?, plan))
}

async fn copy_into(
    server: &Server,
    mut table: BackupTable,
    plan: &Plan,
    target: &Table,
) -> Result<Copied> {
    // The target is still empty, so the indexes need no build.
    let indexes: Vec<_> = table.indexes().iter().map(IndexDefinition::from).collect();
    definitions::restore(server, &target.description().name, &indexes).await;
    let bar = spinner(&format!("preparing {}", plan.name));
    let inferred = table.inferred_columns().await?;
    // A staged copy starts with the inferred columns of the live table.
    let inferred =
        inferred.or((plan.is_staged() && plan.options.key_template.is_none()).then(Vec::new));
    if let Some(names) = inferred.filter(|_| plan.rights.contains(&Right::Manage)) {
        let (columns, key) = (&plan.options.columns, plan.options.key_template.clone());
        let name = &target.description().name;
        server.ask_if_permitted(server.set_inferred_columns(name, columns, key, names)).await?;
    }
    table.report_to(show_progress(&bar, "restoring from"));
    let copied =
        rows::copy(table, &mut Sender::new(server, target, plan.yields_to_writers())).await?;
    target::check_undisturbed(server, target).await?;
    Ok(copied)
}

fn show_origin(backup: &Summary, at: Option<Timestamp>) -> String {
    let from = format!("from backup {} of {}", backup.number, show_instant(backup.taken_at));
    at.map_or(from.clone(), |at| format!("{from} and the changes until {}", show_instant(at)))
}

/// Returns a spinner that disappears when it is dropped, as it is after an error or a signal.
fn spinner(label: &str) -> ProgressBar {
    progress::spinner(label).with_finish(ProgressFinish::AndClear)
}

fn print_result(
    copied: &Copied,
    plan: &Plan,
    (backup, at): (&Summary, Option<Timestamp>),
    is_json: bool,
) -> Result<()> {
    let Copied { rows, expired, .. } = copied;
    let document = json!({
        "table": plan.name,
        "number": backup.number,
        "cluster": backup.cluster.to_string(),
        "taken_at_micros": backup.taken_at.as_micros(),
        "at_micros": at.map(Timestamp::as_micros),
        "rows": rows,
        "expired_rows": expired,
        "replaced": plan.is_destructive(),
        "notes": plan.notes,
    });
    print(is_json, &document, |_| {
        let unit = if plan.options.kind == TableKind::Versioned { "version" } else { "row" };
        let origin = show_origin(backup, at);
        let mut lines =
            vec![format!("restored {} into {} {origin}", counted(*rows, unit), plan.name)];
        if *expired > 0 {
            lines.push(format!(
                "note: {} expired since the backup",
                counted(*expired, &format!("other {unit}"))
            ));
        }
        lines.extend(plan.notes.iter().map(|note| format!("note: {note}")));
        lines.join("\n")
    })
}
