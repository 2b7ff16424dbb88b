//! Shard keys: the leading columns of a primary key that select the shard of a row.
//!
//! A table stores its shard key as its partition rule, which works without the schema.

use breccia_postgres_values::quote_identifier;
use breccia_types::Partition;

use crate::{Column, Error, Key, Result, Schema, Type};

impl Schema {
    /// The partition rule of a new table. It hashes the first column of the key, unless values of
    /// that type tend to be few or to ascend with time.
    pub fn default_partition(&self) -> Partition {
        let key = self.declared_key();
        let is_poor =
            |ty| matches!(ty, Type::INT2 | Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ);
        let is_whole = key.first().is_none_or(|first| is_poor(first.ty));
        partition_of(&key, if is_whole { key.len() } else { 1 })
    }

    /// The partition rule for a shard key of these columns, which must begin the primary key.
    pub fn partition_by(&self, names: &[String]) -> Result<Partition> {
        let key = self.declared_key();
        let Some(first) = key.first() else {
            let hint = match self.key {
                Key::Generated => "Add a primary key first, and then set the shard key.",
                _ => "The keys of this table come from an import. Copy the rows into a new table.",
            };
            let message = "a shard key needs a declared primary key";
            return Err(Error::invalid_parameter(message).with_hint(hint));
        };
        let leading = key.iter().take(names.len()).map(|column| &column.name);
        if !names.is_empty() && leading.eq(names) {
            return Ok(partition_of(&key, names.len()));
        }
        let message = format!("the shard key must be a prefix of the primary key ({})", list(&key));
        let hint = format!("For example, use shard_key = ({}).", quote_identifier(&first.name));
        Err(Error::invalid_parameter(message).with_hint(hint))
    }

    /// The columns that a partition rule hashes. There are none if the rule ignores the columns.
    pub fn shard_key(&self, partition: Partition) -> Vec<&Column> {
        let mut key = self.declared_key();
        key.truncate(match partition {
            Partition::WholeKey => key.len(),
            Partition::Columns(count) => count.into(),
            Partition::Integer | Partition::Before(b'/') => 1,
            _ => 0,
        });
        key
    }

    /// The option of `create table` that selects a partition rule, unless that is the default.
    pub fn partition_option(&self, partition: Partition) -> Option<String> {
        if partition == self.default_partition() {
            return None;
        }
        let columns = self.shard_key(partition);
        if !columns.is_empty() && partition_of(&self.declared_key(), columns.len()) == partition {
            return Some(format!("shard_key={}", list(&columns)));
        }
        Some(format!("partition={partition}"))
    }

    /// The shard key and the primary key as lists in SQL, if the former has fewer columns.
    pub fn partial_shard_key(&self, partition: Partition) -> Option<(String, String)> {
        let columns = self.shard_key(partition);
        let key = self.declared_key();
        (1..key.len()).contains(&columns.len()).then(|| (list(&columns), list(&key)))
    }

    /// The keys of a template have other separators and no padding, so they have no shard key.
    fn declared_key(&self) -> Vec<&Column> {
        let Key::Columns { columns, .. } = &self.key else { return Vec::new() };
        columns.iter().filter_map(|id| self.column_with_id(*id)).collect()
    }
}

fn partition_of(key: &[&Column], count: usize) -> Partition {
    if count == 1 && key.first().is_some_and(|first| first.ty.is_integer()) {
        return Partition::Integer;
    }
    u8::try_from(count)
        .ok()
        .filter(|_| count < key.len())
        .map_or(Partition::WholeKey, Partition::Columns)
}

fn list(columns: &[&Column]) -> String {
    Vec::from_iter(columns.iter().map(|column| quote_identifier(&column.name))).join(", ")
}
