//! Sets up the log of a node, which goes to standard error.

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;

use anyhow::Result;
use breccia_command::exit::Failure;
use tracing_subscriber::EnvFilter;

use crate::serve::config::{Config, LogFormat};

/// Silences verbose libraries unless the filter names them. The code that uses them logs the
/// results.
const QUIET: &str = "chitchat=error";
/// Enables the span that adds a trace ID to the events of a service, even if the filter names only
/// that service's crate.
const TRACES: &str = "breccia_call=error";

/// Starts logging as the configuration says, and logs which of its settings were ignored.
///
/// # Errors
/// [`Failure`] if the filter is not valid.
pub(crate) fn start(config: &Config) -> Result<()> {
    let filter = EnvFilter::try_new(format!("{QUIET},{TRACES},{}", config.log)).map_err(|error| {
        Failure::usage(format!(
            "--log {:?}: {error}; use a level such as info, or a filter such as breccia_node=debug",
            config.log
        ))
    })?;
    // A service's thread that crashes in `eprintln!` never releases the lock of `Stderr`.
    let stderr = File::from(std::io::stderr().as_fd().try_clone_to_owned()?);
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr);
    let started = match config.log_format {
        LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).try_init(),
        LogFormat::Json => lines.json().try_init(),
    };
    started.map_err(|error| anyhow::anyhow!("cannot start logging: {error}"))?;
    for reason in &config.join_ignored {
        tracing::info!(reason, "ignoring --join: this node already belongs to a cluster");
    }
    Ok(())
}
