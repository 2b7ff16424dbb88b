//! The private copies of a transaction block, and the switches that give them their names.

use std::collections::{BTreeMap, BTreeSet};

use breccia_schema::Schema;
use breccia_types::{IndexId, Partition, Table, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Definition, PrivateRecord, private_name, table_or_copy};
use crate::rules::typed::migrations::Migration;
use crate::rules::{Changing, drop_previous};
use crate::{MetaError, MetaRefusal, MetaReply, drop_with_grants, refused};

/// A step of a transaction block that creates, truncates or drops tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockChange {
    /// Stages a new table. A table that the block will drop may still have its name.
    Create {
        /// The name that the table will have.
        name: String,
        /// The table's definition.
        definition: Box<Definition>,
        /// The user who creates the table, and so keeps the grants on its name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        creator: Option<String>,
    },
    /// Stages an empty table that takes the place of a live table or of another private copy.
    Copy {
        /// The name that the copy will have.
        name: String,
        /// The table whose options, schema, indexes and identities the copy gets.
        original: TableId,
        /// The schema of the copy, if it differs.
        schema: Option<Box<Schema>>,
        /// The partition rule of the copy, if it differs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        partition: Option<Partition>,
        /// Whether the copy's identities start again.
        restarts_identities: bool,
    },
    /// Renews and ends leases. Copies that are live or gone are ignored.
    Keep {
        /// The copies that are still needed.
        renewed: BTreeSet<TableId>,
        /// The copies to drop.
        discarded: BTreeSet<TableId>,
    },
    /// Gives the reply of [`BlockChange::Commit`], but changes nothing. Only old logs have it.
    Check(BTreeMap<String, Switch>),
    /// Switches all of these names, or none. Only old logs have it.
    Commit(BTreeMap<String, Switch>),
}

/// The tables that have a name before and after a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// The table that must have the name, and is dropped.
    pub live: Option<TableId>,
    /// The private copy that gets the name.
    pub copy: Option<TableId>,
}

impl Changing<'_, '_, '_> {
    pub(in crate::rules) fn change_block(
        &mut self,
        change: BlockChange,
    ) -> Result<MetaReply, MetaError> {
        if matches!(change, BlockChange::Create { .. } | BlockChange::Copy { .. })
            && let Some(refusal) = self.lack_of_room()
        {
            return Ok(refusal);
        }
        match change {
            BlockChange::Create { name, definition, creator } => {
                self.stage_new(&name, *definition, creator)
            }
            BlockChange::Copy { name, original, schema, partition, restarts_identities } => {
                let reply =
                    self.stage_successor(&name, original, schema.map(|it| *it), partition)?;
                if restarts_identities && let MetaReply::Table { table } = &reply {
                    self.rules.typed.families.remove(&table.id);
                }
                Ok(reply)
            }
            BlockChange::Keep { renewed, discarded } => {
                for copy in renewed {
                    self.renew(copy);
                }
                discarded.into_iter().try_for_each(|copy| self.discard(copy))?;
                Ok(MetaReply::Done)
            }
            BlockChange::Check(ref switches) | BlockChange::Commit(ref switches) => {
                let migration = Migration { switches: switches.clone(), ..Migration::default() };
                if !self.can_switch_all(&migration)? {
                    return Ok(refused(MetaRefusal::Superseded));
                }
                if matches!(change, BlockChange::Commit(_)) {
                    migration.switches.iter().try_for_each(|(name, switch)| {
                        self.vacate(name, *switch)?;
                        self.fill(name, *switch)
                    })?;
                }
                Ok(MetaReply::Done)
            }
        }
    }

    fn stage_successor(
        &mut self,
        name: &str,
        original: TableId,
        schema: Option<Schema>,
        partition: Option<Partition>,
    ) -> Result<MetaReply, MetaError> {
        let Some(table) = table_or_copy(self.records, name, original)? else {
            return Ok(refused(MetaRefusal::UnknownTable));
        };
        let fresh = self.private_record(name, Some(original));
        let record = match self.rules.typed.private.get(&original) {
            Some(earlier) => PrivateRecord { kept_until: fresh.kept_until, ..earlier.clone() },
            None => match self.replaceable(name)? {
                Ok(_) => PrivateRecord { indexes: self.index_ids(original), ..fresh },
                Err(refusal) => return Ok(refusal),
            },
        };
        let reply =
            self.stage_like(&Table { name: name.to_owned(), ..table }, schema, partition)?;
        if let MetaReply::Table { table } = &reply {
            self.rules.typed.private.insert(table.id, record);
            self.reset_added_counters(original, table.id)?;
        }
        Ok(reply)
    }

    pub(in crate::rules) fn index_ids(&self, table: TableId) -> Vec<IndexId> {
        self.rules.indexes(table).iter().map(|index| index.id).collect()
    }

    pub(in crate::rules) fn can_switch_all(
        &self,
        migration: &Migration,
    ) -> Result<bool, MetaError> {
        for (name, switch) in &migration.switches {
            if !self.can_switch(name, *switch, migration)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn can_switch(
        &self,
        name: &str,
        switch: Switch,
        migration: &Migration,
    ) -> Result<bool, MetaError> {
        let live = self.records.table(name)?;
        if migration.keeps_name(live.as_ref().map(|it| it.id)) != switch.live
            || self.is_protected(live.as_ref())?
        {
            return Ok(false);
        }
        let Some(id) = switch.copy else { return Ok(true) };
        let Some(record) = self.rules.typed.private.get(&id) else { return Ok(false) };
        let predecessor = migration.renamed_to(name).map(|rename| rename.table).or(switch.live);
        // The copy would undo a change that was made to its original in the meantime.
        let is_current = record.replaces.is_none_or(|original| {
            predecessor == Some(original)
                && self.rules.wanted.typed.get(&original).copied() == record.stamp
                && self.index_ids(original) == record.indexes
                && !self.rules.wanted.retired.contains(&original)
        });
        Ok(is_current && self.records.table(&private_name(&record.name, id))?.is_some())
    }

    /// Drops tables, then renames others, and then makes the copies live.
    pub(in crate::rules) fn switch_names(
        &mut self,
        migration: &Migration,
        at: Timestamp,
    ) -> Result<(), MetaError> {
        for (name, switch) in &migration.switches {
            if switch.live.is_some() {
                self.vacate(name, *switch)?;
            }
        }
        self.rename_tables(&migration.renames, at)?;
        migration.switches.iter().try_for_each(|(name, switch)| self.fill(name, *switch))
    }

    /// Drops the table that has a name, unless a copy of it takes its place.
    fn vacate(&mut self, name: &str, switch: Switch) -> Result<(), MetaError> {
        let record = switch.copy.and_then(|id| self.rules.typed.private.get(&id));
        if record.is_none_or(|record| record.replaces.is_none() || record.replaces != switch.live) {
            let creator = record.and_then(|record| record.creator.as_deref());
            drop_with_grants(self.records, name, creator, self.level)?;
            drop_previous(self.records, name)?;
        }
        Ok(())
    }

    /// Gives a name to the copy of a switch, which may have been staged under another.
    fn fill(&mut self, name: &str, switch: Switch) -> Result<(), MetaError> {
        let Some(id) = switch.copy else { return Ok(()) };
        let Some(record) = self.rules.typed.private.get(&id).cloned() else { return Ok(()) };
        let Some(copy) = self.records.table(&private_name(&record.name, id))? else {
            return Ok(());
        };
        self.rename_rule(name, &copy)?;
        let live = self.records.table(name)?;
        if live.is_none() {
            drop_previous(self.records, name)?;
        }
        self.adopt(&PrivateRecord { name: name.to_owned(), ..record }, copy, live).map(drop)
    }
}
