//! `backup`: makes, schedules and tests backups, reads them without a cluster, and restores tables.

mod cluster;
mod report;
mod restore;
mod schedule;
pub(crate) mod store;
mod tables;

use std::path::{Path, PathBuf};

use anyhow::Result;
use breccia_command::client::ServerArgs;
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_node::backup::BackupKey;
use clap::{Args, Subcommand};

use self::restore::RestoreArgs;
use self::schedule::EveryArgs;
use self::store::{ExportArgs, StoreArgs, VerifyArgs};
use self::tables::TablesArgs;

/// Arguments of `backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
Every node needs the same --backup-url and --backup-key. To restore a whole cluster, start a node \
with an empty data directory and `breccia serve --restore URL`.")]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Create a file with a new encryption key, for --backup-key
    Key {
        /// The file; it must not exist
        file: PathBuf,
    },
    /// Make a backup, and wait until it is complete
    Now,
    /// Cancel the running backup
    Cancel,
    /// Exempt a backup from retention
    Pin {
        /// The number of the backup
        #[arg(value_name = "N")]
        number: u64,
    },
    /// Make a pinned backup subject to retention again
    Unpin {
        /// The number of the backup
        #[arg(value_name = "N")]
        number: u64,
    },
    /// Set or remove the schedule, and say how long backups are kept
    Every(EveryArgs),
    /// List the complete backups. With --backup-url, this needs no cluster
    List(StoreArgs),
    /// Show the schedule, the running backup and the latest results
    Status,
    /// Have a node restore one shard of the newest backup and read every row
    Drill,
    /// Restore every shard of a backup in turn and read every row; needs no cluster
    Verify(VerifyArgs),
    /// List the tables in a backup, with their options and columns; needs no cluster
    Tables(TablesArgs),
    /// Restore one table of a backup into the running cluster
    Restore(RestoreArgs),
    /// Write the rows of one table in a backup to standard output; needs no cluster
    Export(ExportArgs),
}

/// Runs a subcommand of `backup`.
pub(crate) async fn run(args: BackupArgs) -> Result<Exit> {
    let server = &args.server;
    match args.command {
        BackupCommand::Key { file } => create_key(&file, server.json),
        BackupCommand::Now => cluster::now(server).await,
        BackupCommand::Cancel => cluster::cancel(server).await,
        BackupCommand::Pin { number } => cluster::pin(server, number, true).await,
        BackupCommand::Unpin { number } => cluster::pin(server, number, false).await,
        BackupCommand::Every(args) => schedule::every(args, server).await,
        BackupCommand::List(args) => {
            let list = match args.is_given() {
                true => store::list(args).await?,
                false => cluster::list(server).await?,
            };
            print(server.json, &list, report::list)?;
            Ok(Exit::Done)
        }
        BackupCommand::Status => cluster::status(server).await,
        BackupCommand::Drill => cluster::drill(server).await,
        BackupCommand::Verify(args) => store::verify(args, server.json).await,
        BackupCommand::Tables(args) => tables::run(args, server.json).await,
        BackupCommand::Restore(args) => restore::run(args, server).await,
        BackupCommand::Export(args) => store::export(args).await,
    }
}

fn create_key(file: &Path, is_json: bool) -> Result<Exit> {
    let key = BackupKey::generate()?;
    key.write_new(file).map_err(|error| Failure::fix(error.to_string()))?;
    let (file, fingerprint) = (file.display().to_string(), key.fingerprint());
    print(is_json, &serde_json::json!({ "file": file, "fingerprint": fingerprint }), |_| {
        format!(
            "created {file}, with the fingerprint {fingerprint}\n\
             Copy it to every node, and keep a copy elsewhere: without the key, backups are lost."
        )
    })?;
    Ok(Exit::Done)
}

/// Writes a result as JSON, or as the text that `describe` returns.
fn print<T: serde::Serialize>(
    is_json: bool,
    result: &T,
    describe: impl FnOnce(&T) -> String,
) -> Result<()> {
    if is_json { write_json(result) } else { write_line(&describe(result)) }
}
