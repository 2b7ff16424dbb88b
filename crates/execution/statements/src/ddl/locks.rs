//! Makes a definition wait for the transactions that use its tables.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::LockError;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::ddl::{Action, SchemaChange};
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::{Change, Object, Schema};
use breccia_types::lock::TableMode;
use breccia_types::{Right, Table, TableId};
use tokio::time::Instant;

use super::Failure;
use crate::errors::{definite, error_of_lock};
use crate::{Request, Statements, Transaction};

/// How often a wait for another migration checks its timeout.
const POLL: Duration = Duration::from_millis(100);

/// How a definition is executed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    InBlock,
    Alone,
    /// By itself, and without ever making a writer wait.
    Concurrent,
}

impl Statements {
    /// Takes the table locks of an action for `holder`, which lasts at least as long as the statement.
    /// After a wait, the statement must be analyzed again.
    pub(super) async fn lock_for(
        &self,
        action: &Action,
        holder: &Transaction,
        manner: Manner,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let (mut names, mode) = needs(action, manner);
        if let Action::Alter(change) = action {
            self.erase_lost_columns(change, holder, request).await?;
        }
        names.dedup();
        for name in names {
            self.node.access().check_right_on(Right::Manage, name).map_err(definite)?;
            let table = self.node.table(name).await?;
            let mut has_waited = false;
            // The search for deadlocks sees only a wait for a lock.
            let is_drafted = self.node.typed_tables().is_drafted(table.id);
            if let Some(mode) = mode.or(is_drafted.then_some(TableMode::AccessShare)) {
                has_waited = self.lock_for_use(holder, &table, mode, request).await?;
            }
            // The locks of a transaction end before its rewrites, and can do so before its drafts.
            if holder.names().is_none_or(|names| names.schema(table.id).is_none())
                && !holder.is_private(table.id)
                && !matches!(action, Action::DropTables(_))
            {
                let tables = self.node.typed_tables();
                if manner == Manner::Alone && !tables.await_settled(table.id, Duration::ZERO).await
                {
                    // The lock would stop all writers until the end of another statement's rewrite.
                    holder.locks.release_all(false).done().await;
                    self.await_settled(table.id, request).await?;
                    return Err(Failure::Outdated);
                }
                has_waited |= self.await_settled(table.id, request).await?;
            }
            // The other actions compare the definition themselves, or do not depend on it.
            let relies =
                matches!(action, Action::Use(_) | Action::DropTables(_) | Action::Truncate { .. });
            if (has_waited || relies) && self.is_redefined(&table, request).await? {
                return Err(Failure::Outdated);
            }
        }
        Ok(())
    }

    /// Fails if the analysis has missed an object that may depend on those of some actions, whose
    /// locks keep out further ones.
    pub(super) async fn check_dependents<'a>(
        &self,
        actions: impl IntoIterator<Item = &'a Action>,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let affects = |it: &Action| {
            matches!(it, Action::DropTables(_) | Action::RenameTable { .. } | Action::Alter(_))
        };
        if !actions.into_iter().any(affects) {
            return Ok(());
        }
        let node = self.unrestricted().node;
        node.catalog().refresh_tables().await?;
        let analyzed = request.host.scope().catalog.complete();
        let is_missed = |table: &Arc<Table>| {
            let present = node.catalog().schema_of(table.id).filter(|it| may_depend(it));
            present.is_some() && analyzed.table(&table.name).is_none_or(|it| it.schema != present)
        };
        if node.catalog().known_tables().iter().any(is_missed) {
            Err(Failure::Outdated)
        } else {
            Ok(())
        }
    }

    /// Returns the error of an analysis, unless its cause is a rewrite, whose end this awaits.
    pub(super) async fn outwait(&self, error: Error, request: Request<'_>) -> Result<(), Error> {
        let name = error.table().filter(|_| error.state() == SqlState::OBJECT_IN_USE);
        let table =
            name.and_then(|name| request.host.scope().catalog.complete().table(name).cloned());
        let is_rewritten =
            |it: &Arc<UserTable>| it.schema.as_ref().is_some_and(|it| !it.rewrites().is_empty());
        let table = table.filter(is_rewritten).ok_or(error)?;
        self.await_settled(TableId::new(table.id), request).await.map(drop)
    }

    /// Waits until a table has neither a draft nor a rewrite. Returns whether it had one.
    pub(super) async fn await_settled(
        &self,
        table: TableId,
        request: Request<'_>,
    ) -> Result<bool, Error> {
        let tables = self.node.typed_tables();
        if tables.await_settled(table, Duration::ZERO).await {
            return Ok(false);
        }
        let began = Instant::now();
        let waiting = async {
            while !tables.await_settled(table, POLL).await {
                if request.options.lock_timeout.is_some_and(|limit| began.elapsed() >= limit) {
                    return Err(error_of_lock(LockError::Timeout));
                }
            }
            Ok(true)
        };
        request.interruptible(waiting).await
    }

    /// Whether a table differs from the one for which the statement was analyzed.
    async fn is_redefined(&self, table: &Table, request: Request<'_>) -> Result<bool, Failure> {
        let present = self.node.catalog().table_now(&table.name).await?;
        let present = breccia_sql::postgres::user_table(&self.node, &present);
        Ok(request
            .host
            .scope()
            .catalog
            .complete()
            .table(&table.name)
            .is_none_or(|it| **it != present))
    }
}

/// Whether a definition can refer to another one without changing that.
fn may_depend(schema: &Schema) -> bool {
    matches!(
        schema.object,
        Some(Object::View(_) | Object::MaterializedView(_) | Object::Sequence(Some(_)))
    ) || schema.columns.iter().any(|column| {
        column.domain.is_some()
            || column.ty.enumeration().is_some()
            || column.default.as_ref().is_some_and(|it| it.sql.contains("::regclass"))
    })
}

/// Returns the tables of an action, and the mode in which it locks them.
pub(super) fn needs(action: &Action, manner: Manner) -> (Vec<&str>, Option<TableMode>) {
    let exclusive = Some(TableMode::AccessExclusive);
    // This mode excludes other definitions, but no writer.
    let for_indexes = (manner == Manner::InBlock).then_some(TableMode::ShareUpdateExclusive);
    match action {
        Action::DropTables(names) | Action::Truncate { tables: names, .. } => {
            (names.iter().map(String::as_str).collect(), exclusive)
        }
        Action::RenameTable { table, .. }
        | Action::Freeze(table)
        | Action::Refresh { table, .. } => (vec![&table.name], exclusive),
        Action::Use(table) => (vec![&table.name], Some(TableMode::AccessShare)),
        Action::Alter(change) if manner == Manner::InBlock && only_validates(change) => {
            (vec![&change.table.name], for_indexes)
        }
        Action::Alter(change) => {
            (vec![&change.table.name], exclusive.filter(|_| manner != Manner::Concurrent))
        }
        Action::CreateIndex { index, .. } | Action::RenameIndex { index, .. } => {
            (vec![&index.table], for_indexes)
        }
        Action::DropIndexes(all) => (all.iter().map(|it| it.table.as_str()).collect(), for_indexes),
        Action::Convert { table, .. } => (vec![&table.name], None),
        Action::SetFeed { table, .. } => (vec![table], None),
        _ => (Vec::new(), None),
    }
}

/// Whether a change only verifies checks that every write already satisfies.
pub(super) fn only_validates(change: &SchemaChange) -> bool {
    let Some(Change::Check { target }) = &change.schema.change else { return false };
    let [mut old, mut new] =
        [&change.schema, target].map(|it| Schema { change: None, ..it.clone() });
    old.checks.iter_mut().chain(&mut new.checks).for_each(|check| check.is_not_valid = false);
    old == new
}
