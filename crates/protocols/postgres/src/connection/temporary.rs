//! Empties and drops a connection's temporary tables, at a commit or on request.

use std::sync::Arc;

use breccia_postgres_dialect::catalog::OnCommit;
use breccia_postgres_values::{Error, Result, SqlState, quote_identifier};
use breccia_types::sql_name::SqlName;

use super::Connection;
use super::writes::Job;
use crate::transaction::Block;

impl Connection<'_> {
    /// Runs the actions of `on commit` as the last statements of a transaction that has written.
    /// The newest table comes first, because its foreign keys may refer to the others.
    pub(super) async fn run_commit_actions(&mut self) -> Result<()> {
        let actions = self.settings.commit_actions().to_vec();
        for (table, action) in actions.into_iter().rev() {
            self.start_work()?;
            self.catalog = None;
            let exists = self.catalog().await?.table(&table).is_some();
            if action == OnCommit::Drop || !exists {
                self.settings.on_commit(&table, OnCommit::PreserveRows);
            }
            if !exists {
                continue;
            }
            let name = format!("pg_temp.{}", quote_identifier(&SqlName::of(&table).name));
            let text = match action {
                OnCommit::Drop => format!("drop table {name} cascade"),
                _ => format!("delete from {name}"),
            };
            let script = self.script(text).await?;
            let statement = self.parse(&script, None).await?.statements.next();
            let prepared = self.prepare(&script, 0, statement, Vec::new()).await?;
            let parameters = &Arc::default();
            self.run_job(Job::Statement { prepared: &prepared, parameters }, None).await?;
        }
        Ok(())
    }

    /// Runs `discard temp`.
    pub(super) async fn discard_temporary(&mut self) -> Result<()> {
        let catalog = self.catalog().await?;
        if self.client.used_temporary_schema(&catalog).is_none() {
            return Ok(());
        }
        if self.transaction().block != Block::Single {
            let message = "DISCARD TEMP cannot run inside a transaction block";
            return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message)
                .with_hint("Run the statement by itself, or use DROP TABLE."));
        }
        self.socket.wait(self.client.database.discard_temporary()).await
    }

    /// Runs `discard sequences`.
    pub(super) fn discard_sequences(&self) {
        *self.client.drawn.lock() = Default::default();
    }
}
