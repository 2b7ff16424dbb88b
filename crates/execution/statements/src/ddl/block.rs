//! Definitions inside a transaction block, none of which takes effect before the commit.
//!
//! A new or truncated table is a private copy, a dropped one is only hidden, and an altered one gets
//! a draft.

use breccia_node::typed::{CopyPurpose, Definition, TableNames};
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::ddl::{Action, IndexName, NewTable};
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::Schema;
use breccia_types::Right;

use super::Failure;
use super::indexes::failed_index;
use super::locks::Manner;
use crate::load::input_rows;
use crate::{Request, Statements, Transaction};

type Result<T> = std::result::Result<T, Failure>;

/// One statement of a block. `statements` resolves names as they were before it.
pub(super) struct Block<'a> {
    pub(super) statements: &'a Statements,
    pub(super) transaction: &'a Transaction,
    pub(super) request: Request<'a>,
}

impl Block<'_> {
    /// Returns the number of rows, if the action stores the result of a query.
    pub(super) async fn perform(&self, action: Action, is_setval: bool) -> Result<Option<u64>> {
        let Self { statements, transaction, request } = *self;
        statements.lock_for(&action, transaction, Manner::InBlock, request).await?;
        let mut view = transaction.view();
        let mut count = None;
        match action {
            Action::Nothing | Action::Analyze(_) | Action::Lock { .. } => {
                return statements.perform(action, request).await;
            }
            Action::RestartIdentity { ref table, .. } => {
                self.admit_restart(table, is_setval).await?;
                return statements.perform(action, request).await;
            }
            Action::Convert { table, .. } => {
                statements.node.access().check_right_on(Right::Read, &table.name)?;
                return Err(needs_autocommit("converting a table"));
            }
            Action::Pack(_) => return Err(needs_autocommit("VACUUM")),
            Action::SetFeed { .. } => return Err(needs_autocommit("changing a table's feed")),
            Action::CreateTable(table) => count = self.create(&mut view, *table).await?,
            Action::DropTables(names) => {
                for name in &names {
                    let table = statements.node.table(name).await?;
                    transaction.tables().remove(&mut view, &table).await?;
                }
            }
            Action::Truncate { tables, restarts_identities } => {
                for name in &tables {
                    let table = statements.node.table(name).await?;
                    let purpose = CopyPurpose::Truncate { restarts_identities };
                    transaction.tables().replace(&mut view, &table, purpose).await?;
                }
            }
            Action::Alter(change) => self.alter(&mut view, *change).await?,
            Action::RenameTable { table, to, schema } => {
                self.rename_table(&mut view, &table, &to, schema.as_deref()).await?
            }
            Action::CreateIndex { index, columns } => {
                let table = statements.node.table(&index.table).await?;
                let created =
                    transaction.tables().create_index(&mut view, &table, &index.name, &columns);
                created.map_err(failed_index)?;
            }
            Action::RenameIndex { index, to } => {
                self.rename_index(&mut view, &index, Some(&to)).await?
            }
            Action::DropIndexes(indexes) => {
                for index in &indexes {
                    self.rename_index(&mut view, index, None).await?;
                }
            }
        }
        transaction.set_view(view)?;
        Ok(count)
    }

    async fn create(&self, view: &mut TableNames, table: NewTable) -> Result<Option<u64>> {
        let NewTable { name, schema, options, feed, query } = table;
        let columns = Vec::from_iter(0..schema.columns.len());
        let definition = Definition { options, schema, feed };
        let copy = self.transaction.tables().create(view, &name, definition).await?;
        let Some(query) = query else { return Ok(None) };
        self.statements.node.access().check_right_on(Right::Write, &name)?;
        let rows = input_rows(self.statements.rows(&query, self.request).await?);
        let count = self.statements.fill(&copy, columns, rows, self.request).await?;
        if count > 0 {
            self.transaction.note_filled(copy.id);
        }
        Ok(Some(count))
    }

    async fn rename_table(
        &self,
        view: &mut TableNames,
        described: &UserTable,
        to: &str,
        target: Option<&Schema>,
    ) -> Result<()> {
        let table = self.statements.table_to_alter(described).await?;
        for right in [Right::Read, Right::Write] {
            self.statements.node.access().check_right_on(right, &table.name)?;
            self.statements.node.access().check_right_on(right, to)?;
        }
        if let Some((before, target)) = described.schema.as_ref().zip(target) {
            self.redraft(view, &table, before, target).await?;
        }
        Ok(self.transaction.tables().rename(view, &table, to).await?)
    }

    async fn rename_index(
        &self,
        view: &mut TableNames,
        index: &IndexName,
        to: Option<&str>,
    ) -> Result<()> {
        let table = self.statements.node.table(&index.table).await?;
        self.transaction.tables().rename_index(view, &table, &index.name, to).map_err(failed_index)
    }

    /// As in PostgreSQL, no rollback undoes `setval`. A restart must not outlast one, so it needs a
    /// counter that only the transaction uses.
    async fn admit_restart(&self, described: &UserTable, is_setval: bool) -> Result<()> {
        let transaction = self.transaction;
        let table = self.statements.table_to_alter(described).await?;
        if !is_setval {
            let is_shared = transaction.tables().shares_identities(&transaction.view(), &table);
            if !transaction.is_private(table.id) || is_shared {
                return Err(needs_autocommit("restarting the identity of an existing table"));
            }
            transaction.note_stored(table.id, transaction.tick());
        }
        Ok(transaction.install_draft(table.id).await?)
    }
}

/// The error for a change that no rollback could undo.
pub(super) fn needs_autocommit(what: &str) -> Failure {
    let message = format!("{what} cannot run inside a transaction block");
    let error = Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message);
    error.with_hint("Run the statement by itself.").into()
}
