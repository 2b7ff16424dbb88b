//! The `breccia` command, extended with the services of a program.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use breccia_command::exit::{Exit, exit_of};
use breccia_toolkit::{AnyService, Services};
use clap::{CommandFactory, FromArgMatches};

use crate::args::{Cli, Command};
use crate::commands::{
    access, backup, balance, bench, calls, cert, changes, check, cluster, compact, completions,
    connections, export, function, index, login, maintenance, manual, new, operate, plan, probe,
    recover, reduce, rows, scan, service, slow, split, sql, stats, step_down, table, upgrade,
};
use crate::serve::sample::{Sample, Samples};
use crate::serve::{self, dev};

/// The `breccia` command with your own services. A program has all the commands and options of
/// `breccia`, and every node that it runs also serves those services.
#[derive(Clone, Default)]
pub struct Program {
    services: Vec<Arc<dyn AnyService>>,
    samples: Samples,
    page: Option<&'static str>,
    version: Option<&'static str>,
}

impl Program {
    /// Creates a program without any services, which behaves like `breccia` itself.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service. All nodes of a cluster should have the same services.
    #[must_use]
    pub fn with(mut self, service: impl AnyService) -> Self {
        self.services.push(Arc::new(service));
        self
    }

    /// Sets the version of your program, usually to `env!("CARGO_PKG_VERSION")`. The command
    /// `nodes` shows it together with the build ID of the executable.
    #[must_use]
    pub const fn version(mut self, version: &'static str) -> Self {
        self.version = Some(version);
        self
    }

    /// Adds sample data, which `dev --sample NAME` loads at the first start.
    #[must_use]
    pub fn sample(
        mut self,
        name: &'static str,
        open: impl Fn(breccia_client::Client) -> breccia_toolkit::Result<Sample> + Send + Sync + 'static,
    ) -> Self {
        self.samples.add(name, open);
        self
    }

    /// Sets an HTML page that every node serves at `/`. Scripts on the page can call the services:
    /// each method has a path that accepts and returns JSON.
    #[must_use]
    pub const fn page(mut self, html: &'static str) -> Self {
        self.page = Some(html);
        self
    }

    /// Runs the command given by the arguments of this process, and returns its exit code. Errors
    /// are printed on standard error.
    pub fn run(self) -> ExitCode {
        if let Some(version) = self.version {
            breccia_node::program::set_version(version);
        }
        let mut command = crate::help::grouped(Cli::command());
        let parsed = Cli::from_arg_matches_mut(&mut command.get_matches_mut());
        let cli = parsed.unwrap_or_else(|error| error.format(&mut command).exit());
        match self.carry_out(cli.command) {
            Ok(exit) => exit.into(),
            Err(error) => {
                let exit = exit_of(&error);
                if exit != Exit::Done {
                    eprintln!("error: {error:#}");
                }
                exit.into()
            }
        }
    }

    pub(crate) const fn samples(&self) -> &Samples {
        &self.samples
    }

    pub(crate) const fn html(&self) -> Option<&'static str> {
        self.page
    }

    /// The services for one node.
    pub(crate) fn services(&self) -> Services {
        Services::new(self.services.iter().cloned())
    }

    fn carry_out(&self, command: Command) -> Result<Exit> {
        match command {
            Command::Serve(args) => serve::run(args, self),
            Command::Dev(args) => dev::run(args, self),
            Command::Status(args) => wait(cluster::status(args)),
            Command::Nodes(args) => wait(cluster::nodes(args)),
            Command::Shards(args) => wait(cluster::shards(args)),
            Command::Doctor(args) => wait(cluster::doctor(args)),
            Command::Drain(args) => wait(operate::drain(args)),
            Command::StepDown(args) => wait(step_down::run(args)),
            Command::Replicas(args) => wait(operate::replicas(args)),
            Command::Stats(args) => wait(stats::run(args)),
            Command::Slow(args) => wait(slow::run(args)),
            Command::Connections(args) => wait(connections::run(args)),
            Command::Compact(args) => wait(compact::run(args)),
            Command::Split(args) => wait(split::run(args)),
            Command::Balance(args) => wait(balance::run(args)),
            Command::Plan(args) => wait(plan::plan(args)),
            Command::Maintenance(args) => wait(maintenance::run(args)),
            Command::SafeToStop(args) => wait(plan::safe_to_stop(args)),
            Command::Probe(args) => wait(probe::run(args)),
            Command::Recover(args) => wait(recover::run(args)),
            Command::Backup(args) => wait(backup::run(args)),
            Command::Check(args) => wait(check::run(args)),
            Command::Upgrade(args) => wait(upgrade::run(args)),
            Command::Secure(args) => wait(access::secure(args)),
            Command::JoinToken(args) => wait(cert::join_token(args)),
            Command::Cert(args) => wait(cert::cert(args)),
            Command::User(args) => wait(access::user(args)),
            Command::Grant(args) => wait(access::grant(args)),
            Command::Revoke(args) => wait(access::revoke(args)),
            Command::Token(args) => wait(access::token(args)),
            Command::Login(args) => wait(login::login(args)),
            Command::Logout(args) => login::logout(&args),
            Command::Whoami(args) => wait(access::whoami(args)),
            Command::Table(args) => wait(table::run(args)),
            Command::Index(args) => wait(index::run(args)),
            Command::Put(args) => wait(rows::put(args)),
            Command::Get(args) => wait(rows::get(args)),
            Command::Del(args) => wait(rows::del(args)),
            Command::Cas(args) => wait(rows::cas(args)),
            Command::Merge(args) => wait(rows::merge(args)),
            Command::Scan(args) => wait(scan::scan(args)),
            Command::Reduce(args) => wait(reduce::run(args)),
            Command::Sql(args) => wait(sql::run(args)),
            Command::Fn(args) => wait(function::run(args)),
            Command::History(args) => wait(scan::history(args)),
            Command::Import(args) => wait(breccia_import::run(args)),
            Command::Export(args) => wait(export::run(args)),
            Command::Changes(args) => wait(changes::run(args)),
            Command::Bench(args) => bench::run(&args),
            Command::New(args) => new::run(&args),
            Command::Service(args) => wait(service::run(args, self.services())),
            Command::Calls(args) => wait(calls::run(args)),
            Command::Completions(args) => completions::run(&args),
            Command::Man(args) => manual::run(&args),
        }
    }
}

/// Runs a command that talks to a server.
fn wait(command: impl Future<Output = Result<Exit>>) -> Result<Exit> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(command)
}
