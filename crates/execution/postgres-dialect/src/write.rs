//! `insert`, `update`, `delete` and `merge`: their plans, and what an executor needs to run them.
//!
//! Where possible, a plan has programs that a shard evaluates against its current rows. It always
//! has a general form as well, in which the node computes the new rows and guards the old ones.
//!
//! A *row* has one value for each column of the schema, followed by its `_key`.

mod host;
mod statement;

mod change;
mod insert;
mod merge;
mod modify;

mod compiler;
mod draws;
mod formula;
mod keys;
mod layout;
mod pass;
mod subscripts;

use std::any::Any;
use std::sync::{Arc, OnceLock};

use breccia_postgres_values::Type;

pub use crate::analyze::writes::{analyze, children_query};
pub(crate) use change::Assignment;
pub use change::Change;
pub use compiler::Compiled;
pub(crate) use compiler::compile;
pub(crate) use draws::constant_rows;
pub use draws::{Draw, Drawn};
pub use formula::Formula;
pub use host::{
    Host, Isolation, Outcome, Pending, REPLANS_MAX, Work, WriteOptions, Written, outdated,
};
pub use insert::{Arbiters, Conflict, Insert, Upsert};
pub use keys::GivenKey;
pub use layout::{Identities, Layout, NewRow};
pub use merge::Merge;
pub(crate) use merge::{MergeClause, MergeEffect};
pub(crate) use modify::Selection;
pub use modify::{Keys, Modify, ShortPath};
pub use pass::{Computation, Pass, PassInput, PassWork};
pub use statement::{SetConstraints, Stage, StageWork, Write, WritePlan, WriteSyntax};
pub(crate) use subscripts::Place;

use crate::UserTable;
use crate::tree::{Expr, ExprKind, Output};

/// Light work takes microseconds and little stack, so it needs no worker thread.
const LIGHT_EXPRESSIONS_MAX: usize = 128;
const LIGHT_ROWS_MAX: usize = 16;
/// The size of the constants of light work, and also that of its parameters.
pub const LIGHT_BYTES_MAX: usize = 8 << 10;
const LIGHT_ROUTINES: &str = "+ - * = <> < <= > >= || now current_timestamp current_date \
    localtimestamp statement_timestamp clock_timestamp gen_random_uuid uuidv4 uuidv7 random";

/// The plan for the changes to one table.
#[derive(Debug)]
pub struct TableWrite {
    /// The columns of `returning`.
    pub outputs: Option<Arc<[Output]>>,
    /// The table that is written.
    pub table: Arc<UserTable>,
    /// The kind of write, with its clauses.
    pub operation: Operation,
    /// The only key that the statement names, if every retry names the same one.
    pub fixed_key: Option<GivenKey>,
    /// The values of `returning`. Their input is the written or deleted row, the row that it has
    /// replaced or else nulls, and the last outputs of [`Modify::query`].
    pub returning: Option<Arc<Formula>>,
    /// The queries that must run before all others, in this order.
    pub draws: Vec<Draw>,
    /// The feature, if any, that keeps the statement from running in the non-atomic mode.
    pub needs_transaction: Option<&'static str>,
    /// Whether one of the statement's queries has a locking clause.
    pub locks_rows: bool,
    /// Whether the write can violate a foreign key, or set off the action of one.
    pub affects_links: bool,
    /// Whether the node's share of the short path is light work, given small parameters.
    pub is_light: bool,
    /// What the executor derives from the plan at its first execution.
    pub cache: OnceLock<Box<dyn Any + Send + Sync>>,
    pub(crate) verb: &'static str,
}

/// The kinds of [`TableWrite`].
#[derive(Debug)]
pub enum Operation {
    /// `insert`.
    Insert(Arc<Insert>),
    /// `update` or `delete`.
    Modify(Arc<Modify>),
    /// `merge`.
    Merge(Arc<Merge>),
}

impl TableWrite {
    /// `INSERT`, `UPDATE`, `DELETE` or `MERGE`.
    pub fn verb(&self) -> &'static str {
        self.verb
    }

    /// The command tag for this number of rows.
    pub fn tag(&self, count: u64) -> String {
        match self.operation {
            Operation::Insert(_) => format!("INSERT 0 {count}"),
            Operation::Modify(_) | Operation::Merge(_) => format!("{} {count}", self.verb),
        }
    }

    /// What happens to existing rows, unless the statement only inserts or is a merge.
    pub fn change(&self) -> Option<&Change> {
        match &self.operation {
            Operation::Insert(insert) => insert.upsert().map(|upsert| &upsert.change),
            Operation::Modify(modify) => Some(&modify.change),
            Operation::Merge(_) => None,
        }
    }

    /// The way to build rows, unless the statement is a deletion or a merge.
    pub fn layout(&self) -> Option<&Layout> {
        match &self.operation {
            Operation::Insert(insert) => Some(&insert.layout),
            Operation::Modify(modify) => modify.layout.as_ref(),
            Operation::Merge(_) => None,
        }
    }

    /// Whether the statement itself contains all keys, so that it needs no query.
    pub fn is_by_key(&self) -> bool {
        self.is_reported()
            && match &self.operation {
                Operation::Insert(insert) => insert.query.is_none() && insert.has_short_path(),
                Operation::Modify(modify) => {
                    matches!(modify.short_path, Some(ShortPath { keys: Keys::Given(_), .. }))
                }
                Operation::Merge(_) => false,
            }
    }

    /// Whether the node may read one row, leave it unchanged, and write another. Above `read
    /// committed`, the commit must then check the rows that were read.
    pub fn may_read_other_rows(&self, options: WriteOptions) -> bool {
        let may_skip_some = match &self.operation {
            Operation::Insert(insert) if insert.rows.len() > 1 => match &insert.conflict {
                Conflict::Fail => false,
                Conflict::Skip => options.skips_short_paths,
                // Some values, such as a repeated key, need the general form.
                Conflict::Update(upsert) => upsert.change.filter.is_some(),
            },
            _ => false,
        };
        may_skip_some || !self.is_by_key()
    }

    /// Whether the result can be copied from the rows that the shards report. Any other result is
    /// computed before the commit, because an error in it must prevent the write.
    pub fn is_reported(&self) -> bool {
        self.returning.as_ref().is_none_or(|formula| formula.only_copies(row_width(&self.table)))
    }

    /// Whether the result depends only on the rows that the shards report.
    pub fn is_repeatable(&self) -> bool {
        self.returning.as_ref().is_none_or(|formula| formula.only_reads(row_width(&self.table)))
    }

    fn size_bytes(&self) -> usize {
        // An update's expressions also exist as programs, and in the query for its keys.
        let copies = if matches!(self.operation, Operation::Insert(_)) { 1 } else { 4 };
        let size = Size::of(&self.roots());
        let nodes = size.expressions + self.table.columns.len();
        size_of::<Self>() + copies * nodes * size_of::<Expr>() + 2 * size.constant_bytes
    }

    /// The outermost expressions of the general form.
    pub(crate) fn roots(&self) -> Vec<&Expr> {
        let mut roots = Vec::new();
        match &self.operation {
            Operation::Insert(insert) => {
                roots.extend(insert.rows.iter().flatten().flatten());
                roots.extend(insert.layout.defaults());
                if let Some(analyzed) = &insert.query {
                    analyzed.query.roots(&mut roots);
                }
                if let Conflict::Update(upsert) = &insert.conflict {
                    upsert.formula.roots(&mut roots);
                }
            }
            Operation::Modify(modify) => modify.query.query.roots(&mut roots),
            Operation::Merge(merge) => merge.roots(&mut roots),
        }
        if let Some(returning) = &self.returning {
            returning.roots(&mut roots);
        }
        roots
    }

    pub(crate) fn weighs_little(&self) -> bool {
        let mut roots = Vec::new();
        match &self.operation {
            _ if !self.is_by_key() => return false,
            Operation::Insert(insert) if insert.rows.len() > LIGHT_ROWS_MAX => return false,
            Operation::Insert(insert) => {
                roots.extend(insert.rows.iter().flatten().flatten());
                roots.extend(insert.layout.defaults());
                roots.extend(insert.compiled().into_iter().flat_map(Compiled::inputs));
            }
            Operation::Modify(modify) => {
                if let Some(ShortPath { keys: Keys::Given(key), compiled }) = &modify.short_path {
                    roots.extend(key.values.iter().chain(compiled.inputs()));
                }
            }
            Operation::Merge(_) => return false,
        }
        let padded = self.table.columns.iter().filter(|it| Type::of(it.ty.scalar) == Type::BPCHAR);
        let lengths = padded.filter_map(|it| usize::try_from(it.modifier.length()?).ok());
        let size = Size::of(&roots);
        size.expressions <= LIGHT_EXPRESSIONS_MAX
            && size.constant_bytes + lengths.sum::<usize>() <= LIGHT_BYTES_MAX
            && !roots.iter().any(|root| root.contains(&|expr| !is_cheap(expr)))
    }
}

impl Operation {
    pub(crate) fn affects_links(&self, schema: &breccia_schema::Schema) -> bool {
        let relinks = |change: &Change| {
            change.moves_rows
                || change.regenerates(schema)
                || change.columns().any(|column| schema.is_linked(column))
        };
        schema.has_links()
            && match self {
                Self::Insert(insert) => {
                    !schema.foreign_keys.is_empty()
                        || insert.upsert().is_some_and(|upsert| relinks(&upsert.change))
                }
                Self::Modify(modify) if modify.layout.is_none() => !schema.referrers.is_empty(),
                Self::Modify(modify) => relinks(&modify.change),
                Self::Merge(_) => true,
            }
    }
}

/// The number of values in a row, which are those of the table's first columns.
pub fn row_width(table: &UserTable) -> usize {
    table.schema.as_ref().map_or(0, |schema| schema.columns.len()) + 1
}

struct Size {
    expressions: usize,
    constant_bytes: usize,
}

impl Size {
    fn of(roots: &[&Expr]) -> Self {
        let mut size = Self { expressions: 0, constant_bytes: 0 };
        for root in roots {
            root.walk(&mut |expr| {
                size.expressions += 1;
                if let ExprKind::Constant(value) = &expr.kind {
                    size.constant_bytes += value.size_bytes();
                }
            });
        }
        size
    }
}

fn is_cheap(expr: &Expr) -> bool {
    match &expr.kind {
        // Repeated products of decimals grow without bound.
        ExprKind::Call { routine, .. } if expr.ty == Type::NUMERIC => {
            matches!(routine.name, "+" | "-")
        }
        ExprKind::Call { routine, .. } => LIGHT_ROUTINES.split(' ').any(|it| it == routine.name),
        ExprKind::Cast(_) if expr.ty == Type::BPCHAR && expr.modifier.length().is_some() => false,
        ExprKind::Cast(operand) => {
            matches!(expr.ty.category(), 'N' | 'S' | 'D')
                && operand.ty.category() == expr.ty.category()
        }
        ExprKind::Row { .. } | ExprKind::Subquery(_) | ExprKind::Quantified { .. } => false,
        _ => true,
    }
}
