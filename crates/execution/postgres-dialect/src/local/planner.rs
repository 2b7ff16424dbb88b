//! Plans every `select` and subquery of a statement, and passes conditions and limits inward.

use std::collections::{BTreeMap, BTreeSet};

use breccia_postgres_values::{Error, Result, SqlState};

use super::Budget;
use super::bounds::{Bound, Test};
use super::index::Equalities;
use super::machine::Stack;
use super::memory::address;
use super::path::Reach;
use super::plan::{Loops, ids};
use super::reads::{Reads, Survey};
use crate::tree::{
    Aggregate, Body, Column, ColumnId, CteId, Distinct, Expr, ExprKind, Query, Select, SetOperator,
    Source, Subquery, SubqueryKind, conjuncts,
};

/// How often the `select`s of a statement with user tables may be planned, including trials.
const TRIALS_MAX: usize = 2_000;

/// The plans of a statement's nodes, by their addresses. They depend on no parameter's value.
pub(super) struct Plans<'q> {
    pub(super) survey: Survey<'q>,
    pub(super) selects: BTreeMap<usize, SelectPlan<'q>>,
    pub(super) subqueries: BTreeMap<usize, SubqueryPlan<'q>>,
    /// The queries whose bodies produce their rows in the required order.
    pub(super) presorted: BTreeSet<usize>,
    /// The arrays of `any` and `all` that are the same for every row.
    pub(super) fixed_lists: BTreeSet<usize>,
}

pub(super) enum SelectPlan<'q> {
    Rows(Loops<'q>),
    /// For each `min` or `max`, its argument and loops whose first such value is the result.
    Extremes(Vec<(ColumnId, Loops<'q>)>),
}

pub(super) struct SubqueryPlan<'q> {
    pub(super) reads: Reads,
    /// The whole test of an `= any`, or else nothing.
    pub(super) equalities: Equalities<'q>,
}

/// What the consumer of some rows will do with them. A producer is free to ignore it.
#[derive(Clone, Default)]
pub(super) struct Demand<'q> {
    /// The consumer discards the rows that fail these.
    pub(super) tests: Vec<Test<'q>>,
    pub(super) top: Option<Top<'q>>,
}

/// The first rows in some order, after which a consumer will probably stop.
#[derive(Clone)]
pub(super) struct Top<'q> {
    pub(super) order: Vec<Sorted>,
    /// The query whose limit and offset give the number of rows, or `None` for one row.
    pub(super) count: Option<&'q Query>,
}

#[derive(Clone, Copy)]
pub(super) struct Sorted {
    pub(super) column: Column,
    pub(super) is_descending: bool,
    pub(super) nulls_first: bool,
}

/// How a producer meets a [`Demand`].
#[derive(Clone, Copy, Default)]
pub(super) struct Supply {
    /// That of its least selective read.
    pub(super) reach: Reach,
    /// Whether the rows come in the order of the demand's top.
    pub(super) is_sorted: bool,
    pub(super) has_one_row_at_most: bool,
}

pub(super) struct Planner<'a, 'q> {
    pub(super) plans: Plans<'q>,
    pub(super) has_tables: bool,
    /// The columns that equal a value which no row affects, in all rows that matter.
    pub(super) constants: BTreeMap<ColumnId, &'q Expr>,
    /// The subqueries that are whole conditions of a filter or a join.
    pub(super) filters: BTreeSet<usize>,
    /// The subqueries whose rows restrict a read.
    pub(super) listed: BTreeSet<usize>,
    shared_ctes: BTreeMap<u32, Supply>,
    trials: usize,
    budget: &'a dyn Budget,
    stack: Stack,
}

impl<'q> Plans<'q> {
    pub(super) fn new(query: &'q Query, has_tables: bool, budget: &dyn Budget) -> Result<Self> {
        let mut survey = Survey::default();
        survey.query(query);
        let plans = Self {
            survey,
            selects: BTreeMap::new(),
            subqueries: BTreeMap::new(),
            presorted: BTreeSet::new(),
            fixed_lists: BTreeSet::new(),
        };
        let mut planner = Planner {
            plans,
            has_tables,
            constants: BTreeMap::new(),
            filters: BTreeSet::new(),
            listed: BTreeSet::new(),
            shared_ctes: BTreeMap::new(),
            trials: 0,
            budget,
            stack: Stack::new(),
        };
        planner.query(query, &[], &Demand::default())?;
        let mut outcome = Ok(());
        query.walk(&mut |expr| {
            if outcome.is_ok() {
                outcome = planner.expr(expr);
            }
        });
        outcome.map(|()| planner.plans)
    }
}

impl<'q> Planner<'_, 'q> {
    pub(super) fn check(&self) -> Result<()> {
        self.stack.check()?;
        self.budget.check()
    }

    pub(super) fn reads(&mut self, expr: &'q Expr) -> Reads {
        self.plans.survey.expr(expr)
    }

    fn expr(&mut self, expr: &'q Expr) -> Result<()> {
        match &expr.kind {
            ExprKind::Subquery(subquery) => return self.subquery(subquery),
            ExprKind::Quantified { array, .. } => {
                let reads = self.reads(array);
                if reads.is_empty() && !reads.is_volatile {
                    self.plans.fixed_lists.insert(address(&**array));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn subquery(&mut self, subquery: &'q Subquery) -> Result<()> {
        let mut equalities = Equalities::default();
        let mut demand = Demand::default();
        let mut member_inputs = None;
        match &subquery.kind {
            SubqueryKind::Quantified { is_all: false, columns, test } => {
                let conditions = conjuncts(Some(test));
                let found = self.equalities(&conditions, &ids(columns));
                if found.probe.len() == conditions.len() {
                    member_inputs = self.look_up_members(subquery, columns, &found)?;
                    equalities = found;
                }
            }
            SubqueryKind::Exists => demand.top = Some(Top { order: Vec::new(), count: None }),
            _ => {}
        }
        let mut reads = self.plans.survey.query(&subquery.query);
        match member_inputs {
            Some(inputs) => reads.add(&inputs),
            None => _ = self.query(&subquery.query, &[], &demand)?,
        }
        self.plans.subqueries.insert(address(subquery), SubqueryPlan { reads, equalities });
        Ok(())
    }

    /// Plans the query behind a reference to `with`. Only a single reader can make demands.
    pub(super) fn cte(
        &mut self,
        reader: &'q Source,
        id: CteId,
        columns: &[Column],
        demand: &Demand<'q>,
    ) -> Result<Supply> {
        let survey = &self.plans.survey;
        let is_recursive_reference = survey.recursive_references.contains(&address(reader));
        let Some(usage) = survey.ctes.get(&id).filter(|_| !is_recursive_reference) else {
            return Ok(Supply::default());
        };
        let cte = usage.cte;
        if usage.may_stream() && !cte.is_recursive {
            return self.query(&cte.query, columns, demand);
        }
        if let Some(supply) = self.shared_ctes.get(&id.0) {
            return Ok(*supply);
        }
        let reach = self.query(&cte.query, &[], &Demand::default())?.reach;
        let supply = Supply { reach, ..Supply::default() };
        self.shared_ctes.insert(id.0, supply);
        Ok(supply)
    }

    /// Plans a query whose outputs the demand knows as `columns`. This replaces any earlier plan.
    pub(super) fn query(
        &mut self,
        query: &'q Query,
        columns: &[Column],
        demand: &Demand<'q>,
    ) -> Result<Supply> {
        self.check()?;
        let is_cut = query.limit.is_some() || query.offset.is_some();
        let unrestricted = Demand::default();
        let demand = if is_cut { &unrestricted } else { demand };
        match &query.body {
            Body::Select(select) => self.ordered_select(query, select, columns, demand),
            Body::Values(_) => Ok(Supply::default()),
            Body::SetOperation(operation) => {
                let is_union = operation.operator == SetOperator::Union;
                let tests = if is_union { demand.tests.clone() } else { Vec::new() };
                let demand = Demand { tests, top: None };
                let left = self.query(&operation.left, columns, &demand)?;
                let right = self.query(&operation.right, columns, &demand)?;
                Ok(Supply { reach: left.reach.max(right.reach), ..Supply::default() })
            }
        }
    }

    fn ordered_select(
        &mut self,
        query: &'q Query,
        select: &'q Select,
        columns: &[Column],
        demand: &Demand<'q>,
    ) -> Result<Supply> {
        self.trials += usize::from(self.has_tables);
        if self.trials > TRIALS_MAX {
            return Err(Error::new(SqlState::STATEMENT_TOO_COMPLEX, "the query is too complex"));
        }
        let Some(from) = &select.from else { return Ok(Supply::default()) };
        let is_rowwise = select.windows.is_empty() && select.set_calls.is_empty();
        let inner = |column: Column| {
            source_column(select, columns.iter().position(|it| it.id == column.id)?)
        };
        let mut tests = Vec::new();
        if is_rowwise && !matches!(select.distinct, Distinct::On(_)) {
            tests.extend(demand.tests.iter().filter_map(|test| test.renamed(&inner)));
        }
        let has_own_order = query.limit.is_some() || !query.order_by.is_empty();
        let top = if !is_rowwise || select.grouping.is_some() {
            None
        } else if has_own_order {
            own_top(query, select, demand)
        } else {
            demand.top.as_ref().and_then(|top| top.renamed(&inner))
        };
        let demand = Demand { tests, top };
        if let Some(reach) = self.extremes(select, from)? {
            return Ok(Supply { reach, is_sorted: false, has_one_row_at_most: is_rowwise });
        }
        let loops = self.loops(from, select.filter.as_ref(), &demand, true)?;
        let Supply { reach, is_sorted, has_one_row_at_most } = loops.supply;
        self.plans.selects.insert(address(select), SelectPlan::Rows(loops));
        if is_sorted && has_own_order {
            self.plans.presorted.insert(address(query));
        } else {
            self.plans.presorted.remove(&address(query));
        }
        let has_one_row_at_most = has_one_row_at_most && is_rowwise && select.grouping.is_none();
        Ok(Supply { reach, is_sorted: is_sorted && !has_own_order, has_one_row_at_most })
    }

    /// Plans a `select` of only `min` and `max` as ordered reads, if a key or an index allows that.
    fn extremes(&mut self, select: &'q Select, from: &'q Source) -> Result<Option<Reach>> {
        let Some(grouping) = &select.grouping else { return Ok(None) };
        let is_one_group = grouping.keys.is_empty() && grouping.sets.len() == 1;
        // The loops of other sources would share the plans of their inner queries.
        if !is_one_group || !matches!(from, Source::Table { .. }) {
            return Ok(None);
        }
        let mut extremes = Vec::new();
        let mut reach = None;
        for call in &grouping.aggregates {
            let Some(sorted) = extreme_order(call) else { return Ok(None) };
            let tests = vec![Test::Column(sorted.column, Bound::NotNull)];
            let demand = Demand { tests, top: Some(Top { order: vec![sorted], count: None }) };
            let loops = self.loops(from, select.filter.as_ref(), &demand, true)?;
            if !loops.supply.is_sorted {
                return Ok(None);
            }
            reach = reach.max(Some(loops.supply.reach));
            extremes.push((sorted.column.id, loops));
        }
        if reach.is_some() {
            self.plans.selects.insert(address(select), SelectPlan::Extremes(extremes));
        }
        Ok(reach)
    }
}

impl Top<'_> {
    /// Returns the same top in terms of other columns, if all of its own have an equivalent.
    pub(super) fn renamed(&self, rename: &dyn Fn(Column) -> Option<Column>) -> Option<Self> {
        let order = self.order.iter().map(|it| Some(Sorted { column: rename(it.column)?, ..*it }));
        Some(Self { order: order.collect::<Option<_>>()?, count: self.count })
    }

    pub(super) fn is_within(&self, columns: &BTreeSet<ColumnId>) -> bool {
        self.order.iter().all(|sorted| columns.contains(&sorted.column.id))
    }
}

/// Returns the query's order, if it consists of columns and some consumer limits the rows.
fn own_top<'q>(query: &'q Query, select: &Select, demand: &Demand<'q>) -> Option<Top<'q>> {
    let count = match &demand.top {
        _ if query.limit.is_some() => Some(query),
        Some(top) if top.order.is_empty() => top.count,
        _ => return None,
    };
    let order = query.order_by.iter().map(|key| {
        let column = source_column(select, key.target)?;
        Some(Sorted { column, is_descending: key.is_descending, nulls_first: key.nulls_first })
    });
    Some(Top { order: order.collect::<Option<_>>()?, count })
}

/// Returns the column that a target repeats, possibly as a key of all groups.
fn source_column(select: &Select, target: usize) -> Option<Column> {
    let column = as_column(select.targets.get(target)?)?;
    match &select.grouping {
        None => Some(column),
        Some(grouping) if grouping.sets.len() == 1 => {
            as_column(&grouping.keys.iter().find(|key| key.column.id == column.id)?.expr)
        }
        Some(_) => None,
    }
}

fn extreme_order(call: &Aggregate) -> Option<Sorted> {
    let [argument] = call.arguments.as_slice() else { return None };
    let is_extreme = matches!(call.routine.name, "min" | "max") && call.filter.is_none();
    let is_descending = call.routine.name == "max";
    let column = super::bounds::operand(argument).filter(|it| it.ty.category() != 'D');
    let column = as_column(argument).or(column).filter(|_| is_extreme)?;
    Some(Sorted { column, is_descending, nulls_first: is_descending })
}

pub(super) fn as_column(expr: &Expr) -> Option<Column> {
    let ExprKind::Column(id) = expr.kind else { return None };
    Some(Column { id, ty: expr.ty, modifier: expr.modifier })
}
