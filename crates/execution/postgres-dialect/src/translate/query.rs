//! Translates the clauses of a query, in the order in which they apply.

use breccia_postgres_values::{Error, Result, SqlState, Value};

use super::Translator;
use super::algebra::{Plan, Term};
use super::block::{Block, Item, Typed};
use super::fold::constant;
use crate::tree::{Aggregate, Body, Column, Distinct, Expr, ExprKind, Query, Select, SortKey};

/// A query whose outputs have not been translated yet, so that its reader can choose their forms.
pub(super) struct Rows {
    pub(super) block: Block,
    pub(super) targets: Vec<Expr>,
}

impl Translator<'_> {
    pub(super) fn statement(&mut self, query: &Query) -> Result<Plan> {
        let Rows { mut block, targets } = self.rows(query)?;
        block.clauses.order = self.order_by(&block.order, false)?;
        let mut list = Vec::new();
        for target in &targets {
            let term = self.expr(target)?.term;
            list.push(self.output(term));
        }
        block.select(list)
    }

    pub(super) fn rows(&mut self, query: &Query) -> Result<Rows> {
        let with = self.with(&query.ctes)?;
        let mut rows = match &query.body {
            Body::Select(select) => self.select(select, query),
            Body::Values(rows) => self.values(rows, &query.outputs),
            Body::SetOperation(operation) => self.set_operation(operation),
        }?;
        if !matches!(query.body, Body::Select(_)) {
            self.sort(&mut rows, query, &[])?;
        }
        self.limit(&mut rows.block, query)?;
        rows.targets.truncate(query.outputs.len());
        rows.block.clauses.with = with;
        Ok(rows)
    }

    /// Encloses a query, so that further clauses can be applied to its rows.
    pub(super) fn close(&mut self, rows: &mut Rows) -> Result<()> {
        let keys = rows.block.order.iter_mut().map(|key| &mut key.expr);
        let items = rows.targets.iter_mut().chain(keys).map(|expr| self.item(expr));
        let items = items.collect::<Result<_>>()?;
        self.enclose(&mut rows.block, items)
    }

    /// Encloses a query as a source with these columns.
    pub(super) fn derived(
        &mut self,
        Rows { mut block, targets }: Rows,
        columns: &[Column],
    ) -> Result<Block> {
        let mut items = Vec::new();
        for (column, target) in columns.iter().zip(&targets) {
            if self.used.contains(&column.id) {
                items.push(Item { id: column.id, value: self.expr(target)? });
            }
        }
        for key in &mut block.order {
            items.push(self.item(&mut key.expr)?);
        }
        self.enclose(&mut block, items)?;
        Ok(block)
    }

    /// Translates a scalar subquery that only aggregates its rows, as a single `select`. The engine
    /// can join that shape without reading the outer rows twice.
    pub(super) fn total(&mut self, query: &Query) -> Result<Option<Typed>> {
        let Body::Select(select) = &query.body else { return Ok(None) };
        let Some(grouping) = &select.grouping else { return Ok(None) };
        let ([call], [target]) = (&grouping.aggregates[..], &select.targets[..]) else {
            return Ok(None);
        };
        let is_total = query.ctes.is_empty()
            && query.limit.is_none()
            && query.offset.is_none()
            && grouping.keys.is_empty()
            && grouping.sets.len() == 1
            && grouping.having.is_none()
            && (target.kind == ExprKind::Column(call.column.id) || may_lift(select, target, call));
        if !is_total {
            return Ok(None);
        }
        let mut block = self.filtered(select)?;
        for Item { id, value } in self.aggregates(&mut block, &grouping.aggregates)? {
            self.bindings.insert(id, value);
        }
        let total = self.scalar(&Rows { block, targets: vec![call.column.into()] })?;
        self.bindings.insert(call.column.id, total);
        self.expr(target).map(Some)
    }

    fn filtered(&mut self, select: &Select) -> Result<Block> {
        let mut block = match &select.from {
            Some(source) => self.source(source)?,
            None => Block::default(),
        };
        self.filter(&mut block, select.filter.as_ref())?;
        Ok(block)
    }

    fn select(&mut self, select: &Select, query: &Query) -> Result<Rows> {
        let mut rows = Rows { block: self.filtered(select)?, targets: select.targets.clone() };
        if let Some(grouping) = &select.grouping {
            self.group(&mut rows.block, grouping)?;
        }
        self.windows(&mut rows.block, &select.windows)?;
        let ordinal = self.set_calls(&mut rows.block, &select.set_calls)?;
        match &select.distinct {
            Distinct::No => {
                self.sort(&mut rows, query, &[])?;
                // The engine's sort is not stable, and would shuffle the items of a set.
                if !rows.block.order.is_empty() && !query.with_ties {
                    rows.block.order.extend(ordinal);
                }
            }
            Distinct::Rows => {
                self.distinct(&mut rows, None)?;
                self.sort(&mut rows, query, &[])?;
            }
            Distinct::On(positions) => {
                self.sort(&mut rows, query, positions)?;
                let keys = Vec::from_iter(
                    positions.iter().filter_map(|at| rows.targets.get(*at).cloned()),
                );
                let number = self.rank(&mut rows.block, "row_number", &keys)?;
                rows.block
                    .clauses
                    .filters
                    .push(self.binding(number.id)?.term.infix("=", Term::int(1)));
            }
        }
        Ok(rows)
    }

    /// Records the query's order. Its keys and the targets at `further` become columns.
    fn sort(&mut self, rows: &mut Rows, query: &Query, further: &[usize]) -> Result<()> {
        let is_key =
            |at| further.contains(&at) || query.order_by.iter().any(|key| key.target == at);
        let keys = rows.targets.iter_mut().enumerate().filter(|(at, _)| is_key(*at));
        self.compute(&mut rows.block, keys.map(|(_, target)| target).collect())?;
        if !query.order_by.is_empty() {
            let keys = query.order_by.iter().filter_map(|key| {
                let expr = rows.targets.get(key.target)?.clone();
                Some(SortKey {
                    expr,
                    is_descending: key.is_descending,
                    nulls_first: key.nulls_first,
                })
            });
            rows.block.order = keys.collect();
        }
        Ok(())
    }

    fn limit(&mut self, block: &mut Block, query: &Query) -> Result<()> {
        let offset = count(
            query.offset.as_ref(),
            "OFFSET",
            SqlState::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
        )?;
        let mut limit =
            count(query.limit.as_ref(), "LIMIT", SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE)?;
        if let Some(rows) = limit.take_if(|rows| query.with_ties && *rows > 0) {
            let rank = self.rank(block, "rank", &[])?;
            let last = rows.saturating_add(offset.unwrap_or(0));
            block.clauses.filters.push(self.binding(rank.id)?.term.infix("<=", Term::int(last)));
        }
        if limit.or(offset).is_some() {
            self.reasons_to_store += 1;
            block.clauses.order = self.order_by(&block.order, false)?;
            block.clauses.limit = limit;
            block.clauses.offset = offset;
        }
        Ok(())
    }
}

fn count(expr: Option<&Expr>, clause: &str, if_negative: SqlState) -> Result<Option<i64>> {
    let Some(expr) = expr else { return Ok(None) };
    match required_constant(expr, clause)? {
        Value::Int(..0) => Err(Error::new(if_negative, format!("{clause} must not be negative"))),
        value => Ok(value.int().ok()),
    }
}

/// Returns a value that the engine needs for planning.
pub(super) fn required_constant<'a>(expr: &'a Expr, place: &str) -> Result<&'a Value> {
    constant(expr).ok_or_else(|| {
        Error::unsupported(format_args!("a column, subquery or volatile function in {place}"))
            .with_hint("Use a constant or a parameter.")
    })
}

/// Whether the target of a correlated subquery, such as `0.2 * avg(price)`, may be computed outside
/// it. The aggregate then also runs for groups that no outer row needs, so it must not fail.
fn may_lift(select: &Select, target: &Expr, call: &Aggregate) -> bool {
    let own = select.columns();
    let is_outer =
        |expr: &Expr| matches!(expr.kind, ExprKind::Column(id) if own.iter().all(|it| it.id != id));
    // Each use would run the subquery again.
    let mut uses = 0;
    target.walk(&mut |expr| uses += usize::from(expr.kind == ExprKind::Column(call.column.id)));
    select.filter.as_ref().is_some_and(|it| it.contains(&is_outer) && !it.is_volatile())
        && uses == 1
        && select.windows.is_empty()
        && select.set_calls.is_empty()
        && !(target.is_volatile() || target.has_subquery())
        && call.filter.is_none()
        && call.arguments.iter().all(|it| matches!(it.kind, ExprKind::Column(_)))
}
