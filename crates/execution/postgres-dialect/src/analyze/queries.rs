//! Whole queries: `values`, set operations and limits.

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};

use super::analyzer::{Analyzer, Clause, Role};
use super::coercion::{check_ordered, common_type, or_text};
use super::containers::require_ordinary_bounds;
use super::fail;
use super::select::ordinal;
use crate::syntax::ast::{self, Kind, Node, Step};
use crate::syntax::{syntax_error, too_complex};
use crate::tree::{
    Body, Column, Distinct, Expr, OrderKey, Output, Query, Select, SetOperation, SetOperator,
    Source,
};

/// The operands of one run of unions that may change its types. Each change deepens the tree.
const TYPE_CHANGES_MAX: usize = 8;

impl<'a> Analyzer<'a> {
    pub(super) fn query(&mut self, syntax: &'a ast::Query) -> Result<Box<Query>> {
        let mut query = self.open_query(syntax, None)?;
        self.settle_outputs(&mut query)?;
        Ok(query)
    }

    pub(super) fn settle_outputs(&mut self, query: &mut Query) -> Result<()> {
        let types: Vec<Type> = query.outputs.iter().map(|output| or_text(output.ty)).collect();
        self.coerce_outputs(query, &types)
    }

    /// Analyzes a query, and leaves the types of its literals open for a set operation to decide.
    /// `cte` is the position in `self.ctes` through which the query may read itself.
    pub(super) fn open_query(
        &mut self,
        syntax: &'a ast::Query,
        cte: Option<usize>,
    ) -> Result<Box<Query>> {
        self.outer.push(std::mem::take(&mut self.level));
        let visible_ctes = self.ctes.len();
        let outer_columns = self.columns.len();
        let ctes = self.with(syntax)?;
        let mut query = match &syntax.body {
            ast::Body::Select(select) => self.select(select, &syntax.order_by),
            ast::Body::Values(rows) => self.values(rows),
            ast::Body::Chain(first, steps) => self.chain(first, steps, cte),
        }?;
        query.ctes = ctes;
        self.final_clauses(syntax, &mut query)?;
        self.lock(&syntax.locks, &mut query, outer_columns)?;
        // A lock needs the tables in the outermost `select`.
        if !syntax.order_by.is_empty() && syntax.locks.is_empty() {
            self.split_at_sort(&mut query)?;
        }
        self.split_at_sets(&mut query)?;
        self.ctes.truncate(visible_ctes);
        self.level = self.outer.pop().unwrap_or_default();
        Ok(query)
    }

    fn final_clauses(&mut self, syntax: &'a ast::Query, query: &mut Query) -> Result<()> {
        for sort in syntax.order_by.iter().filter(|_| matches!(syntax.body, ast::Body::Chain(..))) {
            self.spend(query.outputs.len())?;
            let target = sort.node.position.locate(output_position(&sort.node, &query.outputs))?;
            query.outputs.get(target).map_or(Ok(()), |output| check_ordered(output.ty))?;
            add_order(&mut query.order_by, target, sort);
        }
        let may_lock = std::mem::take(&mut self.may_lock);
        if let Some(offset) = &syntax.offset {
            query.offset = Some(self.invariant(offset, Type::INT8, "OFFSET")?);
        }
        if let Some(limit) = &syntax.limit {
            query.limit = Some(self.invariant(limit, Type::INT8, "LIMIT")?);
        }
        query.with_ties = syntax.with_ties;
        self.may_lock = may_lock;
        Ok(())
    }

    fn values(&mut self, nodes: &'a [Vec<Node>]) -> Result<Box<Query>> {
        self.level.clause = Clause::Scalar("VALUES");
        let mut rows = Vec::new();
        for row in nodes {
            rows.push(self.expanded(row)?);
        }
        rows.iter().flatten().try_for_each(require_ordinary_bounds)?;
        let width = rows.first().map_or(0, Vec::len);
        if rows.iter().any(|row| row.len() != width) {
            return Err(syntax_error("VALUES lists must all be the same length"));
        }
        let mut outputs = Vec::new();
        for index in 0..width {
            let common = self
                .unify(rows.iter_mut().filter_map(|row| row.get_mut(index)).collect(), "VALUES")?;
            outputs.push(self.output(&format!("column{}", index + 1), &common));
        }
        Ok(plain(Body::Values(rows), outputs))
    }

    /// Resolves types from left to right, but builds each run of unions as a balanced tree.
    fn chain(
        &mut self,
        first: &'a ast::Query,
        steps: &'a [Step],
        cte: Option<usize>,
    ) -> Result<Box<Query>> {
        let mut reads = self.recursive_reads();
        let mut run = Run { first: self.open_query(first, None)?, rest: Vec::new(), step: None };
        let mut type_changes = 0;
        for (index, step) in steps.iter().enumerate() {
            let cte =
                cte.filter(|_| index + 1 == steps.len() && step.operator == SetOperator::Union);
            if cte.is_some() || !run.step.is_some_and(|previous| step.associates_with(previous)) {
                run.close();
            }
            if let Some(cte) = cte {
                self.start_recursion(cte, &run.first)?;
            }
            if !step.is_all {
                reads = self.recursive_reads();
            }
            let mut right = self.open_query(&step.query, None)?;
            if let Some(locking) = run.first.locking.as_ref().or(right.locking.as_ref()) {
                let what = format!("{} with UNION, INTERSECT or EXCEPT", locking.statement());
                return Err(Error::unsupported(what));
            }
            let may_recurse = step.operator == SetOperator::Union
                || (step.operator == SetOperator::Intersect && !step.is_all);
            if !may_recurse {
                self.forbid_recursion(reads, "EXCEPT or INTERSECT ALL")?;
            }
            let types = step.position.locate(common_types(&run.first, &right, step))?;
            if !run.rest.is_empty() && !has_types(&run.first, &types) {
                run.close();
                type_changes += 1;
                if type_changes > TYPE_CHANGES_MAX {
                    return Err(too_complex());
                }
            }
            self.coerce_outputs(&mut run.first, &types)?;
            self.coerce_outputs(&mut right, &types)?;
            self.spend(run.first.outputs.iter().map(|output| output.name.len()).sum())?;
            run.rest.push(*right);
            run.step = Some(step);
        }
        run.close();
        Ok(run.first)
    }

    pub(super) fn coerce_outputs(&mut self, query: &mut Query, types: &[Type]) -> Result<()> {
        // A cast may merge or reorder values, so it must follow `distinct` and `order by`.
        let is_plain = query.order_by.is_empty();
        if let Body::Select(select) = &mut query.body {
            for ((target, output), &ty) in
                select.targets.iter_mut().zip(&mut query.outputs).zip(types)
            {
                if target.ty != ty
                    && (target.ty == Type::UNKNOWN || (is_plain && select.distinct == Distinct::No))
                {
                    self.coerce(target, ty)?;
                    require_ordinary_bounds(target)?;
                    *output = self.output(&output.name, target);
                }
            }
        }
        if has_types(query, types) {
            return Ok(());
        }
        self.enclose(query)?;
        self.coerce_outputs(query, types)
    }

    /// Replaces a query with `select * from (query)`, and returns the columns that it selects.
    pub(super) fn enclose(&mut self, query: &mut Query) -> Result<Vec<Column>> {
        let columns = self.define_outputs(&query.outputs, &[], Role::Internal)?;
        let mut inner = plain(Body::Values(Vec::new()), query.outputs.clone());
        std::mem::swap(query, &mut inner);
        let targets = columns.iter().copied().map(Expr::from).collect();
        let from =
            Some(Source::Subquery { query: inner, columns: columns.clone(), is_lateral: false });
        query.body = Body::Select(Box::new(Select { from, targets, ..Select::default() }));
        Ok(columns)
    }
}

/// Queries with equal types that one associative operation combines.
struct Run<'a> {
    first: Box<Query>,
    rest: Vec<Query>,
    step: Option<&'a Step>,
}

impl Run<'_> {
    /// Combines all queries into `first`.
    fn close(&mut self) {
        let Some(step) = self.step else { return };
        while !self.rest.is_empty() {
            let mut queries = std::mem::take(&mut self.rest).into_iter();
            append(&mut self.first, queries.next(), step);
            while let Some(mut left) = queries.next() {
                append(&mut left, queries.next(), step);
                self.rest.push(left);
            }
        }
    }
}

fn append(query: &mut Query, right: Option<Query>, step: &Step) {
    let Some(right) = right else { return };
    let mut outputs = query.outputs.clone();
    for (output, other) in outputs.iter_mut().zip(&right.outputs) {
        output.origin = None;
        if output.modifier != other.modifier {
            output.modifier = Modifier::NONE;
        }
    }
    let left = std::mem::replace(query, *plain(Body::Values(Vec::new()), outputs));
    query.body = Body::SetOperation(Box::new(SetOperation {
        operator: step.operator,
        is_all: step.is_all,
        left,
        right,
    }));
}

fn common_types(left: &Query, right: &Query, step: &Step) -> Result<Vec<Type>> {
    let place = match step.operator {
        SetOperator::Union => "UNION",
        SetOperator::Intersect => "INTERSECT",
        SetOperator::Except => "EXCEPT",
    };
    if left.outputs.len() != right.outputs.len() {
        return Err(syntax_error(format!(
            "each {place} query must have the same number of columns"
        )));
    }
    let mut types = Vec::new();
    for (left, right) in left.outputs.iter().zip(&right.outputs) {
        let ty = common_type(&[left.ty, right.ty], place)?;
        if step.operator != SetOperator::Union || !step.is_all {
            check_ordered(ty)?;
        }
        types.push(ty);
    }
    Ok(types)
}

fn has_types(query: &Query, types: &[Type]) -> bool {
    query.outputs.iter().zip(types).all(|(output, ty)| output.ty == *ty)
}

fn output_position(node: &Node, outputs: &[Output]) -> Result<usize> {
    let Kind::Name(name) = &*node.kind else {
        let position = ordinal(node, outputs.len(), "ORDER BY")?;
        return position
            .ok_or_else(|| Error::unsupported("sorting a set operation by an expression"));
    };
    if let Some(table) = name.qualifiers.last() {
        return fail(
            SqlState::UNDEFINED_TABLE,
            format!("missing FROM-clause entry for table \"{table}\""),
        );
    }
    let mut found = outputs.iter().enumerate().filter(|(_, output)| output.name == name.last);
    match (found.next(), found.next()) {
        (Some((index, _)), None) => Ok(index),
        (Some(_), Some(_)) => {
            fail(SqlState::AMBIGUOUS_COLUMN, format!("ORDER BY \"{name}\" is ambiguous"))
        }
        (None, _) => fail(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist")),
    }
}

pub(super) fn add_order(keys: &mut Vec<OrderKey>, target: usize, sort: &ast::Sort) {
    if keys.iter().all(|key| key.target != target) {
        keys.push(OrderKey {
            target,
            is_descending: sort.is_descending,
            nulls_first: sort.nulls_first,
        });
    }
}

/// A query without `with`, an order or a limit.
pub(super) fn plain(body: Body, outputs: Vec<Output>) -> Box<Query> {
    Box::new(Query {
        ctes: Vec::new(),
        body,
        order_by: Vec::new(),
        offset: None,
        limit: None,
        with_ties: false,
        outputs,
        locking: None,
    })
}
