//! Advances a snapshot to a later time, by applying the entries that have followed it once more.

use std::sync::Arc;

use breccia_store::{HeldSnapshot, Layered, StoreError};
use breccia_types::{Command, Entry, ShardId, Timestamp};

use crate::applied::read_applied;
use crate::transactions::{Request, SERVICE_ID, Verdict};
use crate::{Services, ShardMachine};

/// Returns the state with exactly the commits before `until`: the commands with an earlier
/// timestamp, and the parts of transactions that were decided earlier.
///
/// The snapshot must have no later command. `entries` must continue its log without a gap, up to the
/// last such command and the last finish of such a part. They may begin within the snapshot.
///
/// # Errors
/// See [`ShardMachine::prepare`].
pub fn advance<'e>(
    (id, snapshot): (ShardId, Arc<dyn HeldSnapshot>),
    services: &Services,
    entries: impl Iterator<Item = &'e Entry>,
    until: Timestamp,
) -> Result<Arc<dyn HeldSnapshot>, StoreError> {
    let applied = read_applied(snapshot.reader())?.index;
    let mut chosen = Vec::new();
    entries.filter(|entry| entry.index > applied).for_each(|it| choose(it, until, &mut chosen));
    if chosen.is_empty() {
        return Ok(snapshot);
    }
    let machine = ShardMachine::at((id, Arc::clone(&snapshot)), services.clone())?;
    Ok(Arc::new(Layered::new(snapshot, &machine.prepare(&chosen)?.batch, until)?))
}

/// Appends the parts of an entry that commit before `until`.
fn choose(entry: &Entry, until: Timestamp, chosen: &mut Vec<Entry>) {
    let Entry { index, timestamp, commands } = entry;
    let timestamps = std::iter::successors(Some(*timestamp), |it| Some(it.next()));
    let mut timed = timestamps.zip(commands).peekable();
    let earlier = std::iter::from_fn(|| timed.next_if(|(timestamp, _)| *timestamp < until));
    let commands = Vec::from_iter(earlier.map(|(_, command)| command.clone()));
    if !commands.is_empty() {
        chosen.push(Entry { index: *index, timestamp: *timestamp, commands });
    }
    chosen.extend(timed.filter_map(|(timestamp, command)| {
        Some(Entry { index: *index, timestamp, commands: vec![finishes(command, until)?] })
    }));
}

/// Reduces a command to the finishes of transactions that were decided before `until`.
fn finishes(command: &Command, until: Timestamp) -> Option<Command> {
    let request = (command.service == SERVICE_ID).then(|| Request::decode(command.payload.clone()));
    let Ok(Request::Finish(mut finishes)) = request? else { return None };
    finishes.retain(
        |it| matches!(it.verdict, Verdict::Commit { decided_at, .. } if decided_at < until),
    );
    (!finishes.is_empty()).then(|| Request::Finish(finishes).command(None))
}
