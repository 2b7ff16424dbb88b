//! `ledger serve` runs a node with a minimal service, and `ledger measure` runs the benchmarks
//! against such nodes.
//!
//! The service declares its index only if `LEDGER_INDEX` is set, which stands for a second release.

mod measure;
mod service;

use std::process::ExitCode;

use clap::Parser;

fn main() -> anyhow::Result<ExitCode> {
    if std::env::args().nth(1).is_some_and(|command| command == "measure") {
        let arguments = measure::Arguments::parse_from(std::env::args().skip(1));
        // One thread leaves the other cores to the nodes.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(measure::run(arguments)).map(|()| ExitCode::SUCCESS);
    }
    Ok(breccia::Program::new().with(service::LedgerServer::new(service::Balances::open)).run())
}
