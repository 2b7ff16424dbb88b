//! Expressions that the node computes for rows that it already has.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, Type, Value, meter};

use crate::evaluate::{CurrentRow, Evaluator};
use crate::translate::folded;
use crate::tree::{Body, Column, ColumnId, Cte, Expr, ExprKind, Query, Select, Source};
use crate::{Analyzed, Scope, UserTable};

/// A filter and a list of values over an input row.
#[derive(Debug)]
pub struct Formula {
    filter: Option<Expr>,
    values: Vec<Expr>,
    /// The columns that are read, in the order of their IDs.
    inputs: Vec<Input>,
    subqueries: Option<Subqueries>,
}

#[derive(Debug)]
struct Input {
    column: Column,
    position: usize,
}

/// What a formula needs to run as a query.
#[derive(Debug)]
struct Subqueries {
    ctes: Vec<Cte>,
    tables: Vec<Arc<UserTable>>,
    ordinal: Column,
}

struct InputRow<'a> {
    inputs: &'a [Input],
    values: &'a [Value],
}

impl Formula {
    /// `columns` are those of an input row.
    pub(crate) fn new(filter: Option<Expr>, values: Vec<Expr>, columns: &[Column]) -> Self {
        let mut formula = Self { filter, values, inputs: Vec::new(), subqueries: None };
        let read = Self::columns_read(&mut formula.filter.iter().chain(&formula.values));
        for (position, column) in columns.iter().enumerate() {
            if read.contains(&column.id) {
                formula.inputs.push(Input { column: *column, position });
            }
        }
        formula.inputs.sort_by_key(|input| input.column.id);
        formula
    }

    pub(crate) fn columns_read(exprs: &mut dyn Iterator<Item = &Expr>) -> BTreeSet<ColumnId> {
        let mut read = BTreeSet::new();
        for expr in exprs {
            expr.walk(&mut |part| {
                if let ExprKind::Column(id) = part.kind {
                    read.insert(id);
                }
            });
        }
        read
    }

    /// Provides what any subqueries may read, and an unused `int8` column.
    pub(crate) fn within(
        mut self,
        ctes: Vec<Cte>,
        tables: &[Arc<UserTable>],
        ordinal: Column,
    ) -> Arc<Self> {
        if self.filter.iter().chain(&self.values).any(Expr::has_subquery) {
            let subqueries = Subqueries { ctes, tables: tables.to_vec(), ordinal };
            self.subqueries = Some(subqueries);
        }
        Arc::new(self)
    }

    /// The queries of `with` that the formula's subqueries may read.
    pub(crate) fn ctes(&self) -> &[Cte] {
        self.subqueries.as_ref().map_or(&[], |subqueries| &subqueries.ctes)
    }

    pub(super) fn roots<'a>(&'a self, found: &mut Vec<&'a Expr>) {
        found.extend(self.filter.iter().chain(&self.values));
        for cte in self.ctes() {
            cte.query.roots(found);
        }
    }

    pub(super) fn reads(&self, position: usize) -> bool {
        self.inputs.iter().any(|input| input.position == position)
    }

    /// Whether the formula depends on no more than the first `width` values of its input.
    pub(super) fn only_reads(&self, width: usize) -> bool {
        self.subqueries.is_none() && self.inputs.iter().all(|input| input.position < width)
    }

    /// Whether the formula also computes nothing, and so cannot fail.
    pub(super) fn only_copies(&self, width: usize) -> bool {
        let is_copy = |it: &Expr| matches!(it.kind, ExprKind::Column(_) | ExprKind::Constant(_));
        self.only_reads(width) && self.values.iter().all(is_copy)
    }

    /// Whether the formula needs [`Formula::query`] instead of [`Formula::apply`].
    pub fn has_subqueries(&self) -> bool {
        self.subqueries.is_some()
    }

    /// Fails if a part of the values that is the same for every row does.
    pub fn check_constants(&self, parameters: &[Value], scope: &Scope<'_>) -> Result<()> {
        self.values.iter().try_for_each(|value| folded(value, parameters, scope).map(drop))
    }

    /// Computes the values for one row, or returns `None` if the filter does not hold.
    pub fn apply(
        &self,
        row: &[Value],
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Option<Vec<Value>>> {
        if let Some(filter) = &self.filter
            && self.value(filter, row, parameters, scope)? != Value::Bool(true)
        {
            return Ok(None);
        }
        let values = self.values.iter().map(|expr| self.value(expr, row, parameters, scope));
        values.collect::<Result<_>>().map(Some)
    }

    /// Evaluates any part of the formula.
    pub(super) fn value(
        &self,
        expr: &Expr,
        row: &[Value],
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Value> {
        let row = InputRow { inputs: &self.inputs, values: row };
        let value = Evaluator::new(&row, parameters, scope).value(expr)?;
        meter::retain(value.size_bytes())?;
        Ok(value)
    }

    /// Returns a query for the values of one or more rows, if the formula has subqueries. Each row
    /// of its result ends with the position of its input.
    pub fn query(&self, rows: &[Vec<Value>]) -> Result<Analyzed> {
        let Subqueries { ctes, tables, ordinal } =
            self.subqueries.as_ref().ok_or_else(|| Error::internal("a formula needs no query"))?;
        let columns = Vec::from_iter(self.inputs.iter().map(|it| it.column).chain([*ordinal]));
        let constants = rows.iter().zip(0_i64..).map(|(row, index)| {
            let value = |it: &Input| Value::from(row.get(it.position).cloned());
            let values = self.inputs.iter().map(|it| Expr::constant(value(it), it.column.ty));
            Vec::from_iter(values.chain([Expr::constant(index.into(), Type::INT8)]))
        });
        let query = Box::new(Query::unnamed(Vec::new(), Body::Values(constants.collect())));
        let select = Select {
            from: Some(Source::Subquery { query, columns, is_lateral: false }),
            filter: self.filter.clone(),
            targets: self.values.iter().cloned().chain([Expr::from(*ordinal)]).collect(),
            ..Select::default()
        };
        let query = Query::unnamed(ctes.clone(), Body::Select(Box::new(select)));
        Ok(Analyzed::inner(query, tables))
    }
}

impl CurrentRow<'_> for InputRow<'_> {
    fn column(&self, id: ColumnId) -> Option<Value> {
        let index = self.inputs.binary_search_by_key(&id, |input| input.column.id).ok()?;
        self.values.get(self.inputs.get(index)?.position).cloned()
    }
}
