//! The state that the clients of statements share: the cluster, the pace, and the counts of checks.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use breccia_client::{Client, Table};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;
use tokio::time::sleep;

use crate::clients::Address;
use crate::cluster::Cluster;
use crate::example::connect;
use crate::retry::retry;
use crate::run::RunConfig;

/// The time limit for a request, other than a pass.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// A deadline cancels a pass, so this one outlasts a failover.
pub(super) const PASS_DEADLINE: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const KEYS_PER_READ: usize = 500;

/// A kind of check, as the report names it.
pub(super) type Check = &'static str;

pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) nodes: Arc<[Address]>,
    /// How long a check may take in a healthy cluster.
    pub(super) patience: Duration,
    pub(super) problems: Mutex<Vec<String>>,
    /// The unit of the clients' pauses.
    pause: Duration,
    stopped_at: OnceLock<Instant>,
    counts: Mutex<BTreeMap<Check, usize>>,
    last_errors: Mutex<BTreeMap<Check, String>>,
}

impl Shared {
    pub(super) async fn connect(cluster: &Cluster, config: &RunConfig) -> Result<Self> {
        Ok(Self {
            client: connect(&cluster.addresses()).await?,
            nodes: cluster.addresses(),
            patience: config.patience.whole,
            problems: Mutex::default(),
            pause: config.workload.pause(),
            stopped_at: OnceLock::new(),
            counts: Mutex::default(),
            last_errors: Mutex::default(),
        })
    }

    /// Creates a table with the key `id`, and rows that have the defaults of the other columns.
    pub(super) async fn create_table(&self, name: &str, columns: &str, rows: i64) -> Result<Table> {
        let create =
            format!("create table if not exists {name} (id bigint primary key, {columns})");
        let ids = format!("select i - 1 from generate_series(1, {rows}) i");
        let fill = format!("insert into {name} (id) {ids} on conflict do nothing");
        retry(self.patience, || async {
            self.client.execute(&create).deadline(PASS_DEADLINE).await?;
            self.client.execute(&fill).deadline(PASS_DEADLINE).await?;
            let table = self.client.table(name).await?;
            // Statements scan for their rows, and could otherwise miss an unfinished part.
            read_rows(&table, rows).await?;
            Ok(table)
        })
        .await
    }

    /// Waits until a table has no running pass, and reads the rows whose ids are below `end`.
    pub(super) async fn settled_rows(
        &self,
        check: Check,
        table: &Table,
        end: i64,
    ) -> Result<BTreeMap<i64, Value>> {
        self.persist(check, || async {
            for pass in self.client.passes().deadline(DEADLINE).await? {
                ensure!(
                    pass.table != table.description().name || pass.state != "running",
                    "{pass:?}"
                );
            }
            read_rows(table, end).await
        })
        .await
    }

    /// Retries a request for as long as any fault may last.
    pub(super) async fn persist<T, F: Future<Output = Result<T>>>(
        &self,
        check: Check,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T> {
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => self.back_off(check, error).await?,
            }
        }
    }

    /// Pauses before a retry, or returns the error if the run has ended too long ago.
    pub(super) async fn back_off(&self, check: Check, error: anyhow::Error) -> Result<()> {
        if self.stopped_at.get().is_some_and(|at| at.elapsed() > self.patience) {
            return Err(error.context(check));
        }
        self.note_error(check, &error);
        sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Waits for a random time of up to this many pauses, and returns whether the run continues.
    pub(super) async fn continues_after(&self, pauses: u32, random: &mut StdRng) -> bool {
        sleep((self.pause * pauses).mul_f64(random.random())).await;
        self.stopped_at.get().is_none()
    }

    pub(super) fn stop(&self) {
        self.stopped_at.get_or_init(Instant::now);
    }

    pub(super) fn add(&self, check: Check) {
        *self.counts.lock().entry(check).or_default() += 1;
    }

    pub(super) fn count(&self, check: Check) -> usize {
        self.counts.lock().get(check).copied().unwrap_or(0)
    }

    /// Remembers why a count did not rise, for [`Self::require_above`].
    pub(super) fn note_error(&self, check: Check, error: &impl Display) {
        self.last_errors.lock().insert(check, format!("{error:#}"));
    }

    pub(super) fn require_above(&self, check: Check, count: usize) -> Result<()> {
        let error = self.last_errors.lock().get(check).cloned();
        let error = error.as_deref().unwrap_or("none");
        let reached = self.count(check);
        ensure!(reached > count, "the number of {check} stays at {reached}; last error: {error}");
        Ok(())
    }
}

/// The stored key of a row.
pub(super) fn key(id: i64) -> String {
    format!("{id:019}")
}

pub(super) fn integer(row: &Value, column: &str) -> Option<i64> {
    row.get(column)?.as_i64()
}

/// Reads rows as they are stored. A query would apply a rewrite, and a scan would not wait for the
/// parts of an acknowledged transaction. A row that is not JSON becomes null, which no check accepts.
async fn read_rows(table: &Table, end: i64) -> Result<BTreeMap<i64, Value>> {
    let keys: Vec<_> = (0..end).map(key).collect();
    let mut found = Vec::new();
    for keys in keys.chunks(KEYS_PER_READ) {
        found.extend(table.multi_get(keys).deadline(DEADLINE).await?);
    }
    let rows = (0..).zip(found).filter_map(|(id, row)| {
        Some((id, serde_json::from_slice(&row?.value).unwrap_or(Value::Null)))
    });
    Ok(rows.collect())
}
