//! The stored schemas of services, against which each release is checked before it runs.

use breccia_ring::partition::RULE;
use breccia_types::{Partition, TableId};
use serde::{Deserialize, Serialize};

use super::records::Records;
use super::{MetaError, MetaRefusal};
use breccia_shard::commit::indexes::IndexRef;

/// What the cluster has recorded about one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StoredSchema {
    /// The full name of the service.
    pub service: String,
    /// The number of times that the record has been written.
    pub revision: u64,
    /// The indexes that any release has declared.
    pub indexes: Vec<StoredIndex>,
    /// The types of the service's tables and methods. Only the toolkit interprets this text.
    pub description: String,
}

/// An index of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIndex {
    /// The name of the table that holds the entries.
    pub name: String,
    /// The id of that table.
    pub id: TableId,
    /// The table whose rows are indexed.
    pub table: TableId,
    /// Whether version 0.4.0 reads the index before it is built. Later versions store `false`.
    pub is_inherited: bool,
}

impl StoredIndex {
    /// The ids by which shards know the index.
    #[must_use]
    pub const fn to_ref(&self) -> IndexRef {
        IndexRef { table: self.table, index: self.id }
    }
}

/// Replaces the schema of a service with its next revision, and gives its indexes the partition
/// rule that describes where their entries are.
pub(crate) fn record(
    records: &mut Records<'_, '_>,
    schema: &StoredSchema,
) -> Result<Option<MetaRefusal>, MetaError> {
    let present = records.schema(&schema.service)?.map_or(0, |stored| stored.revision);
    if present.checked_add(1) != Some(schema.revision) {
        return Ok(Some(MetaRefusal::Superseded));
    }
    let mut inherited = Vec::new();
    for index in &schema.indexes {
        let table = records.table(&index.name)?;
        inherited.extend(table.filter(|it| it.id == index.id && it.options.partition == RULE));
    }
    for mut table in inherited {
        table.options.partition = Partition::SECOND_COMPONENT;
        records.put_table(&table);
    }
    records.put_schema(schema);
    Ok(None)
}
