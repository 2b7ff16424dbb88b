//! Change feeds, indexes and table replacement in the catalog.
//!
//! All need [table rules](breccia_shard::rules) in every shard. The meta shard records the wanted rules, a
//! node installs them, and the meta shard then records that they are installed.

mod indexes;
mod loads;
mod partitions;
mod passes;
pub mod typed;

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::redis::Database;
use breccia_types::table::{PREVIOUS_SUFFIX, RowKind, staged_name};
use breccia_types::{Level, Table, TableId, TableOptions, Timestamp};
use serde::{Deserialize, Serialize};

pub(crate) use self::indexes::on_columns_changed;
pub use self::loads::{LOAD_NAME_BYTES_MAX, LoadStep, UnfinishedLoads};
pub use self::partitions::FormerPartitions;
pub use self::passes::{PassId, PassOrigin, PassRecord, PassResult, PassStep};
use self::typed::{TypedChange, TypedRecord, set_schema};
use super::records::Records;
use super::{MetaError, MetaRefusal, MetaReply, begin_drop, create, refused};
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
    },
    /// Gives a table's name back to its previous copy, and drops the live one.
    Rollback {
        /// The name of the live table.
        name: String,
        /// The id that the previous copy must have.
        previous: TableId,
    },
    /// Drops the previous and private copies whose time is up.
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
        RulesChange::Publish { name, staged, keep } => changing.publish(&name, staged, keep)?,
        RulesChange::Rollback { name, previous } => changing.roll_back(&name, previous)?,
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
    if rules.wanted.indexes.remove(&table).is_some() {
        rules.revise(now);
    }
    rules.staged_at.remove(&table);
    rules.loads.remove(&table);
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

    fn stage(
        &mut self,
        name: &str,
        options: Option<TableOptions>,
        discard: bool,
    ) -> Result<MetaReply, MetaError> {
        let (live, staged) = (self.records.table(name)?, staged_name(name));
        if self.is_protected(live.as_ref())? {
            return Ok(refused(MetaRefusal::TableProtected));
        }
        if let Some(refusal) = self.unfinished_change(live.as_ref())? {
            return Ok(refusal);
        }
        if discard {
            begin_drop(self.records, &staged)?;
        }
        let options = options.or_else(|| live.as_ref().map(|live| live.options.clone()));
        let mut reply = create(self.records, staged, options.unwrap_or_default())?;
        if let MetaReply::Table { table } = &mut reply {
            self.rules.staged_at.insert(table.id, self.now);
            if let Some(live) = live {
                self.records.copy_inferred(live.id, table.id)?;
                self.inherit_schema(&live, table)?;
                self.stage_indexes(&live, table)?;
            }
        }
        Ok(reply)
    }

    fn record_load(
        &mut self,
        name: &str,
        id: TableId,
        load: String,
        step: LoadStep,
    ) -> Result<MetaReply, MetaError> {
        let staged = self.records.table(&staged_name(name))?.filter(|staged| staged.id == id);
        let Some(table) = staged else { return Ok(refused(MetaRefusal::UnknownTable)) };
        self.rules.loads.entry(id).or_default().record(load, step);
        Ok(MetaReply::Table { table })
    }

    fn publish_if_absent(&mut self, name: &str, id: TableId) -> Result<MetaReply, MetaError> {
        if self.records.table(name)?.is_some_and(|live| live.id != id) {
            return Ok(refused(MetaRefusal::TableExists));
        }
        self.publish(name, id, Duration::ZERO)
    }

    fn publish(&mut self, name: &str, id: TableId, keep: Duration) -> Result<MetaReply, MetaError> {
        let live = self.records.table(name)?;
        let staged = self.records.table(&staged_name(name))?.filter(|staged| staged.id == id);
        let staged = match self.check_switch(name, live.as_ref(), staged, id)? {
            Ok(staged) => staged,
            Err(reply) => return Ok(reply),
        };
        if let Some(refusal) = self.outdated_copy(live.as_ref(), &staged)? {
            return Ok(refusal);
        }
        self.records.delete_table(&staged.name);
        self.rules.staged_at.remove(&id);
        self.rules.loads.remove(&id);
        drop_previous(self.records, name)?;
        let table = self.make_live(name, staged, live.as_ref());
        let Some(live) = live else { return Ok(MetaReply::Table { table }) };
        self.count_tables(-1)?;
        self.rules.wanted.retired.insert(live.id);
        self.rules.switch(name, self.now);
        let retired = Table { name: format!("{name}{PREVIOUS_SUFFIX}"), ..live };
        let kept_until = self.now.saturating_add(keep);
        self.records.put_previous(name, &PreviousTable { table: retired, kept_until });
        if keep.is_zero() {
            drop_previous(self.records, name)?;
        }
        Ok(MetaReply::Table { table })
    }

    fn roll_back(&mut self, name: &str, id: TableId) -> Result<MetaReply, MetaError> {
        let live = self.records.table(name)?;
        let previous = self.records.previous(name)?.map(|it| it.table).filter(|it| it.id == id);
        let previous = match self.check_switch(name, live.as_ref(), previous, id)? {
            Ok(previous) => previous,
            Err(reply) => return Ok(reply),
        };
        self.records.delete_previous(name);
        begin_drop(self.records, name)?;
        self.count_tables(1)?;
        let table = self.make_live(name, previous, live.as_ref());
        match live {
            Some(live) => {
                self.keep_indexes(&live, &table)?;
                self.rules.returning.insert(live.id, (id, name.to_owned()));
            }
            None => {
                self.rules.wanted.retired.remove(&id);
                self.rules.switch(name, self.now);
            }
        }
        Ok(MetaReply::Table { table })
    }

    /// Returns the copy with this id if it may become live now, and otherwise the reply. A switch
    /// that has already happened succeeds again.
    fn check_switch(
        &self,
        name: &str,
        live: Option<&Table>,
        copy: Option<Table>,
        id: TableId,
    ) -> Result<Result<Table, MetaReply>, MetaError> {
        Ok(match (live, copy) {
            (Some(live), _) if live.id == id => Err(MetaReply::Table { table: live.clone() }),
            (_, None) => Err(refused(MetaRefusal::UnknownTable)),
            _ if self.is_protected(live)? => Err(refused(MetaRefusal::TableProtected)),
            _ if self.rules.is_switching(name) => Err(refused(MetaRefusal::Superseded)),
            (_, Some(copy)) => self.unfinished_change(live)?.map_or(Ok(copy), Err),
        })
    }

    /// Gives the name to a copy, together with the feed setting of the table that it replaces.
    fn make_live(&mut self, name: &str, copy: Table, replaced: Option<&Table>) -> Table {
        let table = Table { name: name.to_owned(), ..copy };
        self.records.put_table(&table);
        if let Some(replaced) = replaced {
            self.rules.set_feed(&table, self.rules.retention(replaced.id), self.now);
            let former = replaced.options.partition;
            if self.level >= Level::TRANSACTIONS && former != table.options.partition {
                self.rules.former_partitions.record(name, former, self.now);
            }
        }
        table
    }

    fn expire(&mut self) -> Result<MetaReply, MetaError> {
        self.discard_expired(self.now)?;
        for PreviousTable { table, kept_until } in self.records.all_previous()? {
            if let Some(name) = table.name.strip_suffix(PREVIOUS_SUFFIX)
                && kept_until <= self.now
            {
                drop_previous(self.records, name)?;
            }
        }
        Ok(MetaReply::Done)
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
