//! `qualify`, which filters rows after their windows, and the aliases that it and `having` read.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};

use breccia_postgres_values::{Error, Result, SqlState};

use super::analyzer::{Analyzer, Clause, Level, Role};
use super::fail;
use super::select::Target;
use crate::syntax::ast::{Name, Node};
use crate::tree::{Body, Column, ColumnId, Expr, ExprKind, Query, Select, Source};
use crate::write::Formula;

impl<'a> Analyzer<'a> {
    /// Analyzes `having` or `qualify`, in which a name can also denote a value of the select list.
    pub(super) fn late_condition(
        &mut self,
        clause: Clause,
        node: Option<&'a Node>,
        targets: &mut Vec<Target<'a>>,
    ) -> Result<Option<Expr>> {
        if node.is_none() {
            return Ok(None);
        }
        self.level.listed = take(targets);
        self.level.is_in_qualify = clause == Clause::Qualify;
        let condition = self.condition_in(clause, node);
        *targets = take(&mut self.level.listed);
        condition
    }

    /// Returns the value that has this name in the select list of a query.
    pub(super) fn listed_value(&self, level: &Level<'_>, name: &Name) -> Result<Option<Expr>> {
        self.spend(level.listed.len())?;
        let is_named = |target: &&Target<'_>| {
            name.qualifiers.is_empty() && target.name.as_ref() == Some(&name.last)
        };
        let mut found = level.listed.iter().filter(is_named).map(|target| &target.expr);
        let Some(expr) = found.next() else { return Ok(None) };
        if found.any(|other| other != expr) {
            let message = format!("column reference \"{name}\" is ambiguous");
            return fail(SqlState::AMBIGUOUS_COLUMN, message);
        }
        // A copy would be evaluated by itself.
        if expr.is_volatile() || expr.has_subquery() {
            let feature = "a condition on the alias of a subquery or a volatile value";
            return Err(Error::unsupported(feature).with_hint("Filter the rows in an outer query."));
        }
        for role in [Role::Aggregate, Role::Window, Role::Set] {
            if expr.contains(&|part| self.has_role(part, role)) {
                self.level.clause.check(role)?;
            }
        }
        self.copy(expr).map(Some)
    }

    /// Moves the steps up to the windows into a subquery. The last target becomes its filter.
    pub(super) fn qualify(&mut self, select: &mut Select) -> Result<()> {
        let mut inner = Select {
            from: select.from.take(),
            filter: replace(&mut select.filter, select.targets.pop()),
            grouping: select.grouping.take(),
            windows: take(&mut select.windows),
            ..Select::default()
        };
        let read = columns_read(select);
        let mut passed = available_columns(&inner);
        passed.retain(|column| read.contains(&column.id));
        inner.targets = passed.iter().copied().map(Expr::from).collect();
        let from = self.enclosed_source(Query::unnamed(Vec::new(), Body::Select(inner.into())))?;
        let ids = passed.iter().zip(from.columns()).map(|(old, new)| (old.id, new.id));
        rename_columns(select, &ids.collect());
        select.from = Some(from);
        Ok(())
    }

    /// Makes a query a source, whose columns no name can reach.
    pub(super) fn enclosed_source(&mut self, query: Query) -> Result<Source> {
        let columns = self.define_outputs(&query.outputs, &self.shapes(&query), Role::Internal)?;
        Ok(Source::Subquery { query: Box::new(query), columns, is_lateral: false })
    }
}

/// The columns that the targets of a `select` without set-returning calls can read.
fn available_columns(select: &Select) -> Vec<Column> {
    let mut columns = Vec::from_iter(select.windows.iter().map(|call| call.column));
    match &select.grouping {
        Some(grouping) => {
            columns.extend(grouping.keys.iter().map(|key| key.column));
            columns.extend(grouping.aggregates.iter().map(|call| call.column));
            columns.extend(grouping.grouping_calls.iter().map(|call| call.column));
        }
        None => columns.extend(select.from.iter().flat_map(Source::columns)),
    }
    columns
}

pub(super) fn columns_read(select: &Select) -> BTreeSet<ColumnId> {
    let mut roots = Vec::new();
    select.roots(&mut roots);
    Formula::columns_read(&mut roots.into_iter())
}

/// Makes the expressions of a `select` read other columns, also inside subqueries.
pub(super) fn rename_columns(select: &mut Select, ids: &BTreeMap<ColumnId, ColumnId>) {
    let mut roots = Vec::new();
    select.roots_mut(&mut roots);
    roots.into_iter().for_each(|root| rename_in(root, ids));
}

fn rename_in(expr: &mut Expr, ids: &BTreeMap<ColumnId, ColumnId>) {
    let mut roots = Vec::new();
    match &mut expr.kind {
        ExprKind::Column(id) => *id = ids.get(id).copied().unwrap_or(*id),
        ExprKind::Subquery(subquery) => subquery.query.roots_mut(&mut roots),
        _ => {}
    }
    roots.into_iter().for_each(|root| rename_in(root, ids));
    expr.children_mut().into_iter().for_each(|child| rename_in(child, ids));
}
