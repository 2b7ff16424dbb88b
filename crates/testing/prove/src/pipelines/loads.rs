//! A table that is published and rolled back while it is read. Every row has its load's number, and
//! all rows together must behave like one linearizable register.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use breccia_client::{Actor, Client, Code, Error, ImportRow, Row, Table, TableId};
use futures::{TryStreamExt, stream};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::register::History;
use super::{DEADLINE, Shared, Tasks};
use crate::retry::retry;

const TABLE: &str = "loads";
const ROWS: u64 = 24;
const READERS: u64 = 2;
const QUERY: &str = "select min(load) as low, max(load) as high, count(*) as total from \
                     (select cast(cast(_value as text) as bigint) as load from loads)";
/// Every this many reads, starting with the first, a reader uses SQL.
const QUERY_EVERY: u64 = 50;
const SWITCH_PAUSE_MAX: Duration = Duration::from_secs(4);

/// The loads in the order in which they became live.
#[derive(Debug)]
pub(super) struct Timeline {
    /// A load is added before its switch is requested.
    loads: Vec<u64>,
    /// The index of the newest load that is known to have been live.
    current: usize,
    reads: u64,
    /// How many of the reads were SQL queries.
    queries: u64,
    history: History,
}

/// The lowest and the highest load in the rows that were read, and the number of rows.
type Seen = (Option<u64>, Option<u64>, u64);

/// A load's number, and the id of its table.
type Load = (u64, TableId);

pub(super) async fn start(
    tasks: &mut Tasks,
    client: &Client,
    seed: u64,
) -> Result<Arc<Mutex<Timeline>>> {
    let first = retry(tasks.shared.patience, || async {
        let id = stage(client, 0).await?;
        client.publish_table(TABLE).staged(id).await?;
        Ok((0, id))
    });
    let first = first.await?;
    let table = client.table(TABLE).await?;
    let timeline = Arc::new(Mutex::new(Timeline::of(vec![0])));
    for reader in 0..READERS {
        let random = StdRng::seed_from_u64(seed ^ (reader + 11));
        let source = (client.clone(), table.clone());
        tasks.spawn(|shared| read(shared, source, Arc::clone(&timeline), random));
    }
    let random = StdRng::seed_from_u64(seed ^ 10);
    tasks.spawn(|shared| switch(shared, client.clone(), (Arc::clone(&timeline), first), random));
    Ok(timeline)
}

async fn stage(client: &Client, number: u64) -> Result<TableId> {
    let staged = client.stage_table(TABLE).discard().deadline(DEADLINE).await?;
    let rows = (0..ROWS).map(|row| ImportRow::put(row.to_string(), number.to_string())).collect();
    let summary = staged.import(stream::iter([rows])).deadline(DEADLINE).await?;
    ensure!(summary.rows_written == ROWS, "some rows were rejected");
    Ok(staged.description().id)
}

async fn switch(
    shared: Arc<Shared>,
    client: Client,
    (timeline, mut live): (Arc<Mutex<Timeline>>, Load),
    mut random: StdRng,
) -> Result<Option<String>> {
    let (mut previous, mut number) = (None::<Load>, 0);
    while shared.continues_after(SWITCH_PAUSE_MAX, &mut random).await {
        let returning = previous.filter(|_| random.random_ratio(1, 3));
        number += 1;
        let next = match returning {
            Some(load) => load,
            None if let Ok(id) = stage(&client, number).await => (number, id),
            None => continue,
        };
        timeline.lock().loads.push(next.0);
        let began = Instant::now();
        // With the id, a switch may be repeated until it is known to have happened.
        loop {
            let switched = match returning {
                Some(_) => client.roll_back_table(TABLE).previous(next.1).deadline(DEADLINE).await,
                None => client.publish_table(TABLE).staged(next.1).deadline(DEADLINE).await,
            };
            match switched {
                Ok(_) => {
                    timeline.lock().history.add_switch(next.0, began, Some(Instant::now()));
                    break;
                }
                // A request to stage that had timed out has arrived late, and discarded the copy.
                Err(Error::Refused { actor: Actor::Fix, .. }) if returning.is_none() => {
                    timeline.lock().loads.pop();
                    break;
                }
                // A recovery has ended the record of the writes since the publish.
                Err(error) if error.to_string().contains("there is no record from before") => {
                    timeline.lock().loads.pop();
                    break;
                }
                Err(error @ Error::Refused { actor: Actor::Fix, .. }) => {
                    bail!("a rollback failed: {error}")
                }
                Err(_) if shared.continues_after(shared.pause_max, &mut random).await => {}
                Err(_) => {
                    timeline.lock().history.add_switch(next.0, began, None);
                    return Ok(None);
                }
            }
        }
        let mut timeline = timeline.lock();
        if timeline.loads.last() == Some(&next.0) {
            timeline.current = timeline.loads.len() - 1;
            (previous, live) = (returning.is_none().then_some(live), next);
        }
    }
    Ok(None)
}

async fn read(
    shared: Arc<Shared>,
    (client, table): (Client, Table),
    timeline: Arc<Mutex<Timeline>>,
    mut random: StdRng,
) -> Result<Option<String>> {
    let keys: Vec<_> = (0..ROWS).map(|row| row.to_string()).collect();
    let mut attempts = 0;
    while shared.continues_after(shared.pause_max, &mut random).await {
        let is_query = shared.uses_sql && attempts % QUERY_EVERY == 0;
        attempts += 1;
        let (before, began) = (timeline.lock().current, Instant::now());
        let key = random.random_range(0..ROWS).to_string();
        let (kind, seen, expected) = match random.random_range(0..4) {
            _ if is_query => ("query", query(&client).await, ROWS),
            0 | 1 => ("get", table.get(key).deadline(DEADLINE).await.map(summarize), 1),
            2 => {
                let rows = table.multi_get(&keys).deadline(DEADLINE).await;
                ("multi-get", rows.map(|rows| summarize(rows.into_iter().flatten())), ROWS)
            }
            _ => {
                let rows = table.scan().deadline(DEADLINE).rows().try_collect::<Vec<_>>().await;
                ("scan", rows.map(summarize), ROWS)
            }
        };
        let load = match seen {
            Ok((Some(low), Some(high), rows)) if low == high && rows == expected => low,
            Ok((low, high, rows)) => {
                bail!("a read found {rows} of {expected} rows, from the loads {low:?} to {high:?}")
            }
            Err(error) if matches!(error.code(), Some(Code::UnknownTable | Code::TableDropped)) => {
                let took = began.elapsed();
                bail!(
                    "a {kind} of a table that was being replaced failed after {took:.1?}: {error}"
                )
            }
            Err(_) => continue,
        };
        let (ended, mut timeline) = (Instant::now(), timeline.lock());
        timeline.history.add_read(load, began, ended);
        timeline.queries += u64::from(is_query);
        timeline.on_read(before, load)?;
    }
    Ok(None)
}

/// Always fails on a node that was built without SQL.
async fn query(client: &Client) -> Result<Seen, Error> {
    let row = client.sql(QUERY).deadline(DEADLINE).rows::<Value>().try_next().await?;
    let number = |column| row.as_ref()?.get(column)?.as_u64();
    Ok((number("low"), number("high"), number("total").unwrap_or(0)))
}

fn summarize(rows: impl IntoIterator<Item = Row>) -> Seen {
    let loads = rows.into_iter().filter_map(|row| str::from_utf8(&row.value).ok()?.parse().ok());
    let loads: Vec<u64> = loads.collect();
    (loads.iter().min().copied(), loads.iter().max().copied(), loads.len() as u64)
}

impl Timeline {
    fn of(loads: Vec<u64>) -> Self {
        Self { loads, current: 0, reads: 0, queries: 0, history: History::new() }
    }

    /// Checks the whole history, after the clients have stopped, and returns a summary.
    pub(super) fn check(&self) -> Result<String> {
        self.history.check().context("Porcupine rejects the history of the published table")?;
        let (Self { reads, queries, .. }, switches) = (self, self.loads.len() - 1);
        Ok(format!(
            "no reader saw two loads at once, and Porcupine agrees: {switches} switches, {reads} \
             reads, of which {queries} in SQL"
        ))
    }

    /// Checks a read that began when `before` was the current index.
    fn on_read(&mut self, before: usize, load: u64) -> Result<()> {
        let possible = self.loads.get(before..).unwrap_or_default();
        let found = possible.iter().position(|live| *live == load);
        let found =
            found.with_context(|| format!("a read saw load {load}, not one of {possible:?}"))?;
        self.current = self.current.max(before + found);
        self.reads += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_must_not_be_seen_before_its_publish_or_after_its_successor() {
        let mut timeline = Timeline::of(vec![0, 1]);
        assert!(timeline.on_read(0, 2).is_err());
        assert!(timeline.on_read(0, 1).is_ok() && timeline.on_read(0, 0).is_ok());
        assert!(timeline.on_read(timeline.current, 0).is_err());
    }
}
