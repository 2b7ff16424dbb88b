//! The drafts of open transactions, and the commands that publish them.
//!
//! A transaction without writes to live tables publishes its *migration* with one command. Any other
//! first *prepares* it, then commits its rows together with a verdict, and then finishes it. In
//! between, no other command may change the tables, so the last step cannot fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_schema::Schema;
use breccia_shard::schema_rules::SchemaRule;
use breccia_types::access::RoleChange;
use breccia_types::limits::{INDEXES_MAX, SCHEMAS_BYTES_MAX};
use breccia_types::{IndexId, NodeId, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Rename, Switch, rejected, table_or_copy};
use crate::rules::{Changing, ListedIndex, PassOrigin, RulesRecord};
use crate::{MetaError, MetaRefusal, MetaReply, encode, refused, users};

/// A step of a transaction that alters tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationStep {
    /// Makes the shards enforce a draft, and freezes its table for all other writers.
    Draft {
        /// The name of the table.
        name: String,
        /// The table, or a private copy.
        table: TableId,
        /// The transaction.
        owner: Migrator,
        /// A random number that identifies all successive drafts of this freeze.
        lease: u64,
        /// Whether an earlier draft with this lease must still exist.
        continues: bool,
        /// The draft.
        schema: Box<Schema>,
    },
    /// Discards the draft with this lease, unless its migration is prepared.
    EndDraft(u64),
    /// Publishes a migration.
    Publish(Box<Migration>),
    /// Prepares a migration, and fences its names.
    Prepare {
        /// The migration.
        migration: Box<Migration>,
        /// The transaction.
        owner: Migrator,
        /// The names of the tables whose rows the transaction commits.
        written: BTreeSet<String>,
    },
    /// Publishes or discards the prepared migration, if it has this number.
    Finish {
        /// The number.
        number: u64,
        /// When its rows have committed, if they have.
        committed_at: Option<Timestamp>,
    },
}

/// The transaction that owns drafts. They end when its node no longer lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Migrator {
    /// The node of the transaction's client.
    pub node: NodeId,
    /// The id under which the transaction holds its locks.
    pub id: u64,
}

/// All changes that a transaction makes to the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// The names that pass to other tables.
    pub switches: BTreeMap<String, Switch>,
    /// The live tables that get other names. The switch of such a name may replace the table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renames: Vec<Rename>,
    /// The tables that get other schemas or indexes, under the names that they have afterward.
    pub alterations: Vec<TableAlteration>,
    /// The leases of the drafts that must still exist.
    pub leases: BTreeSet<u64>,
    /// The changes to users, whose grants name the tables as they are afterward.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<RoleChange>,
}

/// The new schema and indexes of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableAlteration {
    /// The table, its name, and the pass that rewrites its rows if they need one.
    pub origin: PassOrigin,
    /// The revision that the table's schema must have, or `None` if it must have none.
    pub revision: Option<u64>,
    /// The indexes that the table must have.
    pub former_indexes: Vec<IndexId>,
    /// The last draft, if the schema changes.
    pub schema: Option<Schema>,
    /// The indexes afterward, apart from the implied ones.
    pub indexes: Vec<ListedIndex>,
}

/// A migration whose rows are being committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparedMigration {
    /// The time of the prepare in microseconds, which exceeds that of all earlier migrations.
    pub number: u64,
    /// The transaction.
    pub owner: Migrator,
    written: BTreeSet<String>,
    migration: Migration,
}

/// What the catalog records about the migrations in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrations {
    /// The owner and the lease of each table's draft.
    pub drafts: BTreeMap<TableId, (Migrator, u64)>,
    /// The prepared migration. There is at most one.
    pub prepared: Option<PreparedMigration>,
    /// The number of the last migration that was prepared.
    pub last_number: u64,
    /// The revision that ends the last freeze, until it is installed.
    pub thaw: Option<u64>,
}

impl Migrations {
    pub(in crate::rules) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a private copy belongs to the prepared migration, and so cannot be discarded.
    pub(in crate::rules) fn needs_copy(&self, copy: TableId) -> bool {
        self.prepared.as_ref().is_some_and(|it| it.migration.copies().any(|own| own == copy))
    }

    /// Whether the prepared migration changes the schema of a table.
    pub(crate) fn reshapes(&self, table: TableId) -> bool {
        self.prepared
            .as_ref()
            .is_some_and(|it| it.migration.reshaped().any(|own| own.table == table))
    }
}

impl PreparedMigration {
    /// Whether the table with this name must not be used until the migration is finished.
    #[must_use]
    pub fn fences(&self, name: &str) -> bool {
        self.written.contains(name)
            || self.migration.switches.contains_key(name)
            || self.migration.renames.iter().any(|it| it.from == name || it.to == name)
            || self.migration.alterations.iter().any(|it| it.origin.name == name)
    }
}

impl Migration {
    /// Returns the holder of a name, unless the migration renames it.
    pub(super) fn keeps_name(&self, holder: Option<TableId>) -> Option<TableId> {
        holder.filter(|id| self.renames.iter().all(|rename| rename.table != *id))
    }

    /// Returns the live table that gets a name from another.
    pub(super) fn renamed_to(&self, name: &str) -> Option<&Rename> {
        self.renames.iter().find(|rename| rename.to == name)
    }

    /// Returns the live tables that are dropped or replaced, with their present names.
    fn discarded(&self) -> impl Iterator<Item = (&String, TableId)> {
        let is_replaced =
            |it: &&Rename| self.switches.get(&it.to).is_some_and(|it| it.copy.is_some());
        let renamed = self.renames.iter().filter(is_replaced).map(|it| (&it.from, it.table));
        self.switches.iter().filter_map(|(name, it)| Some((name, it.live?))).chain(renamed)
    }

    fn copies(&self) -> impl Iterator<Item = TableId> {
        self.switches.values().filter_map(|switch| switch.copy)
    }

    fn reshaped(&self) -> impl Iterator<Item = &PassOrigin> {
        self.alterations.iter().filter(|it| it.schema.is_some()).map(|it| &it.origin)
    }
}

impl RulesRecord {
    /// Removes the draft of a table, if it has one.
    pub(in crate::rules) fn end_draft(&mut self, table: TableId, now: Timestamp) {
        if self.migrations.drafts.remove(&table).is_some() {
            self.wanted.drafts.remove(&table);
            self.update_frozen(now);
            self.migrations.thaw = Some(self.revise(now));
        }
    }

    /// While a migration is prepared, the shards reject all reads of the tables that it reshapes or
    /// replaces. Otherwise, a query that has passed the fence could see its rows beside old tables.
    fn hide_tables(&mut self, migration: &Migration, is_hidden: bool, now: Timestamp) {
        for PassOrigin { name, table, .. } in migration.reshaped() {
            self.switch(name, now);
            self.wanted.typed.entry(*table).and_modify(|stamp| *stamp = self.wanted.revision);
        }
        for (name, live) in migration.discarded() {
            if is_hidden {
                self.wanted.retired.insert(live);
            } else {
                self.wanted.retired.remove(&live);
            }
            self.switch(name, now);
        }
    }
}

impl Changing<'_, '_, '_> {
    pub(super) fn migrate(&mut self, step: MigrationStep) -> Result<MetaReply, MetaError> {
        match step {
            MigrationStep::Draft { name, table, owner, lease, continues, schema } => {
                let present = self.rules.migrations.drafts.get(&table);
                let is_allowed = match present {
                    Some((_, own)) if continues => *own == lease,
                    Some((other, _)) => *other == owner,
                    None => !continues,
                };
                if !is_allowed {
                    return Ok(refused(MetaRefusal::Superseded));
                }
                return self.draft(&name, table, (owner, lease), *schema);
            }
            MigrationStep::EndDraft(lease) => {
                let prepared = self.rules.migrations.prepared.as_ref();
                if prepared.is_none_or(|it| !it.migration.leases.contains(&lease)) {
                    self.discard_drafts(&BTreeSet::from([lease]))?;
                }
            }
            MigrationStep::Publish(migration) => {
                if let Some(refusal) = self.obstacle_to(&migration)? {
                    return Ok(refusal);
                }
                self.publish_migration(*migration, self.now)?;
            }
            MigrationStep::Prepare { migration, owner, written } => {
                if let Some(refusal) = self.obstacle_to(&migration)? {
                    return Ok(refusal);
                }
                self.rules.hide_tables(&migration, true, self.now);
                // A recovery may have lost the numbers of migrations that have verdicts.
                let micros = u64::try_from(self.now.as_micros()).unwrap_or(0);
                let number = micros.max(self.rules.migrations.last_number + 1);
                self.rules.migrations.last_number = number;
                self.rules.migrations.prepared =
                    Some(PreparedMigration { number, owner, written, migration: *migration });
            }
            MigrationStep::Finish { number, committed_at } => {
                match (
                    self.rules.migrations.prepared.take_if(|it| it.number == number),
                    committed_at,
                ) {
                    (Some(it), Some(at)) => self.publish_migration(it.migration, at)?,
                    (Some(it), None) => self.discard_migration(&it.migration)?,
                    (None, _) => {}
                }
            }
        }
        Ok(MetaReply::Done)
    }

    fn draft(
        &mut self,
        name: &str,
        table: TableId,
        holder: (Migrator, u64),
        schema: Schema,
    ) -> Result<MetaReply, MetaError> {
        let is_current = |rule: &SchemaRule| {
            rule.schema.revision == breccia_schema::committed_revision(schema.revision)
                && !self.rules.wanted.retired.contains(&table)
        };
        let rule = self.records.schema_rule(table)?.filter(is_current);
        let Some((rule, described)) = rule.zip(table_or_copy(self.records, name, table)?) else {
            return Ok(refused(MetaRefusal::Superseded));
        };
        if let Some(pass) = self.rules.running_passes().find(|pass| pass.origin.table == table) {
            let reason = format!("table {name:?} is in use by pass {}", pass.origin.id);
            return Ok(refused(MetaRefusal::InUse { reason }));
        }
        let committed = Arc::clone(&rule.schema);
        let draft = SchemaRule { schema: schema.into(), ..rule };
        let mut drafts = self.rules.wanted.drafts.clone();
        drafts.insert(table, draft.clone());
        // Every command that installs the rules carries all drafts.
        if encode(&drafts).len() > SCHEMAS_BYTES_MAX / 4 {
            return Ok(rejected("open transactions have altered too many tables".to_owned()));
        }
        self.reset_drafted_counters(table, Some(&draft.schema))?;
        // The indexes must be able to read the draft's packed rows before it is published.
        self.locate_indexes(&described, &committed)?;
        self.rules.wanted.drafts = drafts;
        self.rules.migrations.drafts.insert(table, holder);
        self.rules.update_frozen(self.now);
        self.rules.revise(self.now);
        Ok(MetaReply::Done)
    }

    /// Returns the reason why a migration cannot be published now, if there is one.
    fn obstacle_to(&self, migration: &Migration) -> Result<Option<MetaReply>, MetaError> {
        let held = BTreeSet::from_iter(self.rules.migrations.drafts.values().map(|it| it.1));
        let mut is_current = migration.leases.is_subset(&held) && self.can_switch_all(migration)?;
        let mut indexes: usize =
            self.rules.wanted.indexes.values().map(|it| it.indexes.len()).sum();
        let mut adds_indexes = false;
        for alteration in &migration.alterations {
            let PassOrigin { name, table, .. } = &alteration.origin;
            let schema = self.records.schema_rule(*table)?.map(|rule| rule.schema);
            let stored_name = migration.renamed_to(name).map_or(name, |rename| &rename.from);
            is_current &= (self.rules.typed.private.contains_key(table)
                || table_or_copy(self.records, stored_name, *table)?.is_some())
                && !self.rules.wanted.retired.contains(table)
                && schema.map(|it| it.revision) == alteration.revision
                && self.index_ids(*table) == alteration.former_indexes;
            let added =
                alteration.indexes.len().saturating_sub(self.rules.listed_indexes(*table).len());
            indexes += added;
            adds_indexes |= added > 0;
        }
        Ok(if !is_current {
            Some(refused(MetaRefusal::Superseded))
        } else if let Some(refusal) = self.obstacle_to_renames(migration)? {
            Some(refusal)
        } else if let Err(reason) = users::changed_by(self.records, &migration.roles)? {
            Some(rejected(reason))
        } else if adds_indexes && indexes > INDEXES_MAX {
            Some(rejected(breccia_types::index::IndexError::TooManyInCluster.to_string()))
        } else if migration.alterations.iter().any(|it| it.schema.is_some()) {
            self.lack_of_room()
        } else {
            None
        })
    }

    /// Deletes the counters of the identities that only a table's present draft has, and that its
    /// next schema does not have with the same start.
    fn reset_drafted_counters(
        &mut self,
        table: TableId,
        next: Option<&Schema>,
    ) -> Result<(), MetaError> {
        let drafted = self.rules.wanted.drafts.get(&table).map(|rule| Schema::clone(&rule.schema));
        let Some((mut obsolete, committed)) = drafted.zip(self.records.schema_rule(table)?) else {
            return Ok(());
        };
        obsolete.columns.retain_mut(|column| {
            let identity_in = |schema: &Schema| schema.column_with_id(column.id)?.identity;
            let kept = identity_in(&committed.schema).is_some()
                || next.and_then(identity_in) == column.identity;
            column.identity.take().is_some() && !kept
        });
        self.prune_counters(table, &obsolete)
    }

    fn leased_tables(&self, leases: &BTreeSet<u64>) -> Vec<TableId> {
        let drafts = self.rules.migrations.drafts.iter();
        drafts.filter(|(_, (_, lease))| leases.contains(lease)).map(|(table, _)| *table).collect()
    }

    fn discard_drafts(&mut self, leases: &BTreeSet<u64>) -> Result<(), MetaError> {
        for table in self.leased_tables(leases) {
            self.reset_drafted_counters(table, None)?;
            self.rules.end_draft(table, self.now);
        }
        Ok(())
    }

    /// `at` is the time from which a restore to a moment has the new schemas.
    fn publish_migration(&mut self, migration: Migration, at: Timestamp) -> Result<(), MetaError> {
        for TableAlteration { origin, schema, .. } in &migration.alterations {
            self.reset_drafted_counters(origin.table, schema.as_ref())?;
        }
        // Shards thaw the tables with the same revision that brings their schemas.
        for table in self.leased_tables(&migration.leases) {
            self.rules.end_draft(table, self.now);
        }
        self.switch_names(&migration, at)?;
        // Another change of the users can have made these invalid since the prepare.
        for (name, user) in users::changed_by(self.records, &migration.roles)?.unwrap_or_default() {
            match user {
                Some(user) => self.records.put_user(&user),
                None => users::delete(self.records, &name)?,
            }
        }
        migration.alterations.into_iter().try_for_each(|it| self.alter(it, at))
    }

    fn alter(&mut self, alteration: TableAlteration, at: Timestamp) -> Result<(), MetaError> {
        let TableAlteration { origin, schema, indexes, .. } = alteration;
        let Some(mut table) = self.records.table(&origin.name)? else { return Ok(()) };
        let old = self.records.schema_rule(table.id)?.map(|rule| rule.schema);
        if let Some(mut new) = schema.as_ref().map(Schema::published) {
            if let Some(old) = old.as_ref().filter(|_| self.rules.retention(table.id).is_some()) {
                new.republish_rows(old);
            }
            if !new.rewrites().is_empty() {
                self.rules.start_rewrite(origin, &table, new.revision, self.now);
            }
            table = self.replace_schema(table, old.as_deref(), Some(new), at)?;
        }
        self.list_indexes(&table, &indexes)
    }

    fn discard_migration(&mut self, migration: &Migration) -> Result<(), MetaError> {
        self.rules.hide_tables(migration, false, self.now);
        self.rules.migrations.thaw = Some(self.rules.revise(self.now));
        self.discard_drafts(&migration.leases)?;
        migration.copies().try_for_each(|copy| self.discard(copy))
    }
}
