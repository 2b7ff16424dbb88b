//! The accounts between which the workloads of transfers move amounts.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use breccia_client::{Client, Code, Table, TableKind, TableOptions, Transaction};
use breccia_command::bench::Workload;
use bytes::Bytes;

use crate::keys::key_of;
use crate::target::{Done, Outcome};
use crate::workload::{Operation, OperationKind};

/// Balances may become negative, so that every transfer writes.
const OPENING_BALANCE: i64 = 1_000;
/// Amounts differ, so that two incomplete transfers are unlikely to cancel out.
const AMOUNT_MAX: i64 = 1_000;
const VERIFIED_AT_ONCE: usize = 10_000;

/// A table of balances, and the client that all callers share.
pub(crate) struct Accounts {
    client: Client,
    table: Table,
    uses_merges: bool,
}

impl Accounts {
    /// Connects to `HOST:PORT`, and creates the workload's table if needed.
    pub(crate) async fn open(address: &str, workload: Workload) -> Result<Arc<Self>> {
        let uses_merges = workload == Workload::MergeTransfer;
        let name = if uses_merges { "bench_sums" } else { "bench_accounts" };
        let kind = if uses_merges { "monoid:sum:i64".parse()? } else { TableKind::Plain };
        let options = TableOptions { kind, ..TableOptions::default() };
        // Retries would hide errors from the report. A failed guard still reruns its transfer.
        let client = Client::builder().tries_max(1).connect([address]).await?;
        let table = match client.create_table(name, options).await {
            Err(error) if error.code() == Some(Code::TableExists) => client.table(name).await?,
            created => created?,
        };
        Ok(Arc::new(Self { client, table, uses_merges }))
    }

    /// Performs a transfer or, while the records are loaded, opens an account.
    pub(crate) async fn execute(&self, operation: &Operation) -> Done {
        let result = if operation.kind == OperationKind::Transfer {
            self.transfer(&operation.key, &operation.value).await
        } else {
            self.reset(&operation.key).await
        };
        Done::now(result.map(|()| Outcome::Done))
    }

    /// Fails unless the first `records` accounts still have the sum with which they were opened.
    pub(crate) async fn verify(&self, records: u64) -> Result<()> {
        let mut sum = 0;
        for first in (0..records).step_by(VERIFIED_AT_ONCE) {
            let keys = (first..records).take(VERIFIED_AT_ONCE).map(key_of);
            for row in self.table.multi_get(keys).await? {
                let text = row.map(|row| row.presented.map_or(row.value, Bytes::from));
                sum += balance(text.as_deref())?;
            }
        }
        let expected = i128::from(records) * i128::from(OPENING_BALANCE);
        ensure!(sum == expected, "the balances add up to {sum} instead of {expected}");
        Ok(())
    }

    async fn transfer(&self, from: &Bytes, to: &Bytes) -> Result<()> {
        let table = &self.table;
        let amount = i128::from(rand::random_range(1..=AMOUNT_MAX));
        if self.uses_merges {
            let debit = self.client.transact().merge(table, from, (-amount).to_string());
            debit.merge(table, to, amount.to_string()).await?;
            return Ok(());
        }
        let transfer = async |tx: Transaction| {
            let (source, target) = tokio::try_join!(tx.get(table, from), tx.get(table, to))?;
            tx.put(table, from, (balance(source.as_deref())? - amount).to_string());
            tx.put(table, to, (balance(target.as_deref())? + amount).to_string());
            anyhow::Ok(())
        };
        self.client.transaction(transfer).await
    }

    async fn reset(&self, key: &Bytes) -> Result<()> {
        let opening = OPENING_BALANCE.to_string();
        if self.uses_merges {
            self.table.delete(key).await?;
            self.table.merge(key, opening).await?;
        } else {
            self.table.put(key, opening).await?;
        }
        Ok(())
    }
}

fn balance(text: Option<&[u8]>) -> Result<i128> {
    let text = text.context("an account is missing; run without --no-load")?;
    let number: i64 = str::from_utf8(text)?.parse().context("a balance is not an integer")?;
    Ok(number.into())
}
