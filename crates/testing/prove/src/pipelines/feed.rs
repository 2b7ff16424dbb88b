//! Counters with a change feed, and a consumer that is killed at random.
//!
//! Every write adds 1 to a counter or deletes counters, so a missing, repeated or reordered change
//! shows as a counter that does not rise by exactly 1.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use breccia_api::v1;
use breccia_client::service::{Call, Sets};
use breccia_client::{ChangePage, Client, Code, Error, Row, Table, TableOptions};
use futures::TryStreamExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout_at};

use super::record::{Counters, Increment, Record, value};
use super::{DEADLINE, Shared, Tasks};
use crate::retry::retry;

pub(super) const TABLE: &str = "followed";
const KEYS: u32 = 60;
const WRITERS: u64 = 2;
/// The longest life of a consumer.
const LIFE_MAX: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The state that a consumer stores.
#[derive(Debug, Clone, Default)]
struct Copy {
    rows: Counters,
    cursor: Option<String>,
    /// Whether the initial copy is complete, after which a new counter must begin at 1.
    is_complete: bool,
    changes: u64,
}

struct Consumer {
    table: Table,
    stored: Copy,
    may_recover: bool,
    random: StdRng,
}

/// Starts the clients, and returns an empty record of their changes.
pub(super) async fn start(
    tasks: &mut Tasks,
    client: &Client,
    seed: u64,
    may_recover: bool,
) -> Result<Record> {
    let options = TableOptions { kind: "monoid:sum:i64".parse()?, ..TableOptions::default() };
    let table = retry(tasks.shared.patience, || async {
        // An earlier attempt may have created the table.
        let _ = client.create_table(TABLE, options.clone()).await;
        client.set_feed(TABLE, Some(Duration::from_secs(7 * 24 * 60 * 60))).await?;
        Ok(client.table(TABLE).await?)
    });
    let table = table.await?;
    let increments = Arc::default();
    for writer in 0..WRITERS {
        let random = StdRng::seed_from_u64(seed ^ (writer + 1));
        let target = (client.clone(), table.clone());
        tasks.spawn(|shared| write(shared, target, Arc::clone(&increments), random));
    }
    let (record, random) = (Record::new(table.clone(), increments), StdRng::seed_from_u64(seed));
    tasks.spawn(|shared| {
        Consumer { table, stored: Copy::default(), may_recover, random }.run(shared)
    });
    Ok(record)
}

/// Failures are ignored, because the consumer is compared with the table.
async fn write(
    shared: Arc<Shared>,
    (client, table): (Client, Table),
    increments: Arc<Mutex<Vec<Increment>>>,
    mut random: StdRng,
) -> Result<Option<String>> {
    let key = |number: u32| format!("{number:03}");
    while shared.continues_after(shared.pause_max, &mut random).await {
        let (number, kind) = (random.random_range(0..KEYS), random.random_range(0..100));
        let sent = Instant::now().into_std();
        let _ = match kind {
            0 => delete_range(&client, key(number), key(number + 5)).await,
            1..5 => table.delete(key(number)).deadline(DEADLINE).await.map(drop),
            _ => table.merge(key(number), "1").deadline(DEADLINE).await.map(|at| {
                let (key, acknowledged) = (key(number).into(), Instant::now().into_std());
                increments.lock().push(Increment { key, at, sent, acknowledged });
            }),
        };
    }
    Ok(None)
}

async fn delete_range(client: &Client, from: String, to: String) -> Result<(), Error> {
    let (table, from, to) = (TABLE.to_owned(), from.into(), Some(to.into()));
    let request = v1::DeleteRangeRequest { table, from, to, ..Default::default() };
    let path = "/breccia.v1.KeyValue/DeleteRange";
    let call = Call::<_, v1::DeleteRangeResponse, Sets>::new(client, path, None, request);
    call.deadline(DEADLINE).await.map(drop)
}

impl Consumer {
    async fn run(mut self, shared: Arc<Shared>) -> Result<Option<String>> {
        let mut lives = 0;
        while !shared.is_stopping.load(Ordering::SeqCst) {
            let life = LIFE_MAX.mul_f64(self.random.random());
            self.live(Instant::now() + life, false).await?;
            lives += 1;
        }
        // A write with an unknown outcome may still arrive between the two reads.
        let deadline = Instant::now() + shared.patience;
        loop {
            self.live(deadline, true).await?;
            let copied = self.stored.rows.values();
            let rows: Result<Vec<Row>, Error> = self.table.scan().rows().try_collect().await;
            let rows = rows.map(|rows| rows.iter().map(|it| (it.key.clone(), value(it))).collect());
            if rows.as_ref().is_ok_and(|rows: &BTreeMap<_, _>| *rows == copied)
                && self.stored.changes > 0
            {
                let changes = self.stored.changes;
                return Ok(Some(format!(
                    "the consumer of a feed has the table's rows: {changes} changes, {lives} restarts"
                )));
            }
            ensure!(
                Instant::now() < deadline,
                "the consumer has {copied:?}, but the table {rows:?}"
            );
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Follows the feed until a kill, which loses what was not stored, or until it has caught up.
    async fn live(&mut self, killed_at: Instant, is_last: bool) -> Result<()> {
        let mut copy = self.stored.clone();
        let mut pages = match &copy.cursor {
            Some(cursor) => self.table.changes().after(cursor).pages(),
            None => self.table.changes().initial().pages(),
        };
        while let Ok(page) = timeout_at(killed_at, pages.try_next()).await {
            let page = match page {
                Ok(page) => page.context("the feed has ended")?,
                Err(error) => return self.on_error(&error).await,
            };
            let is_done = is_last && page.is_caught_up;
            copy.apply(page).context("the change feed is wrong")?;
            if is_done || self.random.random_ratio(1, 5) {
                self.stored = copy.clone();
            }
            if is_done {
                break;
            }
        }
        Ok(())
    }

    async fn on_error(&mut self, error: &Error) -> Result<()> {
        match error.code() {
            Some(Code::FeedChanged) if self.may_recover => self.stored = Copy::default(),
            Some(
                Code::FeedChanged
                | Code::CursorTooOld
                | Code::UnknownTable
                | Code::InvalidArgument
                | Code::Internal,
            ) => {
                bail!("the change feed has rejected its consumer: {error}")
            }
            _ => sleep(RETRY_PAUSE).await,
        }
        Ok(())
    }
}

impl Copy {
    fn apply(&mut self, page: ChangePage) -> Result<()> {
        for change in page.changes {
            self.changes += 1;
            if let Some((key, old, new)) = self.rows.apply(&change.event) {
                let expected = old.or(self.is_complete.then_some(0)).map_or(new, |old| old + 1);
                ensure!(new == expected, "counter {key:?} went from {old:?} to {new}");
            }
        }
        (self.cursor, self.is_complete) = (Some(page.cursor), page.complete_until.is_some());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipelines::record::tests::put;

    fn follow(values: &[i64]) -> Result<()> {
        let mut copy = Copy { is_complete: true, ..Copy::default() };
        let changes = values.iter().map(|value| put(0, *value));
        let (changes, cursor) = (changes.collect(), String::new());
        copy.apply(ChangePage { changes, cursor, is_caught_up: true, complete_until: None })
    }

    #[test]
    fn a_missing_repeated_or_reordered_change_is_reported() {
        assert!(follow(&[1, 2, 3]).is_ok());
        for values in [&[2][..], &[1, 3], &[1, 1], &[1, 2, 1]] {
            assert!(follow(values).is_err(), "{values:?}");
        }
    }
}
