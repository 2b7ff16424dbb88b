//! Orders the sources of `from`, and tests each condition as early as possible.
//!
//! The nullable side of an outer join is one unit, which maps each row to its matches or to nulls.
//! Like a lateral source, it can run at any point after the sources that it reads.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Result};

use super::machine::Machine;
use super::reads::Reads;
use super::scan::Scan;
use crate::tree::{Column, ColumnId, Expr, Join, JoinKind, Source, conjuncts};

/// Nested loops, with the outermost first.
pub(super) struct Plan<'q> {
    /// The conditions that read none of the sources.
    pub(super) preconditions: Vec<&'q Expr>,
    pub(super) steps: Vec<Step<'q>>,
}

pub(super) struct Step<'q> {
    pub(super) access: Access<'q>,
    pub(super) conditions: Vec<&'q Expr>,
}

pub(super) enum Access<'q> {
    Scan(Box<Scan<'q>>),
    /// The rows of a plan, or else one row of nulls.
    Nullable {
        plan: Plan<'q>,
        columns: Vec<Column>,
    },
}

pub(super) struct FullJoin<'q> {
    pub(super) left: Plan<'q>,
    pub(super) right: Scan<'q>,
}

/// A guess at the rows that a unit adds to each row, from few to many.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    LookedUp,
    Joined,
    Dependent,
    Filtered,
    Whole,
}

struct Unit<'q> {
    source: &'q Source,
    /// The outer join whose nullable side the source is.
    outer_join: Option<&'q Join>,
    columns: BTreeSet<ColumnId>,
    /// The columns that must be loaded first.
    needs: BTreeSet<ColumnId>,
}

struct Condition<'q> {
    expr: &'q Expr,
    reads: Reads,
}

struct Planner<'a, 'q> {
    machine: &'a Machine<'q>,
    units: Vec<Unit<'q>>,
    conditions: Vec<Condition<'q>>,
    /// The columns of the units that have no step yet.
    pending: BTreeSet<ColumnId>,
}

impl<'q> Machine<'q> {
    /// `is_outermost` says that the plan is not the inner side of a join.
    pub(super) fn plan(
        &self,
        source: &'q Source,
        filter: Option<&'q Expr>,
        is_outermost: bool,
    ) -> Result<Plan<'q>> {
        let pending = ids(&source.columns());
        let mut planner =
            Planner { machine: self, units: Vec::new(), conditions: Vec::new(), pending };
        planner.flatten(source);
        planner.add_condition(filter);
        let mut plan = Plan { preconditions: planner.take_ready(), steps: Vec::new() };
        while !planner.units.is_empty() {
            self.check()?;
            plan.steps.push(planner.step(is_outermost && plan.steps.is_empty())?);
        }
        Ok(plan)
    }

    pub(super) fn plan_full_join(&self, join: &'q Join) -> Result<FullJoin<'q>> {
        let mut right = Scan::new(self, &join.right, &mut Vec::new(), false);
        right.equalities =
            self.equalities(&conjuncts(join.condition.as_ref()), &ids(&right.columns));
        Ok(FullJoin { left: self.plan(&join.left, None, true)?, right })
    }
}

impl<'q> Planner<'_, 'q> {
    fn flatten(&mut self, source: &'q Source) {
        let Source::Join(join) = source else { return self.add_unit(source, None) };
        match join.kind {
            JoinKind::Inner => {
                self.flatten(&join.left);
                self.flatten(&join.right);
                self.add_condition(join.condition.as_ref());
            }
            JoinKind::Left => {
                self.flatten(&join.left);
                self.add_unit(&join.right, Some(join));
            }
            JoinKind::Right => {
                self.flatten(&join.right);
                self.add_unit(&join.left, Some(join));
            }
            JoinKind::Full => self.add_unit(source, None),
        }
    }

    fn add_unit(&mut self, source: &'q Source, outer_join: Option<&'q Join>) {
        let columns = ids(&source.columns());
        let mut reads = self.machine.survey.borrow_mut().source(source);
        if let Some(condition) = outer_join.and_then(|join| join.condition.as_ref()) {
            reads.add(&self.machine.reads(condition));
        }
        if reads.is_volatile && outer_join.is_some() {
            reads.columns.extend(self.units.iter().flat_map(|unit| &unit.columns));
        }
        reads.columns.retain(|id| !columns.contains(id));
        self.units.push(Unit { source, outer_join, columns, needs: reads.columns });
    }

    fn add_condition(&mut self, condition: Option<&'q Expr>) {
        for expr in conjuncts(condition) {
            self.conditions.push(Condition { expr, reads: self.machine.reads(expr) });
        }
    }

    /// Removes the conditions that can be tested now. Volatile ones wait for complete rows.
    fn take_ready(&mut self) -> Vec<&'q Expr> {
        let ready = self.conditions.extract_if(.., |Condition { reads, .. }| {
            reads.columns.is_disjoint(&self.pending)
                && (!reads.is_volatile || self.units.is_empty())
        });
        let (costly, cheap): (Vec<_>, Vec<_>) =
            ready.map(|condition| condition.expr).partition(|expr| expr.has_subquery());
        [cheap, costly].concat()
    }

    fn step(&mut self, is_outermost: bool) -> Result<Step<'q>> {
        let ready =
            self.units.iter().enumerate().filter(|(_, unit)| unit.needs.is_disjoint(&self.pending));
        let best = ready.min_by_key(|(_, unit)| self.rank(unit));
        let (position, _) = best.ok_or_else(|| Error::internal("sources depend on each other"))?;
        let unit = self.units.remove(position);
        self.pending.retain(|id| !unit.columns.contains(id));
        let mut conditions = self.take_ready();
        let access = match unit.outer_join {
            Some(join) => Access::Nullable {
                plan: self.machine.plan(unit.source, join.condition.as_ref(), false)?,
                columns: self.machine.used(unit.source.columns()),
            },
            None => Access::Scan(Box::new(Scan::new(
                self.machine,
                unit.source,
                &mut conditions,
                is_outermost,
            ))),
        };
        Ok(Step { access, conditions })
    }

    fn rank(&self, unit: &Unit<'q>) -> Rank {
        let unaided = if unit.needs.is_empty() { Rank::Whole } else { Rank::Dependent };
        if unit.outer_join.is_some() || self.units.len() == 1 {
            return unaided;
        }
        let is_loaded = |id| unit.columns.contains(id) || !self.pending.contains(id);
        let usable = self.conditions.iter().filter(|condition| {
            !condition.reads.is_volatile && condition.reads.columns.iter().all(is_loaded)
        });
        let mut conditions: Vec<_> = usable.map(|condition| condition.expr).collect();
        if conditions.is_empty() {
            return unaided;
        }
        let scan = Scan::new(self.machine, unit.source, &mut conditions, false);
        let is_joined = !scan.equalities.probe.is_empty();
        match scan.lookup {
            // A fixed list would multiply the rows so far by its length.
            Some(lookup) if !lookup.is_list || !scan.reads.is_empty() => Rank::LookedUp,
            _ if is_joined => Rank::Joined,
            Some(_) => Rank::Dependent,
            None => unaided.min(Rank::Filtered),
        }
    }
}

pub(super) fn ids(columns: &[Column]) -> BTreeSet<ColumnId> {
    columns.iter().map(|column| column.id).collect()
}
