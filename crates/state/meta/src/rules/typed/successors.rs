//! Carries the counters of identities to a table of another family, such as a restored one.

use breccia_types::{Level, TableId};
use serde::{Deserialize, Serialize};

use super::identities::{Counter, CounterChange};
use crate::MetaError;
use crate::records::Records;
use crate::rules::{Changing, RulesRecord};

/// The counter of a column that another table may have under the same id or the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamedCounter {
    column: u16,
    /// `None` if the column was dropped.
    name: Option<String>,
    last: i64,
}

impl RulesRecord {
    fn named_counters(
        &self,
        records: &Records<'_, '_>,
        table: TableId,
    ) -> Result<Vec<NamedCounter>, MetaError> {
        let Some(rule) = records.schema_rule(table)? else { return Ok(Vec::new()) };
        let counters = records.counters(self.typed.family(table))?.into_iter();
        let named = counters.map(|Counter { column, last }| {
            let found = rule.schema.columns.iter().find(|it| it.id.0 == column);
            NamedCounter { column, name: found.map(|it| it.name.clone()), last }
        });
        Ok(named.collect())
    }

    /// Keeps the counters of a dropped table under its name, for a later restore.
    pub(super) fn keep_counters(
        &self,
        records: &mut Records<'_, '_>,
        table: TableId,
    ) -> Result<(), MetaError> {
        let mut counters = self.named_counters(records, table)?;
        if counters.is_empty() || records.level()? < Level::SAFE_DEFAULTS {
            return Ok(());
        }
        let Some(rule) = records.schema_rule(table)? else { return Ok(()) };
        counters.extend(records.former_counters(&rule.name)?);
        counters.sort_by(|a, b| (a.column, &a.name, b.last).cmp(&(b.column, &b.name, a.last)));
        counters.dedup_by(|a, b| a.column == b.column && a.name == b.name);
        records.put_former_counters(&rule.name, &counters);
        Ok(())
    }
}

impl Changing<'_, '_, '_> {
    /// Makes the copy that is about to get `name` continue above the identities of the live table.
    /// A restored copy also continues above those of all earlier tables with that name.
    pub(in crate::rules) fn carry_counters(
        &mut self,
        name: &str,
        copy: TableId,
    ) -> Result<(), MetaError> {
        let rule = self.records.schema_rule(copy)?;
        let Some(rule) = rule.filter(|_| self.level >= Level::SAFE_DEFAULTS) else { return Ok(()) };
        let mut others = Vec::from_iter(self.records.table(name)?.map(|live| live.id));
        let mut counters = Vec::new();
        if self.rules.typed.restored.contains(&copy) {
            others.extend(self.records.previous(name)?.map(|previous| previous.table.id));
            counters = self.records.former_counters(name)?;
        }
        for other in others {
            if self.rules.typed.family(other) != self.rules.typed.family(copy) {
                counters.extend(self.rules.named_counters(self.records, other)?);
            }
        }
        for column in rule.schema.columns.iter().filter(|column| column.identity.is_some()) {
            let own = counters
                .iter()
                .filter(|it| it.column == column.id.0 || it.name.as_ref() == Some(&column.name));
            if let Some(last) = own.map(|counter| counter.last).max() {
                self.count(copy, column.id.0, CounterChange::Raise(last))?;
            }
        }
        Ok(())
    }
}
