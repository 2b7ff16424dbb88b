//! Chooses the direction of `in` and `exists`: the subquery lists keys for the outer table, or it is
//! looked up for each outer row.

use breccia_postgres_values::{Result, Type};

use super::bounds::{Bound, Test, are_alike, equality, operand};
use super::index::{Equalities, have_same_keys};
use super::memory::address;
use super::path::Reach;
use super::plan::ids;
use super::planner::{Demand, Planner};
use super::reads::{Reads, Survey};
use crate::tree::{
    Body, Column, Expr, ExprKind, Query, Select, Source, Subquery, SubqueryKind, conjuncts,
};

impl<'q> Planner<'_, 'q> {
    /// Removes the tests against the rows of subqueries, unless they narrow the source's read and
    /// either those rows are few or nothing else leads to the source.
    pub(super) fn prune_lists(
        &mut self,
        source: &'q Source,
        demand: &mut Demand<'q>,
    ) -> Result<()> {
        let mut lists = Vec::new();
        demand.tests.iter().for_each(|test| add_lists(test, &mut lists));
        if lists.is_empty() {
            return Ok(());
        }
        let mut without = demand.clone();
        without.tests.retain(|test| {
            let mut own = Vec::new();
            add_lists(test, &mut own);
            own.is_empty()
        });
        let mut are_short = true;
        for subquery in &lists {
            are_short &= self.query(&subquery.query, &[], &Demand::default())?.reach < Reach::Whole;
        }
        let is_reached = self.supply(source, &without)?.reach < Reach::Whole;
        if (are_short || !is_reached) && self.is_narrower(source, demand, &without)? {
            self.listed.extend(lists.into_iter().map(address));
        } else {
            *demand = without;
        }
        Ok(())
    }

    /// Plans the subquery of an `in` that only filters rows, so that null and false are alike. If
    /// it is looked up for each row, this returns the further inputs of its rows.
    pub(super) fn look_up_members(
        &mut self,
        subquery: &'q Subquery,
        columns: &[Column],
        equalities: &Equalities<'q>,
    ) -> Result<Option<Reads>> {
        if !self.filters.contains(&address(subquery)) || self.listed.contains(&address(subquery)) {
            return Ok(None);
        }
        let reach = self.query(&subquery.query, &[], &Demand::default())?.reach;
        let pairs = equalities.stored.iter().zip(&equalities.probe);
        let tests = pairs.filter_map(|(&stored, &probe)| {
            let column = operand(stored).filter(|column| are_alike(column.ty, probe.ty))?;
            (!probe.has_subquery()).then_some(Test::Column(column, Bound::Compare("=", probe)))
        });
        let demand = Demand { tests: tests.collect(), top: None };
        let is_looked_up = reach > Reach::Equal
            && !self.plans.survey.query(&subquery.query).is_volatile
            && self.query(&subquery.query, columns, &demand)?.reach <= Reach::Equal;
        Ok(is_looked_up.then(|| self.inputs(&demand.tests).reads))
    }
}

fn add_lists<'q>(test: &Test<'q>, found: &mut Vec<&'q Subquery>) {
    match test {
        Test::All(parts) | Test::Any(parts) => parts.iter().for_each(|it| add_lists(it, found)),
        Test::Column(_, Bound::InRows(subquery, _)) => found.push(subquery),
        _ => {}
    }
}

/// Returns a copy of the query in which each `exists` of the outermost filter is an `in`, or `None`
/// if none can be.
pub(super) fn exists_as_in(query: &Query) -> Option<Query> {
    let Body::Select(select) = &query.body else { return None };
    let mut survey = Survey::default();
    survey.query(query);
    let conditions = conjuncts(select.filter.as_ref());
    let rewritten: Vec<_> = conditions.iter().map(|it| as_in(it, &mut survey)).collect();
    rewritten.iter().flatten().next()?;
    let conditions = rewritten.into_iter().zip(conditions);
    let filter = conditions.map(|(new, old)| new.unwrap_or_else(|| old.clone())).collect();
    let mut query = query.clone();
    if let Body::Select(select) = &mut query.body {
        select.filter = Some(Expr::new(ExprKind::And(filter), Type::BOOL));
    }
    Some(query)
}

fn as_in<'q>(condition: &'q Expr, survey: &mut Survey<'q>) -> Option<Expr> {
    let ExprKind::Subquery(subquery) = &condition.kind else { return None };
    let Subquery { kind: SubqueryKind::Exists, query } = &**subquery else { return None };
    let Body::Select(select) = &query.body else { return None };
    let from = select.from.as_ref()?;
    let own = ids(&from.columns());
    let (rest, links): (Vec<_>, Vec<_>) = conjuncts(select.filter.as_ref())
        .into_iter()
        .partition(|part| survey.expr(part).is_function_of(&own));
    let [link] = links.as_slice() else { return None };
    let (left, right) = equality(link)?;
    let (inner, outer) =
        if own.contains(&operand(left)?.id) { (left, right) } else { (right, left) };
    let column = operand(inner).filter(|column| own.contains(&column.id))?;
    operand(outer).filter(|column| !own.contains(&column.id))?;
    let is_plain = query.offset.is_none()
        && query.limit.is_none()
        && query.ctes.is_empty()
        && select.grouping.is_none()
        && select.set_calls.is_empty()
        && survey.source(from).is_empty();
    let ExprKind::Call { routine, .. } = link.kind else { return None };
    let test = ExprKind::Call { routine, arguments: vec![outer.clone(), inner.clone()] };
    let rest = Expr::new(ExprKind::And(rest.into_iter().cloned().collect()), Type::BOOL);
    let select = Select {
        from: Some(from.clone()),
        filter: Some(rest),
        targets: vec![column.into()],
        ..Select::default()
    };
    let test = Expr::new(test, Type::BOOL);
    let subquery = Subquery {
        kind: SubqueryKind::Quantified { is_all: false, columns: vec![column], test },
        query: Query::unnamed(Vec::new(), Body::Select(Box::new(select))),
    };
    (is_plain && have_same_keys(left.ty, right.ty))
        .then(|| Expr::new(ExprKind::Subquery(Box::new(subquery)), Type::BOOL))
}
