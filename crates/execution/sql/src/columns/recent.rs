//! The columns that queries have recently read on this node's shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_functions::Modules;
use breccia_types::{Column, Table, TableId, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::per_node::PerNode;
use crate::relation::declared_columns;

const HOUR_MICROS: i64 = 3_600_000_000;
/// A column is forgotten when no query has read it for this many hours: a week and a day.
const REMEMBERED_HOURS: i64 = 8 * 24;

static NODES: PerNode<Mutex<RecentColumns>> = PerNode::new();

/// For each column, the hour since 1970 in which it was last read. Hours change rarely enough that
/// every change can be stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct RecentColumns(BTreeMap<TableId, BTreeMap<String, i64>>);

impl RecentColumns {
    /// The columns of the node that has these modules.
    pub(crate) fn of(modules: &Arc<Modules>) -> Arc<Mutex<Self>> {
        NODES.get(modules, Arc::default)
    }

    /// Records that a query has read these columns of all rows.
    pub(crate) fn note<'c>(
        &mut self,
        table: TableId,
        columns: impl Iterator<Item = &'c Column>,
        now: Timestamp,
    ) {
        for column in columns {
            self.0.entry(table).or_default().insert(column.name.clone(), hour_of(now));
        }
    }

    /// Adds the columns of an earlier run.
    pub(super) fn add_earlier(&mut self, earlier: Self) {
        for (table, mut columns) in earlier.0 {
            let known = self.0.entry(table).or_default();
            columns.append(known);
            *known = columns;
        }
    }

    pub(super) fn forget_unused(&mut self, now: Timestamp) {
        self.0.retain(|_, columns| {
            columns.retain(|_, hour| hour_of(now).saturating_sub(*hour) <= REMEMBERED_HOURS);
            !columns.is_empty()
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The tables that have such columns, each with those columns, most recently read first.
    pub(super) fn among(&self, tables: &[Arc<Table>]) -> Vec<(Arc<Table>, Vec<Column>)> {
        let mut found = Vec::new();
        for table in tables {
            let Some(hours) = self.0.get(&table.id) else { continue };
            let columns = declared_columns(table).filter(|it| hours.contains_key(&it.name));
            found.push((hours.values().max(), Arc::clone(table), columns.cloned().collect()));
        }
        found.sort_by_key(|(hour, ..)| std::cmp::Reverse(*hour));
        found.into_iter().map(|(_, table, columns)| (table, columns)).collect()
    }
}

const fn hour_of(time: Timestamp) -> i64 {
    time.as_micros() / HOUR_MICROS
}

#[cfg(test)]
mod tests {
    use breccia_types::ColumnType;

    use super::*;

    #[test]
    fn the_stored_form_keeps_the_later_hour_and_forgets_unused_columns() {
        let at = |hour| Timestamp::from_micros(hour * HOUR_MICROS);
        let column = Column { name: "a".into(), column_type: ColumnType::Text, nullable: true };
        let mut recent = RecentColumns::default();
        recent.note(TableId::new(7), [&column].into_iter(), at(300));
        let stored = r#"{"7":{"a":1,"b":108,"c":107},"8":{"a":1}}"#;
        recent.add_earlier(serde_json::from_str(stored).expect("valid"));
        recent.forget_unused(at(300));
        assert_eq!(serde_json::to_string(&recent).expect("JSON"), r#"{"7":{"a":300,"b":108}}"#);
    }
}
