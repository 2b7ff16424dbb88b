//! A table that is published and rolled back while it is read. Every row has its load's number, and
//! all rows together must behave like one linearizable register.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use breccia_client::{Actor, Client, Code, Error, ImportRow, Row, Table, TableId};
use futures::{TryStreamExt, stream};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{DEADLINE, Pipelines, Shared};
use crate::retry::retry;

const TABLE: &str = "loads";
const ROWS: u64 = 24;
const READERS: u64 = 2;
const READ_PAUSE_MAX: Duration = Duration::from_millis(100);
const SWITCH_PAUSE_MAX: Duration = Duration::from_secs(4);

/// The loads in the order in which they became live.
#[derive(Debug, Default)]
struct Timeline {
    /// A load is added before its switch is requested.
    loads: Vec<u64>,
    /// The index of the newest load that is known to have been live.
    current: usize,
    reads: u64,
}

/// A load's number, and the id of its table.
type Load = (u64, TableId);

pub(super) async fn start(pipelines: &mut Pipelines, client: &Client, seed: u64) -> Result<()> {
    let first = retry(pipelines.shared.patience, || async {
        let id = stage(client, 0).await?;
        client.publish_table(TABLE).staged(id).await?;
        Ok((0, id))
    });
    let first = first.await?;
    let table = client.table(TABLE).await?;
    let timeline = Arc::new(Mutex::new(Timeline { loads: vec![0], ..Timeline::default() }));
    for reader in 0..READERS {
        let random = StdRng::seed_from_u64(seed ^ (reader + 11));
        pipelines.spawn(|shared| read(shared, table.clone(), Arc::clone(&timeline), random));
    }
    let random = StdRng::seed_from_u64(seed ^ 10);
    pipelines.spawn(|shared| switch(shared, client.clone(), (timeline, first), random));
    Ok(())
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
        // With the id, a switch may be repeated until it is known to have happened.
        loop {
            let switched = match returning {
                Some(_) => client.roll_back_table(TABLE).previous(next.1).deadline(DEADLINE).await,
                None => client.publish_table(TABLE).staged(next.1).deadline(DEADLINE).await,
            };
            match switched {
                Ok(_) => break,
                // A request to stage that had timed out has arrived late, and discarded the copy.
                Err(Error::Refused { actor: Actor::Fix, .. }) if returning.is_none() => {
                    timeline.lock().loads.pop();
                    break;
                }
                Err(error @ Error::Refused { actor: Actor::Fix, .. }) => {
                    bail!("a rollback failed: {error}")
                }
                Err(_) if shared.continues_after(READ_PAUSE_MAX, &mut random).await => {}
                Err(_) => return Ok(None),
            }
        }
        let mut timeline = timeline.lock();
        if timeline.loads.last() == Some(&next.0) {
            timeline.current = timeline.loads.len() - 1;
            (previous, live) = (returning.is_none().then_some(live), next);
        }
    }
    let Timeline { loads, reads, .. } = &*timeline.lock();
    Ok(Some(format!(
        "no reader saw two loads at once: {reads} reads, {} switches",
        loads.len() - 1
    )))
}

async fn read(
    shared: Arc<Shared>,
    table: Table,
    timeline: Arc<Mutex<Timeline>>,
    mut random: StdRng,
) -> Result<Option<String>> {
    while shared.continues_after(READ_PAUSE_MAX, &mut random).await {
        let before = timeline.lock().current;
        let (rows, expected): (Result<Vec<Row>, Error>, _) = match random.random_range(0..2 * ROWS)
        {
            row @ ..ROWS => {
                (table.get(row.to_string()).deadline(DEADLINE).await.map(Vec::from_iter), 1)
            }
            _ => (table.scan().deadline(DEADLINE).rows().try_collect().await, ROWS),
        };
        let rows = match rows {
            Ok(rows) => rows,
            Err(error) if matches!(error.code(), Some(Code::UnknownTable | Code::TableDropped)) => {
                bail!("a read of a table that was being replaced failed: {error}")
            }
            Err(_) => continue,
        };
        let first = rows.first().context("a published table has no row")?;
        let is_whole =
            rows.len() as u64 == expected && rows.iter().all(|it| it.value == first.value);
        ensure!(is_whole, "a scan has mixed loads, or lacks rows: {rows:?}");
        timeline.lock().on_read(before, std::str::from_utf8(&first.value)?.parse()?)?;
    }
    Ok(None)
}

impl Timeline {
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
        let mut timeline = Timeline { loads: vec![0, 1], ..Timeline::default() };
        assert!(timeline.on_read(0, 2).is_err());
        assert!(timeline.on_read(0, 1).is_ok() && timeline.on_read(0, 0).is_ok());
        assert!(timeline.on_read(timeline.current, 0).is_err());
    }
}
