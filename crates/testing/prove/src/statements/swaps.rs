//! Swaps the names of two tables, beside clients of every protocol that add rows by one name.
//!
//! Each swap copies the missing rows in its transaction, so `sql_front` always has every row. A write
//! that reached the table which had just lost that name would be missing from it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Context, Result, ensure};
use breccia_client::{ImportRow, Table};
use futures::{TryStreamExt, stream};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::session::{Failure, Interface, Session, impatiently};
use super::shared::{Check, DEADLINE, PASS_DEADLINE, Shared, integer, key};
use crate::cluster::Cluster;
use crate::pipelines::moments::{back_up, run};
use crate::retry::{retry, until_passed};

const SWAPS: Check = "swaps of tables";
const WRITES: Check = "writes beside swaps";
const AUDITS: Check = "audits of swaps";
pub(super) const RECURRING: [Check; 3] = [SWAPS, WRITES, AUDITS];

const SWAP: [&str; 4] = [
    "alter table sql_front rename to sql_aside",
    "alter table sql_back rename to sql_front",
    "alter table sql_aside rename to sql_back",
    "insert into sql_front select * from sql_back except select * from sql_front",
];

/// The tables `sql_front` and `sql_back`, which have feeds.
pub(super) struct Swaps {
    shared: Arc<Shared>,
    front: Table,
    last_id: AtomicI64,
    acknowledged: Mutex<BTreeSet<i64>>,
}

impl Swaps {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        let front = shared.create_table("sql_front", "n bigint", 1).await?;
        shared.create_table("sql_back", "n bigint", 1).await?;
        for name in ["sql_front", "sql_back"] {
            let sql = format!("alter table {name} set (changes = '1h')");
            retry(shared.patience, || async { Ok(shared.client.execute(&sql).await?) }).await?;
        }
        Ok(Self { shared, front, last_id: AtomicI64::new(0), acknowledged: Mutex::default() })
    }

    pub(super) async fn run(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, PASS_DEADLINE, random.random());
        while self.shared.continues_after(30, &mut random).await {
            if let Err(failure) = self.swap(&mut session, &mut random).await {
                self.shared.note_error(SWAPS, &failure);
            }
        }
        Ok(())
    }

    async fn swap(&self, session: &mut Session<'_>, random: &mut StdRng) -> Result<(), Failure> {
        session.begin("begin").await?;
        for sql in SWAP {
            session.in_block(sql, &[]).await?;
        }
        match random.random_range(0..8) {
            0 => session.disconnect(),
            1 => session.roll_back().await,
            2 => impatiently(session.commit(), random).await?,
            _ => {
                session.commit().await?;
                self.shared.add(SWAPS);
            }
        }
        Ok(())
    }

    pub(super) async fn run_writes(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        while self.shared.continues_after(4, &mut random).await {
            let id = self.last_id.fetch_add(1, SeqCst) + 1;
            match self.write(id, &mut session, &mut random).await {
                Ok(()) => {
                    self.acknowledged.lock().insert(id);
                    self.shared.add(WRITES);
                }
                Err(failure) => self.shared.note_error(WRITES, &failure),
            }
        }
        Ok(())
    }

    async fn write(
        &self,
        id: i64,
        session: &mut Session<'_>,
        random: &mut StdRng,
    ) -> Result<(), Failure> {
        let row = json!({ "id": id, "n": id });
        match random.random_range(0..4) {
            0 => {
                let insert = "insert into sql_front values ($1, $1)";
                session.execute(Interface::random(random), insert, &[id]).await?;
            }
            1 => drop(session.rest("PUT", &format!("/v1/tables/sql_front/rows/{id}"), &row).await?),
            2 => drop(self.front.put(key(id), row.to_string()).deadline(DEADLINE).await?),
            _ => {
                let rows = stream::iter([vec![ImportRow::put(key(id), row.to_string())]]);
                let summary = self.front.import(rows).deadline(DEADLINE).await?;
                summary.failures.first().map_or(Ok(()), |it| Err(Failure::unknown(&it.message)))?;
            }
        }
        Ok(())
    }

    pub(super) async fn run_audits(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(20, &mut random).await {
            self.audit().await?;
        }
        Ok(())
    }

    pub(super) async fn audit(&self) -> Result<()> {
        let acknowledged = self.acknowledged.lock().clone();
        let read = || async {
            let query = self.shared.client.sql("select id from sql_front").deadline(DEADLINE);
            Ok(query.rows::<Value>().try_collect::<Vec<_>>().await?)
        };
        let rows = self.shared.persist(AUDITS, read).await?;
        check_rows(&acknowledged, rows.iter().filter_map(|row| integer(row, "id")))?;
        self.shared.add(AUDITS);
        Ok(())
    }

    /// Restores `sql_front` to a moment that a swap separates from the backup before it.
    pub(super) async fn check_restore(&self, cluster: &Cluster) -> Result<()> {
        let shared = &self.shared;
        until_passed(shared.patience, async || back_up(cluster).await).await?;
        for check in [SWAPS, WRITES] {
            let count = shared.count(check);
            retry(shared.patience, || async { shared.require_above(check, count) }).await?;
        }
        let acknowledged = self.acknowledged.lock().clone();
        let put = || async { Ok(self.front.put(key(0), r#"{"id":0}"#).await?) };
        let moment = retry(shared.patience, put).await?.as_micros();
        until_passed(shared.patience, async || back_up(cluster).await).await?;
        let store = "--backup-url backups --backup-key none";
        let export = format!("backup export sql_front --at {moment} --format csv {store}");
        let rows = run(cluster, &export).await?;
        let ids = rows.lines().filter_map(|line| line.split(',').next()?.parse().ok());
        check_rows(&acknowledged, ids).with_context(|| format!("in a restore to {moment}"))
    }
}

fn check_rows(acknowledged: &BTreeSet<i64>, found: impl Iterator<Item = i64>) -> Result<()> {
    let found = found.collect();
    let lost = Vec::from_iter(acknowledged.difference(&found));
    ensure!(lost.is_empty(), "sql_front lacks the acknowledged rows {lost:?}");
    Ok(())
}
