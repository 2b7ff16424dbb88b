//! Saves a statement the reads of rows that it has locked.

use breccia_postgres_dialect::local;
use breccia_postgres_dialect::locking::LockedTable;
use breccia_postgres_values::{Result, Value};
use breccia_reader::only_key;
use breccia_reader::overlay::BufferedRow;
use breccia_types::lock::RowMode;
use breccia_types::{Table, TableKind};

use super::{Search, WINDOW_MIN};
use crate::reader::HeldRow;
use crate::write::{RowDecoder, bytes_of};

/// The most rows of a result that are reused.
const ROWS_MAX: usize = 16;
/// The most rows that the transaction may have buffered. A read that adds a row copies their map.
const BUFFERED_MAX: usize = 256;

impl Search<'_> {
    /// Locks and reads the row in one call if the query names its key, which also locks the table.
    /// This never waits, because a holder of the table can change what the query must read.
    pub(super) async fn lock_by_key(&self) -> Result<Option<HeldRow>> {
        let only = self.only_table().filter(|_| self.query.tests_only_key);
        let Some((table, locked)) = only else { return Ok(None) };
        let Some(revision) = self.reusable_revision(table, locked) else { return Ok(None) };
        let parameters = self.parameters(WINDOW_MIN)?;
        let reads =
            local::first_reads(&self.query.candidates, &parameters, self.request.host).await?;
        let [read] = reads.as_slice() else { return Ok(None) };
        let key = only_key(read, table, &self.statements.node);
        let is_needed = |key: &_| self.transaction.needs_lock(table.id, key, locked.mode);
        let Some(key) = key.filter(is_needed) else { return Ok(None) };
        let mut options = self.request.lock_options(self.stamp);
        options.revision = Some(revision);
        let row = self.transaction.lock_if_free(table, (key.clone(), locked.mode), options).await?;
        Ok(row.map(|row| HeldRow { table: table.id, key, row }))
    }

    /// Returns the stored rows from which some locked candidates were computed.
    pub(super) fn held_rows(&self, candidates: &[Vec<Value>]) -> Result<Vec<HeldRow>> {
        let mut held = Vec::new();
        if candidates.len() > ROWS_MAX {
            return Ok(held);
        }
        for (at, (table, locked)) in self.tables.iter().zip(&self.query.locking.tables).enumerate()
        {
            let revision @ Some(_) = self.reusable_revision(table, locked) else { continue };
            let mut decoder = RowDecoder::new(&locked.table);
            for candidate in candidates {
                let shown = bytes_of(candidate.get(self.query.width + 2 * at + 1))?;
                let value = Some(decoder.stored_form(shown));
                let key = self.key_of(candidate, at)?;
                held.push(HeldRow { table: table.id, key, row: BufferedRow { value, revision } });
            }
        }
        Ok(held)
    }

    /// Returns the revision of a table's schema, if a query would show a locked row as it is stored.
    fn reusable_revision(&self, table: &Table, locked: &LockedTable) -> Option<u64> {
        let schema = locked.table.schema.as_ref()?;
        let is_reusable = table.options.kind == TableKind::Plain
            && schema.is_enforced()
            && schema.rewrites().is_empty()
            && locked.mode != RowMode::KeyShare
            && !self.transaction.has_snapshot()
            && !self.request.options.is_analytical
            && self.transaction.size().steps <= BUFFERED_MAX;
        is_reusable.then_some(schema.revision)
    }
}
