//! Moves buffered rows into private copies, and commits a transaction that has defined tables.

use std::collections::BTreeSet;

use breccia_node::TableStep;
use breccia_node::typed::{Migration, TableNames};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::TableId;

use super::commit::conflict;
use super::log::Log;
use super::{Size, Transaction};
use crate::errors::definite;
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
        let named = names.copies();
        let mut copies = Vec::new();
        let mut size = Size::default();
        for log in self.buffer.lock().logs.values() {
            if named.contains(&log.table.id) {
                let schema = names
                    .schema(log.table.id)
                    .cloned()
                    .or_else(|| self.node.catalog().schema_of(log.table.id));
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
        self.names().is_some() || !self.definitions.lock().copies.is_empty()
    }

    /// Leaves only the edits of tables that stay live.
    async fn settle(&self, view: &TableNames) -> Result<()> {
        for copy in view.copies() {
            self.store(copy).await?;
        }
        let copies = Vec::from_iter(self.definitions.lock().copies.keys().copied());
        for table in copies.into_iter().chain(view.discarded().map(|(table, _)| table)) {
            self.discard(table);
        }
        Ok(())
    }

    /// Readers lock no tables, and a validation precedes the switch of the names. In between, another
    /// transaction could change a row that was read, and still use a table that is about to be replaced.
    fn check_isolation(&self, view: &TableNames) -> Result<()> {
        let has_read = self.isolation == Isolation::Serializable
            && self.snapshot().is_some_and(|snapshot| snapshot.is_used());
        let Some((_, name)) = view.discarded().next().filter(|_| has_read) else {
            return Ok(());
        };
        let what = format!(
            "reading rows at SERIALIZABLE in a transaction that replaces or drops \"{name}\""
        );
        Err(Error::unsupported(what).with_hint("Use a lower isolation level for the migration."))
    }

    /// Commits the rows and the definitions together. Returns the altered tables that have rows.
    async fn publish(&self, request: Request<'_>) -> Result<Vec<(TableId, String)>> {
        let view = self.view();
        self.settle(&view).await?;
        self.check_isolation(&view)?;
        let steps = request.interruptible(self.steps()).await?;
        if view.weight() == 0 {
            return self.commit_steps(steps).await.map(|()| Vec::new());
        }
        let mut written = self.definitions.lock().filled.clone();
        written.extend(self.written_tables());
        let tables = self.tables();
        let entailed = self.definitions.lock().entailed.clone();
        let migration = tables.migration(&view, &entailed).await.map_err(definite)?;
        let migration = migration.ok_or_else(|| conflict(CONFLICT))?;
        if !(steps.is_empty() && self.locks.spills().is_empty()) {
            self.commit_prepared(&view, migration, steps).await?;
        } else if !tables.publish(&view, migration).await.map_err(error_of)? {
            return Err(conflict(CONFLICT));
        }
        let used = view.altered().filter(|(id, _)| written.contains(id) || !self.is_private(*id));
        Ok(used.map(|(id, name)| (id, name.to_owned())).collect())
    }

    /// If this node fails at any point, the meta shard's leader completes the work.
    async fn commit_prepared(
        &self,
        view: &TableNames,
        migration: Migration,
        steps: Vec<TableStep>,
    ) -> Result<()> {
        let tables = self.tables();
        let transactions = self.node.transactions();
        let preparing = tables.prepare(migration, self.locks.migrator(0), self.written_names());
        let number = preparing.await.map_err(definite)?.ok_or_else(|| conflict(CONFLICT))?;
        let spills = self.locks.spills();
        let mut result = match transactions.verdict(number).await {
            Ok(Some(verdict)) => self.commit_deciding(steps, &verdict).await.map(|it| it.at),
            Ok(None) => Err(conflict(CONFLICT)),
            Err(error) => Err(definite(error)),
        };
        if let Err(error) = &result
            && error.state() == SqlState::STATEMENT_COMPLETION_UNKNOWN
        {
            let committed_at = transactions.resolve_migration(number).await;
            result = committed_at.map_err(|_| error.clone())?.ok_or_else(|| conflict("a failover"));
        }
        tables.finish(view, number, result.as_ref().ok().copied()).await;
        result?;
        self.locks.drain(&spills).await;
        Ok(())
    }

    fn written_names(&self) -> BTreeSet<String> {
        let buffer = self.buffer.lock();
        let buffered = buffer.logs.values().map(|log| &log.table);
        let spilled = buffer.spilled.values().map(|spilled| &spilled.table);
        buffered.chain(spilled).map(|table| table.name.clone()).collect()
    }
}

impl Statements {
    /// Commits a transaction that has defined tables. It then waits for the rewrites and the index
    /// builds that follow, so that other protocols see the new rows and the next migration can start.
    pub(crate) async fn commit_definitions(
        &self,
        transaction: &Transaction,
        request: Request<'_>,
    ) -> Result<()> {
        let result = transaction.publish(request).await;
        transaction.locks.release_all(result.is_ok()).done().await;
        for (table, name) in result? {
            let waiting = async {
                if let Some(pass) = transaction.tables().running_pass(table) {
                    // The transaction has committed, whatever becomes of this wait.
                    let _rewritten = self.await_pass(pass, request).await;
                }
                self.await_builds(&name, request).await;
            };
            request.cancel.run_until_cancelled(waiting).await;
        }
        Ok(())
    }
}
