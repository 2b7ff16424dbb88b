//! The locking clauses, such as `for update`.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};

use super::analyzer::Analyzer;
use super::fail;
use crate::UserTable;
use crate::locking::{LockedTable, Locking, Patience, statement_of};
use crate::syntax::ast::Lock;
use crate::tree::{
    Body, Column, Distinct, Expr, ExprKind, JoinKind, Query, Select, Source, TableView,
};

/// A source that is not a join.
struct Leaf<'q> {
    source: &'q Source,
    /// Whether an outer join can omit the row.
    is_optional: bool,
}

impl Analyzer<'_> {
    /// Analyzes the locking clauses of the current query, which `outer_columns` precede.
    pub(super) fn lock(
        &mut self,
        locks: &[Lock],
        query: &mut Query,
        outer_columns: usize,
    ) -> Result<()> {
        let Some(first) = locks.first() else { return Ok(()) };
        let unsupported =
            |place: &str| Error::unsupported(format!("{} {place}", statement_of(first.mode)));
        let mut leaves = Vec::new();
        if let Some(from) = &plain_select(query).map_err(unsupported)?.from {
            add_leaves(from, false, &mut leaves);
        }
        let mut named = Vec::new();
        for (lock, name) in
            locks.iter().flat_map(|lock| lock.tables.iter().map(move |it| (lock, it)))
        {
            self.spend(leaves.len())?;
            let position = self.leaf_named(name, &leaves)?;
            named.push((
                position.ok_or_else(|| unsupported("of anything but a user's table"))?,
                lock,
            ));
        }
        let mut tables = Vec::new();
        for (position, leaf) in leaves.iter().enumerate() {
            let own = named.iter().filter(|(at, _)| *at == position).map(|(_, lock)| *lock);
            let clauses = own.chain(locks.iter().filter(|lock| lock.tables.is_empty()));
            let strongest = clauses
                .map(|it| (it.mode, it.patience))
                .reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)));
            let Some((mode, patience)) = strongest else { continue };
            match leaf.source {
                // PostgreSQL does not lock these either.
                Source::Cte { .. } | Source::Function { .. } => {}
                Source::Subquery { query, .. } if has_no_source(query) => {}
                _ if leaf.is_optional => {
                    return Err(unsupported("on the nullable side of an outer join"));
                }
                Source::Table { table, view: TableView::Current, columns, .. } => {
                    let row = [
                        column_named(table, columns, UserTable::KEY)?,
                        column_named(table, columns, "_value")?,
                    ];
                    tables.push(LockedTable { table: Arc::clone(table), mode, patience, row });
                }
                _ => {
                    return Err(unsupported("on a subquery, a system table or a table's history")
                        .with_hint("Name the tables to lock, as in FOR UPDATE OF t."));
                }
            }
        }
        if tables.is_empty() {
            return Ok(());
        }
        if !self.may_lock {
            return Err(unsupported("in this position"));
        }
        if query
            .contains(&|it| matches!(it.kind, ExprKind::Column(id) if id.index() < outer_columns))
        {
            return Err(unsupported("in a subquery that reads the enclosing query"));
        }
        if query.with_ties && tables.iter().any(|it| it.patience == Patience::Skip) {
            return fail(
                SqlState::SYNTAX_ERROR,
                "SKIP LOCKED and WITH TIES options cannot be used together",
            );
        }
        self.lock_count += 1;
        query.locking = Some(Arc::new(Locking { number: self.lock_count, tables }));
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

fn has_no_source(query: &Query) -> bool {
    match &query.body {
        Body::Select(select) => select.from.is_none(),
        Body::Values(_) => true,
        Body::SetOperation(_) => false,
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

fn column_named(table: &UserTable, columns: &[Column], name: &str) -> Result<Column> {
    let column = table.position(name).and_then(|position| columns.get(position));
    column.copied().ok_or_else(|| Error::internal(format_args!("a table has no column {name}")))
}
