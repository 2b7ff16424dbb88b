//! Change feeds, indexes and table replacement in the catalog.
//!
//! All need [table rules](breccia_shard::rules) in every shard. The meta shard records the wanted rules, a
//! node installs them, and the meta shard then records that they are installed.

mod indexes;
mod loads;
mod partitions;
mod passes;
mod switches;
pub mod typed;
mod watches;

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::redis::Database;
use breccia_types::table::RowKind;
use breccia_types::{Level, Table, TableId, TableOptions, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::indexes::ListedIndex;
pub(crate) use self::indexes::on_columns_changed;
pub use self::loads::{LOAD_NAME_BYTES_MAX, LoadStep, UnfinishedLoads};
pub use self::partitions::FormerPartitions;
pub use self::passes::{PassId, PassOrigin, PassRecord, PassResult, PassStep};
use self::typed::migrations::{MigrationStep, Migrations};
use self::typed::{TypedChange, TypedRecord, set_schema};
pub(crate) use self::watches::on_altered;
pub use self::watches::{HOLD_LEASE, Watch, Watches};
use super::records::Records;
use super::{MetaError, MetaRefusal, MetaReply, refused};
use breccia_shard::rules::{FeedRule, TableRules};

/// The number of revisions that a recovery skips.
const REVISIONS_SKIPPED: u64 = 1 << 20;

/// A change to the feeds, the indexes or the copies of tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum RulesChange {
    /// Starts, changes or ends the change feed of a table.
    SetFeed {
        /// The table's name.
        name: String,
        /// How long changes are kept, or `None` for no feed.
        retention: Option<Duration>,
    },
    /// Creates the staged copy of a table, which need not exist.
    Stage {
        /// The name of the live table.
        name: String,
        /// The options of the copy, or `None` for those of the live table.
        options: Option<TableOptions>,
        /// Whether an existing staged copy is dropped.
        discard: bool,
    },
    /// Gives a table's name to its staged copy, and retires the live one.
    Publish {
        /// The name of the live table.
        name: String,
        /// The id that the staged copy must have.
        staged: TableId,
        /// How long the retired table is kept.
        keep: Duration,
        /// The hold that must still last, or `None` if writes to the live table are discarded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hold: Option<u64>,
    },
    /// Gives a table's name back to its previous copy, and drops the live one.
    Rollback {
        /// The name of the live table.
        name: String,
        /// The id that the previous copy must have.
        previous: TableId,
        /// The hold that must still last, or `None` if writes to the live table are discarded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hold: Option<u64>,
    },
    /// Drops the previous and private copies whose time is up, and ends such holds.
    Expire,
    /// Records that every shard has the rules of a revision.
    Installed {
        /// The revision.
        revision: u64,
    },
    /// Gives a name to its staged copy, unless a table has that name.
    PublishIfAbsent {
        /// The name of the new table.
        name: String,
        /// The id that the staged copy must have.
        staged: TableId,
    },
    /// Records that a load into a staged copy begins or has finished.
    RecordLoad {
        /// The name of the live table.
        name: String,
        /// The id that the staged copy must have.
        staged: TableId,
        /// The name of the load.
        load: String,
        /// The step that the load has reached.
        step: LoadStep,
    },
    /// Adds an index to a table and to its staged copy. The reply is the table, or
    /// [`MetaReply::Done`] if the index exists.
    CreateIndex {
        /// The table's name.
        name: String,
        /// The names of the columns.
        columns: Vec<String>,
        /// The name of the index, or `None` for the default.
        index: Option<String>,
    },
    /// Creates, truncates, drops or loads tables for a statement.
    Typed {
        /// The change.
        typed: TypedChange,
    },
    /// Starts, stops or advances a non-atomic statement or a schema change.
    Pass {
        /// The step.
        step: PassStep,
    },
    /// Removes an index from a table and from its staged copy. The reply is the table, or
    /// [`MetaReply::Done`] if there is no such index.
    DropIndex {
        /// The table's name.
        name: String,
        /// The name of the index, or its columns joined by commas.
        index: String,
    },
    /// Restarts the feeds and has the tables verified, for a recovery that bans no further node.
    Recover,
    /// Freezes the table that a copy would replace.
    Hold {
        /// The staged or previous copy.
        copy: TableId,
        /// The revision in which the copy's watch must have begun.
        since: u64,
        /// A random number that identifies the hold.
        hold: u64,
    },
    /// Ends a hold without a switch.
    Release {
        /// The hold.
        hold: u64,
    },
}

impl RulesChange {
    /// Whether the change could keep a prepared migration from being published.
    pub(crate) const fn redefines_tables(&self) -> bool {
        matches!(
            self,
            Self::Publish { .. }
                | Self::Rollback { .. }
                | Self::PublishIfAbsent { .. }
                | Self::CreateIndex { .. }
                | Self::DropIndex { .. }
                | Self::Pass { step: PassStep::Alter { .. } }
                | Self::Typed {
                    typed: TypedChange::Create { .. }
                        | TypedChange::Truncate { .. }
                        | TypedChange::Drop { .. }
                        | TypedChange::Publish { .. }
                        | TypedChange::Migrate(
                            MigrationStep::Publish(_) | MigrationStep::Prepare { .. }
                        )
                }
        )
    }
}

/// The wanted table rules, and the progress of their installation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesRecord {
    /// The rules that every shard should have.
    pub wanted: TableRules,
    /// The revision that every shard is known to have.
    pub installed: u64,
    /// The names that must not be used until a revision is installed, because a shard may still
    /// accept requests for the table that had the name before.
    pub switches: BTreeMap<String, u64>,
    /// The tables that a rollback has brought back, with their names, by the table that it drops.
    /// They stay retired until that drop is finished, so that the two are never readable together.
    returning: BTreeMap<TableId, (TableId, String)>,
    /// When each staged table was created.
    pub staged_at: BTreeMap<TableId, Timestamp>,
    /// The unfinished loads of staged tables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub loads: BTreeMap<TableId, UnfinishedLoads>,
    /// The partition rules that recent switches have replaced.
    #[serde(default, skip_serializing_if = "FormerPartitions::is_empty")]
    pub former_partitions: FormerPartitions,
    /// The private copies, and the families that share identities.
    #[serde(default, skip_serializing_if = "TypedRecord::is_empty")]
    pub typed: TypedRecord,
    /// The running and the recently ended passes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub passes: Vec<PassRecord>,
    /// The watches of the staged and previous copies.
    #[serde(default, skip_serializing_if = "Watches::is_empty")]
    pub watches: Watches,
    /// The drafts of open transactions, and the migration that is being committed.
    #[serde(default, skip_serializing_if = "Migrations::is_empty")]
    pub migrations: Migrations,
}

/// A table that a publish has replaced, and that a rollback can bring back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PreviousTable {
    /// The table, whose name ends with `:previous`.
    pub table: Table,
    /// When the table will be dropped.
    pub kept_until: Timestamp,
}

/// A change that is being applied.
struct Changing<'c, 'r, 't> {
    records: &'c mut Records<'r, 't>,
    rules: RulesRecord,
    now: Timestamp,
    level: Level,
}

/// Applies a change. A rejected change writes nothing.
pub(crate) fn change(
    records: &mut Records<'_, '_>,
    change: RulesChange,
    now: Timestamp,
    level: Level,
) -> Result<MetaReply, MetaError> {
    let mut changing =
        Changing { rules: records.rules()?.unwrap_or_default(), records, now, level };
    let reply = match change {
        RulesChange::SetFeed { name, retention } => changing.set_feed(&name, retention)?,
        RulesChange::Stage { name, options, discard } => changing.stage(&name, options, discard)?,
        RulesChange::Publish { name, staged, keep, hold } => {
            changing.publish(&name, staged, keep, hold)?
        }
        RulesChange::Rollback { name, previous, hold } => {
            changing.roll_back(&name, previous, hold)?
        }
        RulesChange::Hold { copy, since, hold } => changing.hold(copy, since, hold),
        RulesChange::Release { hold } => changing.release(hold),
        RulesChange::PublishIfAbsent { name, staged } => {
            changing.publish_if_absent(&name, staged)?
        }
        RulesChange::RecordLoad { name, staged, load, step } => {
            changing.record_load(&name, staged, load, step)?
        }
        RulesChange::CreateIndex { name, columns, index } => {
            changing.create_index(&name, &columns, index.as_deref())?
        }
        RulesChange::DropIndex { name, index } => changing.drop_index(&name, &index)?,
        RulesChange::Typed { typed } => changing.change_typed(typed)?,
        RulesChange::Pass { step } => return passes::apply(changing.records, step, now),
        RulesChange::Recover => {
            return on_recovery(changing.records, now).map(|()| MetaReply::Done);
        }
        RulesChange::Expire => changing.expire()?,
        RulesChange::Installed { revision } => {
            changing.rules.installed = changing.rules.installed.max(revision);
            changing.rules.switches.retain(|_, needed| *needed > revision);
            changing.rules.watches.on_installed(revision);
            changing.rules.migrations.thaw.take_if(|needed| *needed <= revision);
            MetaReply::Done
        }
    };
    if !matches!(reply, MetaReply::Refused { .. }) {
        changing.records.put_rules(&changing.rules);
    }
    Ok(reply)
}

/// Removes the rules of a table that every shard has dropped, and continues its rollback.
pub(crate) fn on_dropped(
    records: &mut Records<'_, '_>,
    table: TableId,
    now: Timestamp,
) -> Result<(), MetaError> {
    let Some(mut rules) = records.rules()? else { return Ok(()) };
    rules.wanted.retired.remove(&table);
    rules.wanted.feeds.remove(&table);
    rules.wanted.renames.remove(&table);
    if rules.wanted.indexes.remove(&table).is_some() {
        rules.revise(now);
    }
    rules.staged_at.remove(&table);
    rules.loads.remove(&table);
    rules.end_watch(table, now);
    rules.on_typed_dropped(records, table, now)?;
    if let Some((returning, name)) = rules.returning.remove(&table) {
        rules.wanted.retired.remove(&returning);
        rules.switch(&name, now);
    }
    records.put_rules(&rules);
    Ok(())
}

/// Has all rules installed again after a recovery, which may have lost a revision in the meta shard
/// or in a data shard. Every feed restarts, because its consumers may have seen lost writes.
pub(crate) fn on_recovery(records: &mut Records<'_, '_>, now: Timestamp) -> Result<(), MetaError> {
    let mut rules = records.rules()?.unwrap_or_default();
    rules.wanted.revision = rules.wanted.revision.saturating_add(REVISIONS_SKIPPED);
    let revision = rules.revise(now);
    rules.wanted.feeds.values_mut().for_each(|feed| feed.id = revision);
    rules.interrupt_edits(now);
    rules.end_watches(now);
    let mut changing = Changing { records, rules, now, level: Level::TABLE_RULES };
    changing.recover_typed()?;
    changing.records.put_rules(&changing.rules);
    Ok(())
}

/// Starts to drop the previous copy of the table `name`, if it has one. The copy stays retired.
pub(crate) fn drop_previous(
    records: &mut Records<'_, '_>,
    name: &str,
) -> Result<Option<Table>, MetaError> {
    let Some(PreviousTable { table, .. }) = records.previous(name)? else { return Ok(None) };
    records.delete_previous(name);
    records.delete_inferred(table.id);
    records.put_dropping(&table);
    Ok(Some(table))
}

impl RulesRecord {
    /// Starts a new revision. It is at least the current time, so that it also exceeds any revision
    /// that a recovery has lost.
    fn revise(&mut self, now: Timestamp) -> u64 {
        let micros = u64::try_from(now.as_micros()).unwrap_or(0);
        self.wanted.revision = self.wanted.revision.saturating_add(1).max(micros);
        self.wanted.revision
    }

    fn switch(&mut self, name: &str, now: Timestamp) {
        let revision = self.revise(now);
        self.switches.insert(name.to_owned(), revision);
    }

    fn is_switching(&self, name: &str) -> bool {
        self.switches.contains_key(name) || self.returning.values().any(|(_, own)| own == name)
    }

    /// Returns the retention of a table's change feed, if it has one.
    #[must_use]
    pub fn retention(&self, table: TableId) -> Option<Duration> {
        self.wanted.feeds.get(&table).map(|feed| feed.retention)
    }

    fn set_feed(&mut self, table: &Table, retention: Option<Duration>, now: Timestamp) {
        if self.retention(table.id) == retention {
            return;
        }
        let revision = self.revise(now);
        let id = self.wanted.feeds.remove(&table.id).map_or(revision, |feed| feed.id);
        let partition = table.options.partition;
        let is_versioned = table.to_ref().kind == RowKind::Versioned;
        let rule = |retention| (table.id, FeedRule { id, retention, partition, is_versioned });
        self.wanted.feeds.extend(retention.map(rule));
    }
}

impl Changing<'_, '_, '_> {
    fn set_feed(
        &mut self,
        name: &str,
        retention: Option<Duration>,
    ) -> Result<MetaReply, MetaError> {
        let Some(table) = self.records.table(name)? else {
            return Ok(refused(MetaRefusal::UnknownTable));
        };
        self.rules.set_feed(&table, retention, self.now);
        Ok(MetaReply::Table { table })
    }

    /// Redis databases have fixed ids, and services hold the ids of their tables.
    fn is_protected(&self, live: Option<&Table>) -> Result<bool, MetaError> {
        let Some(live) = live else { return Ok(false) };
        Ok(Database::of_table(live.id).is_some() || self.records.has_owner(live.id)?)
    }

    /// Previous copies do not count toward the limit on tables.
    fn count_tables(&mut self, added: isize) -> Result<(), MetaError> {
        let mut cluster = self.records.cluster()?;
        cluster.tables = cluster.tables.saturating_add_signed(added);
        self.records.put_cluster(&cluster);
        Ok(())
    }
}
