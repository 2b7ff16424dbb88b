//! Orders the sources of `from`, and tests each condition as early as possible.
//!
//! The nullable side of an outer join is one unit, which maps each row to its matches or to nulls.
//! Like a lateral source, it can run at any point after the sources that it reads.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Result};

use super::bounds::{Sides, Test, operand};
use super::memory::address;
use super::path::Reach;
use super::planner::{Demand, Planner, Supply, Top};
use super::reads::Reads;
use super::scan::{Lookup, Scan};
use super::table::TableScan;
use crate::translate::cost;
use crate::tree::{Column, ColumnId, Expr, ExprKind, Join, JoinKind, Source, conjuncts};

/// Nested loops, with the outermost first.
pub(super) struct Loops<'q> {
    /// The conditions that read none of the sources.
    pub(super) preconditions: Vec<&'q Expr>,
    pub(super) steps: Vec<Step<'q>>,
    pub(super) supply: Supply,
}

pub(super) struct Step<'q> {
    pub(super) access: Access<'q>,
    pub(super) conditions: Vec<&'q Expr>,
}

pub(super) enum Access<'q> {
    Scan(Box<Scan<'q>>),
    /// The rows of some loops, or else one row of nulls.
    Nullable {
        loops: Loops<'q>,
        columns: Vec<Column>,
    },
}

pub(super) struct FullJoin<'q> {
    pub(super) join: &'q Join,
    pub(super) left: Loops<'q>,
    pub(super) right: Scan<'q>,
}

/// A guess at the rows that a unit adds to each row, from few to many. The ranks from `LookedUp` to
/// `Whole` are those of units without user tables.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Key,
    LookedUp,
    Joined,
    Dependent,
    Filtered,
    Whole,
    Reached {
        reach: Reach,
        is_unrelated: bool,
        is_unsorted: bool,
    },
    Nullable,
    /// A table that other units could lead to is the last to be read whole.
    Scanned {
        is_reachable: bool,
        is_unfiltered: bool,
    },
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

/// The loops of one `from` while they are planned.
struct Draft<'p, 'a, 'q> {
    planner: &'p mut Planner<'a, 'q>,
    units: Vec<Unit<'q>>,
    conditions: Vec<Condition<'q>>,
    /// The columns of the units that have no step yet.
    pending: BTreeSet<ColumnId>,
    /// The columns that some condition requires to have a value.
    required: BTreeSet<ColumnId>,
    /// The tests of the consumer.
    tests: &'p [Test<'q>],
    /// The top of the consumer, while the steps so far yield one row at most.
    top: Option<&'p Top<'q>>,
    supply: Supply,
}

impl<'q> Planner<'_, 'q> {
    /// `is_outermost` says that the loops are not the inner side of a join.
    pub(super) fn loops(
        &mut self,
        source: &'q Source,
        filter: Option<&'q Expr>,
        demand: &Demand<'q>,
        is_outermost: bool,
    ) -> Result<Loops<'q>> {
        let mut draft = Draft {
            planner: self,
            units: Vec::new(),
            conditions: Vec::new(),
            pending: ids(&source.columns()),
            required: BTreeSet::new(),
            tests: &demand.tests,
            top: demand.top.as_ref(),
            supply: Supply { has_one_row_at_most: true, ..Supply::default() },
        };
        draft.require(filter);
        draft.flatten(source);
        draft.add_condition(filter);
        if draft.planner.has_tables {
            let conditions: Vec<_> = draft.conditions.iter().map(|it| it.expr).collect();
            draft.planner.find_constants(&conditions, &draft.pending);
        }
        let preconditions = draft.take_ready();
        let mut steps = Vec::new();
        while !draft.units.is_empty() {
            draft.planner.check()?;
            steps.push(draft.step(is_outermost && steps.is_empty())?);
        }
        Ok(Loops { preconditions, steps, supply: draft.supply })
    }

    pub(super) fn full_join(&mut self, join: &'q Join) -> Result<FullJoin<'q>> {
        let demand = Demand::default();
        let mut right = self.scan(&join.right, &mut Vec::new(), demand.clone(), false)?;
        right.equalities =
            self.equalities(&conjuncts(join.condition.as_ref()), &ids(&right.columns));
        Ok(FullJoin { join, left: self.loops(&join.left, None, &demand, true)?, right })
    }
}

impl<'q> Loops<'q> {
    /// Lists the reads of user tables, except those of inner queries.
    pub(super) fn tables<'a>(&'a self, found: &mut Vec<&'a TableScan<'q>>) {
        for step in &self.steps {
            match &step.access {
                Access::Scan(scan) => scan.tables(found),
                Access::Nullable { loops, .. } => loops.tables(found),
            }
        }
    }
}

impl<'q> Draft<'_, '_, 'q> {
    fn flatten(&mut self, source: &'q Source) {
        let Source::Join(join) = source else { return self.add_unit(source, None) };
        // The rows that an outer join adds are pointless if a condition rejects their nulls.
        let is_required = |side: &Source| !self.required.is_disjoint(&ids(&side.columns()));
        let kind = match join.kind {
            JoinKind::Left if is_required(&join.right) => JoinKind::Inner,
            JoinKind::Right if is_required(&join.left) => JoinKind::Inner,
            kind => kind,
        };
        match kind {
            JoinKind::Inner => {
                self.require(join.condition.as_ref());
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

    fn require(&mut self, condition: Option<&'q Expr>) {
        for expr in conjuncts(condition.filter(|_| self.planner.has_tables)) {
            let operands = match &expr.kind {
                ExprKind::Call { routine, arguments } if routine.is_strict => arguments.as_slice(),
                ExprKind::Quantified { is_all: false, left, .. } => std::slice::from_ref(&**left),
                ExprKind::Column(_) => std::slice::from_ref(expr),
                _ => &[],
            };
            self.required.extend(operands.iter().filter_map(operand).map(|column| column.id));
        }
    }

    fn add_unit(&mut self, source: &'q Source, outer_join: Option<&'q Join>) {
        let columns = ids(&source.columns());
        let mut reads = self.planner.plans.survey.source(source);
        if let Some(condition) = outer_join.and_then(|join| join.condition.as_ref()) {
            reads.add(&self.planner.reads(condition));
        }
        if reads.is_volatile && outer_join.is_some() {
            reads.columns.extend(self.units.iter().flat_map(|unit| &unit.columns));
        }
        reads.columns.retain(|id| !columns.contains(id));
        self.units.push(Unit { source, outer_join, columns, needs: reads.columns });
    }

    fn add_condition(&mut self, condition: Option<&'q Expr>) {
        for expr in conjuncts(condition) {
            if let ExprKind::Subquery(subquery) = &expr.kind
                && self.planner.has_tables
            {
                self.planner.filters.insert(address(&**subquery));
            }
            self.conditions.push(Condition { expr, reads: self.planner.reads(expr) });
        }
    }

    /// Removes the conditions that can be tested now. Volatile ones wait for complete rows.
    fn take_ready(&mut self) -> Vec<&'q Expr> {
        let ready = self.conditions.extract_if(.., |Condition { reads, .. }| {
            reads.columns.is_disjoint(&self.pending)
                && (!reads.is_volatile || self.units.is_empty())
        });
        let mut ready: Vec<_> = ready.map(|condition| condition.expr).collect();
        let has_tables = self.planner.has_tables;
        ready.sort_by_cached_key(|expr| (expr.has_subquery(), has_tables.then(|| cost(expr))));
        ready
    }

    fn step(&mut self, is_outermost: bool) -> Result<Step<'q>> {
        let unit = self.take_best()?;
        let demand = self.demand(&unit)?;
        self.pending.retain(|id| !unit.columns.contains(id));
        let mut conditions = self.take_ready();
        let (access, supply) = match unit.outer_join {
            Some(join) => {
                let condition = join.condition.as_ref();
                let loops = self.planner.loops(unit.source, condition, &demand, false)?;
                let supply = loops.supply;
                let columns = self.planner.plans.survey.keep_used(unit.source.columns());
                (Access::Nullable { loops, columns }, supply)
            }
            None => {
                let scan = self.planner.scan(unit.source, &mut conditions, demand, is_outermost)?;
                let supply = scan.supply;
                (Access::Scan(Box::new(scan)), supply)
            }
        };
        self.supply.reach = self.supply.reach.max(supply.reach);
        self.supply.has_one_row_at_most &= supply.has_one_row_at_most;
        self.supply.is_sorted |= supply.is_sorted;
        self.top = self.top.filter(|_| supply.has_one_row_at_most && !self.supply.is_sorted);
        Ok(Step { access, conditions })
    }

    fn take_best(&mut self) -> Result<Unit<'q>> {
        let mut units = std::mem::take(&mut self.units);
        let mut best: Option<(Rank, usize)> = None;
        for (position, unit) in units.iter().enumerate() {
            if unit.needs.is_disjoint(&self.pending) {
                let rank = if units.len() == 1 { Rank::Key } else { self.rank(unit)? };
                best = best.into_iter().chain([(rank, position)]).min();
            }
        }
        let (_, position) = best.ok_or_else(|| Error::internal("sources depend on each other"))?;
        let unit = units.remove(position);
        self.units = units;
        Ok(unit)
    }

    /// Returns what the unit's source is asked for if it comes next. Tests with the values of other
    /// rows cost a read for each of those, so they are included only if they narrow the read.
    fn demand(&mut self, unit: &Unit<'q>) -> Result<Demand<'q>> {
        if !self.planner.has_tables || unit.outer_join.is_some() {
            return Ok(Demand::default());
        }
        let tests = self.tests_of(unit, &self.pending.clone());
        let top = self.top.filter(|top| top.is_within(&unit.columns)).cloned();
        let mut all = Demand { tests, top };
        self.planner.prune_lists(unit.source, &mut all)?;
        let mut fixed = Demand { tests: all.tests.clone(), top: None };
        fixed.tests.retain(|test| self.planner.inputs(std::slice::from_ref(test)).reads.is_empty());
        if fixed.tests.len() == all.tests.len() {
            return Ok(all);
        }
        let is_narrower = self.planner.is_narrower(unit.source, &all, &fixed)?;
        Ok(if is_narrower { all } else { fixed })
    }

    fn tests_of(&mut self, unit: &Unit<'q>, pending: &BTreeSet<ColumnId>) -> Vec<Test<'q>> {
        let own = |column: Column| unit.columns.contains(&column.id).then_some(column);
        let mut tests: Vec<_> = self.tests.iter().filter_map(|test| test.renamed(&own)).collect();
        let sides = Sides { own: &unit.columns, pending };
        let relevant = self.conditions.iter().filter(|it| !it.reads.columns.is_disjoint(sides.own));
        tests.extend(relevant.filter_map(|condition| self.planner.test(condition.expr, sides)));
        tests
    }

    fn rank(&mut self, unit: &Unit<'q>) -> Result<Rank> {
        if !self.planner.has_tables {
            return Ok(self.rank_without_tables(unit));
        }
        if unit.outer_join.is_some() {
            return Ok(Rank::Nullable);
        }
        let demand = self.demand(unit)?;
        let supply = self.planner.supply(unit.source, &demand)?;
        Ok(match supply.reach {
            Reach::Nothing => self.rank_without_tables(unit),
            Reach::Key => Rank::Key,
            Reach::Whole => {
                let joined = Demand { tests: self.tests_of(unit, &unit.columns), top: None };
                let is_reachable = self.planner.supply(unit.source, &joined)?.reach != Reach::Whole;
                Rank::Scanned { is_reachable, is_unfiltered: demand.tests.is_empty() }
            }
            reach => Rank::Reached {
                reach,
                is_unrelated: self.planner.inputs(&demand.tests).reads.is_empty(),
                is_unsorted: !supply.is_sorted,
            },
        })
    }

    fn rank_without_tables(&mut self, unit: &Unit<'q>) -> Rank {
        let unaided = if unit.needs.is_empty() { Rank::Whole } else { Rank::Dependent };
        let is_loaded = |id| unit.columns.contains(id) || !self.pending.contains(id);
        let usable = self.conditions.iter().filter(|condition| {
            !condition.reads.is_volatile && condition.reads.columns.iter().all(is_loaded)
        });
        let usable: Vec<_> = usable.collect();
        if unit.outer_join.is_some() || usable.is_empty() {
            return unaided;
        }
        let conditions: Vec<_> = usable.iter().map(|condition| condition.expr).collect();
        let joining = usable.iter().filter(|it| !it.reads.is_function_of(&unit.columns));
        let joining: Vec<_> = joining.map(|condition| condition.expr).collect();
        let is_joined = !self.planner.equalities(&joining, &unit.columns).probe.is_empty();
        match Lookup::find(self.planner, unit.source, &conditions) {
            // A fixed list would multiply the rows so far by its length.
            Some(it) if !it.is_list || !self.planner.reads(it.value).is_empty() => Rank::LookedUp,
            _ if is_joined => Rank::Joined,
            Some(_) => Rank::Dependent,
            None => unaided.min(Rank::Filtered),
        }
    }
}

pub(super) fn ids(columns: &[Column]) -> BTreeSet<ColumnId> {
    columns.iter().map(|column| column.id).collect()
}
