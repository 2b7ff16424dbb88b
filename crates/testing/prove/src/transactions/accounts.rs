//! Transfers between accounts, each of which pays a fee of 1 into a monoid table.
//!
//! No proper subset of these three writes keeps the sum of both tables, and the fees count
//! the transfers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::{Client, Column, ColumnType, Table, TableOptions};
use bytes::Bytes;
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::Shared;
use super::ledger::{Sums, Tally};
use crate::retry::retry;

const BALANCES: &str = "teller_balances";
const FEES: &str = "teller_fees";
/// Counts the transfers in one row. Merges share their locks only in a table without a feed.
const COUNTER: &str = "teller_counter";
pub(super) const TABLES: [&str; 2] = [BALANCES, FEES];
/// The numbers of rows are small, so that transfers conflict.
const ACCOUNTS: u32 = 16;
const FEE_ROWS: u32 = 4;
const DEADLINE: Duration = Duration::from_secs(10);
const FEED_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Both tables, or restored copies of them.
#[derive(Clone)]
pub(super) struct Accounts {
    balances: Table,
    fees: Table,
}

impl Accounts {
    pub(super) async fn create(shared: &Shared, has_feeds: bool) -> Result<Self> {
        let column = Column {
            name: "balance".to_owned(),
            column_type: ColumnType::Integer,
            nullable: false,
        };
        let plain = TableOptions { columns: vec![column], ..TableOptions::default() };
        let balances = shared.create_table(BALANCES, plain).await?;
        let fees = shared.create_table(FEES, sum_options()?).await?;
        if has_feeds {
            set_feeds(shared, Some(FEED_RETENTION)).await?;
        }
        Ok(Self { balances, fees })
    }

    /// Opens the tables whose names are those of [`TABLES`] with a suffix.
    pub(super) async fn open(client: &Client, suffix: &str) -> Result<Self> {
        let balances = client.table(&format!("{BALANCES}{suffix}")).await?;
        let fees = client.table(&format!("{FEES}{suffix}")).await?;
        Ok(Self { balances, fees })
    }

    pub(super) async fn run_transfers(
        self,
        shared: Arc<Shared>,
        counter: Table,
        mut random: StdRng,
    ) -> Result<()> {
        while shared.continues_after(3, &mut random).await {
            if let Err(error) = self.transfer(&shared, &counter, &mut random).await {
                shared.ledger.note_error(Tally::Transfers, &error);
            }
        }
        Ok(())
    }

    async fn transfer(&self, shared: &Shared, counter: &Table, random: &mut StdRng) -> Result<()> {
        let from = random.random_range(0..ACCOUNTS);
        let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount: i64 = random.random_range(1..1_000);
        let mut transfer = shared.client.transact().deadline(DEADLINE);
        for (account, change) in [(from, -amount - 1), (to, amount)] {
            let old = self.account(account).await?;
            let new = json!({ "balance": balance(old.as_ref())? + change }).to_string();
            let key = account.to_string();
            transfer = transfer.check(&self.balances, &key, old).put(&self.balances, &key, new);
        }
        let fee_row = format!("fee-{}", random.random_range(0..FEE_ROWS));
        let transfer = transfer.merge(&self.fees, fee_row, "1").merge(counter, "all", "1");
        shared.ledger.record(transfer.into_future()).await;
        Ok(())
    }

    async fn account(&self, number: u32) -> Result<Option<Bytes>> {
        Ok(self.balances.get(number.to_string()).deadline(DEADLINE).await?.map(|row| row.value))
    }

    /// Reads the rows one by one, so no transfer may be under way.
    pub(super) async fn sums(&self) -> Result<Sums> {
        let mut sums = Sums::default();
        for account in 0..ACCOUNTS {
            sums.balances += balance(self.account(account).await?.as_ref())?;
        }
        for number in 0..FEE_ROWS {
            if let Some(row) = self.fees.get(format!("fee-{number}")).deadline(DEADLINE).await? {
                sums.fees += row.presented.context("a fee is not readable")?.parse::<i64>()?;
            }
        }
        Ok(sums)
    }
}

pub(super) async fn create_counter(shared: &Shared) -> Result<Table> {
    shared.create_table(COUNTER, sum_options()?).await
}

fn sum_options() -> Result<TableOptions> {
    Ok(TableOptions { kind: "monoid:sum:i64".parse()?, ..TableOptions::default() })
}

fn balance(value: Option<&Bytes>) -> Result<i64> {
    value.map_or(Ok(0), |value| integer(&serde_json::from_slice::<Value>(value)?, "balance"))
}

fn integer(row: &Value, name: &str) -> Result<i64> {
    row.get(name).and_then(Value::as_i64).with_context(|| format!("{row} has no integer {name}"))
}

pub(super) async fn set_feeds(shared: &Shared, retention: Option<Duration>) -> Result<()> {
    for table in TABLES {
        let set = || async { Ok(shared.client.set_feed(table, retention).await?) };
        retry(shared.patience, set).await?;
    }
    Ok(())
}

/// Checks the sums in queries, until the run ends.
pub(super) async fn run_queries(shared: Arc<Shared>, mut random: StdRng) -> Result<()> {
    let sql = format!(
        "select balances, fees, counted from \
         (select coalesce(sum(balance), 0) as balances from {BALANCES}) b, \
         (select coalesce(sum(cast(_value as bigint)), 0) as fees from {FEES}) f, \
         (select coalesce(sum(cast(_value as bigint)), 0) as counted from {COUNTER}) c"
    );
    while shared.continues_after(15, &mut random).await {
        if !shared.may_query.load(Ordering::SeqCst) {
            continue;
        }
        let acknowledged = shared.ledger.acknowledged();
        let rows = shared.client.sql(&sql).deadline(DEADLINE).rows::<Value>();
        match rows.try_collect::<Vec<_>>().await {
            Ok(rows) => {
                let row = rows.first().context("a query returned no row")?;
                let sums =
                    Sums { balances: integer(row, "balances")?, fees: integer(row, "fees")? };
                shared.ledger.check(sums, acknowledged).context("in a query")?;
                ensure!(integer(row, "counted")? == sums.fees, "a transfer is torn: {row}");
                shared.ledger.add(Tally::Queries, 1);
            }
            Err(error) => shared.ledger.note_error(Tally::Queries, &error),
        }
    }
    Ok(())
}
