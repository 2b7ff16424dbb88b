//! Waits for the shards to build indexes, and shows their progress.

use std::time::{Duration, Instant};

use breccia_client::{IndexState, TableIndex};
use breccia_command::client::Server;
use breccia_command::exit::{Exit, Failure};
use breccia_command::progress;
use indicatif::ProgressFinish;

use super::definitions;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The time between two lines of progress, if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The default time for which a command waits for a build that is blocked.
const BLOCKED_TIME_MAX: Duration = Duration::from_secs(2 * 60);

/// The indexes of a table that a command waits for.
#[derive(Debug, Clone, Copy)]
pub enum Awaited<'a> {
    /// Every index.
    All,
    /// The index on these columns.
    One(&'a [String]),
}

/// Waits until the indexes of a table are built, and warns of those that are disabled.
pub async fn wait_for_all(server: &Server, table: &str) -> Result<(), Failure> {
    if definitions::of(server, table).await?.is_empty() {
        return Ok(());
    }
    for index in wait(server, table, Awaited::All).await? {
        if index.state() == IndexState::Disabled {
            eprintln!("warning: {}", definitions::describe_disabled(&index));
        }
    }
    Ok(())
}

/// Returns the awaited indexes that still exist, as soon as none of them is being built.
pub async fn wait(
    server: &Server,
    table: &str,
    awaited: Awaited<'_>,
) -> Result<Vec<TableIndex>, Failure> {
    let label = format!("indexing {table}");
    let spinner = progress::spinner(&label).with_finish(ProgressFinish::AndClear);
    let started = Instant::now();
    let mut shown_at = started;
    let mut builds = Builds::default();
    loop {
        match server.ask(server.table_indexes(table)).await {
            Ok(mut indexes) => {
                if let Awaited::One(columns) = awaited {
                    indexes.retain(|index| index.columns == columns);
                }
                if !indexes.iter().any(is_building) {
                    return Ok(indexes);
                }
                builds.observe(&indexes, started.elapsed());
            }
            Err(failure) if failure.exit() == Exit::Retry => {
                builds.obstacle = Some(failure.to_string());
            }
            Err(failure) => return Err(failure),
        }
        let timeout = server.timeout.unwrap_or(BLOCKED_TIME_MAX);
        if let Some(obstacle) = builds.lasting_obstacle(started.elapsed(), timeout) {
            return Err(Failure::new(Exit::Retry, format!("{label} is blocked: {obstacle}")));
        }
        if !spinner.is_hidden() || shown_at.elapsed() >= LINE_INTERVAL {
            shown_at = Instant::now();
            progress::announce(&spinner, format!("{label}: {}", builds.describe()));
        }
        let interval = started.elapsed() / 4;
        tokio::time::sleep(interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}

fn is_building(index: &TableIndex) -> bool {
    index.state() == IndexState::Building
}

/// The latest observation of the unfinished builds.
#[derive(Debug, Default)]
struct Builds {
    progress: Vec<String>,
    obstacle: Option<String>,
    /// The last time, since the start of the wait, at which a build advanced or had no obstacle.
    unblocked_at: Duration,
}

impl Builds {
    fn observe(&mut self, indexes: &[TableIndex], elapsed: Duration) {
        let unfinished = || indexes.iter().filter(|index| is_building(index));
        let progress: Vec<_> = unfinished()
            .map(|TableIndex { name, shards, shards_ready, rows, .. }| {
                format!("{name} is built on {shards_ready} of {shards} shards, {rows} rows read")
            })
            .collect();
        self.obstacle = unfinished().find_map(|index| index.reason.clone());
        if self.obstacle.is_none() || progress != self.progress {
            self.unblocked_at = elapsed;
        }
        self.progress = progress;
    }

    fn lasting_obstacle(&self, elapsed: Duration, timeout: Duration) -> Option<&str> {
        self.obstacle.as_deref().filter(|_| elapsed.saturating_sub(self.unblocked_at) >= timeout)
    }

    fn describe(&self) -> String {
        let parts = self.progress.iter().chain(&self.obstacle).map(String::as_str);
        parts.collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_given_up_only_if_an_obstacle_has_stopped_all_progress() {
        let full = Some("the disk is full");
        let mut builds = Builds::default();
        for (seconds, rows, reason, expected) in [
            (0, 1, None, None),
            (500, 1, None, None),
            (501, 1, full, None),
            (700, 2, full, None),
            (819, 2, full, None),
            (820, 2, full, full),
        ] {
            let index = TableIndex {
                state: IndexState::Building.into(),
                rows,
                reason: reason.map(str::to_owned),
                ..TableIndex::default()
            };
            let elapsed = Duration::from_secs(seconds);
            builds.observe(&[index], elapsed);
            assert_eq!(builds.lasting_obstacle(elapsed, BLOCKED_TIME_MAX), expected, "{seconds}");
        }
    }
}
