//! The top-level commands. The arguments of each command are defined in its own module.

use breccia_command::bench::BenchArgs;
use breccia_command::client::ServerArgs;
use breccia_command::exit::EXIT_HELP;
use breccia_import::ImportArgs;
use clap::{Parser, Subcommand};

use crate::commands::access::{GrantArgs, SecureArgs, TokenArgs, UserArgs};
use crate::commands::backup::BackupArgs;
use crate::commands::balance::BalanceArgs;
use crate::commands::calls::CallsArgs;
use crate::commands::cert::{CertArgs, JoinTokenArgs};
use crate::commands::changes::ChangesArgs;
use crate::commands::check::CheckArgs;
use crate::commands::compact::CompactArgs;
use crate::commands::completions::CompletionsArgs;
use crate::commands::connections::ConnectionsArgs;
use crate::commands::export::ExportArgs;
use crate::commands::function::FnArgs;
use crate::commands::index::IndexArgs;
use crate::commands::login::LoginArgs;
use crate::commands::maintenance::MaintenanceArgs;
use crate::commands::manual::ManArgs;
use crate::commands::new::NewArgs;
use crate::commands::operate::{DrainArgs, ReplicasArgs};
use crate::commands::plan::{PlanArgs, SafeToStopArgs};
use crate::commands::probe::ProbeArgs;
use crate::commands::recover::RecoverArgs;
use crate::commands::reduce::ReduceArgs;
use crate::commands::rows::{CasArgs, DelArgs, GetArgs, MergeArgs, PutArgs};
use crate::commands::scan::{HistoryArgs, ScanArgs};
use crate::commands::service::ServiceArgs;
use crate::commands::slow::SlowArgs;
use crate::commands::split::SplitArgs;
use crate::commands::sql::SqlArgs;
use crate::commands::stats::StatsArgs;
use crate::commands::step_down::StepDownArgs;
use crate::commands::table::TableArgs;
use crate::commands::upgrade::UpgradeArgs;
use crate::serve::ServeArgs;
use crate::serve::dev::DevArgs;

/// A distributed key-value database on RocksDB that runs functions next to the data
#[derive(Debug, Parser)]
#[command(name = "breccia", version, after_help = EXIT_HELP)]
pub(crate) struct Cli {
    /// The command
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node
    Serve(ServeArgs),
    /// Run one or more nodes in one process, for development and evaluation
    Dev(DevArgs),
    /// Show the status of a node
    Status(ServerArgs),
    /// List the nodes and how many shards each leads
    Nodes(ServerArgs),
    /// List the shards, with their leaders and replicas
    Shards(ServerArgs),
    /// Check the cluster for problems and suggest how to fix them
    Doctor(ServerArgs),
    /// Show the rows and bytes of each table, and the largest and the busiest keys
    Stats(StatsArgs),
    /// List the latest slow requests, and what they waited for
    Slow(SlowArgs),
    /// List the PostgreSQL connections and whom they wait for, or interrupt one
    Connections(ConnectionsArgs),
    /// Free the disk space of a table's deleted, expired and overwritten rows now
    Compact(CompactArgs),
    /// Move all shards off a node, so that you can remove it
    Drain(DrainArgs),
    /// Move the leaders off a node, which keeps its replicas
    StepDown(StepDownArgs),
    /// Show or change how many replicas each shard has
    Replicas(ReplicasArgs),
    /// Split a shard, or show or change when shards are split
    Split(SplitArgs),
    /// Show or change whether leaders move and shards split because of load
    Balance(BalanceArgs),
    /// Show the load and the moves ahead, or preview the moves after a change
    Plan(PlanArgs),
    /// Check whether every shard keeps its majority if a node or a zone is stopped now
    SafeToStop(SafeToStopArgs),
    /// Let a node or a zone be down for a while without rebuilding its replicas
    Maintenance(MaintenanceArgs),
    /// Check that secured nodes are serving, without credentials
    Probe(ProbeArgs),
    /// Continue from the surviving nodes after a majority is lost for good
    Recover(RecoverArgs),
    /// Make, schedule, list and test backups, or read a table from one
    Backup(BackupArgs),
    /// Compare the replicas of each shard by content, and rebuild those that differ
    Check(CheckArgs),
    /// Show the progress of a rolling upgrade, or finish it
    Upgrade(UpgradeArgs),
    /// Show or set the security mode: whether TLS and authentication are required
    Secure(SecureArgs),
    /// Create a token that lets new nodes join the cluster
    JoinToken(JoinTokenArgs),
    /// Show or rotate the certificate authority of the cluster
    Cert(CertArgs),
    /// Create, list and remove users, and set their passwords
    User(UserArgs),
    /// Grant permissions to a user
    Grant(GrantArgs),
    /// Revoke permissions from a user
    Revoke(GrantArgs),
    /// Create or revoke an access token for a user
    Token(TokenArgs),
    /// Sign in and save the token for a node
    Login(LoginArgs),
    /// Delete the saved token for a node
    Logout(ServerArgs),
    /// Show the signed-in user and their permissions
    Whoami(ServerArgs),
    /// Create, list, describe, alter, replace and drop tables
    Table(TableArgs),
    /// Create, list and drop indexes, with which queries find rows by their columns
    Index(IndexArgs),
    /// Write a row
    Put(PutArgs),
    /// Read a row
    Get(GetArgs),
    /// Delete a row
    Del(DelArgs),
    /// Write a row if it has the expected value
    Cas(CasArgs),
    /// Merge a value into a row of a monoid table
    Merge(MergeArgs),
    /// Read rows in key order
    Scan(ScanArgs),
    /// Reduce all rows of a table to one value, on the nodes that hold them
    Reduce(ReduceArgs),
    /// Run an SQL query, or open an SQL shell
    Sql(SqlArgs),
    /// Deploy, list, call and remove your own WebAssembly functions
    Fn(FnArgs),
    /// Read the versions of a row, newest first
    History(HistoryArgs),
    /// Import CSV, TSV, JSON, Parquet or Excel files, RocksDB databases, or Redis keys
    Import(ImportArgs),
    /// Write the rows of a table to standard output, a directory or S3
    Export(ExportArgs),
    /// Follow the changes of a table
    Changes(ChangesArgs),
    /// Benchmark a node, a Redis server or etcd
    Bench(BenchArgs),
    /// Create a project for your own service, whose functions run next to its rows
    New(NewArgs),
    /// Check this program's services against the cluster's stored schema before a release
    Service(ServiceArgs),
    /// List, retry and drop the sends, timers and effects that services have stored
    Calls(CallsArgs),
    /// Print the completion script for a shell
    Completions(CompletionsArgs),
    /// Write the manual pages
    Man(ManArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_words_of_all_commands_fit_together() {
        Cli::command().debug_assert();
    }
}
