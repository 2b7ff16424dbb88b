//! `insert`: its columns, its rows and `on conflict`.

use std::sync::Arc;

use breccia_postgres_values::{Result, SqlState, Type, Value};
use breccia_schema::IdentityKind;

use super::merge::is_null;
use super::{Clauses, Destination};
use crate::Analyzed;
use crate::analyze::analyzer::{Analyzer, Clause, check_width};
use crate::analyze::fail;
use crate::analyze::namespace::Named;
use crate::syntax::ast::Item;
use crate::syntax::syntax_error;
use crate::syntax::writes::{self as syntax, Overriding, Rows};
use crate::tree::{Body, ColumnId, Expr, ExprKind, Query, Select, When};
use crate::write::{Arbiters, Compiled, Conflict, Insert, Layout, Operation, Upsert};

/// The values for the given columns, as in [`Insert::rows`].
type Cells = Vec<Option<Expr>>;

impl<'a> Analyzer<'a> {
    pub(super) fn insert(
        &mut self,
        to: &Destination,
        syntax: &'a syntax::Insert,
        returning: &'a [Item],
    ) -> Result<Clauses> {
        let mut columns = listed_columns(to, syntax)?;
        let mut rows: Vec<Cells> = Vec::new();
        let mut untyped: Vec<bool> = Vec::new();
        let query = match &syntax.rows {
            Rows::Values(lists) => {
                self.level.clause = Clause::Scalar("VALUES");
                for list in lists {
                    if lists.first().is_some_and(|first| first.len() != list.len()) {
                        return Err(syntax_error("VALUES lists must all be the same length"));
                    }
                    let cells = self.cells(list)?;
                    if rows.is_empty() && syntax.columns.is_empty() {
                        columns.truncate(cells.len());
                    }
                    rows.push(self.inserted_row(to, syntax, &columns, cells)?);
                }
                extract_subqueries(&mut rows)?
            }
            Rows::Query(query) => {
                let query = *self.open_query(query, None)?;
                untyped.extend(query.outputs.iter().map(|it| it.ty == Type::UNKNOWN));
                let query = self.inserted_query(to, &columns, query)?;
                if syntax.columns.is_empty() {
                    columns.truncate(query.outputs.len());
                }
                let cells = query.outputs.iter().zip(0..).map(|(it, id)| Some(output(id, it.ty)));
                rows.push(self.inserted_row(to, syntax, &columns, cells.collect())?);
                Some(query)
            }
        };
        let query = query.map(|mut query| {
            query.ctes = to.ctes.iter().cloned().chain(query.ctes).collect();
            Arc::new(Analyzed::inner(query, &self.tables))
        });
        let needs_transaction = if matches!(syntax.rows, Rows::Values(_)) {
            Some("VALUES")
        } else if syntax.conflict.is_some() {
            Some("ON CONFLICT")
        } else {
            // The query could find the rows that the statement has already inserted.
            let is_read = self.tables.iter().any(|table| table.id == to.table.id);
            is_read.then_some("reading the table that receives the rows")
        };
        self.level.ranges.push(to.own_range());
        let mut arbiters = Arbiters::KEY;
        let conflict = match &syntax.conflict {
            Some(conflict) => {
                arbiters = self.arbiters(to, &conflict.arbiter)?;
                self.conflict(to, conflict, arbiters.has_key)?
            }
            None => Conflict::Fail,
        };
        if let Some(range) = self.level.ranges.last_mut().filter(|_| !returning.is_empty()) {
            range.columns.extend(xmax(to));
        }
        let returning = self.returning(to, returning, false)?;
        let layout = Layout::new(&to.table.name, Arc::clone(to.schema()?), &columns, &self.scope)?;
        let insert = Insert { layout, query, untyped, rows, conflict, arbiters };
        let operation = Operation::Insert(Arc::new(insert));
        Ok(Clauses { operation, returning, needs_transaction })
    }

    /// Analyzes the `insert` of a `merge`, whose values read the columns of the source.
    pub(super) fn merged_insert(
        &mut self,
        to: &Destination,
        syntax: &'a syntax::Insert,
    ) -> Result<Insert> {
        let mut columns = listed_columns(to, syntax)?;
        let Rows::Values(lists) = &syntax.rows else {
            return Err(syntax_error("MERGE needs VALUES"));
        };
        self.level.clause = Clause::Scalar("VALUES");
        let cells = self.cells(lists.first().map_or(&[], Vec::as_slice))?;
        if syntax.columns.is_empty() {
            columns.truncate(cells.len());
        }
        Ok(Insert {
            rows: vec![self.inserted_row(to, syntax, &columns, cells)?],
            layout: Layout::new(&to.table.name, Arc::clone(to.schema()?), &columns, &self.scope)?,
            query: None,
            untyped: Vec::new(),
            conflict: Conflict::Fail,
            arbiters: Arbiters::KEY,
        })
    }

    /// Gives a query's literals and parameters the types of their columns.
    fn inserted_query(
        &mut self,
        to: &Destination,
        columns: &[usize],
        mut query: Query,
    ) -> Result<Query> {
        let wanted = columns.iter().filter_map(|column| to.columns.get(*column));
        let types =
            query.outputs.iter().zip(wanted).map(|(output, column)| {
                if output.ty == Type::UNKNOWN { column.ty } else { output.ty }
            });
        let types = Vec::from_iter(types);
        self.coerce_outputs(&mut query, &types)?;
        Ok(query)
    }

    fn inserted_row(
        &mut self,
        to: &Destination,
        syntax: &syntax::Insert,
        columns: &[usize],
        mut cells: Cells,
    ) -> Result<Cells> {
        if cells.len() != columns.len() {
            let amount = if cells.len() > columns.len() { "more" } else { "fewer" };
            return Err(syntax_error(format!("INSERT has {amount} values than columns")));
        }
        for (&column, cell) in columns.iter().zip(&mut cells) {
            let is_default = cell.is_none();
            if !is_default {
                to.check_not_computed(column, true)?;
            }
            *cell = self.cell_for(to, column, cell.take())?;
            match (syntax.overriding, to.identity(column)) {
                (Some(Overriding::User), Some(IdentityKind::Always | IdentityKind::ByDefault)) => {
                    *cell = None;
                }
                (None, _) if !is_default => to.check_not_generated(column).map_err(|error| {
                    error.with_hint("To store a value of your own, add OVERRIDING SYSTEM VALUE.")
                })?,
                _ => {}
            }
        }
        Ok(cells)
    }

    fn conflict(
        &mut self,
        to: &Destination,
        syntax: &'a syntax::Conflict,
        is_by_key: bool,
    ) -> Result<Conflict> {
        let Some(syntax) = &syntax.change else { return Ok(Conflict::Skip) };
        self.level.ranges.push(to.range("excluded", &to.others));
        self.check_aliases(0)?;
        let mut change = self.assignments(to, &syntax.assignments, is_by_key)?;
        change.filter = self.condition_in(Clause::Scalar("WHERE"), syntax.filter.as_ref())?;
        self.level.ranges.pop();
        let inputs = [to.row(&to.others), to.row(&to.columns)].concat();
        let formula = self.formula(to, change.filter.clone(), change.values(), &inputs)?;
        let compiled = Compiled::for_upsert(&to.table, &change);
        Ok(Conflict::Update(Box::new(Upsert { change, formula, compiled })))
    }
}

fn listed_columns(to: &Destination, syntax: &syntax::Insert) -> Result<Vec<usize>> {
    let assignable = to.assignable()?;
    if syntax.columns.is_empty() {
        return Ok((0..assignable).collect());
    }
    let mut columns = Vec::new();
    for name in &syntax.columns {
        let column = to.position(name)?;
        if columns.contains(&column) {
            let message = format!("column \"{}\" specified more than once", name.name);
            return name.position.locate(fail(SqlState::DUPLICATE_COLUMN, message));
        }
        columns.push(column);
    }
    Ok(columns)
}

/// Moves the values that contain subqueries into a query with one row.
fn extract_subqueries(rows: &mut [Cells]) -> Result<Option<Query>> {
    let mut targets = Vec::new();
    let values = rows.iter_mut().flatten().flatten().filter(|value| value.has_subquery());
    for (value, id) in values.zip(0..) {
        let column = output(id, value.ty);
        targets.push(std::mem::replace(value, column));
        check_width(targets.len())?;
    }
    Ok((!targets.is_empty()).then(|| {
        Query::unnamed(Vec::new(), Body::Select(Box::new(Select { targets, ..Select::default() })))
    }))
}

fn output(position: u32, ty: Type) -> Expr {
    Expr::new(ExprKind::Column(ColumnId(position)), ty)
}

/// The system column by which clients tell whether an upsert has inserted a row: zero if it has.
fn xmax(to: &Destination) -> Option<Named> {
    let number = |number| Expr::constant(Value::Int(number), Type::INT8);
    let condition = is_null(*to.row(&to.others).last()?);
    let branches = vec![When { condition, result: number(0) }];
    let value = Expr::new(ExprKind::Case { branches, otherwise: Box::new(number(1)) }, Type::INT8);
    to.table
        .position("xmax")
        .is_none()
        .then(|| Named { is_hidden: true, ..Named::new("xmax", value) })
}
