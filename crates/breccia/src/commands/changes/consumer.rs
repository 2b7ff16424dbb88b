//! The receiver of the lines of a feed, which must have them before their cursor is saved.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::process::Command;

use anyhow::{Context, Result};
use breccia_command::exit::Failure;

/// Where the lines of changes go.
pub(super) enum Consumer {
    /// Standard output.
    Output,
    /// A shell command, and the lines that wait for its next run. They are in a file, so that the
    /// command gets whole lines even if this process is killed.
    Program { command: String, batch: Option<File> },
}

impl Consumer {
    /// Rejects a pipe if cursors are saved, because nothing shows what its reader has processed.
    pub(super) fn new(command: Option<String>, saves_cursors: bool) -> Result<Self> {
        if let Some(command) = command {
            return Ok(Self::Program { command, batch: None });
        }
        let kind = output()?.metadata()?.file_type();
        if saves_cursors && (kind.is_fifo() || kind.is_socket()) {
            Err(Failure::usage(
                "--cursor-file would lose the changes in the pipe if its reader failed: give that \
                 program to --exec, or redirect the output to a file",
            ))?;
        }
        Ok(Self::Output)
    }

    pub(super) fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        match self {
            _ if lines.is_empty() => Ok(()),
            Self::Output => io::stdout().write_all(lines).and_then(|()| io::stdout().flush()),
            Self::Program { batch: Some(file), .. } => file.write_all(lines),
            Self::Program { batch, .. } => batch.insert(tempfile::tempfile()?).write_all(lines),
        }
    }

    /// Ensures that no failure can lose the lines that were written.
    pub(super) fn commit(&mut self) -> Result<()> {
        if let Self::Program { command, batch } = self
            && let Some(mut lines) = batch.take()
        {
            lines.rewind()?;
            let status = Command::new("sh").arg("-c").arg(&command).stdin(lines).status();
            let status = status.context("cannot start the command of --exec")?;
            if !status.success() {
                Err(Failure::fix(format!(
                    "`{command}` failed ({status}); the next run delivers its changes again"
                )))?;
            }
        }
        // A power failure must not keep a cursor and lose the lines before it.
        let output = output()?;
        if output.metadata()?.is_file() {
            output.sync_data()?;
        }
        Ok(())
    }
}

fn output() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}
