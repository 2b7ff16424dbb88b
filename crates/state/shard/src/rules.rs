//! Table rules: the facts about tables that replicas need to apply commands.
//!
//! Replicas must not consult the catalog, because their views of it differ. The rules are therefore
//! installed by a command in each shard's own log. The command carries the rules of all tables, so
//! a shard may miss a revision, and ignores one that is not newer than its own.
//!
//! ```text
//! command   version u8 = 1 | the rules as JSON
//! `rules`   u64 BE: the installed revision
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_store::{StoreError, Transaction};
use breccia_types::table::{RowKind, TableRef, as_text};
use breccia_types::{Command, Index, Partition, ServiceId, TableId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::changes::record::Recorded;
use crate::changes::{Feeds, capture};
use crate::passes::{self, PassRule, PhaseId};
use crate::schema_rules::{self, SchemaRule};
use crate::service::{Service, ServiceContext, WriteError};
use crate::upgrade::level_in;
use crate::{builds, frozen, watched};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(9);

pub(crate) const VERSION: u8 = 1;
const REVISION: &[u8] = b"rules";

/// The rules of all tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableRules {
    /// A number that increases with every change.
    pub revision: u64,
    /// The tables that were replaced. They keep their rows, but reject requests as if dropped.
    pub retired: BTreeSet<TableId>,
    /// The tables that have a change feed.
    pub feeds: BTreeMap<TableId, FeedRule>,
    /// The tables that have indexes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub indexes: BTreeMap<TableId, IndexRule>,
    /// The typed tables, with the [stamps](schema_rules) of their schemas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub typed: BTreeMap<TableId, u64>,
    /// The schemas that a shard may lack. Only a command has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schemas: BTreeMap<TableId, SchemaRule>,
    /// The schemas that open transactions have drafted. Their tables are frozen.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drafts: BTreeMap<TableId, SchemaRule>,
    /// The tables whose writes must wait.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub frozen: BTreeSet<TableId>,
    /// The running phases of passes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub passes: BTreeMap<PhaseId, PassRule>,
    /// The [watched] tables, with the revision in which the latest watch of each began.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub watched: BTreeMap<TableId, u64>,
    /// The tables that have been renamed, and how often.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub renames: BTreeMap<TableId, u32>,
}

/// The indexes of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexRule {
    /// The table's partition rule.
    #[serde(with = "as_text")]
    pub partition: Partition,
    /// Whether the table is versioned.
    pub is_versioned: bool,
    /// The indexes, oldest first.
    pub indexes: Vec<Index>,
}

impl IndexRule {
    /// Returns a reference to the table that has this rule.
    #[must_use]
    pub const fn table(&self, id: TableId) -> TableRef {
        TableRef::new(id, if self.is_versioned { RowKind::Versioned } else { RowKind::Plain })
    }
}

/// The settings of a table's change feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeedRule {
    /// The revision that started the feed. A cursor is valid only for a feed with the same id.
    pub id: u64,
    /// How long a change is kept.
    pub retention: Duration,
    /// The table's partition rule.
    #[serde(with = "as_text")]
    pub partition: Partition,
    /// Whether the table is versioned.
    pub is_versioned: bool,
}

/// The service that installs table rules in a shard.
#[derive(Debug, Clone, Copy, Default)]
pub struct RulesService;

impl Service for RulesService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let reason = || "it does not contain table rules".to_owned();
        let rules = decode(&command).ok_or_else(|| WriteError::Malformed { reason: reason() })?;
        if rules.revision > installed_revision(context.transaction)? {
            if !schema_rules::install(context.transaction, &rules)? {
                return Err(WriteError::Missing);
            }
            rules.install(context)?;
        }
        Ok(Bytes::new())
    }

    fn knows(&self, command: &Bytes) -> bool {
        frozen::probed(command).is_some()
            || watched::Probe::decode(command).is_some()
            || decode(command).is_some()
    }

    /// Rules are small, and removing a feed or an index must be possible when the disk is full.
    fn frees_space(&self, _: &Bytes) -> bool {
        true
    }
}

impl TableRules {
    /// Returns the command that installs these rules in a shard.
    #[must_use]
    pub fn command(&self) -> Command {
        Command { service: SERVICE_ID, request_id: None, payload: encode(self).into() }
    }

    fn install(&self, context: &mut ServiceContext<'_, '_>) -> Result<(), StoreError> {
        let ServiceContext { transaction, dropped, .. } = context;
        transaction.put_own(REVISION, self.revision.to_be_bytes().to_vec());
        let level = level_in(transaction)?;
        Feeds::of(transaction)?.change_to(&self.feeds, transaction, dropped, level);
        schema_rules::install_drafts(transaction, &self.drafts)?;
        frozen::install(transaction, &self.frozen)?;
        watched::install(transaction, &self.watched)?;
        builds::install(transaction, &self.indexes)?;
        passes::install(transaction, &self.passes)?;
        dropped.install_renames(transaction, &self.renames);
        for table in dropped.retired().filter(|it| !self.retired.contains(it)).collect::<Vec<_>>() {
            dropped.resume(transaction, table);
            self.record(transaction, table, &Recorded::Resumed)?;
        }
        for &table in &self.retired {
            if !dropped.contains(table) {
                dropped.retire(transaction, table);
                self.record(transaction, table, &Recorded::Ended)?;
            }
        }
        Ok(())
    }

    fn record(
        &self,
        transaction: &mut Transaction<'_>,
        table: TableId,
        event: &Recorded<'_>,
    ) -> Result<(), StoreError> {
        if let Some(rule) = self.feeds.get(&table) {
            capture::append(transaction, (table, rule), 0, None, event);
            Feeds::of(transaction)?.on_change(transaction, table);
        }
        Ok(())
    }
}

/// Returns the revision of the rules that a shard has installed, or 0 if it has none.
pub(crate) fn installed_revision(transaction: &Transaction<'_>) -> Result<u64, StoreError> {
    let stored = transaction.get_own(REVISION)?.unwrap_or_default();
    Ok(stored.first_chunk().copied().map_or(0, u64::from_be_bytes))
}

/// Encodes a command or a record as a version byte followed by JSON.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    // Serialization fails only for map keys that are neither strings nor numbers.
    [vec![VERSION], serde_json::to_vec(value).unwrap_or_default()].concat()
}

fn decode(command: &[u8]) -> Option<TableRules> {
    decode_record(command).ok()
}

pub(crate) fn decode_record<T: for<'de> Deserialize<'de>>(stored: &[u8]) -> Result<T, StoreError> {
    let (&found, json) = stored.split_first().unwrap_or((&0, &[]));
    let unknown = StoreError::UnknownFormat { what: "the rules of a table", found, known: VERSION };
    serde_json::from_slice(json).ok().filter(|_| found == VERSION).ok_or(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_has_a_stable_format_and_rejects_unknown_rules() {
        let json = r#"{"revision":7,"retired":[16],"feeds":{"17":{"id":5,"retention":{"secs":60,"nanos":0},"partition":"before:/","is_versioned":false}}}"#;
        let command = Bytes::from(format!("\x01{json}"));
        assert_eq!(decode(&command).expect("decodes").command().payload, command);
        let newer = format!("\x01{}", json.replace("\"retired\"", "\"mirrored\":[],\"retired\""));
        assert!(!RulesService.knows(&newer.into()));
    }

    #[test]
    fn rules_with_indexes_have_a_stable_format() {
        let json = r#"{"revision":7,"retired":[],"feeds":{},"indexes":{"16":{"partition":"key","is_versioned":false,"indexes":[{"id":17,"name":"a","columns":[{"name":"a","column_type":"text"}]}]}}}"#;
        let command = Bytes::from(format!("\x01{json}"));
        assert_eq!(decode(&command).expect("decodes").command().payload, command);
    }
}
