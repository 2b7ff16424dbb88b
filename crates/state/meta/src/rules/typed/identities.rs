//! The counters from which nodes reserve the values of identity columns.
//!
//! A table and its copies form a *family* with one set of counters, so that neither a publish nor a
//! rollback repeats a value. The family has the id of its first table.

use std::collections::BTreeMap;

use breccia_schema::{Column, Schema};
use breccia_store::{Reader, key};
use breccia_types::{Level, TableId};
use serde::{Deserialize, Serialize};

use super::TypedRecord;
use crate::records::{self, Records};
use crate::rules::{Changing, RulesRecord};
use crate::{MetaError, MetaRefusal, MetaReply, decode, refused};

/// A recovery skips this fraction of the remaining values, up to [`SKIPPED_MAX`].
const SKIPPED_DIVISOR: i64 = 16;
const SKIPPED_MAX: i64 = 1 << 32;

/// The counter of one column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    /// The id of the column.
    pub column: u16,
    /// The highest value that may be in use.
    pub last: i64,
}

/// A change to a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CounterChange {
    /// Reserves values. The reply is [`MetaReply::Reserved`].
    Reserve(u32),
    /// Makes this the next value, or else the column's start.
    Restart(Option<i64>),
    /// Ensures that all further values follow this one.
    Raise(i64),
    /// Makes this the value that was used last.
    Set(i64),
}

/// Reads the counters of a family from a meta shard.
///
/// # Errors
/// [`MetaError`] if the shard cannot be read.
pub fn read(shard: &dyn Reader, family: TableId) -> Result<Vec<Counter>, MetaError> {
    let stored = shard.get(&key::own(&records::counters(family)))?;
    stored.map_or(Ok(Vec::new()), |stored| decode(&stored))
}

impl Counter {
    /// Returns the counter of an identity column, which `stored` lacks until its first use.
    #[must_use]
    pub fn of(column: &Column, stored: &[Self]) -> Option<Self> {
        let last = column.identity?.before_start();
        let found = stored.iter().find(|counter| counter.column == column.id.0);
        Some(found.copied().unwrap_or(Self { column: column.id.0, last }))
    }

    fn store_in(self, counters: &mut Vec<Self>) {
        counters.retain(|other| other.column != self.column);
        counters.push(self);
    }
}

impl TypedRecord {
    /// Returns the family of a table.
    #[must_use]
    pub fn family(&self, table: TableId) -> TableId {
        self.families.get(&table).copied().unwrap_or(table)
    }

    /// Returns a number that changes when the reserved values of a column become invalid.
    #[must_use]
    pub fn epoch(&self, family: TableId, column: u16) -> i64 {
        self.epochs.get(&family).and_then(|epochs| epochs.get(&column)).copied().unwrap_or_default()
    }

    pub(super) fn share_counters(&mut self, live: TableId, copy: TableId) {
        self.families.insert(copy, self.family(live));
    }
}

impl RulesRecord {
    /// Removes a table from its family, and deletes the counters if no other table uses them.
    pub(super) fn release_counters(&mut self, records: &mut Records<'_, '_>, table: TableId) {
        let family = self.typed.families.remove(&table).unwrap_or(table);
        if !self.wanted.typed.keys().any(|other| self.typed.family(*other) == family) {
            records.delete_counters(family);
            self.typed.epochs.remove(&family);
        }
    }
}

impl Changing<'_, '_, '_> {
    pub(super) fn count(
        &mut self,
        table: TableId,
        column: u16,
        step: CounterChange,
    ) -> Result<MetaReply, MetaError> {
        let superseded = Ok(refused(MetaRefusal::Superseded));
        let Some(rule) = self.records.schema_rule(table)? else { return superseded };
        // The successor of a replaced table may have a copy of its counters.
        if matches!(step, CounterChange::Reserve(_))
            && self.level >= Level::SAFE_DEFAULTS
            && self.rules.wanted.retired.contains(&table)
        {
            return superseded;
        }
        let draft = self.rules.wanted.drafts.get(&table).cloned();
        let mut columns = [&rule].into_iter().chain(&draft).flat_map(|it| &it.schema.columns);
        let Some(column) = columns.find(|it| it.id.0 == column && it.identity.is_some()) else {
            return superseded;
        };
        let family = self.rules.typed.family(table);
        let mut counters = self.records.counters(family)?;
        let stored = if step == CounterChange::Restart(None) { &[] } else { counters.as_slice() };
        let Some(mut counter) = Counter::of(column, stored) else { return superseded };
        let steps = column.identity.map(|identity| identity.steps).unwrap_or_default();
        let mut after = counter.last;
        counter.last = match step {
            CounterChange::Reserve(count) => {
                if steps.cycles && steps.remaining(column.ty, after) == 0 {
                    after = steps.first(column.ty).saturating_sub(steps.increment);
                }
                steps.advance(column.ty, after, count.into())
            }
            CounterChange::Restart(next) => {
                next.map_or(after, |it| it.saturating_sub(steps.increment))
            }
            CounterChange::Raise(used) => steps.later(after, used),
            CounterChange::Set(last) => last,
        };
        counter.store_in(&mut counters);
        self.records.put_counters(family, &counters);
        if matches!(step, CounterChange::Reserve(_)) {
            let epoch = self.rules.typed.epoch(family, counter.column);
            return Ok(MetaReply::Reserved { after, last: counter.last, epoch });
        }
        self.invalidate_blocks(family, counter.column);
        Ok(MetaReply::Done)
    }

    /// Deletes the counters that a discarded copy has left for the columns that this one adds.
    pub(super) fn reset_added_counters(
        &mut self,
        original: TableId,
        copy: TableId,
    ) -> Result<(), MetaError> {
        let draft = self.rules.wanted.drafts.get(&original).cloned();
        let before = draft.or(self.records.schema_rule(original)?);
        let Some((before, after)) = before.zip(self.records.schema_rule(copy)?) else {
            return Ok(());
        };
        let mut added = Schema::clone(&after.schema);
        added.columns.retain_mut(|column| {
            column.identity.take().is_some() && before.schema.column_with_id(column.id).is_none()
        });
        if added.columns.is_empty() { Ok(()) } else { self.prune_counters(copy, &added) }
    }

    /// Deletes the counters of columns that are no longer identities.
    pub(super) fn prune_counters(
        &mut self,
        table: TableId,
        schema: &Schema,
    ) -> Result<(), MetaError> {
        let mut family = self.rules.typed.family(table);
        // A dropped column keeps its counter, because a rollback can bring it back.
        let (obsolete, kept): (Vec<_>, Vec<_>) =
            self.records.counters(family)?.into_iter().partition(|counter| {
                schema.columns.iter().any(|it| it.id.0 == counter.column && it.identity.is_none())
            });
        if obsolete.is_empty() {
            return Ok(());
        }
        // So does a previous copy, whose family the table then leaves.
        let typed = &mut self.rules.typed;
        if self.records.level()? >= Level::SAFE_DEFAULTS
            && !typed.private.contains_key(&table)
            && self.rules.wanted.retired.iter().any(|other| typed.family(*other) == family)
        {
            typed.families.remove(&table);
            family = table;
        }
        for counter in obsolete {
            self.invalidate_blocks(family, counter.column);
        }
        self.records.put_counters(family, &kept);
        Ok(())
    }

    pub(super) fn restore_counters(
        &mut self,
        table: TableId,
        counters: &[Counter],
    ) -> Result<(), MetaError> {
        counters.iter().try_for_each(|counter| {
            self.count(table, counter.column, CounterChange::Raise(counter.last)).map(drop)
        })
    }

    /// Advances all counters, because shards may have rows from reservations that are lost.
    pub(super) fn skip_identities(&mut self) -> Result<(), MetaError> {
        // Nothing is stored until all is computed, so that a family skips only once.
        let mut raised = BTreeMap::new();
        for &table in self.rules.wanted.typed.keys() {
            let Some(rule) = self.records.schema_rule(table)? else { continue };
            let stored = self.records.counters(self.rules.typed.family(table))?;
            let skipped = rule.schema.columns.iter().filter_map(|column| {
                let counter = Counter::of(column, &stored)?;
                let steps = column.identity?.steps;
                let skipped = steps.remaining(column.ty, counter.last) / SKIPPED_DIVISOR;
                let last = steps.advance(column.ty, counter.last, skipped.min(SKIPPED_MAX));
                Some(Counter { last, ..counter })
            });
            raised.insert(table, Vec::from_iter(skipped));
        }
        raised.iter().try_for_each(|(table, counters)| self.restore_counters(*table, counters))
    }

    /// Invalidates the values that nodes have reserved for a column. The epoch is at least
    /// the current time, so that it also exceeds any that a recovery has lost.
    fn invalidate_blocks(&mut self, family: TableId, column: u16) {
        let epoch =
            self.rules.typed.epoch(family, column).saturating_add(1).max(self.now.as_micros());
        self.rules.typed.epochs.entry(family).or_default().insert(column, epoch);
    }
}
