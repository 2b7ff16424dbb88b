//! Traversal of the expressions and columns of a query.

use super::{
    Body, Column, Expr, ExprKind, FrameBound, Query, Select, Source, TableView, WindowCall,
};

impl Query {
    /// Calls `visit` for every expression at any depth, including those of nested queries.
    pub fn walk<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        let mut roots = Vec::new();
        self.roots(&mut roots);
        for root in roots {
            root.walk(visit);
        }
    }
}

impl Source {
    /// Calls `visit` for every expression at any depth, including those of nested queries.
    pub fn walk<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        let mut roots = Vec::new();
        self.roots(&mut roots);
        for root in roots {
            root.walk(visit);
        }
    }

    /// The columns that the source defines, from left to right.
    pub fn columns(&self) -> Vec<Column> {
        match self {
            Self::Table { columns, .. }
            | Self::System { columns, .. }
            | Self::Subquery { columns, .. }
            | Self::Cte { columns, .. } => columns.clone(),
            Self::Function { calls, ordinality, .. } => {
                calls.iter().flat_map(|call| &call.columns).chain(ordinality).copied().collect()
            }
            Self::Join(join) => [join.left.columns(), join.right.columns()].concat(),
        }
    }
}

/// Defines methods that list the outermost expressions, by shared or by mutable reference.
macro_rules! roots {
    ($roots:ident, $iter:ident $(, $mutable:tt)?) => {
        impl Query {
            pub(crate) fn $roots<'a>(
                &'a $($mutable)? self,
                found: &mut Vec<&'a $($mutable)? Expr>,
            ) {
                for cte in self.ctes.$iter() {
                    cte.query.$roots(found);
                }
                match &$($mutable)? self.body {
                    Body::Select(select) => select.$roots(found),
                    Body::Values(rows) => found.extend(rows.$iter().flatten()),
                    Body::SetOperation(operation) => {
                        operation.left.$roots(found);
                        operation.right.$roots(found);
                    }
                }
                found.extend(self.offset.$iter());
                found.extend(self.limit.$iter());
            }
        }

        impl Select {
            pub(crate) fn $roots<'a>(
                &'a $($mutable)? self,
                found: &mut Vec<&'a $($mutable)? Expr>,
            ) {
                if let Some(from) = &$($mutable)? self.from {
                    from.$roots(found);
                }
                found.extend(self.filter.$iter());
                if let Some(grouping) = &$($mutable)? self.grouping {
                    found.extend(grouping.keys.$iter().map(|key| &$($mutable)? key.expr));
                    for call in grouping.aggregates.$iter() {
                        found.extend(call.arguments.$iter());
                        found.extend(call.filter.$iter());
                        found.extend(call.order_by.$iter().map(|key| &$($mutable)? key.expr));
                    }
                    found.extend(grouping.having.$iter());
                }
                for call in self.windows.$iter() {
                    call.$roots(found);
                }
                for call in self.set_calls.$iter() {
                    found.extend(call.arguments.$iter());
                }
                found.extend(self.targets.$iter());
            }
        }

        impl WindowCall {
            pub(crate) fn $roots<'a>(
                &'a $($mutable)? self,
                found: &mut Vec<&'a $($mutable)? Expr>,
            ) {
                found.extend(self.arguments.$iter());
                found.extend(self.filter.$iter());
                found.extend(self.partition_by.$iter());
                found.extend(self.order_by.$iter().map(|key| &$($mutable)? key.expr));
                for bound in [&$($mutable)? self.frame.start, &$($mutable)? self.frame.end] {
                    if let FrameBound::Preceding(offset) | FrameBound::Following(offset) = bound {
                        found.push(offset);
                    }
                }
            }
        }

        impl Source {
            fn $roots<'a>(&'a $($mutable)? self, found: &mut Vec<&'a $($mutable)? Expr>) {
                match self {
                    Self::Table { view: TableView::AsOf(time), .. } => found.push(time),
                    Self::Table { .. } | Self::System { .. } | Self::Cte { .. } => {}
                    Self::Subquery { query, .. } => query.$roots(found),
                    Self::Function { calls, .. } => {
                        for call in calls {
                            found.extend(call.arguments.$iter());
                        }
                    }
                    Self::Join(join) => {
                        join.left.$roots(found);
                        join.right.$roots(found);
                        found.extend(join.condition.$iter());
                    }
                }
            }
        }
    };
}

roots!(roots, iter);
roots!(roots_mut, iter_mut, mut);

/// Splits a condition at `and`.
pub(crate) fn conjuncts(condition: Option<&Expr>) -> Vec<&Expr> {
    let mut found = Vec::new();
    let mut pending = Vec::from_iter(condition);
    while let Some(condition) = pending.pop() {
        match &condition.kind {
            ExprKind::And(operands) => pending.extend(operands.iter().rev()),
            _ => found.push(condition),
        }
    }
    found
}
