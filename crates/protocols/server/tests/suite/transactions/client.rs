//! Transactions through the Rust client.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::{Client, Code, Error, Expiry, Table, Transaction};
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use bytes::Bytes;
use futures::future::try_join_all;

use crate::support::Running;

/// A table in which `a` is 10 and `b` is 20. The two keys are in different shards.
pub(super) struct Bank {
    _server: Running,
    pub(super) client: Client,
    pub(super) table: Table,
}

impl Bank {
    pub(super) async fn open() -> Result<Self> {
        let server = super::start().await;
        let client = Client::connect([server.address.to_string()]).await?;
        let table = client.table("t").await?;
        let bank = Self { _server: server, client, table };
        bank.set(10, 20).await?;
        Ok(bank)
    }

    pub(super) async fn set(&self, a: i64, b: i64) -> Result<()> {
        let writes = self.client.transact().put(&self.table, "a", a.to_string());
        writes.put(&self.table, "b", b.to_string()).await?;
        Ok(())
    }

    pub(super) async fn read(&self, tx: &Transaction, key: &str) -> Result<i64> {
        number(tx.get(&self.table, key).await?)
    }

    pub(super) async fn both(&self) -> Result<[i64; 2]> {
        let reading = async |tx| Ok([self.read(&tx, "a").await?, self.read(&tx, "b").await?]);
        self.client.transaction(reading).await
    }
}

/// Counts the runs of a closure.
#[derive(Default)]
pub(super) struct Runs(AtomicU32);

impl Runs {
    /// Counts a run, and returns whether it is the first.
    pub(super) fn is_first(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) == 0
    }
}

fn number(value: Option<Bytes>) -> Result<i64> {
    Ok(str::from_utf8(&value.context("no row")?)?.parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closure_reads_its_own_writes_and_commits_the_last_ones() -> Result<()> {
    let bank = Bank::open().await?;
    let table = &bank.table;
    let other_handle = bank.client.table("t").await?;
    let sold = bank.client.table("sold").await?;
    let writing = bank.client.transaction(async |tx| {
        assert_eq!(bank.read(&tx, "a").await?, 10);
        tx.delete(table, "a");
        tx.put(table, "c", "1");
        tx.put_expiring(table, "c", "2", Expiry::After(Duration::from_secs(3_600)));
        let values = tx.multi_get(&other_handle, ["c", "a", "b", "b"]).await?;
        assert_eq!(values, [Some("2".into()), None, Some("20".into()), Some("20".into())]);
        tx.merge(&sold, "shoe", "100");
        tx.put(&sold, "shoe", "1");
        tx.merge(&sold, "shoe", "2");
        let error = tx.get(&sold, "shoe").await.expect_err("a monoid table has no checks");
        assert_eq!(error.code(), Some(Code::WrongKind));
        anyhow::Ok(())
    });
    writing.runs_max(1).await?;
    assert_eq!(table.get("a").await?, None);
    assert!(table.get("c").await?.is_some_and(|row| row.value == "2" && row.expires_at.is_some()));
    assert_eq!(sold.get("shoe").await?.and_then(|row| row.presented).as_deref(), Some("3"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_multi_get_is_checked_even_for_rows_that_were_absent() -> Result<()> {
    let bank = Bank::open().await?;
    let keys: Vec<_> = (0..40).map(|n| n.to_string()).collect();
    let runs = Runs::default();
    let reading = bank.client.transaction(async |tx| {
        let values = tx.multi_get(&bank.table, &keys).await?;
        if runs.is_first() {
            bank.table.put("7", "new").await?;
        }
        Ok::<_, Error>(values)
    });
    assert_eq!(reading.await?.iter().position(Option::is_some), Some(7));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_that_rests_on_reads_from_both_sides_of_a_publish_is_not_returned() -> Result<()> {
    let bank = Bank::open().await?;
    let staged = bank.client.stage_table("t").await?;
    staged.put("a", "25").await?;
    staged.put("b", "5").await?;
    let runs = Runs::default();
    let moving = bank.client.transaction(async |tx| {
        let a = bank.read(&tx, "a").await?;
        if runs.is_first() {
            bank.client.publish_table("t").await?;
        }
        let b = bank.read(&tx, "b").await?;
        ensure!(a + b == 30, "the sum is wrong");
        tx.put(&bank.table, "a", (a + 1).to_string());
        Ok(())
    });
    moving.await?;
    assert_eq!(bank.both().await?, [26, 5]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_transaction_commits_and_larger_ones_write_nothing() -> Result<()> {
    let bank = Bank::open().await?;
    let table = &bank.table;
    let first = bank.client.transact().delete(table, "a");
    let largest = first.clone().put(table, "b", vec![b'x'; TRANSACTION_BYTES_MAX - 2]);
    let many = (0..TRANSACTION_COMMANDS_MAX).fold(first, |list, _| list.delete(table, "b"));
    for excessive in [many, largest.clone().check(table, "c", None)] {
        let error = excessive.await.expect_err("too large");
        assert_eq!(error.code(), Some(Code::TransactionTooLarge), "{error}");
    }
    assert_eq!(bank.both().await?, [10, 20]);
    largest.await?;
    assert_eq!(table.get("b").await?.map(|row| row.value.len()), Some(TRANSACTION_BYTES_MAX - 2));
    Ok(())
}

async fn transfer(client: Client, table: Table, from: String, to: String) -> Result<()> {
    let moving = client.transaction(async move |tx| {
        let (source, target) = futures::try_join!(tx.get(&table, &from), tx.get(&table, &to))?;
        tx.put(&table, &from, (number(source)? - 1).to_string());
        tx.put(&table, &to, (number(target)? + 1).to_string());
        Ok(())
    });
    moving.await
}

#[tokio::test(flavor = "multi_thread")]
async fn sixty_four_tasks_that_transfer_among_ten_accounts_all_commit_exactly_once() -> Result<()> {
    let bank = Bank::open().await?;
    let mut expected = [0; 10];
    for account in 0..10 {
        bank.table.put(account.to_string(), "0").await?;
    }
    let tasks = (0..64_usize).map(|task| {
        let from = task % 10;
        let to = (from + 1 + task % 9) % 10;
        expected[from] -= 1;
        expected[to] += 1;
        let client = bank.client.clone();
        tokio::spawn(transfer(client, bank.table.clone(), from.to_string(), to.to_string()))
    });
    try_join_all(tasks).await?.into_iter().collect::<Result<()>>()?;
    for (account, balance) in expected.into_iter().enumerate() {
        let row = bank.table.get(account.to_string()).await?;
        assert_eq!(number(row.map(|row| row.value))?, balance, "account {account}");
    }
    // A closure that borrows can be spawned too.
    assert_eq!(tokio::spawn(async move { bank.both().await }).await??, [10, 20]);
    Ok(())
}
