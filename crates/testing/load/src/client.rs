//! Callers that share a Rust client, as the tasks of an application do.

use std::collections::HashMap;

use anyhow::Result;
use breccia_client::{Client, Code, Table, TableOptions};
use futures::TryStreamExt;

use crate::BENCH_TABLE;
use crate::target::{Calls, Outcome};
use crate::workload::Operation;

/// One client for each address.
#[derive(Default)]
pub(crate) struct Clients(HashMap<String, Table>);

/// A caller's handle of the shared client.
pub(crate) struct ClientCaller(Table);

impl Clients {
    /// Returns a caller for `HOST:PORT`. The first one connects, and creates the table if needed.
    ///
    /// # Errors
    /// If the node is unreachable, or does not create the table.
    pub(crate) async fn caller(
        &mut self,
        address: &str,
        finds_leaders: bool,
    ) -> Result<ClientCaller> {
        if let Some(table) = self.0.get(address) {
            return Ok(ClientCaller(table.clone()));
        }
        // Retries would hide errors from the report.
        let builder = Client::builder().tries_max(1);
        let client = if finds_leaders {
            builder.connect([address]).await?
        } else {
            builder.connect_to(address).await?
        };
        let table = match client.create_table(BENCH_TABLE, TableOptions::default()).await {
            Err(error) if error.code() == Some(Code::TableExists) => {
                client.table(BENCH_TABLE).await?
            }
            created => created?,
        };
        self.0.insert(address.to_owned(), table.clone());
        Ok(ClientCaller(table))
    }
}

impl Calls for ClientCaller {
    async fn read(&self, operation: &Operation) -> Result<Outcome> {
        let row = self.0.get(operation.key.clone()).await?;
        Ok(if row.is_some() { Outcome::Done } else { Outcome::Missing })
    }

    async fn write(&self, operation: &Operation) -> Result<Outcome> {
        self.0.put(operation.key.clone(), operation.value.clone()).await?;
        Ok(Outcome::Done)
    }

    async fn scan(&self, operation: &Operation) -> Result<Outcome> {
        let limit = u64::try_from(operation.rows).unwrap_or(u64::MAX);
        let mut pages = self.0.scan().from(operation.key.clone()).limit(limit).pages();
        while pages.try_next().await?.is_some() {}
        Ok(Outcome::Done)
    }
}
