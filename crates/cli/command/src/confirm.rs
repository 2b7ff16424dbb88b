//! Asks before a command discards data.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result};
use tokio::sync::oneshot;

use crate::exit::Failure;

/// Fails unless the user answers `question` with yes. Without a terminal, nothing is asked, so
/// scripts are not affected.
pub async fn confirm(question: &str) -> Result<()> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    eprint!("{question} [y/N] ");
    let (sender, answer) = oneshot::channel();
    // After a signal, the runtime would wait for a blocking task, but not for a thread.
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let answer = answer.await?.transpose().context("cannot read the answer")?;
    match answer.unwrap_or_default().trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::fix("not confirmed, so nothing was changed").into()),
    }
}
