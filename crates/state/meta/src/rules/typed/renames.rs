//! Gives tables other names. They keep their ids, and so their rows, indexes and feeds.

use std::collections::BTreeMap;

use breccia_types::table::{PREVIOUS_SUFFIX, staged_name};
use breccia_types::{Table, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use super::history;
use super::migrations::Migration;
use crate::rules::{Changing, PreviousTable, drop_previous};
use crate::{MetaError, MetaRefusal, MetaReply, refused, users};

/// A live table that a migration renames.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The table.
    pub table: TableId,
    /// The name that the table must have.
    pub from: String,
    /// The name that the table gets.
    pub to: String,
}

impl Changing<'_, '_, '_> {
    /// Returns the reason why the renames of a migration cannot be applied, if there is one.
    pub(super) fn obstacle_to_renames(
        &self,
        migration: &Migration,
    ) -> Result<Option<MetaReply>, MetaError> {
        for Rename { table, from, to } in &migration.renames {
            let live = self.records.table(from)?.filter(|live| live.id == *table);
            let holder = self.records.table(to)?.map(|holder| holder.id);
            if live.is_none()
                || self.is_protected(live.as_ref())?
                || self.rules.wanted.retired.contains(table)
                || migration.keeps_name(holder) != migration.switches.get(to).and_then(|it| it.live)
            {
                return Ok(Some(refused(MetaRefusal::Superseded)));
            }
            // A load names its copy, and would continue in that of another table.
            for staged in [from, to].map(|name| staged_name(name)) {
                if self.records.table(&staged)?.is_some() {
                    let reason = format!("publish or drop {staged:?} before you rename {from:?}");
                    return Ok(Some(refused(MetaRefusal::InUse { reason })));
                }
            }
        }
        Ok(None)
    }

    /// Applies all renames at once, so that tables can swap their names.
    pub(super) fn rename_tables(
        &mut self,
        renames: &[Rename],
        at: Timestamp,
    ) -> Result<(), MetaError> {
        if renames.is_empty() {
            return Ok(());
        }
        let mut moving = Vec::new();
        for Rename { from, to, .. } in renames {
            moving.push((to, self.records.table(from)?, self.records.previous(from)?));
            self.records.delete_table(from);
            self.records.delete_previous(from);
            self.rules.switch(from, self.now);
        }
        for (name, table, previous) in moving {
            // An interrupted drop can leave one behind.
            drop_previous(self.records, name)?;
            if let Some(table) = table {
                let table = self.renamed(table, name, "")?;
                self.records.put_table(&table);
                if let Some(retention) = self.rules.retention(table.id) {
                    let schema = self.records.schema_rule(table.id)?.map(|it| (*it.schema).clone());
                    history::record(self.records, &table, schema, retention, at)?;
                }
            }
            if let Some(PreviousTable { table, kept_until }) = previous {
                let table = self.renamed(table, name, PREVIOUS_SUFFIX)?;
                self.records.put_previous(name, &PreviousTable { table, kept_until });
            }
        }
        let names = BTreeMap::from_iter(renames.iter().map(|it| (&*it.from, &*it.to)));
        self.rules.former_partitions.rename(&names);
        users::move_grants(self.records, &names)
    }

    fn renamed(&mut self, table: Table, name: &str, suffix: &str) -> Result<Table, MetaError> {
        let renames = table.renames.saturating_add(1);
        let table = Table { name: format!("{name}{suffix}"), renames, ..table };
        self.rules.wanted.renames.insert(table.id, renames);
        self.rules.switch(&table.name, self.now);
        for pass in self.rules.passes.iter_mut().filter(|pass| pass.origin.table == table.id) {
            name.clone_into(&mut pass.origin.name);
        }
        self.rename_rule(name, &table)?;
        Ok(table)
    }
}
