//! Finds the values that each part of a query reads from outside itself.

use std::collections::{BTreeSet, HashMap};

use super::memory::address;
use crate::own::aggregates::is_analytical;
use crate::tree::{
    Body, Column, ColumnId, Cte, CteId, Expr, ExprKind, Query, RoutineRef, Select, Source,
    SubqueryKind,
};

#[derive(Clone, Default)]
pub(super) struct Reads {
    pub(super) columns: BTreeSet<ColumnId>,
    /// The enclosing recursive queries whose previous iteration is read.
    pub(super) iterations: BTreeSet<u32>,
    pub(super) is_volatile: bool,
}

impl Reads {
    pub(super) fn is_empty(&self) -> bool {
        self.columns.is_empty() && self.iterations.is_empty()
    }

    /// Whether the result is determined by these columns.
    pub(super) fn is_function_of(&self, columns: &BTreeSet<ColumnId>) -> bool {
        !self.is_volatile && self.iterations.is_empty() && self.columns.is_subset(columns)
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.columns.extend(&other.columns);
        self.iterations.extend(&other.iterations);
        self.is_volatile |= other.is_volatile;
    }

    fn define(&mut self, columns: &[Column]) {
        for column in columns {
            self.columns.remove(&column.id);
        }
    }
}

pub(super) struct CteUse<'q> {
    pub(super) cte: &'q Cte,
    pub(super) reads: Reads,
    /// The sources that read the result, other than the query's own recursive reference.
    pub(super) readers: BTreeSet<usize>,
}

impl CteUse<'_> {
    /// Several readers cannot stream, because they would share the query's registers.
    pub(super) fn may_stream(&self) -> bool {
        self.readers.len() == 1 && !self.reads.is_volatile
    }
}

/// Facts about a whole statement. They are complete once [`Survey::query`] has seen its root.
#[derive(Default)]
pub(super) struct Survey<'q> {
    queries: HashMap<usize, Reads>,
    pub(super) ctes: HashMap<CteId, CteUse<'q>>,
    pub(super) recursive_references: BTreeSet<usize>,
    /// The columns that any expression reads.
    pub(super) used: BTreeSet<ColumnId>,
    /// The aggregates, window functions and set-returning functions.
    pub(super) routines: Vec<RoutineRef>,
    pub(super) reads_catalog: bool,
}

impl<'q> Survey<'q> {
    pub(super) fn query(&mut self, query: &'q Query) -> Reads {
        if let Some(reads) = self.queries.get(&address(query)) {
            return reads.clone();
        }
        for cte in &query.ctes {
            self.cte(cte);
        }
        let mut reads = Reads::default();
        match &query.body {
            Body::Select(select) => self.select(select, &mut reads),
            Body::Values(rows) => rows.iter().for_each(|row| self.add_all(row, &mut reads)),
            Body::SetOperation(operation) => {
                reads.add(&self.query(&operation.left));
                reads.add(&self.query(&operation.right));
            }
        }
        self.add_all(query.offset.as_slice(), &mut reads);
        self.add_all(query.limit.as_slice(), &mut reads);
        self.queries.insert(address(query), reads.clone());
        reads
    }

    /// Whether the statement calls an aggregate that only the analytical engine has.
    pub(super) fn needs_engine(&self) -> bool {
        self.routines.iter().any(|routine| is_analytical(routine))
    }

    /// Keeps the columns that any expression reads.
    pub(super) fn keep_used(&self, mut columns: Vec<Column>) -> Vec<Column> {
        columns.retain(|column| self.used.contains(&column.id));
        columns
    }

    fn cte(&mut self, cte: &'q Cte) {
        // An ID repeats if the analyzer has copied a subquery.
        let readers = self.ctes.remove(&cte.id).map(|earlier| earlier.readers).unwrap_or_default();
        let mut reads = self.query(&cte.query);
        reads.iterations.remove(&cte.id.0);
        self.ctes.insert(cte.id, CteUse { cte, reads, readers });
    }

    fn select(&mut self, select: &'q Select, reads: &mut Reads) {
        self.add_all(&select.targets, reads);
        for call in &select.set_calls {
            self.routines.push(call.routine);
            self.add_all(&call.arguments, reads);
            reads.define(&[call.column]);
        }
        for call in &select.windows {
            self.routines.push(call.routine);
            let mut roots = Vec::new();
            call.roots(&mut roots);
            roots.into_iter().for_each(|root| self.add(root, reads));
            reads.define(&[call.column]);
        }
        if let Some(grouping) = &select.grouping {
            self.add_all(grouping.having.as_slice(), reads);
            grouping.keys.iter().for_each(|key| self.add(&key.expr, reads));
            for call in &grouping.aggregates {
                self.routines.push(call.routine);
                self.add_all(&call.arguments, reads);
                self.add_all(call.filter.as_slice(), reads);
                call.order_by.iter().for_each(|key| self.add(&key.expr, reads));
            }
            reads.define(&super::group::columns(grouping));
        }
        self.add_all(select.filter.as_slice(), reads);
        if let Some(from) = &select.from {
            reads.add(&self.source(from));
            reads.define(&from.columns());
        }
    }

    pub(super) fn source(&mut self, source: &'q Source) -> Reads {
        let mut reads = Reads::default();
        self.add_source(source, &mut reads);
        reads.define(&source.columns());
        reads
    }

    fn add_source(&mut self, source: &'q Source, reads: &mut Reads) {
        match source {
            Source::Table { .. } => {}
            Source::System { .. } => self.reads_catalog = true,
            Source::Subquery { query, .. } => reads.add(&self.query(query)),
            Source::Cte { id, .. } => match self.ctes.get_mut(id) {
                Some(cte) if !self.recursive_references.contains(&address(source)) => {
                    cte.readers.insert(address(source));
                    reads.add(&cte.reads);
                }
                _ => {
                    self.recursive_references.insert(address(source));
                    reads.iterations.insert(id.0);
                }
            },
            Source::Function { calls, .. } => {
                for call in calls {
                    self.routines.push(call.routine);
                    self.add_all(&call.arguments, reads);
                }
            }
            Source::Join(join) => {
                self.add_source(&join.left, reads);
                self.add_source(&join.right, reads);
                self.add_all(join.condition.as_slice(), reads);
            }
        }
    }

    pub(super) fn expr(&mut self, expr: &'q Expr) -> Reads {
        let mut reads = Reads::default();
        self.add(expr, &mut reads);
        reads
    }

    fn add_all(&mut self, exprs: &'q [Expr], reads: &mut Reads) {
        for expr in exprs {
            self.add(expr, reads);
        }
    }

    fn add(&mut self, expr: &'q Expr, reads: &mut Reads) {
        for child in expr.children() {
            self.add(child, reads);
        }
        match &expr.kind {
            ExprKind::Column(id) => {
                reads.columns.insert(*id);
                self.used.insert(*id);
            }
            ExprKind::Call { routine, .. } => reads.is_volatile |= routine.is_volatile,
            ExprKind::Let { column, .. } => {
                reads.columns.remove(column);
            }
            ExprKind::Subquery(subquery) => {
                reads.add(&self.query(&subquery.query));
                if let SubqueryKind::Quantified { columns, .. } = &subquery.kind {
                    reads.define(columns);
                }
            }
            _ => {}
        }
    }
}
