//! `man`: generates the manual pages from the definitions of the commands.

use std::path::PathBuf;

use anyhow::{Context, Result};
use breccia_command::exit::Exit;
use clap::{Args, CommandFactory};

/// Arguments of `man`.
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// The directory to write into; created if it does not exist
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Writes a page for `breccia` and one for each command.
pub(crate) fn run(args: &ManArgs) -> Result<Exit> {
    let directory = &args.directory;
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(crate::args::Cli::command(), directory))
        .with_context(|| format!("cannot write the manual pages to {}", directory.display()))?;
    Ok(Exit::Done)
}
