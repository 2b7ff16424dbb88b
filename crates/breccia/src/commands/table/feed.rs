//! `table alter --changes`: configures the change feed of a table.

use std::time::Duration;

use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_command::units::show_duration;

/// Sets the retention or turns the feed off, and warns if the retention has become shorter.
pub(super) async fn alter(
    server: &Server,
    table: &str,
    retention: Option<Duration>,
) -> Result<(), Failure> {
    let feeds = server.ask_if_permitted(server.feeds()).await?;
    server.ask(server.set_feed(table, retention)).await?;
    if let Some(new) = retention
        && let Some(old) = feeds.iter().find(|feed| feed.table == table)
        && new < old.retention
    {
        let old = show_duration(old.retention);
        let new = show_duration(new);
        eprintln!(
            "warning: shortened the retention from {old} to {new}: consumers and backups must now \
             read each new change within {new}; if this was a mistake, set --changes {old} and run \
             `breccia backup now`"
        );
    }
    Ok(())
}
