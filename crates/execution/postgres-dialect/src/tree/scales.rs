//! Bounds the decimal places of a query's `numeric` results, for formats whose decimals have a fixed
//! scale.

use std::collections::HashMap;

use breccia_postgres_values::{Type, Value};

use super::{Body, Column, ColumnId, CteId, Expr, ExprKind, Query, Select, Source, SubqueryKind};

/// The most decimal places that a value can have, or `None` if there is no known bound.
type Scale = Option<i64>;

struct Scales<'a> {
    parameters: &'a [Value],
    columns: HashMap<ColumnId, Scale>,
    ctes: HashMap<CteId, Vec<Scale>>,
}

impl Query {
    /// Returns the most decimal places that each output can have, if it is a number and they are
    /// bounded. Those of a quotient, for example, are not.
    #[must_use]
    pub fn scales(&self, parameters: &[Value]) -> Vec<Option<i64>> {
        Scales { parameters, columns: HashMap::new(), ctes: HashMap::new() }.query(self)
    }
}

impl Scales<'_> {
    fn query(&mut self, query: &Query) -> Vec<Scale> {
        for cte in &query.ctes {
            let scales = self.query(&cte.query);
            self.ctes.insert(cte.id, scales);
        }
        let rows = match &query.body {
            Body::Select(select) => vec![self.select(select)],
            Body::Values(rows) => rows.iter().map(|row| self.row(row)).collect(),
            Body::SetOperation(both) => vec![self.query(&both.left), self.query(&both.right)],
        };
        let column = |at: usize| largest(rows.iter().map(|row| *row.get(at)?));
        (0..query.outputs.len()).map(column).collect()
    }

    fn select(&mut self, select: &Select) -> Vec<Scale> {
        if let Some(source) = &select.from {
            self.source(source);
        }
        if let Some(grouping) = &select.grouping {
            for key in &grouping.keys {
                let scale = self.expr(&key.expr);
                self.columns.insert(key.column.id, scale);
            }
            for call in &grouping.aggregates {
                let scale = self.call(call.routine.name, &call.arguments);
                self.columns.insert(call.column.id, scale);
            }
        }
        for call in &select.windows {
            let scale = self.call(call.routine.name, &call.arguments);
            self.columns.insert(call.column.id, scale);
        }
        self.row(&select.targets)
    }

    fn source(&mut self, source: &Source) {
        match source {
            Source::Subquery { query, columns, .. } => {
                let scales = self.query(query);
                self.define(columns, scales);
            }
            Source::Cte { id, columns } => {
                self.define(columns, self.ctes.get(id).cloned().unwrap_or_default());
            }
            Source::Join(join) => {
                self.source(&join.left);
                self.source(&join.right);
            }
            Source::Table { .. } | Source::System { .. } | Source::Function { .. } => {}
        }
    }

    fn define(&mut self, columns: &[Column], scales: Vec<Scale>) {
        self.columns.extend(columns.iter().map(|column| column.id).zip(scales));
    }

    fn row(&mut self, exprs: &[Expr]) -> Vec<Scale> {
        exprs.iter().map(|expr| self.expr(expr)).collect()
    }

    fn expr(&mut self, expr: &Expr) -> Scale {
        if expr.ty != Type::NUMERIC {
            return expr.ty.is_integer().then_some(0);
        }
        if let Some(scale) = expr.modifier.numeric_scale() {
            return Some(scale.max(0).into());
        }
        match &expr.kind {
            ExprKind::Constant(_) | ExprKind::Parameter(_) => match self.value(expr)? {
                Value::Numeric(number) => Some(number.scale()),
                _ => Some(0),
            },
            ExprKind::Column(id) => *self.columns.get(id)?,
            ExprKind::Cast(operand) | ExprKind::NullIf { left: operand, .. } => self.expr(operand),
            ExprKind::Call { routine, arguments } => self.call(routine.name, arguments),
            ExprKind::Coalesce(operands) | ExprKind::Extreme { arguments: operands, .. } => {
                largest(self.row(operands))
            }
            ExprKind::Case { branches, otherwise } => {
                let results = branches.iter().map(|branch| &branch.result).chain([&**otherwise]);
                largest(results.map(|result| self.expr(result)))
            }
            ExprKind::Let { column, value, body } => {
                let scale = self.expr(value);
                self.columns.insert(*column, scale);
                self.expr(body)
            }
            ExprKind::Subquery(subquery) if subquery.kind == SubqueryKind::Scalar => {
                *self.query(&subquery.query).first()?
            }
            _ => None,
        }
    }

    fn call(&mut self, name: &str, arguments: &[Expr]) -> Scale {
        match (name, arguments) {
            ("*", [left, right]) => self.expr(left)?.checked_add(self.expr(right)?),
            ("round" | "trunc", [_, places]) => Some(self.value(places)?.int().ok()?.max(0)),
            ("round" | "trunc" | "ceil" | "ceiling" | "floor" | "sign" | "div", _) => Some(0),
            ("extract", [field, _]) => match self.value(field)?.text().ok()? {
                "year" | "quarter" | "month" | "week" | "day" | "hour" | "minute" | "dow"
                | "doy" | "isodow" | "isoyear" => Some(0),
                "second" | "epoch" => Some(6),
                _ => None,
            },
            (
                "+" | "-" | "%" | "mod" | "abs" | "sum" | "min" | "max" | "any_value" | "lag"
                | "lead" | "first_value" | "last_value" | "nth_value",
                _,
            ) => largest(self.row(arguments)),
            _ => None,
        }
    }

    fn value<'v>(&'v self, expr: &'v Expr) -> Option<&'v Value> {
        match &expr.kind {
            ExprKind::Constant(value) => Some(value),
            ExprKind::Parameter(index) => self.parameters.get(*index),
            _ => None,
        }
    }
}

fn largest(scales: impl IntoIterator<Item = Scale>) -> Scale {
    scales.into_iter().try_fold(0, |largest: i64, scale| Some(largest.max(scale?)))
}
