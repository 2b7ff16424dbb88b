//! The lock table as the commands of a batch see it, before the batch is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_store::{StoreError, Transaction};
use breccia_types::{TableId, Timestamp};

use super::holders::{Holders, effective_mode};
use super::records::Summary;
use super::spills::Spills;
use super::{Attempt, Claim, Decision, LockMode, LockTable, Part};
use crate::frozen;

/// A lock table together with the changes of the batch so far. The table itself is never copied.
pub(crate) struct WorkingLocks<'l> {
    base: &'l LockTable,
    changes: LockChanges,
}

/// What a batch changes in a lock table. In the maps, `None` stands for a removal.
#[derive(Default)]
pub(crate) struct LockChanges {
    parts: BTreeMap<Attempt, Option<Arc<Part>>>,
    decisions: BTreeMap<Attempt, Option<Decision>>,
    holders: Holders,
    part_bytes: usize,
    mark: u64,
    tables_with_feeds: Option<BTreeSet<TableId>>,
    frozen: Option<BTreeSet<TableId>>,
    spills: Option<Spills>,
}

impl<'l> WorkingLocks<'l> {
    pub(crate) fn new(base: &'l LockTable) -> Self {
        let changes =
            LockChanges { part_bytes: base.part_bytes, mark: base.mark, ..LockChanges::default() };
        Self { base, changes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.part_bytes == 0 && self.frozen().is_empty() && self.spills().is_empty()
    }

    pub(crate) fn blocks(&self, claim: &Claim) -> bool {
        frozen::blocks(self.frozen(), claim)
            || self.base.holders.block(claim, &self.changes.holders, self.tables_with_feeds())
    }

    /// Whether a command outside transactions must be rejected for a lock.
    pub(crate) fn hold_back(
        &self,
        claims: &[Claim],
        transaction: &Transaction<'_>,
    ) -> Result<bool, StoreError> {
        for claim in claims {
            if self.blocks(claim) || self.spills().block(claim, &|raw| transaction.get_raw(raw))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn effective_mode(&self, table: TableId, mode: LockMode) -> LockMode {
        effective_mode(table, mode, self.tables_with_feeds())
    }

    fn tables_with_feeds(&self) -> &BTreeSet<TableId> {
        self.changes.tables_with_feeds.as_ref().unwrap_or(&self.base.tables_with_feeds)
    }

    pub(crate) fn set_tables_with_feeds(&mut self, tables: BTreeSet<TableId>) {
        self.changes.tables_with_feeds = Some(tables);
    }

    fn frozen(&self) -> &BTreeSet<TableId> {
        self.changes.frozen.as_ref().unwrap_or(&self.base.frozen)
    }

    pub(crate) fn set_frozen(&mut self, tables: BTreeSet<TableId>) {
        self.changes.frozen = Some(tables);
    }

    pub(super) fn is_frozen(&self, table: TableId) -> bool {
        self.frozen().contains(&table)
    }

    /// Whether a table is frozen, and no transaction that may commit has a write for it.
    pub(crate) fn is_final(&self, table: TableId) -> bool {
        let mut rows = self.parts().flat_map(|part| &part.rows);
        self.is_frozen(table)
            && !rows.any(|row| row.table == table && row.write.is_some())
            && self.spills().on(table).all(|spill| spill.prepared_at().is_none())
    }

    pub(crate) fn spills(&self) -> &Spills {
        self.changes.spills.as_ref().unwrap_or(&self.base.spills)
    }

    pub(super) fn spills_mut(&mut self) -> &mut Spills {
        self.changes.spills.get_or_insert_with(|| self.base.spills.clone())
    }

    /// Lists the parts, some of them twice.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Arc<Part>> {
        let attempts = self.base.parts.keys().chain(self.changes.parts.keys());
        attempts.filter_map(|attempt| self.part(attempt))
    }

    pub(super) const fn part_bytes(&self) -> usize {
        self.changes.part_bytes
    }

    pub(super) fn part(&self, attempt: &Attempt) -> Option<&Arc<Part>> {
        self.changes.parts.get(attempt).map_or_else(|| self.base.parts.get(attempt), Option::as_ref)
    }

    pub(super) fn add_part(&mut self, part: Part) {
        self.changes.holders.lock(&part);
        self.changes.part_bytes += part.bytes;
        self.changes.parts.insert(part.attempt, Some(Arc::new(part)));
    }

    pub(super) fn take_part(&mut self, attempt: &Attempt) -> Option<Arc<Part>> {
        let part = Arc::clone(self.part(attempt)?);
        self.changes.holders.unlock(&part);
        self.changes.part_bytes -= part.bytes;
        self.changes.parts.insert(*attempt, None);
        Some(part)
    }

    pub(super) fn open_decision(&self, attempt: &Attempt) -> Option<&Decision> {
        let changed = self.changes.decisions.get(attempt);
        changed.map_or_else(|| self.base.decisions.get(attempt), Option::as_ref)
    }

    pub(super) fn add_decision(&mut self, decision: Decision) {
        self.changes.mark += 1;
        self.changes.decisions.insert(decision.attempt, Some(decision));
    }

    pub(super) fn remove_decision(&mut self, attempt: Attempt) {
        self.changes.decisions.insert(attempt, None);
    }

    /// Ends the batch, and returns its changes if there are any.
    pub(crate) fn into_changes(self, transaction: &mut Transaction<'_>) -> Option<LockChanges> {
        let Self { base, changes } = self;
        if changes.parts.is_empty() && changes.decisions.is_empty() {
            let has_rules = changes.tables_with_feeds.is_some() || changes.frozen.is_some();
            return (has_rules || changes.spills.is_some()).then_some(changes);
        }
        let floor = earliest_expiry(&base.parts, &changes.parts)
            .min(earliest_expiry(&base.decisions, &changes.decisions));
        Summary { mark: changes.mark, floor }.put(transaction);
        Some(changes)
    }
}

impl LockChanges {
    pub(crate) fn apply_to(self, table: &mut LockTable) {
        absorb(&mut table.parts, self.parts);
        absorb(&mut table.decisions, self.decisions);
        table.holders.absorb(self.holders);
        table.part_bytes = self.part_bytes;
        table.mark = self.mark;
        if let Some(spills) = self.spills {
            table.spills = spills;
        }
        if let Some(tables) = self.frozen {
            table.frozen = tables;
        }
        if let Some(tables) = self.tables_with_feeds {
            table.tables_with_feeds = tables;
        }
    }
}

fn earliest_expiry<T>(
    base: &BTreeMap<Attempt, T>,
    changes: &BTreeMap<Attempt, Option<T>>,
) -> Timestamp {
    let kept = base.keys().find(|attempt| !changes.contains_key(attempt));
    let added = changes.iter().find_map(|(attempt, value)| value.as_ref().map(|_| attempt));
    kept.into_iter().chain(added).min().map_or(Timestamp::MAX, |attempt| attempt.expires_at)
}

fn absorb<T>(base: &mut BTreeMap<Attempt, T>, changes: BTreeMap<Attempt, Option<T>>) {
    for (attempt, value) in changes {
        match value {
            Some(value) => base.insert(attempt, value),
            None => base.remove(&attempt),
        };
    }
}
