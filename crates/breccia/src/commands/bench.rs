//! `bench`: starts the load generator, which is a separate program.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use breccia_command::bench::BenchArgs;
use breccia_command::exit::{Exit, Failure};

/// The load generator.
const PROGRAM: &str = "breccia-load";

/// Replaces this process with the load generator, passing on the arguments. Returns only on
/// failure.
pub(crate) fn run(args: &BenchArgs) -> Result<Exit> {
    args.check()?;
    let beside = std::env::current_exe().map(|program| program.with_file_name(PROGRAM));
    let program = beside.ok().filter(|program| program.is_file());
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from(PROGRAM)));
    let error = command.args(std::env::args_os().skip(2)).exec();
    let missing = error.kind() == io::ErrorKind::NotFound;
    Err(error).with_context(|| match missing {
        true => Failure::fix(format!(
            "`bench` needs the program {PROGRAM} in the same directory as this one or on PATH: \
             install it with `make install`, the package or `cargo install --git URL {PROGRAM}`"
        )),
        false => Failure::fix(format!("cannot start {PROGRAM}")),
    })
}
