//! The schemas among a shard's [table rules](crate::rules).
//!
//! The rules list every typed table with a *stamp*: the revision of the rules in which its schema
//! last changed. A command carries only the schemas that a shard may lack. A shard that lacks
//! another one installs nothing, and the sender repeats the command with all schemas.
//!
//! ```text
//! `rules/typed`                      version u8 = 1 | JSON: the stamp of each typed table
//! `rules/typed/` | table id, u32 BE  version u8 = 1 | JSON: the table's rule
//! `rules/drafts`                     version u8 = 1 | JSON: the drafted rule of each table
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_schema::Schema;
use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::json::Scanner;
use breccia_types::table::{RowKind, TableRef, as_text, is_zero};
use breccia_types::{Partition, TableId};
use serde::{Deserialize, Serialize};

use crate::rules::{TableRules, VERSION, decode_record, encode};

const STAMPS: &[u8] = b"rules/typed";
const RULES: &[u8] = b"rules/typed/";
const DRAFTS: &[u8] = b"rules/drafts";

/// The schema of a table, with what a shard needs to enforce it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaRule {
    /// The name that errors show. A copy has the name of its live table.
    pub name: String,
    /// The table's partition rule.
    #[serde(with = "as_text")]
    pub partition: Partition,
    /// Whether the table is versioned.
    pub is_versioned: bool,
    /// The schema.
    #[serde(with = "shared")]
    pub schema: Arc<Schema>,
    /// How often the table has been renamed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub renames: u32,
}

impl SchemaRule {
    /// Returns a reference to the table that has this rule.
    #[must_use]
    pub const fn table(&self, id: TableId) -> TableRef {
        let kind = if self.is_versioned { RowKind::Versioned } else { RowKind::Plain };
        TableRef { id, kind, renames: self.renames }
    }
}

/// Returns the stamps of a shard's typed tables. A rule changes only together with its stamp.
///
/// # Errors
/// Any error from reading the shard.
pub fn stamps(transaction: &Transaction<'_>) -> Result<BTreeMap<TableId, u64>, StoreError> {
    transaction.get_own(STAMPS)?.map_or(Ok(BTreeMap::new()), |stored| decode_record(&stored))
}

/// Returns the rule that a shard has installed for a table, if the table is typed.
///
/// # Errors
/// Any error from reading the shard.
pub fn installed(
    transaction: &Transaction<'_>,
    table: TableId,
) -> Result<Option<SchemaRule>, StoreError> {
    transaction.get_own(&record_name(table))?.map(|stored| decode_record(&stored)).transpose()
}

/// Returns the schema under which one state of a shard holds a table's rows.
///
/// # Errors
/// Any error from reading the shard.
pub fn schema_in(shard: &dyn Reader, table: TableId) -> Result<Option<Arc<Schema>>, StoreError> {
    let stored = shard.get(&key::own(&record_name(table)))?;
    stored.map(|stored| decode_record(&stored).map(|rule: SchemaRule| rule.schema)).transpose()
}

/// Returns the revision of [`schema_in`], without building the schema.
///
/// # Errors
/// Any error from reading the shard.
pub fn revision_in(shard: &dyn Reader, table: TableId) -> Result<Option<u64>, StoreError> {
    let Some(stored) = shard.get(&key::own(&record_name(table)))? else { return Ok(None) };
    match stored.strip_prefix(&[VERSION]).and_then(leading_revision) {
        Some(revision) => Ok(Some(revision)),
        None => decode_record(&stored).map(|rule: SchemaRule| Some(rule.schema.revision)),
    }
}

/// Reads a rule only up to its revision, which precedes the columns.
fn leading_revision(rule: &[u8]) -> Option<u64> {
    let mut json = Scanner::new(rule).ok()?;
    for wanted in ["schema", "revision"] {
        let mut rest = json.open_object().ok()?;
        while !json.next_name(&mut rest).ok()??.is(wanted).ok()? {
            json.skip().ok()?;
        }
    }
    json.raw().ok()?.parse().ok()
}

/// Stores the schemas of `rules`. Returns `false` and writes nothing if one of them is missing.
///
/// # Errors
/// Any error from reading the shard.
pub fn install(transaction: &mut Transaction<'_>, rules: &TableRules) -> Result<bool, StoreError> {
    let present = stamps(transaction)?;
    if present == rules.typed {
        return Ok(true);
    }
    let changed = rules.typed.iter().filter(|(table, stamp)| present.get(table) != Some(stamp));
    let changed: Option<Vec<_>> =
        changed.map(|(table, _)| rules.schemas.get_key_value(table)).collect();
    let Some(changed) = changed else { return Ok(false) };
    for (table, rule) in changed {
        transaction.put_own(&record_name(*table), encode(rule));
    }
    for table in present.keys().filter(|table| !rules.typed.contains_key(table)) {
        transaction.delete_own(&record_name(*table));
    }
    transaction.put_own(STAMPS, encode(&rules.typed));
    Ok(true)
}

/// Returns the drafts, which a shard enforces in place of their tables' schemas.
pub(crate) fn drafts(
    transaction: &Transaction<'_>,
) -> Result<BTreeMap<TableId, SchemaRule>, StoreError> {
    transaction.get_own(DRAFTS)?.map_or(Ok(BTreeMap::new()), |stored| decode_record(&stored))
}

pub(crate) fn install_drafts(
    transaction: &mut Transaction<'_>,
    drafts: &BTreeMap<TableId, SchemaRule>,
) -> Result<(), StoreError> {
    if !drafts.is_empty() {
        transaction.put_own(DRAFTS, encode(drafts));
    } else if transaction.get_own(DRAFTS)?.is_some() {
        transaction.delete_own(DRAFTS);
    }
    Ok(())
}

pub(crate) fn record_name(table: TableId) -> Vec<u8> {
    [RULES, &table.get().to_be_bytes()].concat()
}

/// Serializes a shared schema like an owned one.
mod shared {
    use std::sync::Arc;

    use breccia_schema::Schema;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(schema: &Schema, to: S) -> Result<S::Ok, S::Error> {
        schema.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<Schema>, D::Error> {
        Schema::deserialize(from).map(Arc::new)
    }
}
