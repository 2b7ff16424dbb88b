//! The record of every change to the counters, with which responses and restores are compared.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use breccia_client::{Change, Code, Event, Row, Table, Timestamp};
use bytes::Bytes;
use futures::TryStreamExt;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A copy of the table, with the slot and the value of each counter.
#[derive(Debug, Clone, Default)]
pub(super) struct Counters(BTreeMap<Bytes, (u16, i64)>);

/// An acknowledged increment.
#[derive(Debug, Clone)]
pub(super) struct Increment {
    pub(super) key: Bytes,
    /// The timestamp in the response.
    pub(super) at: Timestamp,
    pub(super) sent: Instant,
    pub(super) acknowledged: Instant,
}

/// The changes of the table's current feed, beginning with an initial copy.
pub(super) struct Record {
    table: Table,
    changes: Vec<Change>,
    cursor: Option<String>,
    /// When the initial copy was complete. Earlier increments may be part of the copy.
    copied: Option<Instant>,
    /// The increments that have not been checked yet.
    increments: Arc<Mutex<Vec<Increment>>>,
    /// The number of increments that were checked.
    pub(super) checked: usize,
    /// How often the feed has restarted.
    pub(super) restarts: u32,
}

impl Counters {
    /// Applies a change. For a put, returns the key with its old value and its new one.
    pub(super) fn apply<'a>(
        &mut self,
        event: &'a Event<Row>,
    ) -> Option<(&'a Bytes, Option<i64>, i64)> {
        match event {
            Event::Put { slot, row } => {
                let old = self.0.insert(row.key.clone(), (slot.get(), value(row)));
                return Some((&row.key, old.map(|(_, value)| value), value(row)));
            }
            Event::Delete { key, .. } => drop(self.0.remove(key)),
            Event::DeleteRange { slots, from, to } => self.0.retain(|key, (slot, _)| {
                !(slots.contains(slot) && key >= from && to.as_ref().is_none_or(|to| key < to))
            }),
        }
        None
    }

    pub(super) fn values(&self) -> BTreeMap<Bytes, i64> {
        self.0.iter().map(|(key, (_, value))| (key.clone(), *value)).collect()
    }
}

pub(super) fn value(row: &Row) -> i64 {
    row.presented.as_deref().and_then(|text| text.parse().ok()).unwrap_or(i64::MIN)
}

impl Record {
    pub(super) fn new(table: Table, increments: Arc<Mutex<Vec<Increment>>>) -> Self {
        let changes = Vec::new();
        Self { table, changes, cursor: None, copied: None, increments, checked: 0, restarts: 0 }
    }

    /// Adds the changes that have been committed so far, and checks the responses since the last
    /// call against them.
    pub(super) async fn update(&mut self, within: Duration) -> Result<()> {
        let mut increments = std::mem::take(&mut *self.increments.lock());
        let mut last_error = None;
        let reading = async {
            while let Err(error) = self.catch_up().await {
                // The consumer that is killed at random checks that a recovery is the cause.
                if error.code() == Some(Code::FeedChanged) {
                    self.changes.clear();
                    (self.cursor, self.copied, self.restarts) = (None, None, self.restarts + 1);
                }
                last_error = Some(error);
                sleep(RETRY_PAUSE).await;
            }
        };
        let read = timeout(within, reading).await;
        read.with_context(|| format!("cannot catch up with the change feed: {last_error:?}"))?;
        let copied = *self.copied.get_or_insert_with(Instant::now);
        increments.retain(|increment| increment.sent > copied);
        self.checked += increments.len();
        check_increments(&self.changes, &increments)
    }

    /// The timestamps of the changes that are strictly between two times, in order.
    pub(super) fn timestamps_between(&self, from: Timestamp, to: Timestamp) -> Vec<Timestamp> {
        let all = self.changes.iter().map(|change| change.at);
        let mut between: Vec<_> = all.filter(|at| from < *at && *at < to).collect();
        between.sort_unstable();
        between
    }

    /// The table at a moment after the initial copy.
    pub(super) fn counters_at(&self, moment: Timestamp) -> Counters {
        let mut counters = Counters::default();
        for change in self.changes.iter().filter(|change| change.at <= moment) {
            counters.apply(&change.event);
        }
        counters
    }

    async fn catch_up(&mut self) -> Result<(), breccia_client::Error> {
        let mut pages = match &self.cursor {
            Some(cursor) => self.table.changes().after(cursor).pages(),
            None => self.table.changes().initial().pages(),
        };
        while let Some(mut page) = pages.try_next().await? {
            self.changes.append(&mut page.changes);
            self.cursor = Some(page.cursor);
            if page.is_caught_up {
                break;
            }
        }
        Ok(())
    }
}

/// Checks that each increment has a change of its own with the timestamp of its response, and that
/// the feed has an increment before those that were sent after its acknowledgment.
fn check_increments(changes: &[Change], increments: &[Increment]) -> Result<()> {
    let mut positions = HashMap::<_, Vec<usize>>::new();
    for (position, change) in changes.iter().enumerate().rev() {
        if let Event::Put { row, .. } = &change.event {
            positions.entry((&row.key, change.at)).or_default().push(position);
        }
    }
    // Increments with the same timestamp take their positions in the order of their responses.
    let mut increments: Vec<_> = increments.iter().collect();
    increments.sort_by_key(|increment| increment.acknowledged);
    let mut placed = HashMap::<_, Vec<(Instant, usize)>>::new();
    for Increment { key, at, sent, acknowledged } in increments {
        let position = positions.get_mut(&(key, *at)).and_then(Vec::pop);
        let position = position.with_context(|| {
            format!("the feed lacks the acknowledged increment of {key:?} at {at:?}")
        })?;
        let earlier = placed.entry(key).or_default();
        ensure!(
            earlier.iter().all(|(ended, other)| ended >= sent || *other < position),
            "the feed has the increment of {key:?} at {at:?} before one that preceded it"
        );
        earlier.push((*acknowledged, position));
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use breccia_client::Slot;

    use super::*;

    /// A change that sets the counter `k`.
    pub(in crate::pipelines) fn put(micros: i64, value: i64) -> Change {
        let (key, presented) = ("k".into(), Some(value.to_string()));
        let row = Row { key, value: Bytes::new(), version: None, expires_at: None, presented };
        let event = Event::Put { slot: Slot::from_crc(0), row };
        Change { at: Timestamp::from_micros(micros), event }
    }

    /// Whether a feed agrees with increments that ran one after another. Both are timestamps.
    fn agrees(feed: &[i64], responses: &[i64]) -> bool {
        let start = Instant::now();
        let increments = responses.iter().zip(0..).map(|(micros, number)| {
            let sent = start + Duration::from_secs(2 * number);
            let (at, acknowledged) = (Timestamp::from_micros(*micros), sent + RETRY_PAUSE);
            Increment { key: "k".into(), at, sent, acknowledged }
        });
        let changes: Vec<_> = feed.iter().map(|micros| put(*micros, 0)).collect();
        check_increments(&changes, &increments.collect::<Vec<_>>()).is_ok()
    }

    #[test]
    fn an_increment_that_the_feed_lacks_or_reorders_is_reported() {
        assert!(agrees(&[1, 2, 2, 3], &[1, 2, 2]));
        assert!(!agrees(&[1, 3], &[1, 2]));
        assert!(!agrees(&[1, 2], &[2, 2]));
        assert!(!agrees(&[2, 1], &[1, 2]));
    }
}
