//! Definitions inside a transaction block.
//!
//! New and truncated tables are private copies, and dropped tables and columns are only hidden
//! until the commit. Any other change to a live table takes effect at once, with a warning.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_node::typed::{CopyPurpose, Definition};
use breccia_postgres_dialect::ddl::{Action, NewTable, SchemaChange};
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::{Change, ColumnId};
use breccia_types::{Right, Table, TableId};

use super::Failure;
use crate::errors::definite;
use crate::load::input_rows;
use crate::transaction::without_columns;
use crate::{Request, Statements, Transaction};

type Result<T> = std::result::Result<T, Failure>;

const COMMIT_FIRST: &str = "Commit before this statement. In Alembic, use autocommit_block().";

/// One statement of a block. `statements` resolves names as they were before it.
pub(super) struct Block<'a> {
    pub(super) statements: &'a Statements,
    pub(super) transaction: &'a Transaction,
    pub(super) request: Request<'a>,
}

impl Block<'_> {
    /// Returns the number of rows, if the action stores the result of a query.
    pub(super) async fn perform(&self, action: Action) -> Result<Option<u64>> {
        let mut names = match action {
            Action::Nothing | Action::Analyze(_) | Action::Lock { .. } => Vec::new(),
            Action::CreateTable(table) => return self.create(*table).await,
            Action::DropTables(names) => return self.remove(&names).await.map(|()| None),
            Action::Truncate { tables, restarts_identities } => {
                return self.truncate(&tables, restarts_identities).await.map(|()| None);
            }
            Action::Alter(change) => return self.alter(change).await.map(|()| None),
            Action::Convert { ref table, .. } | Action::RestartIdentity { ref table, .. } => {
                vec![table.name.clone()]
            }
            Action::SetFeed { ref table, .. } => vec![table.clone()],
            Action::CreateIndex { ref index, .. } => vec![index.table.clone()],
            Action::DropIndexes(ref all) => all.iter().map(|it| it.table.clone()).collect(),
        };
        names.dedup();
        self.in_place(action, &self.lookup(&names).await?).await.map(|()| None)
    }

    async fn lookup(&self, names: &[String]) -> Result<Vec<Arc<Table>>> {
        let node = &self.statements.node;
        let mut tables = Vec::new();
        for name in names {
            node.access().check_right_on(Right::Manage, name).map_err(definite)?;
            tables.push(node.table(name).await?);
        }
        Ok(tables)
    }

    async fn create(&self, table: NewTable) -> Result<Option<u64>> {
        let NewTable { name, schema, options, feed, query } = table;
        let definition = Definition { options, schema: schema.clone(), feed };
        let tables = self.transaction.tables();
        let mut view = self.transaction.view();
        let copy = tables.create(Arc::make_mut(&mut view.names), &name, definition).await?;
        let mut count = None;
        if let Some(query) = query {
            self.statements.node.access().check_right_on(Right::Write, &name)?;
            let rows = input_rows(self.statements.rows(&query, self.request).await?);
            count = Some(self.statements.fill(&copy, &Arc::new(schema), rows, self.request).await?);
        }
        if count.is_some_and(|count| count > 0) {
            self.transaction.note_filled(copy.id);
        }
        self.transaction.set_view(view)?;
        Ok(count)
    }

    async fn remove(&self, names: &[String]) -> Result<()> {
        let tables = self.transaction.tables();
        let mut view = self.transaction.view();
        for table in self.lookup(names).await? {
            tables.remove(Arc::make_mut(&mut view.names), &table).await?;
            view.dropped_columns.remove(&table.id);
        }
        Ok(self.transaction.set_view(view)?)
    }

    async fn truncate(&self, names: &[String], restarts_identities: bool) -> Result<()> {
        let tables = self.transaction.tables();
        let mut view = self.transaction.view();
        for table in self.lookup(names).await? {
            view.replace(&tables, &table, CopyPurpose::Truncate { restarts_identities }).await?;
        }
        Ok(self.transaction.set_view(view)?)
    }

    async fn alter(&self, change: Box<SchemaChange>) -> Result<()> {
        let table = self.statements.table_to_alter(&change.table).await?;
        let rekeys = matches!(change.schema.change, Some(Change::Rekey { .. }));
        let dropped = dropped_columns(&change);
        if self.transaction.is_private(table.id) {
            if rekeys {
                return self.rekey(&table, &change).await;
            }
        } else if !dropped.is_empty() {
            return self.hide_columns(&change, dropped);
        } else if rekeys && self.transaction.view().dropped_columns.contains_key(&table.id) {
            return Err(needs_commit(
                "changing a primary key or a shard key after dropping a column",
            ));
        }
        let is_preliminary = change.is_preliminary;
        self.in_place(Action::Alter(change), &[table]).await?;
        if is_preliminary { Err(Failure::Outdated) } else { Ok(()) }
    }

    async fn rekey(&self, table: &Table, change: &SchemaChange) -> Result<()> {
        let schema = Arc::new(change.schema.advanced());
        let rows = self.statements.rows_to_rekey(table, &schema, self.request)?;
        self.transaction.store(table.id).await?;
        let mut view = self.transaction.view();
        let purpose = CopyPurpose::Rekey(Box::new(change.schema.advanced()), change.partition);
        let copy = view.replace(&self.transaction.tables(), table, purpose).await?;
        if self.statements.fill(&copy, &schema, rows, self.request).await? > 0 {
            self.transaction.note_filled(copy.id);
        }
        Ok(self.transaction.set_view(view)?)
    }

    fn hide_columns(&self, change: &SchemaChange, dropped: BTreeSet<ColumnId>) -> Result<()> {
        let before = change.table.schema.as_ref().ok_or(Failure::Outdated)?;
        if without_columns(before, &dropped)? != change.schema {
            let what = "DROP COLUMN along with other actions inside a transaction block";
            return Err(Error::unsupported(what).with_hint("Use separate statements.").into());
        }
        let mut view = self.transaction.view();
        let all = view.dropped_columns.entry(TableId::new(change.table.id)).or_default();
        all.extend(dropped);
        without_columns(before, all)?;
        Ok(self.transaction.set_view(view)?)
    }

    /// Performs an action as if there were no block, and notes what no rollback can undo.
    async fn in_place(&self, action: Action, tables: &[Arc<Table>]) -> Result<()> {
        let transaction = self.transaction;
        let changes_schema = matches!(action, Action::Alter(_) | Action::Convert { .. });
        let moves_counter = matches!(action, Action::RestartIdentity { .. });
        for table in tables {
            if transaction.is_private(table.id) && matches!(action, Action::SetFeed { .. }) {
                return Err(needs_commit("changing the feed of a new or truncated table"));
            }
            if changes_schema {
                self.empty_buffer(table).await?;
            }
        }
        let result = Box::pin(self.statements.perform(action, self.request)).await;
        let is_unknown = matches!(&result, Err(Failure::Error(error))
            if error.state() == SqlState::STATEMENT_COMPLETION_UNKNOWN);
        if result.is_ok() || is_unknown {
            for table in tables {
                self.note_change(table, moves_counter);
            }
        }
        result.map(drop)
    }

    fn note_change(&self, table: &Table, moves_counter: bool) {
        if self.transaction.is_private(table.id) {
            self.transaction.note_stored(table.id, self.transaction.tick());
            if !moves_counter || !self.transaction.tables().shares_identities(table) {
                return;
            }
        }
        self.warn_lasting(table, "this change to");
    }

    /// Buffered edits are bound to their schema, and a check must see their rows.
    async fn empty_buffer(&self, table: &Table) -> Result<()> {
        let transaction = self.transaction;
        if transaction.is_private(table.id) {
            transaction.store(table.id).await?;
            return Ok(());
        }
        if !transaction.release_snapshot() {
            return Err(needs_commit("altering a table after using rows above READ COMMITTED"));
        }
        // A rollback could not bring back the old values, and a retry would change them twice.
        if !transaction.only_fills(table.id, self.request).await? {
            return Err(needs_commit("altering a table after deleting or overwriting its data"));
        }
        if !transaction.has_written(table.id) {
            return Ok(());
        }
        match transaction.flush(table.id).await {
            Ok(()) => self.warn_lasting(table, "every earlier write to"),
            Err(error) => {
                // After a rollback to a savepoint, the commit would repeat the writes.
                if error.state() == SqlState::STATEMENT_COMPLETION_UNKNOWN {
                    transaction.note_doubt(error.clone());
                }
                return Err(error.into());
            }
        }
        transaction.note_early_commit();
        Ok(())
    }

    fn warn_lasting(&self, table: &Table, what: &str) {
        self.transaction.note_changed_at_once(&table.name);
        let name = &table.name;
        let message =
            format!("{what} table \"{name}\" takes effect now, and a rollback will not undo it");
        self.request.host.notice(Error::new(SqlState::WARNING, message));
    }
}

fn dropped_columns(change: &SchemaChange) -> BTreeSet<ColumnId> {
    let after = change.schema.advanced();
    let before = change.table.schema.iter().flat_map(|schema| &schema.columns);
    before.map(|column| column.id).filter(|id| after.position_of(*id).is_none()).collect()
}

fn needs_commit(what: &str) -> Failure {
    Error::unsupported(format_args!("{what} in the same transaction"))
        .with_hint(COMMIT_FIRST)
        .into()
}
