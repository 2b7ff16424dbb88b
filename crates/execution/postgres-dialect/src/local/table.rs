//! Reads a user table: plans the request, and loads the rows of its answer.

use std::sync::{Arc, OnceLock};

use breccia_postgres_values::{Error, Result, Value};

use super::bounds::{Bound, NEVER, Test};
use super::machine::{Flow, Machine, Next};
use super::path::{Choice, Reach};
use super::planner::{Demand, Planner, Supply, Top};
use super::rounds::exceeded;
use crate::UserTable;
use crate::reading::{Access, ColumnOrder, ROWS_MAX};
use crate::translate::Form;
use crate::tree::{Column, Expr};

pub(super) struct TableScan<'q> {
    pub(super) access: Arc<Access>,
    pub(super) supply: Supply,
    /// All columns of the table, by position.
    pub(super) columns: &'q [Column],
    /// The registers for the values of a returned row.
    loaded: Vec<Column>,
    pub(super) tests: Vec<Test<'q>>,
    pub(super) top: Option<Top<'q>>,
    /// Whether the parameters determine the request, so that an execution has only one.
    pub(super) is_fixed: bool,
}

impl<'q> Planner<'_, 'q> {
    pub(super) fn table(
        &mut self,
        table: &Arc<UserTable>,
        columns: &'q [Column],
        demand: &Demand<'q>,
    ) -> TableScan<'q> {
        let Demand { tests, top } = stored_part(columns, demand);
        let choice = choose(table, columns, demand);
        let reach = choice.merit.reach();
        let top = top.filter(|_| !matches!(reach, Reach::Key | Reach::Whole));
        let position = |column: Column| columns.iter().position(|it| it.id == column.id);
        let order = top.iter().flat_map(|top| &top.order).filter_map(|sorted| {
            let column = position(sorted.column)?;
            let is_nullable = table.columns.get(column)?.is_nullable;
            let nulls_first = if is_nullable { sorted.nulls_first } else { sorted.is_descending };
            Some(ColumnOrder { column, is_descending: sorted.is_descending, nulls_first })
        });
        let loaded = self.plans.survey.keep_used(columns.to_vec());
        let access = Access {
            table: Arc::clone(table),
            path: choice.path,
            columns: loaded.iter().copied().filter_map(position).collect(),
            order: order.collect(),
            prepared: OnceLock::new(),
        };
        let inputs = self.inputs(&tests);
        let counts = top.iter().flat_map(|top| top.count).flat_map(|it| [&it.limit, &it.offset]);
        let is_constant = |count: &Expr| !count.has_subquery() && !count.reads_columns();
        let has_fixed_count = counts.flatten().all(is_constant);
        let has_one_row_at_most = choice.has_one_row_at_most;
        TableScan {
            access: Arc::new(access),
            supply: Supply { reach, is_sorted: top.is_some(), has_one_row_at_most },
            columns,
            loaded,
            tests,
            top,
            is_fixed: inputs.reads.is_empty() && !inputs.has_subquery && has_fixed_count,
        }
    }
}

pub(super) fn choose(table: &UserTable, columns: &[Column], demand: &Demand<'_>) -> Choice {
    Choice::new(table, columns, &stored_part(columns, demand))
}

/// Drops what concerns columns that a shard cannot compare as PostgreSQL does.
fn stored_part<'q>(columns: &[Column], demand: &Demand<'q>) -> Demand<'q> {
    let comparable = |column: Column| {
        let stored = columns.iter().find(|it| it.id == column.id).copied();
        stored.filter(|it| Form::stored(*it).is_comparable())
    };
    // A shard sees the label of an enum, which has its equality but not its order.
    let testable = |column: Column, bound: Bound<'_>| match bound {
        Bound::Compare("<" | "<=" | ">" | ">=", _) => comparable(column),
        _ if column.ty.is_enum() => columns.iter().find(|it| it.id == column.id).copied(),
        _ => comparable(column),
    };
    let mut tests: Vec<_> = demand.tests.iter().filter_map(|it| it.mapped(&testable)).collect();
    tests.dedup_by(|later, earlier| is_same_equality(later, earlier));
    Demand { tests, top: demand.top.as_ref().and_then(|top| top.renamed(&comparable)) }
}

/// A constant that has been passed through a join can come back to its own column.
fn is_same_equality(left: &Test<'_>, right: &Test<'_>) -> bool {
    matches!((left, right), (
        Test::Column(left, Bound::Compare("=", one)),
        Test::Column(right, Bound::Compare("=", other)),
    ) if left.id == right.id && std::ptr::eq(*one, *other))
}

impl<'q> Machine<'q> {
    /// Yields nothing if the rows have not been read yet. The pass then does not count.
    pub(super) fn table_rows(&self, scan: &'q TableScan<'q>, next: Next<'_>) -> Flow {
        let Some(position) = self.request(scan)? else { return Ok(()) };
        let misses = self.requests.borrow().misses;
        let found = match self.answers.get(position).and_then(|read| read.found.as_ref()) {
            Some(found) => found.as_ref().map_err(Error::clone)?,
            None => {
                self.requests.borrow_mut().misses += 1;
                return Ok(());
            }
        };
        for row in &found.rows {
            self.load(&scan.loaded, row);
            next()?;
        }
        // A consumer that lacks other rows may well be satisfied once it has them.
        if found.is_cut && self.requests.borrow().misses == misses {
            self.requests.borrow_mut().extend(position);
        }
        Ok(())
    }

    /// Returns the position of the scan's read for the current registers, or `None` if there is
    /// nothing to read.
    pub(super) fn request(&self, scan: &'q TableScan<'q>) -> Result<Option<usize>> {
        if scan.is_fixed
            && let Some(position) = self.requests.borrow().fixed(&scan.access)
        {
            return Ok(Some(position));
        }
        let misses = self.requests.borrow().misses;
        let condition = self.condition(&scan.tests, scan.columns);
        // The condition has ignored any failure, even that of the budget.
        self.check()?;
        let limit = scan.top.as_ref().map(|top| self.wanted(top)).transpose()?;
        let mut requests = self.requests.borrow_mut();
        if requests.is_excessive() {
            return Err(exceeded());
        }
        if condition == NEVER || limit == Some(0) || requests.misses != misses {
            return Ok(None);
        }
        requests.add(&scan.access, condition, limit, scan.is_fixed).map(Some)
    }

    fn wanted(&self, top: &Top<'q>) -> Result<usize> {
        let Some(query) = top.count else { return Ok(1) };
        let count = |expr: Option<&'q Expr>| -> Result<Option<usize>> {
            let value = expr.map(|expr| self.value(expr)).transpose()?;
            let Some(Value::Int(count)) = value else { return Ok(None) };
            Ok(Some(usize::try_from(count).unwrap_or(0)))
        };
        let rows = match count(query.limit.as_ref())? {
            Some(0) => 0,
            Some(limit) => limit
                .saturating_add(count(query.offset.as_ref())?.unwrap_or(0))
                .saturating_add(query.with_ties.into()),
            None => usize::MAX,
        };
        Ok(rows.min(ROWS_MAX + 1))
    }
}
