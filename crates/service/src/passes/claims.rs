//! Finds the entries of unique constraints that the leader must claim before it proposes a page.

use std::ops::ControlFlow;

use breccia_store::{Reader, StoreError, Transaction};
use bytes::Bytes;

use super::walk::walk;
use super::{Definition, Page, Position, Work};
use crate::applied::read_applied;
use crate::schema_rules;
use crate::typed::RowCodec;
use crate::unique::{Claim, EntryId, UniqueTable};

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
    /// transaction that was prepared before the phase started. Later writes claim for themselves.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn claims(
        &self,
        shard: &dyn Reader,
        definition: &Definition,
    ) -> Result<Option<PageClaims>, StoreError> {
        if !matches!(definition.work, Work::Check | Work::Claim) {
            return Ok(None);
        }
        let mut snapshot = Transaction::new(shard);
        // By this node's clock, a row may have expired that the log can still renew.
        snapshot.begin(read_applied(shard)?.stamp);
        let Some(rule) = schema_rules::installed(&snapshot, self.table)? else { return Ok(None) };
        let wanted: Vec<u32> = if definition.work == Work::Claim {
            rule.schema.uniques.iter().map(|unique| unique.id).collect()
        } else {
            rule.schema.pending_uniques().map(|unique| unique.id).collect()
        };
        // With another schema, applying the page ends the phase.
        if wanted.is_empty() || Some(rule.schema.revision) != definition.revision {
            return Ok(None);
        }
        let table = UniqueTable::new(self.table, &rule);
        let mut codec = RowCodec::new(rule.schema);
        let mut newest = definition.clone();
        newest.table.retention.keep_versions = Some(1);
        let from = Position { key: self.from.key.clone(), version: None };
        let mut claims = Vec::new();
        walk(&snapshot, &newest, &from, self.to.as_deref(), &mut |row| {
            let key = Bytes::copy_from_slice(row.key);
            for value in row.value.map(|row| codec.unique_values(row)).unwrap_or_default() {
                if wanted.contains(&value.constraint) {
                    let entry = EntryId { table: self.table, value };
                    claims.push(Claim { entry, key: key.clone() });
                }
            }
            ControlFlow::Continue(())
        })?;
        claims.sort_by_key(|claim| claim.entry.value.constraint);
        Ok((!claims.is_empty()).then_some(PageClaims { table, claims }))
    }
}
