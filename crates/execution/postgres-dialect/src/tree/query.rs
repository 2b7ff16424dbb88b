//! Typed queries and their sources of rows.

use std::sync::Arc;

use breccia_postgres_values::{Modifier, Type};

use super::{Column, Expr, RoutineRef};
use crate::catalog::{SystemTable, UserTable};
use crate::locking::Locking;

/// A query. Its body produces rows, which are sorted, limited, and cut to the width of `outputs`.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// The queries of `with`. Each may read earlier ones, and the columns of enclosing queries.
    pub ctes: Vec<Cte>,
    /// The producer of the rows.
    pub body: Body,
    /// The sort keys.
    pub order_by: Vec<OrderKey>,
    /// The `int8` number of rows to skip. Null means none, and a negative number is an error.
    pub offset: Option<Expr>,
    /// The `int8` number of rows to return. Null means all, and a negative number is an error.
    pub limit: Option<Expr>,
    /// Whether rows beyond the limit are returned if they sort equal to the last one.
    pub with_ties: bool,
    /// The result's columns. There may be none, and names may repeat.
    pub outputs: Vec<Output>,
    /// The locking clauses. Executors ignore them: the query runs in advance, and its rows take
    /// its place.
    pub locking: Option<Arc<Locking>>,
}

impl Query {
    /// A `select` or `values` without an order or a limit, whose outputs have no names.
    pub(crate) fn unnamed(ctes: Vec<Cte>, body: Body) -> Self {
        let row = match &body {
            Body::Select(select) => Some(&select.targets),
            Body::Values(rows) => rows.first(),
            Body::SetOperation(_) => None,
        };
        let output = |&Expr { ty, modifier, .. }: &Expr| Output {
            name: String::new(),
            ty,
            modifier,
            origin: None,
        };
        let outputs = row.into_iter().flatten().map(output).collect();
        let order_by = Vec::new();
        Self {
            ctes,
            body,
            order_by,
            offset: None,
            limit: None,
            with_ties: false,
            outputs,
            locking: None,
        }
    }
}

/// A column of a query's result.
#[derive(Clone, Debug, PartialEq)]
pub struct Output {
    /// The name that PostgreSQL gives the column.
    pub name: String,
    /// The type of the values.
    pub ty: Type,
    /// The length or precision of the type, if it is known.
    pub modifier: Modifier,
    /// The table column whose values are returned unchanged, if any.
    pub origin: Option<Origin>,
}

/// A column of a table, as the catalog identifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The table's OID.
    pub table: u32,
    /// The column's attribute number.
    pub attribute: i16,
}

/// A sort key of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderKey {
    /// The position in the body's rows, counted from 0.
    pub target: usize,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first, in either direction.
    pub nulls_first: bool,
}

/// A sort key of an aggregate or a window.
#[derive(Clone, Debug, PartialEq)]
pub struct SortKey {
    /// The value to sort by.
    pub expr: Expr,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first, in either direction.
    pub nulls_first: bool,
}

/// Identifies a [`Cte`] within a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CteId(pub u32);

/// A named query of `with`. All of its readers see the same rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Cte {
    /// The ID by which sources read the rows.
    pub id: CteId,
    /// The query's name.
    pub name: String,
    /// Whether the query reads itself. Its body is then a union without order or limit, whose
    /// right side reads the previous iteration's rows through exactly one [`Source::Cte`].
    pub is_recursive: bool,
    /// The query.
    pub query: Query,
}

/// The producers of a query's rows.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// `select`.
    Select(Box<Select>),
    /// One or more rows, whose values have the types of the outputs.
    Values(Vec<Vec<Expr>>),
    /// `union`, `intersect` or `except`.
    SetOperation(Box<SetOperation>),
}

/// A combination of two queries whose outputs have the same types.
#[derive(Clone, Debug, PartialEq)]
pub struct SetOperation {
    /// The kind of combination.
    pub operator: SetOperator,
    /// Whether duplicates are kept.
    pub is_all: bool,
    /// The left query.
    pub left: Query,
    /// The right query.
    pub right: Query,
}

/// The kinds of [`SetOperation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperator {
    /// The rows of either side.
    Union,
    /// The rows of both sides.
    Intersect,
    /// The rows of the left side that the right side lacks.
    Except,
}

/// A `select`. Its steps run in the order of these fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Select {
    /// The source of the rows, or `None` for one row without columns.
    pub from: Option<Source>,
    /// The condition of `where`.
    pub filter: Option<Expr>,
    /// The grouping. Later steps, and their subqueries, read its columns and none of `from`.
    pub grouping: Option<Grouping>,
    /// The calls of window functions, which do not read each other.
    pub windows: Vec<WindowCall>,
    /// The set-returning calls, which do not read each other. They advance together, and those
    /// that end early yield nulls.
    pub set_calls: Vec<SetCall>,
    /// The values of a result row. Those beyond the query's outputs are only keys for `order by`
    /// and `distinct on`.
    pub targets: Vec<Expr>,
    /// The removal of duplicates.
    pub distinct: Distinct,
}

/// The ways in which a `select` removes duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Distinct {
    /// Keeps all rows.
    #[default]
    No,
    /// Keeps one of all equal rows. Every target is an output.
    Rows,
    /// Keeps the first, in the query's order, of all rows that are equal in these targets.
    /// The query's sort keys start with these targets.
    On(Vec<usize>),
}

/// The groups of a `select`, and the values computed for each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Grouping {
    /// The keys, including the columns that a grouped primary key determines.
    pub keys: Vec<GroupKey>,
    /// The grouping sets, as positions in `keys`. A plain `group by` has one set of all keys.
    /// Keys outside a set are null, and an empty set has one group even without rows.
    pub sets: Vec<Vec<usize>>,
    /// The calls of aggregate functions.
    pub aggregates: Vec<Aggregate>,
    /// The calls of `grouping`. There are none unless there are several sets.
    pub grouping_calls: Vec<GroupingCall>,
    /// The condition of `having`, which reads the columns that the other fields define.
    pub having: Option<Expr>,
}

/// A key of a [`Grouping`].
#[derive(Clone, Debug, PartialEq)]
pub struct GroupKey {
    /// The column that holds a group's key.
    pub column: Column,
    /// The key of an input row.
    pub expr: Expr,
}

/// A call of `grouping`, whose result has a bit set for each key outside the current set.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupingCall {
    /// The `int4` result.
    pub column: Column,
    /// Positions in [`Grouping::keys`]. The last one has the lowest bit.
    pub keys: Vec<usize>,
}

/// A call of an aggregate function.
#[derive(Clone, Debug, PartialEq)]
pub struct Aggregate {
    /// The result.
    pub column: Column,
    /// The function.
    pub routine: RoutineRef,
    /// The arguments, of which `count(*)` has none. With `within group`, the sorted value follows
    /// the direct arguments, and is also the only key of `order_by`.
    pub arguments: Vec<Expr>,
    /// Whether rows with equal arguments count once. Every sort key is then an argument, and
    /// PostgreSQL sorts by the remaining arguments too.
    pub is_distinct: bool,
    /// The condition that a row must meet before its arguments are evaluated.
    pub filter: Option<Expr>,
    /// The order in which the function receives the rows.
    pub order_by: Vec<SortKey>,
}

/// A call of a window function, or of an aggregate function over a window.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowCall {
    /// The result.
    pub column: Column,
    /// The function.
    pub routine: RoutineRef,
    /// The arguments.
    pub arguments: Vec<Expr>,
    /// The condition that a row must meet for an aggregate function to receive it.
    pub filter: Option<Expr>,
    /// The keys of the partitions.
    pub partition_by: Vec<Expr>,
    /// The order within a partition.
    pub order_by: Vec<SortKey>,
    /// The frame, with defaults filled in.
    pub frame: Frame,
}

/// The rows of a partition that a window function reads.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// The unit of the bounds.
    pub unit: FrameUnit,
    /// The inclusive start.
    pub start: FrameBound,
    /// The inclusive end.
    pub end: FrameBound,
}

/// The units of a frame's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FrameUnit {
    /// Offsets are `int8` numbers of rows.
    Rows,
    /// Offsets are distances from the only sort key: `int8` for an integer key, `float8` for a
    /// float, `numeric` for `numeric`, and `interval` for dates and times.
    Range,
    /// Offsets are `int8` numbers of peer groups.
    Groups,
}

/// A bound of a frame. An offset reads no column of its query, and must not be null or negative.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameBound {
    /// The start of the partition.
    UnboundedPreceding,
    /// An offset before the current row.
    Preceding(Expr),
    /// The current row, including its peers unless the unit is rows.
    CurrentRow,
    /// An offset after the current row.
    Following(Expr),
    /// The end of the partition.
    UnboundedFollowing,
}

/// A call of a set-returning function in a select list.
#[derive(Clone, Debug, PartialEq)]
pub struct SetCall {
    /// The current item, which is a record if the function has several fields.
    pub column: Column,
    /// The function.
    pub routine: RoutineRef,
    /// The arguments.
    pub arguments: Vec<Expr>,
}

/// The sources of rows in `from`.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// A user's table.
    Table {
        /// The table.
        table: Arc<UserTable>,
        /// The rows to read.
        view: TableView,
        /// One column for each column of the view, including hidden ones.
        columns: Vec<Column>,
        /// The name of each column in the view, regardless of aliases.
        names: Vec<String>,
        /// The name that the statement gives the table.
        alias: Option<String>,
    },
    /// A table of the catalog.
    System {
        /// The table.
        table: &'static SystemTable,
        /// One column for each column of the table.
        columns: Vec<Column>,
    },
    /// A subquery.
    Subquery {
        /// The query.
        query: Box<Query>,
        /// One column for each output.
        columns: Vec<Column>,
        /// Whether the query reads a source to its left.
        is_lateral: bool,
    },
    /// A query of `with`.
    Cte {
        /// The query's ID.
        id: CteId,
        /// One column for each output.
        columns: Vec<Column>,
    },
    /// Set-returning functions. A scalar function in `from` becomes a subquery instead.
    Function {
        /// The calls, which advance together. Only `unnest(a, b)` has several.
        calls: Vec<TableFunction>,
        /// The `int8` number of the row, counted from 1.
        ordinality: Option<Column>,
        /// Whether an argument reads a source to the left.
        is_lateral: bool,
    },
    /// A join. A list in `from` is a left-deep tree of inner joins without conditions.
    Join(Box<Join>),
}

/// The ways to read a user's table.
#[derive(Clone, Debug, PartialEq)]
pub enum TableView {
    /// The current rows.
    Current,
    /// The rows of a previous copy, such as `"t:previous"`, which is the source's table.
    Previous,
    /// `versions('t')`.
    Versions,
    /// `as_of('t', time)`, with a `timestamptz` that contains no column or subquery.
    AsOf(Expr),
    /// `states('t')`.
    States,
    /// `members('t')`.
    Members,
}

/// A call of a set-returning function in `from`.
#[derive(Clone, Debug, PartialEq)]
pub struct TableFunction {
    /// The function.
    pub routine: RoutineRef,
    /// The arguments.
    pub arguments: Vec<Expr>,
    /// The type of an item.
    pub ty: Type,
    /// One column for the item, or one for each field if the function has several.
    pub columns: Vec<Column>,
}

/// A join of two sources. `using` and `natural` are already expressed as conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct Join {
    /// The treatment of rows without a match.
    pub kind: JoinKind,
    /// The left side.
    pub left: Source,
    /// The right side. In an inner or left join, it may read the left side.
    pub right: Source,
    /// The condition, or `None` if all pairs match.
    pub condition: Option<Expr>,
}

/// The kinds of [`Join`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JoinKind {
    /// Returns only matches.
    Inner,
    /// Also returns unmatched left rows.
    Left,
    /// Also returns unmatched right rows.
    Right,
    /// Also returns the unmatched rows of both sides.
    Full,
}
