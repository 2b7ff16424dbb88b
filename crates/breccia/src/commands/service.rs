//! `service`: compares this program's services with the schema that a cluster has stored.

use anyhow::Result;
use breccia_client::service_admin::SchemaConflict;
use breccia_command::client::ServerArgs;
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_toolkit::Services;
use clap::{Args, Subcommand};

/// Arguments of `service`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run these commands with the program that you are about to release. The cluster can still be \
running the previous release.

A node whose services conflict with the stored schema exits before it runs any of their functions. \
`check` reports the same conflicts in advance, and exits with code 4 if there are any.")]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    command: ServiceCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// Check whether this program can start in the cluster, without changing anything
    Check,
    /// Allow this program to start in spite of one conflict. Its functions may then misread
    /// existing rows or pending calls
    Accept {
        /// The name of the conflict, as `service check` prints it
        conflict: String,
    },
    /// Print the schema of this program as JSON, for REST and gRPC; needs no cluster
    Describe,
}

/// Runs a subcommand of `service`.
pub(crate) async fn run(args: ServiceArgs, services: Services) -> Result<Exit> {
    if services.is_empty() {
        return Err(Failure::usage(
            "this program has no services: run the command with the program that you are about to \
             release, as in `cargo run -- service check`",
        )
        .into());
    }
    let release = serde_json::to_string(&services.release())?;
    match &args.command {
        ServiceCommand::Check => check(&args.server, &release).await,
        ServiceCommand::Accept { conflict } => accept(&args.server, &release, conflict).await,
        ServiceCommand::Describe => write_line(&release).map(|()| Exit::Done),
    }
}

async fn check(args: &ServerArgs, release: &str) -> Result<Exit> {
    let server = args.connect().await?;
    let checked = server.ask(server.check_release(release)).await?;
    let describe = |SchemaConflict { name, problem, remedy, .. }: &SchemaConflict| {
        format!("conflict {name}\n  problem: {problem}\n  remedy:  {remedy}")
    };
    let conflicts: Vec<_> = checked.conflicts.iter().map(describe).collect();
    match conflicts.as_slice() {
        _ if args.json => write_json(&checked)?,
        [] => write_line("no conflicts: this release can start")?,
        conflicts => write_line(&conflicts.join("\n\n"))?,
    }
    Ok(if conflicts.is_empty() { Exit::Done } else { Exit::Fix })
}

async fn accept(args: &ServerArgs, release: &str, conflict: &str) -> Result<Exit> {
    let server = args.connect().await?;
    let response = server.ask(server.accept_conflict(release, conflict)).await?;
    if args.json {
        write_json(&response)?;
    } else {
        let SchemaConflict { name, problem, .. } = response.accepted.unwrap_or_default();
        write_line(&format!("accepted {name}: {problem}"))?;
    }
    Ok(Exit::Done)
}
