//! Lets each shard choose among the indexes that serve a query, by counting their entries.

use std::collections::BTreeMap;
use std::fmt;

use breccia_shard::reduce::ReduceError;
use breccia_types::{Index, Table};
use serde::{Deserialize, Serialize};

use super::walk::Nominees;
use super::{Access, Condition, Lookup, NoIndex, Sink, Source, Top};
use crate::limits::LOOKUP_ENTRIES_MIN;

/// The first round counts this many entries of each index.
const FIRST_CAP: usize = 32;
/// The factor by which the cap grows in each round.
const CAP_GROWTH: usize = 8;
/// Entries that are worth counting for each row that a lookup with a limit must read anyway.
const ENTRIES_PER_WANTED_ROW: usize = 4;
/// Lookups with a limit that a shard tries. They read rows, so each can cost as much as a scan.
const LIMITED_ATTEMPTS_MAX: usize = 2;

/// One or more lookups, each of which finds all rows of a query. The most promising is first.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Choice {
    pub(super) lookups: Vec<Lookup>,
}

impl Choice {
    /// Finds the indexes of a table that serve a query.
    pub fn new(
        table: &Table,
        indexes: &[Index],
        condition: &Condition,
        top: Option<&Top>,
    ) -> Result<Self, NoIndex> {
        Lookup::ranked(table, indexes, condition, top).map(|lookups| Self { lookups })
    }

    /// Declares that all rows fit the table's columns, which saves a seek in every shard.
    pub fn assume_typed(&mut self) {
        self.lookups.iter_mut().for_each(|lookup| lookup.is_typed = true);
    }

    /// The names of the indexes, as in `a or b`.
    pub fn name(&self) -> String {
        self.lookups.iter().map(Lookup::name).collect::<Vec<_>>().join(" or ")
    }

    /// The number of ranges of the most promising lookup.
    pub fn ranges(&self) -> usize {
        self.lookups.first().map_or(0, Lookup::ranges)
    }

    /// Whether a lookup is likely to find a small part of the table.
    pub fn is_narrow(&self) -> bool {
        self.lookups.iter().any(Lookup::is_narrow)
    }

    /// Pushes rows that include the result of the query, unless the shard must scan.
    pub fn visit(
        &self,
        rows: &mut dyn Source<'_>,
        entries_max: usize,
        sink: &mut dyn Sink,
    ) -> Result<Access, ReduceError> {
        let Nominees { access, keys } = self.nominate(rows, entries_max, sink)?;
        for (key, unread) in keys {
            if let Some(shard) = unread
                && rows.read_row(shard, &key, &mut |row| sink.push(row))?.is_break()
            {
                return Ok(Access::Interrupted);
            }
        }
        Ok(access)
    }

    /// Tries the cheapest lookup, and then the others by rank. If none succeeds, the outcome is
    /// that of the first, unless the sink has interrupted one.
    pub fn nominate(
        &self,
        rows: &mut dyn Source<'_>,
        entries_max: usize,
        sink: &mut dyn Sink,
    ) -> Result<Nominees, ReduceError> {
        let cheapest = self.cheapest(rows, sink)?;
        let others = (0..self.lookups.len()).filter(|rank| Some(*rank) != cheapest);
        let mut obstacle: Option<Access> = None;
        let mut limited_attempts = 0;
        for lookup in cheapest.into_iter().chain(others).filter_map(|rank| self.lookups.get(rank)) {
            if lookup.limit.is_some() && limited_attempts == LIMITED_ATTEMPTS_MAX {
                continue;
            }
            limited_attempts += usize::from(lookup.limit.is_some());
            let nominees = lookup.nominate(rows, entries_max, sink)?;
            if matches!(nominees.access, Access::Index | Access::Interrupted) {
                return Ok(nominees);
            }
            obstacle = obstacle.or(Some(nominees.access));
            if !sink.restart() {
                break;
            }
        }
        Ok(Nominees { access: obstacle.unwrap_or(Access::Unbuilt), keys: BTreeMap::new() })
    }

    /// The rank of the lookup with the fewest entries, if there are several and one has few.
    fn cheapest(
        &self,
        rows: &mut dyn Source<'_>,
        sink: &mut dyn Sink,
    ) -> Result<Option<usize>, ReduceError> {
        let [first, _, ..] = self.lookups.as_slice() else { return Ok(None) };
        let worthwhile = first.limit.as_ref().map_or(usize::MAX, |limit| {
            limit.rows.saturating_mul(first.runs.len() * ENTRIES_PER_WANTED_ROW)
        });
        let last_cap = worthwhile.clamp(FIRST_CAP, LOOKUP_ENTRIES_MIN);
        let mut cap = FIRST_CAP;
        loop {
            let mut cheapest = None;
            for (rank, lookup) in self.lookups.iter().enumerate() {
                if let Some(cost) = lookup.cost(rows, cap, sink)? {
                    cheapest = Some(rank);
                    cap = cost.saturating_sub(1);
                }
            }
            if cheapest.is_some() || cap == last_cap {
                return Ok(cheapest);
            }
            cap = last_cap.min(cap * CAP_GROWTH);
        }
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lookups: Vec<_> = self.lookups.iter().map(ToString::to_string).collect();
        let note = if lookups.len() > 1 { " (each shard chooses)" } else { "" };
        write!(f, "{}{note}", lookups.join("; or "))
    }
}
