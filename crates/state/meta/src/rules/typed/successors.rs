//! Carries the counters of identities to a table of another family, such as a restored one.

use std::cmp::Reverse;

use breccia_types::{Level, TableId};
use serde::{Deserialize, Serialize};

use super::identities::{Counter, CounterChange};
use crate::MetaError;
use crate::records::Records;
use crate::rules::{Changing, RulesRecord};

/// The most counters that one record of [`FormerCounters`] keeps by name.
const NAMED_MAX: usize = 32;

/// The counter of a column that another table may have under the same id or the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct NamedCounter {
    column: u16,
    /// `None` if the column was dropped.
    name: Option<String>,
    last: i64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_descending: bool,
}

/// The counters of the dropped tables whose names have the same hash.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FormerCounters {
    /// The highest counters, each with the name of its table.
    highest: Vec<(String, NamedCounter)>,
    /// No counter that was left out of `highest` is above this value.
    others_max: Option<i64>,
}

impl FormerCounters {
    fn add(&mut self, table: &str, counters: Vec<NamedCounter>) {
        for counter in counters {
            let same = self.highest.iter_mut().find(|(name, it)| {
                name == table && it.column == counter.column && it.name == counter.name
            });
            match same {
                Some((_, kept)) if counter.is_descending => {
                    *kept = NamedCounter { last: kept.last.min(counter.last), ..counter };
                }
                Some((_, kept)) => kept.last = kept.last.max(counter.last),
                None => self.highest.push((table.to_owned(), counter)),
            }
        }
        // `others_max` cannot stand for a descending counter.
        self.highest.sort_by_key(|(_, counter)| Reverse((counter.is_descending, counter.last)));
        let left_out = self.highest.get(NAMED_MAX).map(|(_, counter)| counter.last);
        self.others_max = self.others_max.max(left_out);
        self.highest.truncate(NAMED_MAX);
    }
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
            let is_descending = found.is_some_and(is_descending);
            NamedCounter { column, name: found.map(|it| it.name.clone()), last, is_descending }
        });
        Ok(named.collect())
    }

    /// Keeps the counters of a dropped table under its name, for a later restore.
    pub(super) fn keep_counters(
        &self,
        records: &mut Records<'_, '_>,
        table: TableId,
    ) -> Result<(), MetaError> {
        let counters = self.named_counters(records, table)?;
        if counters.is_empty() || records.level()? < Level::SMALL_STATEMENTS {
            return Ok(());
        }
        let Some(rule) = records.schema_rule(table)? else { return Ok(()) };
        let mut former = records.former_counters(&rule.name)?;
        former.add(&rule.name, counters);
        records.put_former_counters(&rule.name, &former);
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
        let mut former = FormerCounters::default();
        if self.rules.typed.restored.contains(&copy) {
            others.extend(self.records.previous(name)?.map(|previous| previous.table.id));
            former = self.records.former_counters(name)?;
        }
        let named = former.highest.into_iter().filter(|(table, _)| table == name);
        let mut counters = Vec::from_iter(named.map(|(_, counter)| counter));
        for other in others {
            if self.rules.typed.family(other) != self.rules.typed.family(copy) {
                counters.extend(self.rules.named_counters(self.records, other)?);
            }
        }
        for column in rule.schema.columns.iter().filter(|column| column.identity.is_some()) {
            let own = counters
                .iter()
                .filter(|it| it.column == column.id.0 || it.name.as_ref() == Some(&column.name));
            let own = own.map(|counter| counter.last);
            let latest =
                if is_descending(column) { own.min() } else { own.chain(former.others_max).max() };
            if let Some(last) = latest {
                self.count(copy, column.id.0, CounterChange::Raise(last))?;
            }
        }
        Ok(())
    }
}

fn is_descending(column: &breccia_schema::Column) -> bool {
    column.identity.is_some_and(|identity| identity.steps.increment < 0)
}
