//! The values that a write assigns to columns: their casts, defaults, and the clause `set`.

use std::collections::HashMap;

use breccia_postgres_values::{Coercion, Error, Result, SqlState, Type, Value};
use breccia_schema::{Column, DefaultKind, IdentityKind};

use super::Destination;
use crate::Scope;
use crate::analyze::analyzer::{Analyzer, Clause, NODE_STEPS, Role, check_width};
use crate::analyze::containers::{record, require_ordinary_bounds};
use crate::analyze::namespace::Named;
use crate::analyze::{fail, stored};
use crate::syntax::writes::{self as syntax, Assigned, Cell, Subscript};
use crate::syntax::{ast, ddl, syntax_error};
use crate::tree::{Body, ColumnId, Distinct, Expr, ExprKind, Subquery, SubqueryKind};
use crate::write::{Assignment, Change, Place};

/// Returns a column's default with the column's type, or `None` for an identity.
pub(crate) fn default_of(column: &Column, scope: &Scope<'_>) -> Result<Option<Expr>> {
    let Some(default) = column.effective_default() else {
        return Ok(column.identity.is_none().then(|| Expr::constant(Value::Null, column.ty)));
    };
    if let DefaultKind::Constant(json) = &default.kind {
        return Ok(Some(Expr::constant(column.decode(json)?, column.ty)));
    }
    let expr = stored::default(&ddl::expression(&default.sql)?, column, scope)?;
    Analyzer::new(*scope, Vec::new()).convert(expr, column.ty, Coercion::Assignment).map(Some)
}

impl<'a> Analyzer<'a> {
    /// Analyzes `set`, and returns a change without a filter. `excluded_has_key` says whether
    /// `excluded` is certain to have the key of the existing row.
    pub(super) fn assignments(
        &mut self,
        to: &Destination,
        list: &'a [syntax::Assignment],
        excluded_has_key: bool,
    ) -> Result<Change> {
        self.level.clause = Clause::Scalar("UPDATE");
        let mut change = Change::default();
        let mut assigned = Vec::new();
        let mut in_parts = Vec::new();
        for syntax::Assignment { columns: names, source } in list {
            let first = assigned.len();
            for name in names {
                let column = to.position(name)?;
                let is_part = !name.subscripts.is_empty();
                if assigned.contains(&column) && !(is_part && in_parts.contains(&column)) {
                    let message = format!("column \"{}\" is assigned more than once", name.name);
                    return Err(syntax_error(message).at(name.position.0));
                }
                assigned.push(column);
                in_parts.extend(is_part.then_some(column));
            }
            let columns = assigned.get(first..).unwrap_or_default();
            match source {
                Assigned::Cells(cells) => self.assign_cells(to, names, cells, &mut change)?,
                Assigned::Query(_) if names.iter().any(|it| !it.subscripts.is_empty()) => {
                    return Err(Error::unsupported("assigning a row of a subquery to subscripts"));
                }
                Assigned::Query(query) => {
                    let value = self.assigned_row(to, columns, query)?;
                    change.assignments.push(Assignment::whole(columns.to_vec(), value));
                }
            }
        }
        let key = to.table.primary_key();
        let regenerated = to.table.schema.iter().flat_map(|schema| change.regenerated(schema));
        let moves_rows = regenerated.chain(change.identities.clone()).any(|it| key.contains(&it));
        change.moves_rows = moves_rows;
        for assignment in &mut change.assignments {
            if assignment.columns.iter().any(|column| key.contains(column)) {
                match to.unchanged_key(assignment, excluded_has_key) {
                    Some(own) => assignment.value = own,
                    None => change.moves_rows = true,
                }
            }
        }
        Ok(change)
    }

    fn assign_cells(
        &mut self,
        to: &Destination,
        names: &'a [syntax::ColumnName],
        cells: &'a [Cell],
        change: &mut Change,
    ) -> Result<()> {
        let cells = self.cells(cells)?;
        check_count(names.len(), cells.len())?;
        for (name, cell) in names.iter().zip(cells) {
            let column = to.position(name)?;
            let is_default = cell.is_none();
            if name.subscripts.is_empty() {
                match self.cell_for(to, column, cell)? {
                    Some(value) => change.assignments.push(Assignment::whole(vec![column], value)),
                    None => change.identities.push(column),
                }
            } else {
                let value = cell.ok_or_else(|| Error::unsupported("DEFAULT for a subscript"));
                let part = value.and_then(|value| self.assign_part(to, column, name, value));
                change.assignments.push(name.position.locate(part)?);
            }
            if !is_default {
                to.check_not_generated(column)?;
            }
        }
        Ok(())
    }

    fn assign_part(
        &mut self,
        to: &Destination,
        column: usize,
        name: &'a syntax::ColumnName,
        value: Expr,
    ) -> Result<Assignment> {
        let whole = to.columns.get(column).map_or(Type::UNKNOWN, |it| it.ty);
        let mut nodes = Vec::new();
        for subscript in &name.subscripts {
            match subscript {
                Subscript::Index(index) => nodes.push(index),
                Subscript::Slice { .. } if whole == Type::JSONB => {
                    return fail(
                        SqlState::DATATYPE_MISMATCH,
                        "jsonb subscript does not support slices",
                    );
                }
                Subscript::Slice { lower, upper } => nodes.extend(lower.iter().chain(upper)),
            }
        }
        let (place, ty) = match (name.subscripts.as_slice(), whole.element()) {
            _ if whole == Type::JSONB => (Place::Path, whole),
            (_, None) => {
                return fail(SqlState::DATATYPE_MISMATCH, format!("cannot subscript type {whole}"));
            }
            ([Subscript::Index(_)], Some(element)) => (Place::Element, element),
            ([Subscript::Slice { lower, upper }], _) => {
                (Place::Slice { has_lower: lower.is_some(), has_upper: upper.is_some() }, whole)
            }
            _ => return Err(Error::unsupported("an array with several dimensions")),
        };
        let mut subscripts = Vec::new();
        for node in nodes {
            let index = self.expr(node)?;
            let is_step = matches!(index.ty.category(), 'S' | 'X') || index.ty.is_integer();
            subscripts.push(if place == Place::Path && is_step {
                self.convert(index, Type::TEXT, Coercion::Explicit)?
            } else if place == Place::Path {
                let message = "a subscript of jsonb must be an integer or text";
                return fail(SqlState::DATATYPE_MISMATCH, message);
            } else {
                self.assign(index, Type::INT4, "a subscript")?
            });
        }
        let value = self.assign(value, ty, "the value for a subscript")?;
        Ok(Assignment { columns: vec![column], value, place, subscripts })
    }

    /// Analyzes the subquery of `set (a, b) = (select …)`, which yields all values as one record.
    fn assigned_row(
        &mut self,
        to: &Destination,
        columns: &[usize],
        syntax: &'a ast::Query,
    ) -> Result<Expr> {
        let mut query = *self.query(syntax)?;
        check_count(columns.len(), query.outputs.len())?;
        let is_plain = query.order_by.is_empty()
            && matches!(&query.body, Body::Select(select) if select.distinct == Distinct::No);
        if !is_plain {
            self.enclose(&mut query)?;
        }
        let Body::Select(select) = &mut query.body else {
            return Err(Error::internal("an enclosed query is not a select"));
        };
        let mut fields = Vec::new();
        for (&column, value) in columns.iter().zip(std::mem::take(&mut select.targets)) {
            fields.push(Named::new("", self.value_for(to, column, value)?));
            to.check_not_generated(column)?;
        }
        let value = match <[Named; 1]>::try_from(fields) {
            Ok([only]) => only.expr,
            Err(fields) => record(fields),
        };
        let ty = value.ty;
        query.outputs = vec![self.output("row", &value)];
        select.targets.push(value);
        let subquery = Subquery { kind: SubqueryKind::Scalar, query };
        Ok(Expr::new(ExprKind::Subquery(Box::new(subquery)), ty))
    }

    /// Analyzes a list of values, in which `None` stands for `default`.
    pub(super) fn cells(&mut self, cells: &'a [Cell]) -> Result<Vec<Option<Expr>>> {
        let mut exprs = Vec::with_capacity(cells.len());
        for cell in cells {
            match cell {
                Some(node) => match self.expansion(node)? {
                    Some(columns) => exprs.extend(columns.into_iter().map(|it| Some(it.expr))),
                    None => exprs.push(Some(self.expr(node)?)),
                },
                None => exprs.push(None),
            }
            check_width(exprs.len())?;
        }
        Ok(exprs)
    }

    /// Converts a value, or fills in the default. `None` remains only for an identity.
    pub(super) fn cell_for(
        &mut self,
        to: &Destination,
        column: usize,
        cell: Option<Expr>,
    ) -> Result<Option<Expr>> {
        match (cell, to.schema()?.columns.get(column)) {
            (Some(value), _) => self.value_for(to, column, value).map(Some),
            (None, Some(column)) => {
                self.spend(NODE_STEPS + column.effective_default().map_or(0, |it| it.sql.len()))?;
                let mut default = default_of(column, &self.scope)?;
                if let Some(expr) = &mut default {
                    self.adopt(expr, &mut HashMap::new())?;
                }
                Ok(default)
            }
            (None, None) => Ok(Some(Expr::constant(Value::Null, Type::TEXT))),
        }
    }

    /// Gives the shared values within a default, which has its own analysis, IDs of this statement.
    fn adopt(&mut self, expr: &mut Expr, ids: &mut HashMap<ColumnId, ColumnId>) -> Result<()> {
        self.spend(NODE_STEPS)?;
        if let ExprKind::Let { column, value, .. } = &expr.kind {
            ids.insert(*column, self.define_like(value, Role::Internal)?.id);
        }
        if let ExprKind::Let { column: id, .. } | ExprKind::Column(id) = &mut expr.kind {
            *id = ids.get(&*id).copied().unwrap_or(*id);
        }
        expr.children_mut().into_iter().try_for_each(|child| self.adopt(child, ids))
    }

    fn value_for(&mut self, to: &Destination, column: usize, value: Expr) -> Result<Expr> {
        let crate::TableColumn { name, ty, modifier, .. } =
            to.table.columns.get(column).ok_or_else(|| Error::internal("a column is missing"))?;
        if !stored::is_assignable(value.ty, *ty) {
            let message =
                format!("column \"{name}\" has type {ty}, but its value has type {}", value.ty);
            return Err(Error::new(SqlState::DATATYPE_MISMATCH, message).with_hint("Add a cast."));
        }
        let value = self.convert_for(value, *ty, *modifier, Coercion::Assignment)?;
        require_ordinary_bounds(&value)?;
        Ok(value)
    }
}

impl Destination {
    pub(super) fn identity(&self, column: usize) -> Option<IdentityKind> {
        Some(self.table.schema.as_ref()?.columns.get(column)?.identity.as_ref()?.kind)
    }

    /// Fails for a column that has a generation expression.
    pub(super) fn check_not_computed(&self, column: usize, is_insert: bool) -> Result<()> {
        let found = self.table.typed_columns().get(column).filter(|it| it.generation.is_some());
        let Some(Column { name, .. }) = found else { return Ok(()) };
        let message = if is_insert {
            format!("cannot insert a non-DEFAULT value into column \"{name}\"")
        } else {
            format!("column \"{name}\" can only be updated to DEFAULT")
        };
        Err(Error::new(SqlState::GENERATED_ALWAYS, message)
            .with_detail(format!("Column \"{name}\" is a generated column.")))
    }

    pub(super) fn check_not_generated(&self, column: usize) -> Result<()> {
        self.check_not_computed(column, false)?;
        let (Some(IdentityKind::Always), Some(named)) =
            (self.identity(column), self.table.columns.get(column))
        else {
            return Ok(());
        };
        fail(
            SqlState::GENERATED_ALWAYS,
            format!("column \"{}\" is GENERATED ALWAYS, so its value must be DEFAULT", named.name),
        )
    }

    /// Returns the column itself for `id = id` and for `id = excluded.id`, which libraries generate.
    fn unchanged_key(
        &self,
        Assignment { columns, value, .. }: &Assignment,
        excluded_has_key: bool,
    ) -> Option<Expr> {
        let [column] = *columns.as_slice() else { return None };
        let own = *self.columns.get(column)?;
        let ExprKind::Column(id) = value.kind else { return None };
        (id == own.id || (excluded_has_key && id == self.others.get(column)?.id))
            .then(|| own.into())
    }
}

fn check_count(columns: usize, values: usize) -> Result<()> {
    if columns == values {
        return Ok(());
    }
    Err(syntax_error("an assignment must have as many values as columns"))
}
