//! Separates the queries that have a locking clause from their statement.
//!
//! Each runs in advance, from the innermost on, and its rows then take its place.

use std::sync::{Arc, OnceLock};

use breccia_postgres_values::{Error, Result, Type, Value};
use breccia_types::lock::RowMode;

use crate::tree::{Body, Column, CteId, Expr, ExprKind, Output, Part, Query, Source};
use crate::write::constant_rows;
use crate::{Analyzed, UserTable};

/// The locking clauses of a query.
#[derive(Debug, PartialEq)]
pub struct Locking {
    /// The query's turn among those of its statement.
    pub(crate) number: u32,
    /// The tables whose rows are locked. A self-join repeats a table.
    pub tables: Vec<LockedTable>,
}

/// A reference to a table whose rows a query locks.
#[derive(Debug, PartialEq)]
pub struct LockedTable {
    /// The table.
    pub table: Arc<UserTable>,
    /// The strongest mode of the clauses that apply.
    pub mode: RowMode,
    /// What happens to a row that another transaction has locked.
    pub patience: Patience,
    /// `_key` and `_value`.
    pub(crate) row: [Column; 2],
}

/// The ways to treat a lock that is taken, in ascending precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Patience {
    /// The statement waits.
    Wait,
    /// `skip locked`.
    Skip,
    /// `nowait`.
    NoWait,
}

/// A query that locks rows, ready to run by itself.
#[derive(Debug)]
pub struct LockingQuery {
    /// The clauses.
    pub locking: Arc<Locking>,
    /// Returns the query's outputs, followed by `_key` and `_value` for each locked table.
    pub candidates: Arc<Analyzed>,
    /// The number of the query's own outputs.
    pub width: usize,
    /// Whether the caller must apply the limit and the offset, because rows can be skipped. They
    /// then end each candidate, and one further parameter limits the candidates.
    pub leaves_limit: bool,
    /// Whether the query is the whole statement.
    pub is_outermost: bool,
    /// Whether the query locks one table, and does not name it elsewhere. Omitting a row of that
    /// table then only removes the results that would lock it.
    pub names_table_once: bool,
    /// Whether the query reads one table, and its condition only the columns of the primary key.
    pub tests_only_key: bool,
    /// The statement with no row and with one row in the place of this query.
    filled: [OnceLock<Arc<Analyzed>>; 2],
}

impl Locking {
    /// The statement's name in messages.
    pub(crate) fn statement(&self) -> &'static str {
        statement_of(self.tables.first().map_or(RowMode::Update, |it| it.mode))
    }
}

impl Analyzed {
    /// Returns the next query that must lock its rows, given the number of parameters.
    ///
    /// # Errors
    /// 0A000 if that query cannot run by itself.
    pub fn next_locking(&self, parameters: usize) -> Result<Arc<LockingQuery>> {
        if let Some(known) = self.first_locking.get() {
            return Ok(Arc::clone(known));
        }
        let mut whole = self.query.clone();
        let missing = || Error::internal("the statement locks no rows");
        let locking = first_in(&mut whole).ok_or_else(missing)?;
        let is_outermost = whole.locking.as_ref() == Some(&locking);
        let mut found = None;
        for_each_query(&mut whole, &mut |query| {
            if query.locking.as_ref() == Some(&locking) {
                found = Some(query.clone());
            }
        });
        let mut query = found.ok_or_else(missing)?;
        if !is_outermost {
            whole.ctes.retain_mut(|cte| first_in(&mut cte.query).is_none());
            query.ctes.splice(0..0, whole.ctes);
            check_ctes(&mut query, &locking)?;
        }
        let width = query.outputs.len();
        let leaves_limit = extend(&mut query, &locking, parameters);
        let names_table_once =
            matches!(&*locking.tables, [only] if references(&mut query, &only.table) == 1);
        let new = LockingQuery {
            locking,
            tests_only_key: tests_only_key(&query),
            candidates: Arc::new(Self::inner(query, &self.tables)),
            width,
            leaves_limit,
            is_outermost,
            names_table_once,
            filled: Default::default(),
        };
        Ok(Arc::clone(self.first_locking.get_or_init(|| Arc::new(new))))
    }

    /// Whether [`Analyzed::next_locking`] has its result already, and so is light work.
    #[must_use]
    pub fn knows_next_locking(&self) -> bool {
        self.first_locking.get().is_some()
    }

    /// Returns the statement with the rows of a subquery in its place, given the number of
    /// parameters. **The values of a single row must follow as further parameters,** so that
    /// executions can share the result and its plan.
    #[must_use]
    pub fn with_locked_rows(
        &self,
        query: &LockingQuery,
        rows: &[Vec<Value>],
        parameters: usize,
    ) -> Arc<Self> {
        let fill = || {
            let mut whole = self.query.clone();
            for_each_query(&mut whole, &mut |part| {
                if part.locking.as_ref() == Some(&query.locking) {
                    let outputs = std::mem::take(&mut part.outputs);
                    let filled = match rows {
                        [_] => parameter_row(parameters, &outputs),
                        _ => constant_rows(rows, &outputs),
                    };
                    *part = Query { outputs, ..filled };
                }
            });
            Arc::new(Self::inner(whole, &self.tables))
        };
        query.filled.get(rows.len()).map_or_else(fill, |kept| Arc::clone(kept.get_or_init(fill)))
    }
}

impl LockingQuery {
    /// Returns the result of [`Analyzed::with_locked_rows`] for a number of rows, if it is kept.
    #[must_use]
    pub fn filled(&self, rows: usize) -> Option<Arc<Analyzed>> {
        self.filled.get(rows)?.get().cloned()
    }
}

fn parameter_row(first: usize, outputs: &[Output]) -> Query {
    let cell = |(at, output): (usize, &Output)| Expr::new(ExprKind::Parameter(at), output.ty);
    Query::unnamed(Vec::new(), Body::Values(vec![(first..).zip(outputs).map(cell).collect()]))
}

fn tests_only_key(query: &Query) -> bool {
    let Body::Select(select) = &query.body else { return false };
    let Some(Source::Table { table, columns, .. }) = &select.from else { return false };
    let key = Vec::from_iter(table.primary_key().into_iter().filter_map(|at| columns.get(at)));
    let is_other = |expr: &Expr| match expr.kind {
        ExprKind::Column(id) => key.iter().all(|column| column.id != id),
        ExprKind::Subquery(_) => true,
        _ => false,
    };
    select.filter.as_ref().is_some_and(|filter| !filter.contains(&is_other))
}

/// Counts the places in which a query reads a table.
fn references(query: &mut Query, wanted: &UserTable) -> usize {
    let mut count = 0;
    let _infallible = query.visit(&mut |part| {
        if let Part::Source(Source::Table { table, .. }) = part {
            count += usize::from(table.id == wanted.id);
        }
        Ok(true)
    });
    count
}

pub(crate) const fn statement_of(mode: RowMode) -> &'static str {
    match mode {
        RowMode::KeyShare => "SELECT FOR KEY SHARE",
        RowMode::Share => "SELECT FOR SHARE",
        RowMode::NoKeyUpdate => "SELECT FOR NO KEY UPDATE",
        _ => "SELECT FOR UPDATE",
    }
}

/// Returns the clauses of the query that must run first.
pub(crate) fn first_in(whole: &mut Query) -> Option<Arc<Locking>> {
    let mut all = Vec::new();
    for_each_query(whole, &mut |query| all.extend(query.locking.clone()));
    all.into_iter().min_by_key(|locking| locking.number)
}

/// Visits the queries that can have a locking clause.
fn for_each_query(whole: &mut Query, visit: &mut dyn FnMut(&mut Query)) {
    visit(whole);
    let _infallible = whole.visit(&mut |part| {
        match part {
            Part::With(cte) => visit(&mut cte.query),
            Part::Subquery(query) => visit(query),
            Part::Source(Source::Subquery { query, .. }) => visit(query),
            _ => {}
        }
        Ok(true)
    });
}

/// Fails if a query reads a `with` query that it does not contain.
fn check_ctes(query: &mut Query, locking: &Locking) -> Result<()> {
    // Those that come later and depend on the locked rows are not needed.
    let mut listed = std::mem::take(&mut query.ctes);
    let mut needed = free_ctes(query);
    while let Some(mut cte) = listed.pop() {
        if needed.contains(&cte.id) {
            needed.extend(free_ctes(&mut cte.query));
            needed.retain(|id| *id != cte.id);
            query.ctes.insert(0, cte);
        }
    }
    if needed.is_empty() {
        return Ok(());
    }
    Err(Error::unsupported(format!("{} with this WITH query", locking.statement()))
        .with_hint("Move that query to the statement's own WITH clause."))
}

fn free_ctes(query: &mut Query) -> Vec<CteId> {
    let mut read = Vec::new();
    let mut defined = Vec::new();
    let _infallible = query.visit(&mut |part| {
        match part {
            Part::With(cte) => defined.push(cte.id),
            Part::Source(Source::Cte { id, .. }) => read.push(*id),
            _ => {}
        }
        Ok(true)
    });
    read.retain(|id| !defined.contains(id));
    read
}

/// Turns a query into that for its candidates, and returns [`LockingQuery::leaves_limit`].
fn extend(query: &mut Query, locking: &Locking, parameters: usize) -> bool {
    query.locking = None;
    let mut added = Vec::from_iter(locking.tables.iter().flat_map(|it| it.row).map(Expr::from));
    let leaves_limit = (query.limit.is_some() || query.offset.is_some())
        && locking.tables.iter().any(|it| it.patience == Patience::Skip);
    if leaves_limit {
        let window = Expr::new(ExprKind::Parameter(parameters), Type::INT8);
        let counts = [query.limit.replace(window), query.offset.take()];
        added
            .extend(counts.map(|it| it.unwrap_or_else(|| Expr::constant(Value::Null, Type::INT8))));
    }
    let width = query.outputs.len();
    for key in query.order_by.iter_mut().filter(|key| key.target >= width) {
        key.target += added.len();
    }
    for &Expr { ty, modifier, .. } in &added {
        query.outputs.push(Output { name: String::new(), ty, modifier, origin: None });
    }
    if let Body::Select(select) = &mut query.body {
        select.targets.splice(width..width, added);
    }
    leaves_limit
}
