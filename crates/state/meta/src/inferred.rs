//! The columns whose types an import chose. A later import may widen these, but not the columns
//! that a user declared.

use std::collections::{HashMap, HashSet};

use breccia_store::{Reader, Transaction, key};
use breccia_types::{Column, ColumnType, Table};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::records::{self, Records};
use super::{MetaError, MetaRefusal, MetaReply, decode, describe_columns, encode, refused};

/// The names and types of a table's inferred columns. A column that has since been given another
/// type counts as declared, so clients that do not know this record cannot make it wrong.
pub(crate) type Record = Vec<(String, ColumnType)>;

/// A command that replaces the columns of a table, and records which of them are inferred.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename = "infer_columns")]
pub struct InferColumns {
    /// The table's name.
    pub name: String,
    /// All columns.
    pub columns: Vec<Column>,
    /// The template by which keys were built from the columns.
    pub key_template: Option<String>,
    /// The names of the inferred columns.
    pub inferred: Vec<String>,
    /// The columns from which the new ones were derived. The command is rejected if the table has
    /// neither. Requires `Level::SMALL_STATEMENTS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<Vec<Column>>,
}

impl InferColumns {
    /// Encodes the command for the log of the meta shard.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Returns `None` for any other command, and for one with unknown fields.
    pub(crate) fn decode(command: &Bytes) -> Option<Self> {
        decode::<Self>(command).ok().filter(|decoded| decoded.encode() == *command)
    }

    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> Result<MetaReply, MetaError> {
        let now = transaction.timestamp();
        let mut records = Records::new(transaction);
        if let Some(expected) = &self.expected
            && let Some(table) = records.table(&self.name)?
            && ![expected, &self.columns].contains(&&table.options.columns)
        {
            let reason = format!(
                "another client has changed the columns of table {:?} meanwhile; try again",
                self.name
            );
            return Ok(refused(MetaRefusal::Typed { reason }));
        }
        let names = HashSet::<_>::from_iter(&self.inferred);
        let inferred = self.columns.iter().filter(|column| names.contains(&column.name));
        let record: Record = inferred.map(|it| (it.name.clone(), it.column_type)).collect();
        let reply =
            describe_columns(&mut records, &self.name, self.columns, self.key_template, now)?;
        if let MetaReply::Table { table } = &reply {
            records.put_inferred(table.id, &record);
        }
        Ok(reply)
    }
}

/// Reads the names of a table's inferred columns. Returns `None` if they were never recorded.
///
/// # Errors
/// [`MetaError`] if the meta shard cannot be read.
pub fn read(shard: &dyn Reader, table: &Table) -> Result<Option<Vec<String>>, MetaError> {
    if shard.get(&key::own(&records::schema_rule(table.id)))?.is_some() {
        return Ok(Some(Vec::new()));
    }
    let Some(stored) = shard.get(&key::own(&records::inferred(table.id)))? else { return Ok(None) };
    let types = HashMap::<_, _>::from_iter(decode::<Record>(&stored)?);
    let columns = table.options.columns.iter();
    let unchanged = columns.filter(|column| types.get(&column.name) == Some(&column.column_type));
    Ok(Some(unchanged.map(|column| column.name.clone()).collect()))
}

#[cfg(test)]
mod tests {
    use breccia_store::{Durability, Engine, MemoryEngine, ShardBatch};
    use breccia_types::{ShardId, TableId, TableOptions};

    use super::*;
    use crate::MetaService;
    use breccia_shard::service::Service;

    #[test]
    fn the_command_has_a_stable_format() {
        let json = r#"{"op":"infer_columns","name":"t","columns":[],"key_template":null,"inferred":["a"]}"#;
        let command = Bytes::from(format!("\x01{json}"));
        assert!(MetaService.knows(&command));
        let conditional = json.replace('}', r#","expected":[]}"#);
        assert!(MetaService.knows(&format!("\x01{conditional}").into()));
        assert!(!MetaService.knows(&format!("\x01{}", json.replace("infer_", "other_")).into()));
    }

    #[test]
    fn a_column_whose_type_has_changed_is_no_longer_inferred() {
        let column_type = ColumnType::Float;
        let column = |name: &str| Column { name: name.into(), column_type, nullable: true };
        let columns = ["a", "b", "c"].map(column).into();
        let options = TableOptions { columns, ..TableOptions::default() };
        let table = Table::new(TableId::new(16), "t".into(), options);
        let (engine, mut batch) = (MemoryEngine::default(), ShardBatch::default());
        let shard = engine.open_shard(ShardId::META).expect("opens");
        assert_eq!(read(shard.as_ref(), &table).expect("reads"), None);
        let stored = b"\x01[[\"a\",\"float\"],[\"b\",\"integer\"]]";
        batch.put(key::own(b"mi\0\0\0\x10"), stored.to_vec());
        engine.write(&[(ShardId::META, batch)], Durability::Synced).expect("writes");
        assert_eq!(read(shard.as_ref(), &table).expect("reads"), Some(vec!["a".to_owned()]));
    }
}
