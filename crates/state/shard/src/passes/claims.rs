//! Finds the entries of unique constraints that the leader must claim before it proposes a page.

use std::ops::ControlFlow;

use breccia_store::{Reader, StoreError, Transaction};
use breccia_types::TableId;
use bytes::Bytes;

use super::{Definition, Page, Position, Work};
use crate::applied::read_applied;
use crate::schema_rules;
use crate::transactions::pending_puts;
use crate::typed::{Checked, RowCodec};
use crate::unique::{Claim, EntryId, UniqueTable};
use crate::walk::walk;

/// The unique values of a page's rows.
#[derive(Debug)]
pub struct PageClaims {
    /// The table.
    pub table: UniqueTable,
    /// The claims, grouped by constraint.
    pub claims: Vec<Claim>,
}

impl Page {
    /// Returns the claims of the page, if there are any. The snapshot must contain every
    /// transaction that was prepared before the phase started. Later writes claim the values that
    /// they add to a row.
    ///
    /// # Errors
    /// Any error from reading the shard. The inner error is a row that does not fit the schema.
    pub fn claims(
        &self,
        shard: &dyn Reader,
        definition: &Definition,
    ) -> Result<Checked<Option<PageClaims>>, StoreError> {
        if !matches!(definition.work, Work::Check | Work::Claim) {
            return Ok(Ok(None));
        }
        let mut snapshot = Transaction::new(shard);
        // By this node's clock, a row may have expired that the log can still renew.
        snapshot.begin(read_applied(shard)?.timestamp);
        let Some(rule) = schema_rules::installed(&snapshot, self.table)? else {
            return Ok(Ok(None));
        };
        let wanted: Vec<u32> = if definition.work == Work::Claim {
            rule.schema.uniques.iter().map(|unique| unique.id).collect()
        } else {
            rule.schema.pending_uniques().map(|unique| unique.id).collect()
        };
        // With another schema, applying the page ends the phase.
        if wanted.is_empty() || Some(rule.schema.revision) != definition.revision {
            return Ok(Ok(None));
        }
        let table = UniqueTable::new(self.table, &rule);
        let mut claimer = Claimer {
            table: self.table,
            codec: RowCodec::named(&rule.name, rule.schema),
            wanted,
            claims: Vec::new(),
        };
        let mut newest = definition.clone();
        newest.table.retention.keep_versions = Some(1);
        let from = Position { key: self.from.key.clone(), version: None };
        let mut unreadable = None;
        walk(&snapshot, &newest, &from, self.to.as_deref(), &mut |row| {
            let Some(value) = row.value else { return ControlFlow::Continue(()) };
            let has_all_values = claimer.claim(&Bytes::copy_from_slice(row.key), value);
            // A recovery can lose a schema change and keep its rows, whose values would be hidden
            // until the change is repeated. A check finds such rows when its page is applied.
            if !has_all_values && definition.work == Work::Claim {
                unreadable = claimer.codec.decode(row.key, value).err();
            }
            if unreadable.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if let Some(violation) = unreadable {
            return Ok(Err(violation));
        }
        // An update claims none of the values that it keeps, and brings its row back even if the
        // row has expired since the prepare. A compaction may have removed that row, so the update
        // cannot be told from an insert.
        for put in pending_puts(shard, self.table)? {
            let is_in_page = put.key >= from.key && self.to.as_ref().is_none_or(|to| put.key < *to);
            if is_in_page && snapshot.get(table.rows.table, &put.key)?.is_none() {
                claimer.claim(&put.key, &put.value);
            }
        }
        let mut claims = claimer.claims;
        claims.sort_by_key(|claim| claim.entry.value.constraint);
        Ok(Ok((!claims.is_empty()).then_some(PageClaims { table, claims })))
    }
}

/// Collects the claims of rows.
struct Claimer {
    table: TableId,
    codec: RowCodec,
    /// The ids of the constraints that the pass builds.
    wanted: Vec<u32>,
    claims: Vec<Claim>,
}

impl Claimer {
    /// Adds the claims of a row, and returns whether it has a value in every wanted constraint.
    fn claim(&mut self, key: &Bytes, row: &[u8]) -> bool {
        let mut values = self.codec.unique_values(row);
        values.retain(|value| self.wanted.contains(&value.constraint));
        for &value in &values {
            let entry = EntryId { table: self.table, value };
            self.claims.push(Claim { entry, key: key.clone() });
        }
        values.len() == self.wanted.len()
    }
}
