//! Rewrites a query from the outside in, and tells which parts run again for each row.

use std::collections::BTreeSet;

use breccia_postgres_values::Result;

use super::{Body, Column, ColumnId, Cte, Expr, ExprKind, Query, Select, Source};

/// A part of a query.
pub(crate) enum Part<'a> {
    Select(&'a mut Select),
    Source(&'a mut Source),
    With(&'a mut Cte),
    /// The query in an expression.
    Subquery(&'a mut Query),
    Expr(&'a mut Expr),
}

/// Receives each part before those inside it, and returns whether to visit these too.
pub(crate) type Visitor<'v> = &'v mut dyn FnMut(Part<'_>) -> Result<bool>;

/// The columns that change from one run of a query to the next. PostgreSQL runs a subquery, a
/// query of `with` or a function in `from` again only if it reads one of them.
#[derive(Clone, Default)]
pub(crate) struct Varying(BTreeSet<ColumnId>);

impl Varying {
    pub(crate) fn new(columns: &[Column]) -> Self {
        Self(columns.iter().map(|column| column.id).collect())
    }

    pub(crate) fn add(&mut self, columns: &[Column]) {
        self.0.extend(columns.iter().map(|column| column.id));
    }

    pub(crate) fn includes(&self, expr: &Expr) -> bool {
        matches!(expr.kind, ExprKind::Column(id) if self.0.contains(&id))
    }

    pub(crate) fn affects(&self, query: &Query) -> bool {
        query.contains(&|expr| self.includes(expr))
    }
}

impl Query {
    /// Visits everything except the limit and the offset.
    pub(crate) fn visit(&mut self, visitor: Visitor<'_>) -> Result<()> {
        for cte in &mut self.ctes {
            if visitor(Part::With(cte))? {
                cte.query.visit(visitor)?;
            }
        }
        match &mut self.body {
            Body::Select(select) => select.visit(visitor),
            Body::Values(rows) => rows.iter_mut().flatten().try_for_each(|it| it.visit(visitor)),
            Body::SetOperation(operation) => {
                operation.left.visit(visitor)?;
                operation.right.visit(visitor)
            }
        }
    }

    /// Whether `test` holds for any expression that [`Query::walk`] visits.
    pub(crate) fn contains(&self, test: &dyn Fn(&Expr) -> bool) -> bool {
        let mut is_found = false;
        self.walk(&mut |expr| is_found = is_found || test(expr));
        is_found
    }

    /// Whether the query itself calls a volatile function, rather than a `with` query outside it.
    pub(crate) fn is_volatile(&self) -> bool {
        self.contains(&Expr::is_volatile_call)
    }
}

impl Select {
    fn visit(&mut self, visitor: Visitor<'_>) -> Result<()> {
        if !visitor(Part::Select(self))? {
            return Ok(());
        }
        let mut from = self.from.take();
        if let Some(from) = &mut from {
            from.visit(visitor)?;
        }
        let mut roots = Vec::new();
        self.roots_mut(&mut roots);
        roots.into_iter().try_for_each(|root| root.visit(visitor))?;
        self.from = from;
        Ok(())
    }

    /// The columns that the steps of the `select` define.
    pub(crate) fn columns(&self) -> Vec<Column> {
        let mut columns = self.from.as_ref().map(Source::columns).unwrap_or_default();
        if let Some(grouping) = &self.grouping {
            columns.extend(grouping.keys.iter().map(|key| key.column));
            columns.extend(grouping.aggregates.iter().map(|call| call.column));
            columns.extend(grouping.grouping_calls.iter().map(|call| call.column));
        }
        columns.extend(self.windows.iter().map(|call| call.column));
        columns.extend(self.set_calls.iter().map(|call| call.column));
        columns
    }
}

impl Source {
    pub(crate) fn visit(&mut self, visitor: Visitor<'_>) -> Result<()> {
        if !visitor(Part::Source(self))? {
            return Ok(());
        }
        match self {
            Self::Subquery { query, .. } => query.visit(visitor),
            Self::Function { calls, .. } => {
                let mut arguments = calls.iter_mut().flat_map(|call| &mut call.arguments);
                arguments.try_for_each(|argument| argument.visit(visitor))
            }
            Self::Join(join) => {
                join.left.visit(visitor)?;
                join.right.visit(visitor)?;
                join.condition.iter_mut().try_for_each(|condition| condition.visit(visitor))
            }
            Self::Table { .. } | Self::System { .. } | Self::Cte { .. } => Ok(()),
        }
    }

    /// Whether `test` holds for any expression that [`Source::walk`] visits.
    pub(crate) fn contains(&self, test: &dyn Fn(&Expr) -> bool) -> bool {
        let mut is_found = false;
        self.walk(&mut |expr| is_found = is_found || test(expr));
        is_found
    }
}

impl Expr {
    pub(crate) fn visit(&mut self, visitor: Visitor<'_>) -> Result<()> {
        if !visitor(Part::Expr(self))? {
            return Ok(());
        }
        if let ExprKind::Subquery(subquery) = &mut self.kind
            && visitor(Part::Subquery(&mut subquery.query))?
        {
            subquery.query.visit(visitor)?;
        }
        self.children_mut().into_iter().try_for_each(|child| child.visit(visitor))
    }

    /// Whether this operation is volatile, regardless of its operands.
    pub(crate) fn is_volatile_call(&self) -> bool {
        matches!(&self.kind, ExprKind::Call { routine, .. } if routine.is_volatile)
    }
}
