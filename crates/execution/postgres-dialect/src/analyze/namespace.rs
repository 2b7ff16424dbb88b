//! Finds the tables and columns that names refer to.

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type, Value};

use super::analyzer::{Analyzer, Clause, Role};
use super::containers::record;
use super::{fail, hints};
use crate::syntax::ast::{Kind, Name, Node, Position};
use crate::syntax::{ASOF_HINT, syntax_error};
use crate::tree::{Column, ColumnId, Expr, ExprKind, When};

/// An item of `from`, as names see it.
#[derive(Default)]
pub(super) struct Range {
    pub name: Option<String>,
    /// The schema of a table without an alias.
    pub schema: Option<String>,
    pub columns: Vec<Named>,
    /// The names of a table's first columns, which its whole row keeps although they have aliases.
    pub own_names: Vec<String>,
    /// Whether a join has taken over the columns, so that only qualified names reach them here.
    pub is_merged: bool,
    /// Whether the range's name stands for its only column, rather than for a record.
    pub is_scalar: bool,
    /// Whether an outer join can omit the row.
    pub is_optional: bool,
    /// A column that is null only if an outer join has omitted the row.
    pub witness: Option<Column>,
    /// The first column of a subquery, which gets a witness on demand.
    pub subquery: Option<ColumnId>,
}

pub(super) struct Named {
    pub name: String,
    pub expr: Expr,
    pub is_hidden: bool,
}

impl Named {
    pub(super) fn new(name: &str, expr: Expr) -> Self {
        Self { name: name.to_owned(), expr, is_hidden: false }
    }
}

/// A range, and the depth of its query.
#[derive(Clone, Copy)]
struct Found<'r> {
    range: &'r Range,
    depth: usize,
}

impl<'a> Analyzer<'a> {
    pub(super) fn column(&mut self, name: &Name, position: Position) -> Result<Expr> {
        let Some(expr) = self.find_column(name)? else {
            let table = std::slice::from_ref(&name.last);
            if name.qualifiers.is_empty() && self.find_range(table).is_ok() {
                return self.whole_row(table, false);
            }
            return self
                .listed_value(&self.level, name)?
                .ok_or_else(|| self.undefined_column(name));
        };
        if let ExprKind::Column(id) = expr.kind
            && !matches!(self.level.clause, Clause::Scalar(_))
            && let Some(facts) = self.columns.get_mut(id.index())
        {
            facts.position.get_or_insert(position);
        }
        Ok(expr)
    }

    /// Analyzes a record whose fields are selected. In `(t).a`, the aliases of `t` apply.
    pub(super) fn selected_record(&mut self, node: &'a Node) -> Result<Expr> {
        let table = match &*node.kind {
            Kind::Star(table) => table.as_slice(),
            Kind::Name(name) if name.qualifiers.is_empty() && self.find_column(name)?.is_none() => {
                std::slice::from_ref(&name.last)
            }
            _ => &[],
        };
        if self.find_range(table).is_ok() { self.whole_row(table, true) } else { self.expr(node) }
    }

    fn find_column(&self, name: &Name) -> Result<Option<Expr>> {
        if !name.qualifiers.is_empty() {
            let range = self.find_range(&name.qualifiers)?.range;
            return self.only_column(&mut range.columns.iter(), &name.last);
        }
        for level in self.outer.iter().chain([&self.level]).rev() {
            let ranges = level.ranges.get(level.first_visible..).unwrap_or_default();
            if let Some(expr) = self.only_column(&mut columns_of(ranges), &name.last)? {
                return Ok(Some(expr));
            }
            if level.is_in_qualify
                && let Some(expr) = self.listed_value(level, name)?
            {
                return Ok(Some(expr));
            }
        }
        Ok(None)
    }

    pub(super) fn undefined_column(&self, name: &Name) -> Error {
        let quote = if name.qualifiers.is_empty() { "\"" } else { "" };
        let message = format!("column {quote}{name}{quote} does not exist");
        let table = name.qualifiers.last();
        let levels = self.outer.iter().chain([&self.level]).rev();
        let mut names = levels
            .flat_map(|level| level.ranges.iter().skip(level.first_visible))
            .filter(|range| table.is_none() || table == range.name.as_ref())
            .flat_map(|range| &range.columns)
            .map(|column| column.name.as_str());
        hints::suggest(Error::new(SqlState::UNDEFINED_COLUMN, message), &name.last, &mut names)
    }

    pub(super) fn only_column(
        &self,
        columns: &mut dyn Iterator<Item = &Named>,
        name: &str,
    ) -> Result<Option<Expr>> {
        let mut found = None;
        let mut steps = 0;
        for column in columns {
            steps += 1;
            if column.name == name && found.replace(&column.expr).is_some() {
                return fail(
                    SqlState::AMBIGUOUS_COLUMN,
                    format!("column reference \"{name}\" is ambiguous"),
                );
            }
        }
        self.spend(steps)?;
        found.map(|expr| self.copy(expr)).transpose()
    }

    fn find_range(&self, parts: &[String]) -> Result<Found<'_>> {
        let (name, qualifiers) =
            parts.split_last().ok_or_else(|| syntax_error("* is not allowed here"))?;
        let schema = self.schema(qualifiers)?;
        let mut problem = "missing";
        for depth in (0..=self.depth()).rev() {
            let level = self.outer.get(depth).unwrap_or(&self.level);
            for (index, range) in level.ranges.iter().enumerate().rev() {
                if range.name.as_ref() != Some(name) {
                    continue;
                }
                if index >= level.first_visible
                    && (schema.is_none() || schema == range.schema.as_deref())
                {
                    return Ok(Found { range, depth });
                }
                problem = "invalid reference to";
            }
        }
        let message = format!("{problem} FROM-clause entry for table \"{name}\"");
        let error = Error::new(SqlState::UNDEFINED_TABLE, message);
        let mut names = self.level.ranges.iter().filter_map(|range| range.name.as_deref());
        if names.clone().any(|name| name == "asof") {
            return Err(error.with_hint(ASOF_HINT));
        }
        Err(hints::suggest(error, name, &mut names))
    }

    /// Returns the schema among the qualifiers of a table or a function.
    pub(super) fn schema<'n>(&self, qualifiers: &'n [String]) -> Result<Option<&'n str>> {
        match qualifiers {
            [] => Ok(None),
            [database, _] if database != self.scope.session.database() => {
                Err(Error::unsupported("a reference to another database"))
            }
            [schema] | [_, schema] => {
                self.scope.check_not_foreign(schema).map(|()| Some(&**schema))
            }
            _ => Err(syntax_error("a name has too many parts")),
        }
    }

    /// Expands `*` or `table.*`.
    pub(super) fn star(&self, table: &[String]) -> Result<Vec<Named>> {
        let visible = self.star_columns(table)?.into_iter().filter(|column| !column.is_hidden);
        visible.map(|column| self.copy_named(column)).collect()
    }

    /// The columns that a star covers, including hidden ones.
    pub(super) fn star_columns(&self, table: &[String]) -> Result<Vec<&Named>> {
        if !table.is_empty() {
            Ok(self.find_range(table)?.range.columns.iter().collect())
        } else if self.level.ranges.is_empty() {
            Err(syntax_error("SELECT * needs a table"))
        } else {
            Ok(columns_of(&self.level.ranges).collect())
        }
    }

    pub(super) fn copy_named(&self, column: &Named) -> Result<Named> {
        self.spend(column.name.len())?;
        Ok(Named {
            name: column.name.clone(),
            expr: self.copy(&column.expr)?,
            is_hidden: column.is_hidden,
        })
    }

    /// Returns a table's row as a record, which is null if an outer join has omitted the row.
    pub(super) fn whole_row(&mut self, table: &[String], has_aliases: bool) -> Result<Expr> {
        let Found { range, depth } = self.find_range(table)?;
        if range.is_scalar
            && let [only] = range.columns.as_slice()
        {
            return self.copy(&only.expr);
        }
        let mut fields = self.star(table)?;
        for (field, name) in fields.iter_mut().zip(&range.own_names).filter(|_| !has_aliases) {
            field.name.clone_from(name);
        }
        let row = record(fields);
        let witness = match (range.witness, range.subquery) {
            _ if !range.is_optional => return Ok(row),
            (Some(witness), _) => witness,
            (None, Some(first)) => {
                let witness = self.define_at(depth, Type::BOOL, Role::Source)?;
                *self.level_at(depth).witnesses.entry(first).or_insert(witness)
            }
            (None, None) => {
                return Err(Error::unsupported("a reference to this whole row in an outer join"));
            }
        };
        let condition = Expr::new(ExprKind::IsNull(Box::new(witness.into())), Type::BOOL);
        let branches = vec![When { condition, result: Expr::constant(Value::Null, Type::RECORD) }];
        Ok(Expr::new(ExprKind::Case { branches, otherwise: Box::new(row) }, Type::RECORD))
    }

    /// Defines a column of the current query or an enclosing one.
    pub(super) fn define_at(&mut self, depth: usize, ty: Type, role: Role) -> Result<Column> {
        let column = self.define(ty, Modifier::NONE, role)?;
        if let Some(facts) = self.columns.last_mut() {
            facts.depth = depth;
        }
        Ok(column)
    }
}

/// The columns that unqualified names can reach.
pub(super) fn columns_of(ranges: &[Range]) -> impl Iterator<Item = &Named> {
    ranges.iter().filter(|range| !range.is_merged).flat_map(|range| &range.columns)
}
