//! Typed tables in the catalog.
//!
//! Each schema is a record of its own, so that the cost of a change does not depend on the schemas
//! of other tables. The rules list only the [stamps](breccia_shard::schema_rules).

mod copies;
pub mod history;
pub mod identities;
pub mod migrations;
mod renames;
mod schemas;
mod successors;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_schema::Schema;
use breccia_types::limits::SCHEMAS_BYTES_MAX;
use breccia_types::sql_name::SqlName;
use breccia_types::table::{live_name, staged_name};
use breccia_types::{Level, Partition, RequestError, Table, TableId, TableOptions, Timestamp};
use serde::{Deserialize, Serialize};

use self::copies::PrivateRecord;
pub(crate) use self::copies::table_or_copy;
pub use self::copies::{BlockChange, COPY_LEASE, CopySource, Switch, is_private, private_name};
use self::identities::{Counter, CounterChange};
use self::migrations::MigrationStep;
pub use self::renames::Rename;
pub(crate) use self::schemas::{keep_columns, set_schema};
pub use self::schemas::{mirrored, renamed_columns};
pub(crate) use self::successors::FormerCounters;
use super::{Changing, RulesRecord, drop_previous};
use crate::records::Records;
use crate::{MetaError, MetaRefusal, MetaReply, create, drop_with_grants, refused};

/// Everything that defines a new typed table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    /// The options. The columns and the key template are taken from the schema instead.
    pub options: TableOptions,
    /// The schema, without a change in progress.
    pub schema: Schema,
    /// How long the table's feed keeps changes, or `None` for no feed.
    pub feed: Option<Duration>,
}

/// A change to the catalog that SQL statements or the restores of typed tables need.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TypedChange {
    /// Creates a typed table.
    Create {
        /// The table's name.
        name: String,
        /// The table's definition.
        definition: Box<Definition>,
    },
    /// Replaces tables with empty ones.
    Truncate {
        /// The names of the tables.
        names: BTreeSet<String>,
        /// Whether identities start again.
        restarts_identities: bool,
    },
    /// Starts to drop tables and their previous copies.
    Drop {
        /// The names of the tables.
        names: BTreeSet<String>,
    },
    /// Gives a staged copy the schema of a backup, or none, without checking its rows.
    Restore {
        /// The name of the live table.
        name: String,
        /// The id that the staged copy must have.
        staged: TableId,
        /// The schema.
        restored: Option<Box<RestoredSchema>>,
    },
    /// Creates a private copy, which only one statement knows.
    Stage {
        /// The name that the copy will have.
        name: String,
        /// The origin of the copy's definition.
        source: CopySource,
    },
    /// Extends the lease of a private copy.
    Renew(TableId),
    /// Makes writes wait for the table that a private copy will replace.
    Freeze(TableId),
    /// Makes a private copy live, and drops the table that it replaces.
    Publish {
        /// The name that the copy will have.
        name: String,
        /// The copy.
        copy: TableId,
    },
    /// Drops a private copy.
    Discard(TableId),
    /// Stages or keeps the private copies of a transaction block.
    Block(BlockChange),
    /// Drafts or publishes the definitions of a transaction block.
    Migrate(MigrationStep),
    /// Changes the counter of an identity column.
    Count {
        /// The table's name, for the audit log.
        name: String,
        /// The table.
        table: TableId,
        /// The id of the column.
        column: u16,
        /// The change.
        step: CounterChange,
    },
}

impl TypedChange {
    /// See [`MetaWrite::partition`](crate::MetaWrite::partition).
    pub(crate) fn partition(&self) -> Option<Partition> {
        match self {
            Self::Create { definition, .. }
            | Self::Stage { source: CopySource::New(definition), .. }
            | Self::Block(BlockChange::Create { definition, .. }) => {
                Some(definition.options.partition)
            }
            Self::Stage { source: CopySource::Live { partition, .. }, .. }
            | Self::Block(BlockChange::Copy { partition, .. }) => *partition,
            _ => None,
        }
    }
}

/// The schema of a table in a backup, and the values that its identities have reached.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoredSchema {
    /// The schema, without a change in progress.
    pub schema: Schema,
    /// The counters of the identity columns.
    pub counters: Vec<Counter>,
}

impl RestoredSchema {
    /// Parses the form in which a restore sends the schema to a node.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`].
    pub fn from_json(json: &str) -> Result<Self, RequestError> {
        let invalid = |reason| RequestError::InvalidArgument { argument: "schema", reason };
        if json.len() > SCHEMAS_BYTES_MAX {
            return Err(invalid(format!("it is larger than {SCHEMAS_BYTES_MAX} bytes")));
        }
        serde_json::from_str(json).map_err(|error| invalid(error.to_string()))
    }
}

/// What the catalog records about typed tables besides their schemas and counters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypedRecord {
    /// The total size of the schemas, in bytes.
    bytes: usize,
    /// The family of each table that shares the counters of an earlier one.
    families: BTreeMap<TableId, TableId>,
    /// By family and column, a number that changes when nodes must discard their reserved values.
    epochs: BTreeMap<TableId, BTreeMap<u16, i64>>,
    private: BTreeMap<TableId, PrivateRecord>,
    /// The staged copies that may replace a table with another schema.
    restored: BTreeSet<TableId>,
    /// The tables whose rows no shard has checked since a table restore or a recovery.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unverified: BTreeSet<TableId>,
    /// The tables whose rows may have columns that a recovery has lost, with its revision.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) recovered: BTreeMap<TableId, u64>,
    /// The tables whose unique values may lack entries, with the revision since which they may.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) unclaimed: BTreeMap<TableId, u64>,
}

impl TypedRecord {
    /// Whether the entries of a table's unique constraints must be rebuilt before they are trusted.
    #[must_use]
    pub fn lacks_entries(&self, table: TableId) -> bool {
        self.unclaimed.contains_key(&table)
    }

    /// Whether a table's rows must be packed again before it gets a column, whose id they may have used.
    #[must_use]
    pub fn may_have_lost_columns(&self, table: TableId) -> bool {
        self.recovered.contains_key(&table)
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Changing<'_, '_, '_> {
    pub(super) fn change_typed(&mut self, change: TypedChange) -> Result<MetaReply, MetaError> {
        match change {
            TypedChange::Create { name, definition } => self.create_typed(&name, *definition),
            TypedChange::Truncate { names, restarts_identities } => {
                self.truncate(&names, restarts_identities)
            }
            TypedChange::Drop { names } => self.drop_all(&names),
            TypedChange::Restore { name, staged, restored } => {
                self.restore_schema(&name, staged, restored.map(|it| *it))
            }
            TypedChange::Stage { name, source } => self.stage_private(&name, source),
            TypedChange::Renew(copy) => Ok(self.renew(copy)),
            TypedChange::Freeze(copy) => Ok(self.freeze(copy)),
            TypedChange::Publish { copy, .. } => self.publish_private(copy),
            TypedChange::Discard(copy) => self.discard(copy).map(|()| MetaReply::Done),
            TypedChange::Block(change) => self.change_block(change),
            TypedChange::Migrate(step) => self.migrate(step),
            TypedChange::Count { table, column, step, .. } => self.count(table, column, step),
        }
    }

    fn create_typed(&mut self, name: &str, definition: Definition) -> Result<MetaReply, MetaError> {
        let Definition { options, schema, feed } = definition;
        if let Some(refusal) = self.lack_of_room() {
            return Ok(refusal);
        }
        let reply = create(self.records, name.to_owned(), mirrored(options, &schema))?;
        if let MetaReply::Table { table } = &reply {
            self.rules.set_feed(table, feed, self.now);
            self.put_schema(name, table, schema.into())?;
        }
        Ok(reply)
    }

    fn drop_all(&mut self, names: &BTreeSet<String>) -> Result<MetaReply, MetaError> {
        for name in names {
            let Some(table) = self.records.table(name)? else {
                return Ok(refused(MetaRefusal::UnknownTable));
            };
            if self.is_protected(Some(&table))? {
                return Ok(refused(MetaRefusal::TableProtected));
            }
            // The objects of a temporary schema refer only to each other, and are dropped together.
            let is_temporary = SqlName::of(name).temporary_owner().is_some();
            if let Some(refusal) = self.bound_by_sql(Some(&table))?.filter(|_| !is_temporary) {
                return Ok(refusal);
            }
        }
        for name in names {
            drop_with_grants(self.records, name, None, self.level)?;
            drop_previous(self.records, name)?;
        }
        Ok(MetaReply::Done)
    }

    fn restore_schema(
        &mut self,
        name: &str,
        id: TableId,
        restored: Option<RestoredSchema>,
    ) -> Result<MetaReply, MetaError> {
        let staged = self.records.table(&staged_name(name))?.filter(|staged| staged.id == id);
        let Some(mut table) = staged else { return Ok(refused(MetaRefusal::UnknownTable)) };
        if let Some(RestoredSchema { schema, counters }) = restored {
            if let Some(refusal) = self.lack_of_room() {
                return Ok(refusal);
            }
            table.options = mirrored(table.options, &schema);
            self.records.put_table(&table);
            self.follow_schema(&table, None, &schema)?;
            self.restart_untyped_indexes(&table)?;
            self.put_schema(name, &table, schema.into())?;
            self.restore_counters(id, &counters)?;
            self.rules.typed.unverified.insert(id);
            self.distrust_entries(id)?;
        } else if self.rules.remove_schema(self.records, id)? {
            self.imply_indexes(&table, None)?;
            self.rules.switch(&table.name, self.now);
        }
        self.rules.typed.restored.insert(id);
        Ok(MetaReply::Table { table })
    }

    /// Returns a rejection if a schema change is in progress, whose pass is bound to the table.
    pub(super) fn unfinished_change(
        &self,
        table: Option<&Table>,
    ) -> Result<Option<MetaReply>, MetaError> {
        let Some(table) = table else { return Ok(None) };
        let rule = self.records.schema_rule(table.id)?.filter(|it| it.schema.change.is_some());
        Ok(rule.map(|rule| {
            let reason = format!(
                "the schema of table {:?} is being changed; try again when that has finished",
                rule.name
            );
            if self.level < Level::SAFE_DEFAULTS {
                return rejected(reason);
            }
            refused(MetaRefusal::InUse { reason })
        }))
    }

    /// Returns a rejection if a table's rows can be replaced only by SQL.
    pub(super) fn bound_by_sql(
        &self,
        table: Option<&Table>,
    ) -> Result<Option<MetaReply>, MetaError> {
        table.map_or(Ok(None), |table| bound_by_sql(self.records, table))
    }

    /// Returns a rejection if publishing a staged copy would undo a schema change.
    pub(super) fn outdated_copy(
        &self,
        live: Option<&Table>,
        staged: &Table,
    ) -> Result<Option<MetaReply>, MetaError> {
        let Some(live) = live.filter(|_| !self.rules.typed.restored.contains(&staged.id)) else {
            return Ok(None);
        };
        let is_outdated = self.records.schema_rule(live.id)?.is_some()
            && !self.have_same_schema(live.id, staged.id)?;
        Ok(is_outdated.then(|| {
            rejected(format!(
                "{:?} does not have the current schema of table {:?}; load it again with --discard",
                staged.name, live.name
            ))
        }))
    }

    /// Whether two tables are typed alike. A change that has failed leaves only a higher revision
    /// behind.
    pub(super) fn have_same_schema(&self, one: TableId, other: TableId) -> Result<bool, MetaError> {
        Ok(match (self.records.schema_rule(one)?, self.records.schema_rule(other)?) {
            (Some(one), Some(other)) => {
                let [one, other] = [one, other].map(|rule| rule.schema.renewed());
                one.columns == other.columns
                    && one.checks == other.checks
                    && one.uniques == other.uniques
                    && one.indexes == other.indexes
                    && one.key == other.key
            }
            (one, other) => one.is_none() && other.is_none(),
        })
    }

    /// A recovery may have lost rows of private copies, reservations of identities, and one side
    /// of a schema change.
    pub(super) fn recover_typed(&mut self) -> Result<(), MetaError> {
        self.discard_expired(Timestamp::MAX)?;
        self.rules.typed.unverified = self.rules.wanted.typed.keys().copied().collect();
        for table in self.rules.typed.unverified.clone() {
            self.distrust_entries(table)?;
            if self.records.level()? >= Level::SPILLS {
                self.rules.typed.recovered.insert(table, self.rules.wanted.revision);
            }
        }
        self.skip_identities()
    }

    fn distrust_entries(&mut self, table: TableId) -> Result<(), MetaError> {
        if self.records.schema_rule(table)?.is_some_and(|rule| rule.schema.has_uniques()) {
            self.rules.typed.unclaimed.insert(table, self.rules.wanted.revision);
        }
        Ok(())
    }
}

impl RulesRecord {
    /// Whether every shard is known to enforce the current schema of a table.
    #[must_use]
    pub fn is_schema_installed(&self, table: TableId) -> bool {
        self.wanted.typed.get(&table).is_some_and(|stamp| *stamp <= self.installed)
    }

    pub(super) fn on_typed_dropped(
        &mut self,
        records: &mut Records<'_, '_>,
        table: TableId,
        now: Timestamp,
    ) -> Result<(), MetaError> {
        self.typed.restored.remove(&table);
        self.typed.unverified.remove(&table);
        self.typed.recovered.remove(&table);
        self.end_private(table, now);
        self.end_draft(table, now);
        self.keep_counters(records, table)?;
        self.remove_schema(records, table).map(drop)
    }
}

/// Returns a rejection if a table belongs to a foreign key, or stands for another SQL object.
pub(crate) fn bound_by_sql(
    records: &Records<'_, '_>,
    table: &Table,
) -> Result<Option<MetaReply>, MetaError> {
    let rule = records.schema_rule(table.id)?.filter(|_| live_name(&table.name).is_none());
    let name = &table.name;
    Ok(match rule.map(|rule| rule.schema) {
        Some(schema) if schema.has_links() => Some(rejected(format!(
            "table {name:?} belongs to a foreign key; use SQL, or drop that constraint first"
        ))),
        Some(schema) if schema.object.is_some() => {
            Some(rejected(format!("{name:?} is a SQL object, not a table; change it with SQL")))
        }
        _ => None,
    })
}

const fn rejected(reason: String) -> MetaReply {
    refused(MetaRefusal::Typed { reason })
}
