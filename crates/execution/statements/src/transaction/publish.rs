//! Moves buffered rows into private copies, and commits a transaction that has defined tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_node::passes::Started;
use breccia_node::typed::{BlockTables, TableNames};
use breccia_postgres_values::{Error, Result};
use breccia_schema::{Alteration, ColumnId, Schema};
use breccia_types::{Right, Table, TableId};

use super::commit::conflict;
use super::definitions::View;
use super::log::Log;
use super::{Size, Transaction};
use crate::errors::{definite, partly_done};
use crate::load::unpublished;
use crate::{Request, Statements, error_of};

/// The size at which the buffered rows of private copies move to their shards.
pub(crate) const STORE_SIZE: Size = Size { steps: 10_000, bytes: 2 << 20 };

const CONFLICT: &str = "a concurrent change to a table, or the expiry of an uncommitted one";

impl Transaction {
    /// Stores the buffered rows of private copies if they are many. Unlike a spill, this writes them
    /// only once.
    pub(crate) async fn store_copies(&self) -> Result<()> {
        let Some(names) = self.names() else { return Ok(()) };
        let mut copies = Vec::new();
        let mut size = Size::default();
        for log in self.buffer.lock().logs.values() {
            if names.copy(&log.table.name) == Some(log.table.id) {
                let schema = self.node.catalog().schema_of(log.table.id);
                // Each unique value needs steps of its own.
                let factor = 1 + schema.map_or(0, |schema| schema.uniques.len());
                size = size.plus(Size { steps: factor * log.size().steps, ..log.size() });
                copies.push(log.table.id);
            }
        }
        if size.reaches(STORE_SIZE) {
            for copy in copies {
                self.store(copy).await?;
            }
        }
        Ok(())
    }

    /// Moves the buffered rows of a private copy to its shards.
    pub(crate) async fn store(&self, copy: TableId) -> Result<()> {
        let stamp = self.buffer.lock().logs.get(&copy).map(Log::last_stamp);
        let Some(stamp) = stamp.or_else(|| self.locks.last_spilled(copy)) else { return Ok(()) };
        let earlier = self.definitions.lock().copies.get(&copy).copied().unwrap_or_default();
        // The rows may be both stored and buffered after a failure, so no savepoint survives one.
        self.note_stored(copy, u64::MAX);
        self.flush(copy).await.map_err(unpublished)?;
        self.note_stored(copy, stamp.max(earlier));
        self.note_filled(copy);
        Ok(())
    }

    pub(super) fn has_defined(&self) -> bool {
        let definitions = self.definitions.lock();
        definitions.view.is_some()
            || !definitions.copies.is_empty()
            || !definitions.changed_at_once.is_empty()
    }

    /// Leaves only the edits of tables that stay live.
    async fn settle(&self, view: &View) -> Result<()> {
        for copy in view.names.copies() {
            self.store(copy).await?;
        }
        let copies = Vec::from_iter(self.definitions.lock().copies.keys().copied());
        for copy in copies {
            self.discard(copy);
        }
        for replaced in view.names.all().filter_map(|name| view.names.replaced(name)) {
            self.discard(replaced);
        }
        Ok(())
    }

    /// Tables and columns are removed after the rows have committed. Another transaction could
    /// commit in between, changing a row that was read while it still uses what is about to be removed.
    fn check_isolation(&self, view: &View) -> Result<()> {
        let replaced = view.names.all().find(|name| view.names.replaced(name).is_some());
        let removal = match replaced {
            Some(name) => format!("replaces or drops \"{name}\""),
            None if view.dropped_columns.is_empty() => return Ok(()),
            None => "drops a column".to_owned(),
        };
        let has_read = self.snapshot().is_some_and(|snapshot| snapshot.is_used());
        if !(self.has_snapshot() && (has_read || !self.written_tables().is_empty())) {
            return Ok(());
        }
        let what = format!(
            "reading or writing rows above READ COMMITTED in a transaction that also {removal}"
        );
        let hint = if replaced.is_none() {
            "Make that change in a transaction of its own."
        } else {
            "Make that change in a transaction of its own, or empty a table with DELETE."
        };
        Err(Error::unsupported(what).with_hint(hint))
    }

    /// Deleted rows may have moved into a copy that replaces a table. A failure between the two
    /// steps would lose either them or, in the other order, the rows of that table.
    fn check_moves(&self, replacements: &TableNames) -> Result<()> {
        let is_filled = |copy: TableId| self.definitions.lock().filled.contains(&copy);
        let target = replacements.all().find(|name| replacements.copy(name).is_some_and(is_filled));
        let Some(target) = target else { return Ok(()) };
        let buffer = self.buffer.lock();
        let source = buffer.logs.values().find(|log| log.has_deleted() && log.has_run_delete());
        let spilled = buffer.spilled.values().find(|it| it.has_deleted && it.has_run_delete);
        let source = source.map(|log| &log.table.name).or(spilled.map(|it| &it.name));
        let Some(source) = source else { return Ok(()) };
        let what = format!(
            "deleting from \"{source}\" in a transaction that also replaces the rows of \"{target}\""
        );
        let hint = "Delete in a later transaction, or use DELETE instead of TRUNCATE or DROP.";
        Err(Error::unsupported(what).with_hint(hint))
    }
}

impl Statements {
    /// Commits in several steps. An error after any lasting one is 40003, and lists them.
    pub(super) async fn commit_definitions(
        &self,
        transaction: &Transaction,
        request: Request<'_>,
    ) -> Result<()> {
        let early = std::mem::take(&mut transaction.definitions.lock().changed_at_once);
        let mut done =
            Vec::from_iter(early.keys().map(|name| format!("the immediate changes to \"{name}\"")));
        let result = self.commit_steps(transaction, &mut done, request).await;
        result.map_err(|it| if done.is_empty() { it } else { partly_done(&it, &done.join("; ")) })
    }

    /// Whatever destroys data comes after the steps that may have stored it elsewhere.
    async fn commit_steps(
        &self,
        transaction: &Transaction,
        done: &mut Vec<String>,
        request: Request<'_>,
    ) -> Result<()> {
        let view = transaction.view();
        transaction.settle(&view).await?;
        transaction.check_isolation(&view)?;
        let mut names = TableNames::clone(&view.names);
        // The deleted rows may have moved into a new table, which a failure would discard.
        let additions =
            if transaction.has_deleted() { names.take_additions() } else { TableNames::default() };
        transaction.check_moves(&names)?;
        let node = self.node.catalog().with_names(Arc::clone(&view.names));
        let mut narrowed = node.tables().await.map_err(definite)?;
        narrowed.retain(|table| view.dropped_columns.contains_key(&table.id));
        for table in &narrowed {
            node.access().check_right_on(Right::Manage, &table.name).map_err(definite)?;
        }
        let tables = transaction.tables();
        let has_names = view.names.all().next().is_some();
        if narrowed.len() < view.dropped_columns.len()
            || (has_names && !tables.prepare(&view.names).await.map_err(definite)?)
        {
            return Err(conflict(CONFLICT));
        }
        let steps = request.interruptible(transaction.steps()).await?;
        if publish(&tables, &additions).await? {
            done.push("the new tables".to_owned());
        }
        transaction.commit_steps(steps, false).await?;
        if !transaction.written_tables().is_empty() {
            done.push("the writes to existing tables".to_owned());
        }
        if publish(&tables, &names).await? {
            done.push("the creation, replacement and removal of tables".to_owned());
        }
        for table in &narrowed {
            let Some(columns) = view.dropped_columns.get(&table.id) else { continue };
            self.drop_columns(table, columns, request).await?;
            done.push(format!("the removal of columns from \"{}\"", table.name));
        }
        Ok(())
    }

    async fn drop_columns(
        &self,
        table: &Table,
        columns: &BTreeSet<ColumnId>,
        request: Request<'_>,
    ) -> Result<()> {
        let schema = self.node.catalog().schema_of(table.id).ok_or_else(|| conflict(CONFLICT))?;
        let to = without_columns(&schema, columns)?;
        let passes = self.node.passes();
        match passes.start_change(table, Some(schema.revision), to, None).await.map_err(error_of)? {
            Started::Running(pass) => self.await_pass(pass, request).await.map(drop),
            Started::Outdated => Err(conflict(CONFLICT)),
        }
    }
}

/// Returns whether there was anything to publish.
async fn publish(tables: &BlockTables, names: &TableNames) -> Result<bool> {
    let has_names = names.all().next().is_some();
    if has_names && !tables.publish(names).await.map_err(error_of)? {
        return Err(conflict(CONFLICT));
    }
    Ok(has_names)
}

/// Returns the first phase of the schema change that drops these columns.
pub(crate) fn without_columns(schema: &Schema, columns: &BTreeSet<ColumnId>) -> Result<Schema> {
    let dropped = schema.columns.iter().filter(|column| columns.contains(&column.id));
    let drops = Vec::from_iter(dropped.map(|it| Alteration::DropColumn { name: it.name.clone() }));
    if drops.len() == schema.columns.len() {
        return Err(Error::unsupported("a table without columns"));
    }
    schema.alter(&drops)
}
