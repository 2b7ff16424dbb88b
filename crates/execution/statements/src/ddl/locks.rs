//! Makes a definition wait for the transactions that use its tables.

use std::time::Duration;

use breccia_postgres_dialect::ddl::Action;
use breccia_types::lock::TableMode;
use breccia_types::{Right, Table};
use tokio::time::Instant;

use super::Failure;
use crate::errors::{definite, error_of_lock};
use crate::{Request, Statements, Transaction};

/// How often a wait for a draft checks its timeout.
const DRAFT_POLL: Duration = Duration::from_millis(100);

impl Statements {
    /// Takes the table locks of an action for `holder`, which lasts at least as long as the statement.
    /// After a wait, the statement must be analyzed again.
    pub(super) async fn lock_for(
        &self,
        action: &Action,
        holder: &Transaction,
        is_in_block: bool,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let (mut names, mode) = needs(action, is_in_block);
        names.dedup();
        for name in names {
            self.node.access().check_right_on(Right::Manage, name).map_err(definite)?;
            let table = self.node.table(name).await?;
            let mut has_waited = false;
            // The search for deadlocks sees only a wait for a lock.
            let is_drafted =
                !self.node.typed_tables().await_undrafted(table.id, Duration::ZERO).await;
            if let Some(mode) = mode.or(is_drafted.then_some(TableMode::AccessShare)) {
                has_waited = self.lock_for_use(holder, &table, mode, request).await?;
            }
            // The locks of a transaction can end just before its drafts do.
            if holder.names().is_none_or(|names| names.schema(table.id).is_none())
                && !holder.is_private(table.id)
            {
                has_waited |= self.await_undrafted(&table, request).await?;
            }
            if has_waited && self.is_redefined(&table, request).await? {
                return Err(Failure::Outdated);
            }
        }
        Ok(())
    }

    /// Returns whether there was anything to wait for.
    async fn await_undrafted(&self, table: &Table, request: Request<'_>) -> Result<bool, Failure> {
        let tables = self.node.typed_tables();
        if tables.await_undrafted(table.id, Duration::ZERO).await {
            return Ok(false);
        }
        let began = Instant::now();
        let waiting = async {
            while !tables.await_undrafted(table.id, DRAFT_POLL).await {
                if request.options.lock_timeout.is_some_and(|limit| began.elapsed() >= limit) {
                    return Err(error_of_lock(breccia_node::LockError::Timeout));
                }
            }
            Ok(true)
        };
        Ok(request.interruptible(waiting).await?)
    }

    /// Whether a table differs from the one for which the statement was analyzed.
    async fn is_redefined(&self, table: &Table, request: Request<'_>) -> Result<bool, Failure> {
        let present = self.node.catalog().table_now(&table.name).await?;
        let present = breccia_sql::postgres::user_table(&self.node, &present);
        Ok(request.host.scope().catalog.table(&table.name).is_none_or(|it| **it != present))
    }
}

/// Returns the tables of an action, and the mode in which it locks them. A change outside a
/// transaction block stays online if it can, and then needs no lock.
fn needs(action: &Action, is_in_block: bool) -> (Vec<&str>, Option<TableMode>) {
    let exclusive = Some(TableMode::AccessExclusive);
    // This mode excludes other definitions, but no writer.
    let for_indexes = is_in_block.then_some(TableMode::ShareUpdateExclusive);
    match action {
        Action::DropTables(names) | Action::Truncate { tables: names, .. } => {
            (names.iter().map(String::as_str).collect(), exclusive)
        }
        Action::Alter(change) => (vec![&change.table.name], exclusive.filter(|_| is_in_block)),
        Action::CreateIndex { index, .. } | Action::RenameIndex { index, .. } => {
            (vec![&index.table], for_indexes)
        }
        Action::DropIndexes(all) => (all.iter().map(|it| it.table.as_str()).collect(), for_indexes),
        Action::Convert { table, .. } => (vec![&table.name], None),
        Action::SetFeed { table, .. } => (vec![table], None),
        _ => (Vec::new(), None),
    }
}
