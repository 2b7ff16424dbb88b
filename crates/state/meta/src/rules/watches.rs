//! The watches by which a publish or rollback notices the writes that it would discard.
//!
//! Each staged or previous copy has a watch on the table that it would replace, and the shards
//! [mark](breccia_shard::watched) that table's first write. A node *holds* the watch, which freezes
//! the table, and then asks the shards for their marks. Its switch is accepted only while that same
//! hold lasts, so no write can come between the check and the switch.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::{Level, Table, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Changing, RulesRecord};
use crate::records::Records;
use crate::{MetaError, MetaRefusal, MetaReply, refused};

/// How long a table stays frozen if the node that holds its watch fails.
pub const HOLD_LEASE: Duration = Duration::from_secs(10);

/// The watches of all copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watches {
    copies: BTreeMap<TableId, Watch>,
    /// The revision that ends the last hold, until every shard has it.
    thaw: Option<u64>,
}

/// The watch of one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The table that the copy may replace.
    pub table: TableId,
    /// The revision in which the watch began.
    pub since: u64,
    /// The stamp that the table's schema had then.
    stamp: Option<u64>,
    hold: Option<Hold>,
    /// Whether the columns of an untyped table have changed since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_altered: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Hold {
    id: u64,
    until: Timestamp,
}

impl Watches {
    /// Returns the watch of a copy. It has none if it is older than the feature level or a
    /// recovery, or if it was staged without a live table.
    #[must_use]
    pub fn of(&self, copy: TableId) -> Option<Watch> {
        self.copies.get(&copy).copied()
    }

    /// Whether a hold has outlasted its lease.
    #[must_use]
    pub fn has_expired_hold(&self, now: Timestamp) -> bool {
        self.copies.values().filter_map(|watch| watch.hold).any(|hold| hold.until <= now)
    }

    /// Whether a shard may not know yet that a hold has ended.
    #[must_use]
    pub const fn is_thawing(&self) -> bool {
        self.thaw.is_some()
    }

    pub(super) fn held_tables(&self) -> impl Iterator<Item = TableId> {
        self.copies.values().filter(|watch| watch.hold.is_some()).map(|watch| watch.table)
    }

    pub(super) fn on_installed(&mut self, revision: u64) {
        self.thaw.take_if(|needed| *needed <= revision);
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Notes that the columns or the key template of an untyped table have changed.
pub(crate) fn on_altered(records: &mut Records<'_, '_>, table: TableId) -> Result<(), MetaError> {
    let Some(mut rules) = records.rules()? else { return Ok(()) };
    if records.level()? >= Level::SMALL_STATEMENTS && rules.wanted.watched.contains_key(&table) {
        let watches = rules.watches.copies.values_mut();
        watches.for_each(|watch| watch.is_altered |= watch.table == table);
        records.put_rules(&rules);
    }
    Ok(())
}

impl RulesRecord {
    /// Changes the watches, and brings the wanted rules into line with them.
    fn change_watches(&mut self, now: Timestamp, change: impl FnOnce(&mut Watches)) {
        let holds = self.watches.held_tables().count();
        change(&mut self.watches);
        let mut watched = BTreeMap::new();
        for watch in self.watches.copies.values() {
            let latest = watched.entry(watch.table).or_insert(watch.since);
            *latest = watch.since.max(*latest);
        }
        if watched != self.wanted.watched {
            self.wanted.watched = watched;
            self.revise(now);
        }
        self.update_frozen(now);
        if self.watches.held_tables().count() < holds {
            self.watches.thaw = Some(self.wanted.revision).filter(|it| *it > self.installed);
        }
    }

    pub(super) fn end_watch(&mut self, copy: TableId, now: Timestamp) {
        self.change_watches(now, |watches| watches.copies.retain(|other, _| *other != copy));
    }

    /// Ends all watches, because a recovery may have lost their marks.
    pub(super) fn end_watches(&mut self, now: Timestamp) {
        self.change_watches(now, |watches| watches.copies.clear());
    }

    fn end_holds(&mut self, now: Timestamp, has_ended: impl Fn(Hold) -> bool) {
        self.change_watches(now, |watches| {
            for watch in watches.copies.values_mut() {
                watch.hold.take_if(|hold| has_ended(*hold));
            }
        });
    }
}

impl Changing<'_, '_, '_> {
    /// Starts to watch `table` for `copy`. The caller must fence the name that clients use next.
    pub(super) fn watch(&mut self, copy: TableId, table: TableId) {
        if self.level < Level::SAFE_DEFAULTS {
            return;
        }
        let since = self.rules.revise(self.now);
        let stamp = self.rules.wanted.typed.get(&table).copied();
        self.rules.change_watches(self.now, |watches| {
            watches
                .copies
                .insert(copy, Watch { table, since, stamp, hold: None, is_altered: false });
        });
    }

    /// Freezes the table of a watch. Another hold of the same watch ends.
    pub(super) fn hold(&mut self, copy: TableId, since: u64, id: u64) -> MetaReply {
        let Some(watch) = self.rules.watches.of(copy).filter(|watch| watch.since == since) else {
            return refused(MetaRefusal::Superseded);
        };
        let hold = Some(Hold { id, until: self.now.saturating_add(HOLD_LEASE) });
        self.rules.change_watches(self.now, |watches| {
            watches.copies.insert(copy, Watch { hold, ..watch });
        });
        MetaReply::Done
    }

    pub(super) fn release(&mut self, id: u64) -> MetaReply {
        self.rules.end_holds(self.now, |hold| hold.id == id);
        MetaReply::Done
    }

    pub(super) fn release_expired(&mut self) {
        let now = self.now;
        self.rules.end_holds(now, |hold| hold.until <= now);
    }

    /// Returns a rejection if a switch that names a hold could discard writes or a schema change.
    pub(super) fn broken_hold(
        &self,
        live: Option<&Table>,
        copy: &Table,
        hold: Option<u64>,
    ) -> Result<Option<MetaReply>, MetaError> {
        let Some((live, id)) = live.zip(hold) else { return Ok(None) };
        let watch = self.rules.watches.of(copy.id).filter(|watch| watch.table == live.id);
        let Some(watch) = watch.filter(|watch| watch.hold.is_some_and(|hold| hold.id == id)) else {
            return Ok(Some(refused(MetaRefusal::Superseded)));
        };
        let keeps_schema = self.rules.wanted.typed.get(&live.id).copied() == watch.stamp
            || self.have_same_schema(live.id, copy.id)?;
        let keeps_columns = !watch.is_altered
            || (live.options.columns == copy.options.columns
                && live.options.key_template == copy.options.key_template);
        if keeps_schema && keeps_columns {
            return Ok(None);
        }
        let reason = format!(
            "table {:?} has been altered in the meantime; to undo that change, use \
             --discard-writes (discard_writes)",
            live.name
        );
        Ok(Some(refused(MetaRefusal::Typed { reason })))
    }
}
