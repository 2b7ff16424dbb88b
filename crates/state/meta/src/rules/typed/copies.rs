//! Truncation, and the private copies into which statements load tables.
//!
//! A private copy is a table under a name that no request can use. Its node renews a lease, and the
//! copy is dropped when that ends. The table that it replaces stays frozen for exactly as long as
//! the copy's record exists, so a publish that comes too late fails instead of discarding writes.

mod blocks;

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_schema::{Key, Schema};
use breccia_types::table::PREVIOUS_SUFFIX;
use breccia_types::{IndexId, Partition, Table, TableId, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::blocks::{BlockChange, Switch};
use super::{Definition, TypedRecord, mirrored};
use crate::records::Records;
use crate::rules::{Changing, RulesRecord};
use crate::{MetaError, MetaRefusal, MetaReply, begin_drop, create, refused};

/// How long a private copy is kept after its last renewal.
pub const COPY_LEASE: Duration = Duration::from_secs(30);

const PRIVATE_SUFFIX: &str = ":private";

/// The origin of the definition of a private copy.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopySource {
    /// No table has the name yet.
    New(Box<Definition>),
    /// The copy will replace a table.
    Live {
        /// The id that the table must have.
        table: TableId,
        /// The revision that the table's schema must have, or `None` if it must have none.
        revision: Option<u64>,
        /// The schema of the copy, if it differs.
        schema: Option<Box<Schema>>,
        /// The partition rule of the copy, if it differs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        partition: Option<Partition>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PrivateRecord {
    name: String,
    replaces: Option<TableId>,
    /// The stamp that the schema of the replaced table had when the copy was made.
    stamp: Option<u64>,
    /// The retention of the feed of a new table.
    feed: Option<Duration>,
    has_frozen: bool,
    kept_until: Timestamp,
    /// The indexes that the replaced table had when a transaction block made the copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    indexes: Vec<IndexId>,
    /// The user whose transaction block has created the new table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    creator: Option<String>,
}

/// Whether a name in the catalog is that of a private copy.
#[must_use]
pub fn is_private(name: &str) -> bool {
    name.ends_with(PRIVATE_SUFFIX)
}

/// Returns the name that a private copy has in the catalog.
#[must_use]
pub fn private_name(name: &str, copy: TableId) -> String {
    format!("{name}:{}{PRIVATE_SUFFIX}", copy.get())
}

/// Returns the table with this id, if it has this name or is a private copy that will get it.
pub(crate) fn table_or_copy(
    records: &Records<'_, '_>,
    name: &str,
    id: TableId,
) -> Result<Option<Table>, MetaError> {
    match records.table(name)? {
        Some(table) if table.id == id => Ok(Some(table)),
        _ => records.table(&private_name(name, id)),
    }
}

impl TypedRecord {
    /// Returns the name by which clients know a table or a private copy.
    pub(super) fn public_name(&self, table: &Table) -> String {
        self.private.get(&table.id).map_or(&table.name, |record| &record.name).clone()
    }

    /// Returns the private copies whose leases have ended.
    pub fn expired(&self, now: Timestamp) -> impl Iterator<Item = TableId> {
        self.private.iter().filter(move |(_, it)| it.kept_until <= now).map(|(copy, _)| *copy)
    }
}

impl RulesRecord {
    pub(super) fn end_private(&mut self, copy: TableId, now: Timestamp) -> Option<PrivateRecord> {
        let record = self.typed.private.remove(&copy)?;
        self.update_frozen(now);
        Some(record)
    }

    pub(in crate::rules) fn update_frozen(&mut self, now: Timestamp) {
        let freezing = self.typed.private.values().filter(|record| record.has_frozen);
        let replaced = freezing.filter_map(|record| record.replaces);
        let drafted = self.migrations.drafts.keys().copied();
        let frozen: BTreeSet<_> =
            replaced.chain(self.watches.held_tables()).chain(drafted).collect();
        if frozen != self.wanted.frozen {
            self.wanted.frozen = frozen;
            self.revise(now);
        }
    }
}

impl Changing<'_, '_, '_> {
    pub(super) fn truncate(
        &mut self,
        names: &BTreeSet<String>,
        restarts_identities: bool,
    ) -> Result<MetaReply, MetaError> {
        let mut tables = Vec::new();
        for name in names {
            match self.replaceable(name)? {
                Ok(live) => tables.push(live),
                Err(refusal) => return Ok(refusal),
            }
        }
        for live in tables {
            let mut empty = Table { id: self.records.take_table_id()?, renames: 0, ..live.clone() };
            self.inherit_schema(&live, &mut empty)?;
            if restarts_identities {
                self.rules.typed.families.remove(&empty.id);
            }
            self.match_indexes(&live, &empty)?;
            self.supersede(live, empty)?;
        }
        Ok(MetaReply::Done)
    }

    pub(super) fn stage_private(
        &mut self,
        name: &str,
        source: CopySource,
    ) -> Result<MetaReply, MetaError> {
        if let Some(refusal) = self.lack_of_room() {
            return Ok(refusal);
        }
        match source {
            CopySource::New(_) if self.records.table(name)?.is_some() => {
                Ok(refused(MetaRefusal::TableExists))
            }
            CopySource::New(definition) => self.stage_new(name, *definition, None),
            CopySource::Live { table, revision, schema, partition } => {
                let live = match self.replaceable(name)? {
                    Ok(live) => live,
                    Err(refusal) => return Ok(refusal),
                };
                let present = self.records.schema_rule(live.id)?.map(|it| it.schema.revision);
                if live.id != table || present != revision {
                    return Ok(refused(MetaRefusal::Superseded));
                }
                self.stage_like(&live, schema.map(|schema| *schema), partition)
            }
        }
    }

    fn stage_new(
        &mut self,
        name: &str,
        definition: Definition,
        creator: Option<String>,
    ) -> Result<MetaReply, MetaError> {
        let Definition { options, schema, feed } = definition;
        let own_name = private_name(name, self.records.cluster()?.next_table);
        let reply = create(self.records, own_name, mirrored(options, &schema))?;
        if let MetaReply::Table { table } = &reply {
            self.put_schema(name, table, schema.into())?;
            let record = PrivateRecord { feed, creator, ..self.private_record(name, None) };
            self.rules.typed.private.insert(table.id, record);
        }
        Ok(reply)
    }

    fn stage_like(
        &mut self,
        live: &Table,
        schema: Option<Schema>,
        partition: Option<Partition>,
    ) -> Result<MetaReply, MetaError> {
        let own_name = private_name(&live.name, self.records.cluster()?.next_table);
        let mut options = live.options.clone();
        options.partition = partition.unwrap_or(options.partition);
        let mut reply = create(self.records, own_name, options)?;
        if let MetaReply::Table { table } = &mut reply {
            self.inherit_schema(live, table)?;
            if let Some(schema) = schema {
                table.options = mirrored(table.options.clone(), &schema);
                self.records.put_table(table);
                self.put_schema(&live.name, table, schema.into())?;
            }
            self.stage_indexes(live, table)?;
            let record = self.private_record(&live.name, Some(live.id));
            self.rules.typed.private.insert(table.id, record);
        }
        Ok(reply)
    }

    fn private_record(&self, name: &str, replaces: Option<TableId>) -> PrivateRecord {
        PrivateRecord {
            name: name.to_owned(),
            replaces,
            stamp: replaces.and_then(|live| self.rules.wanted.typed.get(&live).copied()),
            feed: None,
            has_frozen: false,
            kept_until: self.now.saturating_add(COPY_LEASE),
            indexes: Vec::new(),
            creator: None,
        }
    }

    pub(super) fn renew(&mut self, copy: TableId) -> MetaReply {
        let Some(record) = self.rules.typed.private.get_mut(&copy) else {
            return refused(MetaRefusal::Superseded);
        };
        record.kept_until = self.now.saturating_add(COPY_LEASE);
        MetaReply::Done
    }

    pub(super) fn freeze(&mut self, copy: TableId) -> MetaReply {
        self.rules.typed.private.entry(copy).and_modify(|record| record.has_frozen = true);
        self.rules.update_frozen(self.now);
        self.renew(copy)
    }

    pub(super) fn publish_private(&mut self, id: TableId) -> Result<MetaReply, MetaError> {
        let superseded = Ok(refused(MetaRefusal::Superseded));
        let Some(record) = self.rules.typed.private.get(&id).cloned() else { return superseded };
        let Some(copy) = self.records.table(&private_name(&record.name, id))? else {
            return superseded;
        };
        let live = self.records.table(&record.name)?;
        if let Some(replaced) = record.replaces {
            let is_unchanged = live.as_ref().is_some_and(|live| live.id == replaced)
                && self.rules.wanted.typed.get(&replaced).copied() == record.stamp;
            if !is_unchanged || !record.has_frozen || self.rules.wanted.retired.contains(&replaced)
            {
                return superseded;
            }
        } else if live.is_some() {
            return Ok(refused(MetaRefusal::TableExists));
        }
        if let Some(live) = &live {
            self.match_indexes(live, &copy)?;
        }
        self.adopt(&record, copy, live)
    }

    /// Makes a private copy live, in place of the table that it was copied from, if any.
    fn adopt(
        &mut self,
        record: &PrivateRecord,
        copy: Table,
        live: Option<Table>,
    ) -> Result<MetaReply, MetaError> {
        let id = copy.id;
        self.records.delete_table(&copy.name);
        // Shards thaw the table with the same revision that retires it.
        self.rules.end_private(id, self.now);
        let Some(live) = live else {
            let table = self.make_live(&record.name, copy, None);
            self.rules.set_feed(&table, record.feed, self.now);
            self.rules.switch(&record.name, self.now);
            return Ok(MetaReply::Table { table });
        };
        if self.key_of(live.id)? != self.key_of(id)?
            || live.options.partition != copy.options.partition
        {
            self.rules.former_partitions.record(&live.name, live.options.partition, self.now);
        }
        self.count_tables(-1)?;
        Ok(MetaReply::Table { table: self.supersede(live, copy)? })
    }

    fn key_of(&self, table: TableId) -> Result<Option<Key>, MetaError> {
        Ok(self.records.schema_rule(table)?.map(|rule| rule.schema.key.clone()))
    }

    pub(super) fn discard(&mut self, copy: TableId) -> Result<(), MetaError> {
        if self.rules.migrations.needs_copy(copy) {
            return Ok(());
        }
        let Some(record) = self.rules.end_private(copy, self.now) else { return Ok(()) };
        begin_drop(self.records, &private_name(&record.name, copy)).map(drop)
    }

    pub(in crate::rules) fn discard_expired(&mut self, now: Timestamp) -> Result<(), MetaError> {
        let expired: Vec<_> = self.rules.typed.expired(now).collect();
        expired.into_iter().try_for_each(|copy| self.discard(copy))
    }

    /// Returns the table with this name if it may be replaced now, and otherwise the rejection.
    fn replaceable(&self, name: &str) -> Result<Result<Table, MetaReply>, MetaError> {
        let Some(live) = self.records.table(name)? else {
            return Ok(Err(refused(MetaRefusal::UnknownTable)));
        };
        if self.is_protected(Some(&live))? {
            return Ok(Err(refused(MetaRefusal::TableProtected)));
        }
        // A rollback is still bringing the table back.
        if self.rules.wanted.retired.contains(&live.id) {
            return Ok(Err(refused(MetaRefusal::Superseded)));
        }
        Ok(self.unfinished_change(Some(&live))?.map_or(Ok(live), Err))
    }

    /// Gives a copy the name and the feed of a table, and starts to drop that table.
    /// Its staged and previous copies remain.
    fn supersede(&mut self, live: Table, copy: Table) -> Result<Table, MetaError> {
        let table = self.make_live(&live.name, copy, Some(&live));
        self.records.copy_inferred(live.id, table.id)?;
        self.records.delete_inferred(live.id);
        self.rules.wanted.retired.insert(live.id);
        self.rules.switch(&live.name, self.now);
        let name = format!("{}{PREVIOUS_SUFFIX}", live.name);
        self.records.put_dropping(&Table { name, ..live });
        Ok(table)
    }
}
