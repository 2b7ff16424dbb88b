//! The plan of an `update` or a `delete`, and the choice of its short path.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result};

use super::compiler::Compiler;
use super::{Change, Compiled, GivenKey, Layout, row_width};
use crate::tree::{Body, Column, Cte, Expr, Query, Select, Source};
use crate::{Analyzed, UserTable};

/// An `update` or a `delete`.
#[derive(Debug)]
pub struct Modify {
    /// The filter and the assignments.
    pub change: Change,
    /// The way to build the updated rows, or `None` for a deletion.
    pub layout: Option<Layout>,
    /// The general form. For each match, the query returns `_key`, `_value`, the value of each
    /// assignment, and whatever else `returning` reads. A join can repeat a key.
    pub query: Arc<Analyzed>,
    /// The form in which the shards evaluate the change, if it fits their programs.
    pub short_path: Option<ShortPath>,
    /// Whether a join can make the queries return a key several times.
    pub repeats_keys: bool,
}

/// The rows to edit, and the programs that do so.
#[derive(Debug)]
pub struct ShortPath {
    /// The source of the keys.
    pub keys: Keys,
    /// The assignments, and those conditions that a concurrent write could make false.
    pub compiled: Compiled,
}

/// The ways to find the keys of a [`ShortPath`].
#[derive(Debug)]
pub enum Keys {
    /// The filter names one key.
    Given(GivenKey),
    /// A query returns each `_key`, followed by the programs' arguments for that row.
    Query(Arc<Analyzed>),
}

/// The rows among which the filter selects.
pub(crate) struct Selection<'a> {
    pub table: &'a UserTable,
    pub columns: &'a [Column],
    /// The table, joined with the sources of `from` or `using`.
    pub source: Source,
    pub ctes: &'a [Cte],
    pub tables: &'a [Arc<UserTable>],
}

impl Modify {
    /// `returned` has the columns that `returning` reads and that a stored row does not determine.
    pub(crate) fn new(change: Change, from: &Selection<'_>, returned: &[Column]) -> Result<Self> {
        let mut targets = vec![from.column(UserTable::KEY)?, from.column("_value")?];
        targets.extend(change.values());
        targets.extend(returned.iter().copied().map(Expr::from));
        let is_update = !change.assignments.is_empty() || !change.identities.is_empty();
        let schema = from.table.schema.clone().filter(|_| is_update);
        Ok(Self {
            layout: schema.map(|schema| Layout::without_defaults(&from.table.name, schema)),
            query: from.query(&change, targets),
            short_path: by_key(&change, from).or_else(|| by_query(&change, from)),
            repeats_keys: matches!(from.source, Source::Join(_)),
            change,
        })
    }
}

fn by_key(change: &Change, from: &Selection<'_>) -> Option<ShortPath> {
    if matches!(from.source, Source::Join(_)) {
        return None;
    }
    let mut conditions = change.conditions();
    let key = GivenKey::extract(from.table, &mut conditions)?;
    let compiled = Compiler::new(from.table).for_one_row().change(&conditions, change)?;
    Some(ShortPath { keys: Keys::Given(key), compiled })
}

/// As in PostgreSQL, a row that has changed since the query is tested again, but against the same
/// rows of other sources.
fn by_query(change: &Change, from: &Selection<'_>) -> Option<ShortPath> {
    let mut fixed = from.table.primary_key();
    fixed.push(row_width(from.table) - 1);
    let compiler = Compiler::new(from.table).with_fixed(&fixed);
    let mut conditions = change.conditions();
    conditions.retain(|condition| compiler.needs_row(condition));
    if conditions.iter().any(|condition| condition.is_volatile()) {
        return None;
    }
    let compiled = compiler.change(&conditions, change)?;
    let mut targets = vec![from.column(UserTable::KEY).ok()?];
    targets.extend_from_slice(&compiled.row_arguments);
    Some(ShortPath { keys: Keys::Query(from.query(change, targets)), compiled })
}

impl Selection<'_> {
    fn column(&self, name: &str) -> Result<Expr> {
        let column = self.table.position(name).and_then(|position| self.columns.get(position));
        let missing = || Error::internal(format_args!("a table has no column {name}"));
        column.copied().map(Expr::from).ok_or_else(missing)
    }

    fn query(&self, change: &Change, targets: Vec<Expr>) -> Arc<Analyzed> {
        let from = Some(self.source.clone());
        let select = Select { from, filter: change.filter.clone(), targets, ..Select::default() };
        let query = Query::unnamed(self.ctes.to_vec(), Body::Select(Box::new(select)));
        Arc::new(Analyzed::inner(query, self.tables))
    }
}
