//! Splits a `select` in two where PostgreSQL computes a value at another step than the tree does.
//!
//! Only volatile and set-returning calls can show the difference.

use std::collections::BTreeMap;
use std::mem::{replace, take};

use breccia_postgres_values::{Body as Implementation, Result};

use super::analyzer::{Analyzer, Role};
use super::qualify::{columns_read, rename_columns};
use crate::tree::{Body, Column, Distinct, Expr, ExprKind, OrderKey, Part, Query, Select, Source};

/// The earlier steps of a `select`, and the column through which the later ones read each target.
struct Lower {
    select: Select,
    columns: Vec<Column>,
}

impl Lower {
    /// Takes the steps before the windows.
    fn take_from(select: &mut Select) -> Self {
        let select = Select {
            from: select.from.take(),
            filter: select.filter.take(),
            grouping: select.grouping.take(),
            ..Select::default()
        };
        Self { select, columns: Vec::new() }
    }
}

impl Analyzer<'_> {
    /// Computes each volatile key of a window once for all windows and targets that have it.
    pub(super) fn split_at_windows(&mut self, select: &mut Select) -> Result<()> {
        let keys = select.windows.iter().flat_map(|call| {
            call.partition_by.iter().chain(call.order_by.iter().map(|key| &key.expr))
        });
        let keys = Vec::from_iter(keys.filter(|key| key.is_volatile()).cloned());
        if keys.is_empty() {
            return Ok(());
        }
        let mut lower = Lower::take_from(select);
        for mut key in keys {
            self.spend(lower.columns.len())?;
            if !lower.select.targets.contains(&key) {
                self.move_to(&mut lower, &mut key)?;
            }
        }
        self.read_from(select, lower, Vec::new())
    }

    /// With `order by`, the targets that are not keys follow the sort and `distinct on`. So do the
    /// set-returning calls, unless a key reads one.
    pub(super) fn split_at_sort(&mut self, query: &mut Query) -> Result<()> {
        let Body::Select(select) = &mut query.body else { return Ok(()) };
        let keys = || query.order_by.iter().filter_map(|key| select.targets.get(key.target));
        let expands_later = !select.set_calls.is_empty()
            && !keys().any(|key| key.contains(&|part| self.has_role(part, Role::Set)));
        let volatile_keys = Vec::from_iter(keys().filter(|key| key.is_volatile()));
        let shows_step = |part: &Expr| has_effect(part) || volatile_keys.contains(&part);
        let is_observable = select.targets.iter().enumerate().any(|(at, target)| {
            target.contains(&shows_step) && query.order_by.iter().all(|key| key.target != at)
        });
        let distinct = match &select.distinct {
            Distinct::No if is_observable => Distinct::No,
            Distinct::On(keys) if is_observable || expands_later => {
                Distinct::On((0..keys.len()).collect())
            }
            _ => return Ok(()),
        };
        select.distinct = Distinct::No;
        let mut lower = Lower::take_from(select);
        lower.select.windows = take(&mut select.windows);
        lower.select.distinct = distinct;
        if !expands_later {
            lower.select.set_calls = take(&mut select.set_calls);
        }
        let mut order_by = Vec::new();
        for key in &query.order_by {
            let Some(target) = select.targets.get_mut(key.target) else { continue };
            order_by.push(OrderKey { target: lower.columns.len(), ..*key });
            self.move_to(&mut lower, target)?;
        }
        if !query.with_ties {
            query.order_by.clear();
            select.targets.truncate(query.outputs.len());
        }
        self.read_from(select, lower, order_by)
    }

    /// Makes the items of set-returning calls rows of a source, so that a volatile subquery can
    /// tell equal ones apart.
    pub(super) fn split_at_sets(&mut self, query: &mut Query) -> Result<()> {
        let Body::Select(select) = &mut query.body else { return Ok(()) };
        if select.set_calls.is_empty()
            || !select.targets.iter().any(|target| target.has_subquery() && target.is_volatile())
        {
            return Ok(());
        }
        let mut lower = Lower::take_from(select);
        lower.select.windows = take(&mut select.windows);
        lower.select.set_calls = take(&mut select.set_calls);
        self.read_from(select, lower, Vec::new())
    }

    /// Replaces an expression with the column of a new target.
    fn move_to(&mut self, lower: &mut Lower, expr: &mut Expr) -> Result<Column> {
        let column = self.define_like(expr, Role::Internal)?;
        lower.select.targets.push(replace(expr, column.into()));
        lower.columns.push(column);
        Ok(column)
    }

    /// Makes the earlier steps the source of the later ones. An expression that equals a volatile
    /// target of the source reads that target.
    fn read_from(
        &mut self,
        upper: &mut Select,
        mut lower: Lower,
        order_by: Vec<OrderKey>,
    ) -> Result<()> {
        let targets = lower.select.targets.iter().zip(&lower.columns);
        let shared = Vec::from_iter(targets.filter(|(target, _)| target.is_volatile()));
        let mut roots = Vec::new();
        upper.roots_mut(&mut roots);
        for root in roots {
            root.visit(&mut |part| {
                let Part::Expr(expr) = part else { return Ok(false) };
                self.spend(shared.len())?;
                if let Some((_, column)) = shared.iter().find(|(target, _)| **target == *expr) {
                    *expr = Expr::from(**column);
                }
                Ok(true)
            })?;
        }
        let read = columns_read(upper);
        let mut ids = BTreeMap::new();
        for column in lower.select.columns().into_iter().filter(|it| read.contains(&it.id)) {
            ids.insert(column.id, self.move_to(&mut lower, &mut column.into())?.id);
        }
        rename_columns(upper, &ids);
        let mut query = Box::new(Query::unnamed(Vec::new(), Body::Select(lower.select.into())));
        query.order_by = order_by;
        upper.from = Some(Source::Subquery { query, columns: lower.columns, is_lateral: false });
        Ok(())
    }
}

/// Whether this is a call such as `pg_sleep` or `set_config`.
fn has_effect(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Call { routine, .. }
        if routine.is_volatile && matches!(routine.body, Implementation::Session))
}
