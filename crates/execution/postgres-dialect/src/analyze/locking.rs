//! `for update` and `for share`, which make a query also return the stored rows behind its result.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Result, SqlState};

use super::analyzer::Analyzer;
use super::fail;
use crate::UserTable;
use crate::syntax::ast::Lock;
use crate::tree::{
    Body, Column, Distinct, Expr, JoinKind, Output, Query, Select, Source, TableView,
};

/// The locking clauses of a statement.
#[derive(Clone, Debug)]
pub(crate) struct Locking {
    /// The statement's name in messages.
    pub statement: &'static str,
    /// The ids of the locked tables. A self-join repeats an id.
    pub tables: Vec<u32>,
    /// `_key` and `_value` for each of `tables`.
    columns: Vec<Column>,
}

/// A source that is not a join.
struct Leaf<'q> {
    source: &'q Source,
    /// Whether an outer join can omit the row.
    is_optional: bool,
}

impl Analyzer<'_> {
    /// Analyzes the locking clauses of the current query.
    pub(super) fn lock(&mut self, locks: &[Lock], query: &Query) -> Result<()> {
        let Some(&Lock { statement, .. }) = locks.first() else { return Ok(()) };
        let unsupported = |place: &str| Error::unsupported(format!("{statement} {place}"));
        if !self.may_lock || self.outer.len() > 1 {
            return Err(unsupported("within another query or a write"));
        }
        let mut leaves = Vec::new();
        if let Some(from) = &plain_select(query).map_err(unsupported)?.from {
            add_leaves(from, false, &mut leaves);
        }
        let mut named = BTreeSet::new();
        for name in BTreeSet::from_iter(locks.iter().flat_map(|lock| &lock.tables)) {
            let position = self.leaf_named(name, &leaves)?;
            named.insert(position.ok_or_else(|| unsupported("of anything but a user's table"))?);
        }
        let locks_all = locks.iter().any(|lock| lock.tables.is_empty());
        let mut locking = Locking { statement, tables: Vec::new(), columns: Vec::new() };
        for (position, leaf) in leaves.iter().enumerate() {
            match leaf.source {
                _ if !locks_all && !named.contains(&position) => {}
                // PostgreSQL does not lock these either.
                Source::Cte { .. } | Source::Function { .. } => {}
                _ if leaf.is_optional => {
                    return Err(unsupported("on the nullable side of an outer join"));
                }
                Source::Table { table, view: TableView::Current, columns, .. } => {
                    locking.add(table, columns)?;
                }
                _ => {
                    return Err(unsupported("on a subquery, a system table or a table's history")
                        .with_hint("Name the tables to lock, as in FOR UPDATE OF t."));
                }
            }
        }
        self.locking = Some(locking);
        Ok(())
    }

    /// Returns `None` if the name stands for something other than a user's table.
    fn leaf_named(&self, name: &str, leaves: &[Leaf<'_>]) -> Result<Option<usize>> {
        let Some(range) = self.level.ranges.iter().find(|it| it.name.as_deref() == Some(name))
        else {
            let message = format!("relation \"{name}\" in locking clause not found in FROM clause");
            return fail(SqlState::UNDEFINED_TABLE, message);
        };
        Ok(leaves.iter().position(|leaf| {
            let Source::Table { columns, .. } = leaf.source else { return false };
            columns.len() == range.columns.len()
                && columns.iter().zip(&range.columns).all(|(own, it)| it.expr == Expr::from(*own))
        }))
    }
}

/// Fails with the obstacle, unless each result row stems from single rows of the sources.
fn plain_select(query: &Query) -> std::result::Result<&Select, &'static str> {
    match &query.body {
        Body::Select(it) if it.distinct != Distinct::No => Err("with DISTINCT"),
        Body::Select(it) if it.grouping.is_some() => Err("with GROUP BY or aggregate functions"),
        Body::Select(it) if !it.windows.is_empty() => Err("with window functions"),
        Body::Select(it) if !it.set_calls.is_empty() => Err("with set-returning functions"),
        Body::Select(it) => Ok(it),
        Body::Values(_) => Err("with VALUES"),
        Body::SetOperation(_) => Err("with UNION, INTERSECT or EXCEPT"),
    }
}

fn add_leaves<'q>(source: &'q Source, is_optional: bool, leaves: &mut Vec<Leaf<'q>>) {
    if let Source::Join(join) = source {
        let is_optional = is_optional || join.kind == JoinKind::Full;
        add_leaves(&join.left, is_optional || join.kind == JoinKind::Right, leaves);
        add_leaves(&join.right, is_optional || join.kind == JoinKind::Left, leaves);
    } else {
        leaves.push(Leaf { source, is_optional });
    }
}

impl Locking {
    fn add(&mut self, table: &UserTable, columns: &[Column]) -> Result<()> {
        for name in [UserTable::KEY, "_value"] {
            let column = table.position(name).and_then(|position| columns.get(position));
            let missing = || Error::internal(format_args!("a table has no column {name}"));
            self.columns.push(*column.ok_or_else(missing)?);
        }
        self.tables.push(table.id);
        Ok(())
    }

    /// Returns the statement's query, with the keys and values after its outputs.
    pub(crate) fn extend(&self, query: &Query) -> Query {
        let mut query = query.clone();
        let width = query.outputs.len();
        if let Body::Select(select) = &mut query.body {
            select.targets.splice(width..width, self.columns.iter().copied().map(Expr::from));
        }
        for key in query.order_by.iter_mut().filter(|key| key.target >= width) {
            key.target += self.columns.len();
        }
        for &Column { ty, modifier, .. } in &self.columns {
            query.outputs.push(Output { name: String::new(), ty, modifier, origin: None });
        }
        query
    }
}
