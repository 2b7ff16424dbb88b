//! Tells the user when a statement may be waiting for shards that have no leader.

use std::time::Duration;

use breccia_command::client::Server;
use indicatif::ProgressBar;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// How often the shards are listed while a statement runs. An election takes less time.
const INTERVAL: Duration = Duration::from_secs(2);
/// The number of shards that a message names.
const NAMED_MAX: usize = 4;

/// Reports shards without a leader on standard error, until the result is dropped.
pub(super) fn report(server: &Server, bar: &ProgressBar) -> AbortOnDropHandle<()> {
    let server = server.clone();
    let bar = bar.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut pause = INTERVAL;
        loop {
            sleep(pause).await;
            // Every node reports for this list, so a long statement asks less and less often.
            pause = (pause * 2).min(INTERVAL * 8);
            let Ok(listed) = server.shards().await else { continue };
            let leaderless = listed.shards.iter().filter(|shard| shard.leader.is_empty());
            let names = Vec::from_iter(leaderless.map(|shard| shard.name.as_str()));
            if !names.is_empty() {
                bar.suspend(|| eprintln!("{}", message(&names)));
                return;
            }
        }
    }))
}

fn message(shards: &[&str]) -> String {
    let named = Vec::from_iter(shards.iter().copied().take(NAMED_MAX)).join(", ");
    let others = match shards.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    format!(
        "note: the statement may be waiting for shards without a leader ({named}{others}); a shard \
         needs a majority of its nodes. See `breccia doctor`, or limit the wait with --timeout"
    )
}
