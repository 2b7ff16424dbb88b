//! Definitions inside a transaction block, none of which takes effect before the commit.
//!
//! A new or truncated table is a private copy, a dropped one is only hidden, and an altered one gets
//! a draft.

use std::sync::Arc;

use breccia_node::typed::{BlockTables, CopyPurpose, Counted, Definition, TableNames};
use breccia_postgres_dialect::ddl::{Action, IndexName, NewTable, Step, Verification};
use breccia_postgres_dialect::{Analyzed, UserTable};
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::{Column, Schema};
use breccia_types::{Right, Table, TableId};
use futures::TryStreamExt;

use super::indexes::failed_index;
use super::locks::{Manner, needs};
use super::{Failure, is_restart};
use crate::load::input_rows;
use crate::{Request, Statements, Transaction};

type Result<T> = std::result::Result<T, Failure>;

/// One step of a statement in a block. `statements` resolves names as they were before the
/// statement, and has the step's permissions, as `tables` does.
pub(super) struct Block<'a> {
    pub(super) statements: &'a Statements,
    pub(super) tables: &'a BlockTables,
    pub(super) transaction: &'a Transaction,
    pub(super) request: Request<'a>,
}

impl Statements {
    /// Returns the number of rows, if a step stores the result of a query as a new table.
    pub(super) async fn perform_in(
        &self,
        transaction: &Transaction,
        mut steps: Vec<Step>,
        request: Request<'_>,
    ) -> Result<Option<u64>> {
        let before = self.within(request);
        let statements = before.as_deref().unwrap_or(self);
        let unrestricted = statements.unrestricted();
        let tables = transaction.tables();
        let all_tables = tables.acting_as(self.unrestricted().node.typed_tables());
        let own = Block { statements, tables: &tables, transaction, request };
        let entailed = Block { statements: &unrestricted, tables: &all_tables, ..own };
        let block = |step: &Step| if step.is_entailed { &entailed } else { &own };

        // The permissions of the statement itself come before any lock.
        for step in &steps {
            own.admit(step).await?;
        }
        for step in &steps {
            let locking = block(step).statements;
            locking.lock_for(&step.action, transaction, Manner::InBlock, request).await?;
        }
        statements.check_dependents(steps.iter().map(|step| &step.action), request).await?;

        let defines = |it: &Step| {
            !(is_restart(&it.action)
                || matches!(it.action, Action::Analyze(_) | Action::Lock { .. }))
        };
        let definitions = Vec::from_iter(steps.extract_if(.., |step| defines(step)));
        let mut count = None;
        if !definitions.is_empty() {
            let mut view = transaction.view();
            for step in definitions {
                if let Some(table) = altered_by(&step.action).filter(|_| step.is_entailed) {
                    transaction.note_entailed(TableId::new(table.id));
                }
                count = count.or(block(&step).perform(&mut view, step.action).await?);
            }
            transaction.set_view(view)?;
        }
        let after = self.within(request);
        let statements = after.as_deref().unwrap_or(self);
        for Step { action, .. } in steps {
            if let Action::RestartIdentity { table, .. } = &action {
                Block { statements, ..own }.admit_restart(table).await?;
            }
            statements.perform(action, request).await?;
        }
        Ok(count)
    }
}

fn altered_by(action: &Action) -> Option<&UserTable> {
    match action {
        Action::Alter(change) => Some(&change.table),
        Action::Freeze(table) => Some(table),
        _ => None,
    }
}

impl Block<'_> {
    async fn admit(&self, step: &Step) -> Result<()> {
        if let Action::Alter(change) = &step.action {
            self.admit_referrers(change).await?;
            // Entailing a change gives no right to test or to destroy values.
            let lost = |old: &Column| change.schema.position_of(old.id).is_none();
            let loses_column = change.table.schema.iter().flat_map(|it| &it.columns).any(lost);
            if step.is_entailed && (loses_column || change.schema.change.is_some()) {
                for right in [Right::Manage, Right::Read] {
                    self.statements.node.access().check_right_on(right, &change.table.name)?;
                }
            }
        }
        let created =
            if let Action::CreateTable(it) = &step.action { Some(&*it.name) } else { None };
        let names = needs(&step.action, Manner::InBlock).0.into_iter().chain(created);
        for name in names.filter(|_| !step.is_entailed) {
            self.statements.node.access().check_right_on(Right::Manage, name)?;
            let table = self.request.host.scope().catalog.table(name);
            if let Some(table) =
                table.filter(|it| self.transaction.has_pending_checks(TableId::new(it.id)))
            {
                let name = table.bare_name();
                let message =
                    format!("cannot change \"{name}\" because it has pending trigger events");
                let error = Error::new(SqlState::OBJECT_IN_USE, message);
                return Err(error.with_hint("Run SET CONSTRAINTS ALL IMMEDIATE first.").into());
            }
        }
        Ok(())
    }

    async fn perform(&self, view: &mut TableNames, action: Action) -> Result<Option<u64>> {
        let Self { statements, tables, .. } = *self;
        match action {
            Action::Use(_) => {}
            Action::Freeze(table) => self.freeze_unchanged(view, &table).await?,
            Action::Verify(verification) => self.verify_rows(*verification).await?,
            Action::VerifyLasting(table) => self.verify_lasting(&table).await?,
            Action::Convert { table, .. } => {
                statements.node.access().check_right_on(Right::Read, &table.name)?;
                return Err(needs_autocommit("converting a table"));
            }
            Action::Pack(_) => return Err(needs_autocommit("VACUUM")),
            Action::SetFeed { .. } => return Err(needs_autocommit("changing a table's feed")),
            Action::CreateTable(table) => return self.create(view, *table).await,
            Action::Refresh { table, schema, query } => {
                let live = statements.table_to_alter(&table).await?;
                let purpose =
                    CopyPurpose::Rewrite(Box::new(schema.copied(&schema)), table.partition);
                let copy = tables.replace(view, &live, purpose).await?;
                self.store(&copy, schema.columns.len(), query).await?;
            }
            Action::CarryCounter { table, column, to } => {
                self.carry_counter(view, &table, &column, to.as_deref()).await?;
            }
            Action::VerifyUnused { table, column } => {
                if self.counted(&table, &column).await?.1.is_called {
                    return Err(Failure::Outdated);
                }
            }
            Action::DropTables(names) => {
                for name in &names {
                    let table = statements.node.table(name).await?;
                    tables.remove(view, &table).await?;
                }
            }
            Action::Truncate { tables: names, restarts_identities } => {
                for name in &names {
                    let table = statements.node.table(name).await?;
                    tables
                        .replace(view, &table, CopyPurpose::Truncate { restarts_identities })
                        .await?;
                }
            }
            Action::Alter(change) => self.alter(view, *change).await?,
            Action::RenameTable { table, to, schema } => {
                self.rename_table(view, &table, &to, schema.as_deref()).await?
            }
            Action::CreateIndex { index, columns } => {
                let table = statements.node.table(&index.table).await?;
                tables.create_index(view, &table, &index.name, &columns).map_err(failed_index)?;
            }
            Action::RenameIndex { index, to } => self.rename_index(view, &index, Some(&to)).await?,
            Action::DropIndexes(indexes) => {
                for index in &indexes {
                    self.rename_index(view, index, None).await?;
                }
            }
            Action::Roles(actions) => self.change_roles(view, actions).await?,
            Action::Analyze(_) | Action::Lock { .. } | Action::RestartIdentity { .. } => {
                return Err(Error::internal("the action defines nothing").into());
            }
        }
        Ok(None)
    }

    async fn create(&self, view: &mut TableNames, table: NewTable) -> Result<Option<u64>> {
        let NewTable { name, schema, options, feed, query } = table;
        let columns = schema.columns.len();
        let copy = self.tables.create(view, &name, Definition { options, schema, feed }).await?;
        self.store(&copy, columns, query).await
    }

    /// Fills a private copy, which has this many columns, with the result of a query.
    async fn store(
        &self,
        copy: &Arc<Table>,
        columns: usize,
        query: Option<Arc<Analyzed>>,
    ) -> Result<Option<u64>> {
        let Some(query) = query else { return Ok(None) };
        self.statements.node.access().check_right_on(Right::Write, &copy.name)?;
        let rows = input_rows(self.statements.rows(&query, self.request).await?);
        let count =
            self.statements.fill(copy, Vec::from_iter(0..columns), rows, self.request).await?;
        if count > 0 {
            self.transaction.note_filled(copy.id);
        }
        Ok(Some(count))
    }

    async fn verify_rows(&self, Verification { query, error }: Verification) -> Result<()> {
        // A snapshot would miss the rows that others have committed since.
        let mut overlay = self.transaction.overlay();
        overlay.set_snapshot(None);
        let Statements { node, sql, .. } = self.statements.clone();
        let latest =
            Statements { node, sql: sql.with_overlay(overlay.clone()), overlay: Some(overlay) };
        let mut batches = latest.rows(&query, self.request).await?;
        while let Some(batch) = batches.try_next().await? {
            if let Some(detail) = batch.first().and_then(|row| row.first()) {
                return Err(error.with_detail(detail.text()?).into());
            }
        }
        Ok(())
    }

    async fn counted(&self, described: &UserTable, column: &str) -> Result<(Arc<Table>, Counted)> {
        let node = &self.statements.node;
        let table = node.table(&described.name).await?;
        // The draft of a shared table is already installed, to freeze it.
        if self.transaction.is_private(table.id) {
            self.transaction.install_draft(table.id).await?;
        }
        let counted = node.typed_tables().counted(&table, column).await?;
        Ok((table, counted))
    }

    async fn carry_counter(
        &self,
        view: &TableNames,
        from: &UserTable,
        column: &str,
        to: Option<&str>,
    ) -> Result<()> {
        let node = &self.statements.node;
        let (table, counted) = self.counted(from, column).await?;
        let Some(to) = to else {
            if counted.is_called {
                node.typed_tables().set_identity(&table, column, counted.last_value).await?;
            }
            return Ok(());
        };
        let node = node.catalog().with_names(Arc::new(view.clone()));
        let (table, tables) = (node.table(to).await?, node.typed_tables());
        let schema = node.catalog().schema_of(table.id).ok_or(Failure::Outdated)?;
        for column in &schema.columns {
            if counted.is_called {
                tables.set_identity(&table, &column.name, counted.last_value).await?;
            } else {
                tables.restart_identity(&table, &column.name, Some(counted.last_value)).await?;
            }
        }
        Ok(())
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
        Ok(self.tables.rename(view, &table, to).await?)
    }

    async fn rename_index(
        &self,
        view: &mut TableNames,
        index: &IndexName,
        to: Option<&str>,
    ) -> Result<()> {
        let table = self.statements.node.table(&index.table).await?;
        self.tables.rename_index(view, &table, &index.name, to).map_err(failed_index)
    }

    /// A restart must not outlast a rollback, so it needs a counter that only the transaction uses.
    async fn admit_restart(&self, described: &UserTable) -> Result<()> {
        let transaction = self.transaction;
        let table = self.statements.node.table(&described.name).await?;
        let is_shared = self.tables.shares_identities(&transaction.view(), &table);
        if !transaction.is_private(table.id) || is_shared {
            self.statements.node.access().check_right_on(Right::Manage, &table.name)?;
            return Err(needs_autocommit("restarting the identity of an existing table"));
        }
        transaction.note_stored(table.id, transaction.tick());
        Ok(transaction.install_draft(table.id).await?)
    }
}

/// The error for a change that no rollback could undo.
pub(super) fn needs_autocommit(what: &str) -> Failure {
    let message = format!("{what} cannot run inside a transaction block");
    let error = Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message);
    error.with_hint("Run the statement by itself.").into()
}
