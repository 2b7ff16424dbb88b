//! The state of an analysis, and its limits.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use breccia_postgres_values::{Modifier, Result, SqlState, Type, Value, meter};

use super::asof::Asof;
use super::ctes::CteEntry;
use super::lifting::Lifting;
use super::namespace::Range;
use super::references::Mention;
use super::select::Target;
use super::{UNTYPED_LIST, fail};
use crate::syntax::ast::{self, Node, Position};
use crate::syntax::too_complex;
use crate::tree::{
    Aggregate, Column, ColumnId, Expr, ExprKind, Origin, Output, Query, SetCall, WindowCall,
};
use crate::{Scope, UserTable};

/// The columns of a result or a row, as in PostgreSQL.
const COLUMNS_MAX: usize = 1664;

/// The work for one statement, in comparisons of names or expressions. It bounds the time and the
/// memory of statements that grow when they are expanded, for example through `*`.
const STEPS_MAX: usize = 50_000_000;
/// A long statement may instead take this many steps for each character that has been analyzed.
const STEPS_PER_CHARACTER: usize = 96;

/// The steps that one new node or column counts. A step is also charged as a byte of memory.
pub(super) const NODE_STEPS: usize = 100;

/// The levels that these parts count toward [`crate::syntax::DEPTH_MAX`].
const QUERY_LEVELS: usize = 5;
const CTE_LEVELS: usize = 2;
pub(super) const JOIN_LEVELS: usize = 2;

pub(crate) struct Analyzer<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) parameters: Vec<Type>,
    /// The values of the parameters that are read as literals, by their positions.
    pub(super) literal_parameters: &'a [Option<Value>],
    pub(super) tables: Vec<Arc<UserTable>>,
    /// Indexed by `ColumnId`.
    pub(super) columns: Vec<ColumnFacts>,
    /// The current query.
    pub(super) level: Level<'a>,
    /// The enclosing queries, outermost first.
    pub(super) outer: Vec<Level<'a>>,
    /// The queries of `with` that are in scope, innermost last.
    pub(super) ctes: Vec<CteEntry<'a>>,
    pub(super) cte_count: u32,
    /// The last position of each string, for errors that arise once its type is known.
    pub(super) literals: HashMap<&'a str, Position>,
    /// The name of each scalar subquery's column, by the subquery's position.
    pub(super) subquery_names: HashMap<u32, String>,
    /// Whether a collation was named in which only ASCII letters have a case.
    pub(super) has_ascii_collation: bool,
    /// Whether queries may lock rows here.
    pub(super) may_lock: bool,
    /// The number of queries that do.
    pub(super) lock_count: u32,
    /// `None` unless the result becomes a template.
    pub(super) lifting: Option<Lifting<'a>>,
    /// The names of other objects, while the text of a new view is analyzed.
    pub(super) mentions: Option<RefCell<Vec<Mention>>>,
    /// Whether the query only defines a view, and will not run.
    pub(super) is_defining: bool,
    /// The levels that expressions, joins and the `with` of enclosing texts add around this place.
    pub(super) nesting: usize,
    /// The number of views around the text that is analyzed.
    pub(super) view_depth: usize,
    steps: Cell<usize>,
    steps_max: usize,
}

/// The state of one query.
#[derive(Default)]
pub(super) struct Level<'a> {
    pub ranges: Vec<Range>,
    /// Earlier ranges are out of reach, as they are for a subquery without `lateral`.
    pub first_visible: usize,
    /// The witnesses that subqueries still need, by their first columns.
    pub witnesses: BTreeMap<ColumnId, Column>,
    pub clause: Clause,
    pub named_windows: &'a [ast::Window],
    pub aggregates: Vec<Aggregate>,
    pub grouping_calls: Vec<PendingGrouping>,
    pub windows: Vec<WindowCall>,
    pub set_calls: Vec<SetCall>,
    /// The select list, while `having` or `qualify` is analyzed.
    pub listed: Vec<Target<'a>>,
    /// Whether the names in `listed` hide the columns of enclosing queries.
    pub is_in_qualify: bool,
    /// The joins that are still to be replaced, by their markers.
    pub asof_joins: BTreeMap<ColumnId, Asof>,
}

/// A call of `grouping` whose arguments are not yet matched with the keys.
pub(super) struct PendingGrouping {
    pub column: Column,
    pub arguments: Vec<Expr>,
}

/// The place of an expression, which decides the kinds of calls that it may contain.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Clause {
    #[default]
    From,
    Select,
    Having,
    Qualify,
    Window,
    /// A clause, such as `WHERE`, that allows only scalar functions.
    Scalar(&'static str),
}

impl Clause {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::From => "FROM",
            Self::Select => "SELECT",
            Self::Having => "HAVING",
            Self::Qualify => "QUALIFY",
            Self::Window => "window definitions",
            Self::Scalar(name) => name,
        }
    }

    pub(super) fn check(self, role: Role) -> Result<()> {
        match (self, role) {
            (Self::Select, _)
            | (Self::Having | Self::Window, Role::Aggregate)
            | (Self::Qualify, Role::Aggregate | Role::Window) => Ok(()),
            _ => role.reject(self.name()),
        }
    }
}

/// The step of a query that computes a column.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Source,
    Aggregate,
    Window,
    Set,
    Internal,
}

impl Role {
    fn reject(self, place: &str) -> Result<()> {
        let (state, kind) = match self {
            Self::Aggregate => (SqlState::GROUPING_ERROR, "aggregate functions"),
            Self::Window => (SqlState::WINDOWING_ERROR, "window functions"),
            Self::Set => (SqlState::FEATURE_NOT_SUPPORTED, "set-returning functions"),
            Self::Source | Self::Internal => (SqlState::INVALID_COLUMN_REFERENCE, "columns"),
        };
        fail(state, format!("{kind} are not allowed in {place}"))
    }
}

pub(super) struct ColumnFacts {
    /// The number of queries around the one that defines the column.
    pub depth: usize,
    pub role: Role,
    pub origin: Option<Origin>,
    /// The primary key of the column's table.
    pub key: Option<Rc<[ColumnId]>>,
    /// The fields of a record, if they are known.
    pub fields: Option<Rc<[Output]>>,
    /// The first reference in a clause that follows the grouping.
    pub position: Option<Position>,
}

impl<'a> Analyzer<'a> {
    pub(super) fn new(scope: Scope<'a>, parameters: Vec<Type>) -> Self {
        Self {
            scope,
            parameters,
            literal_parameters: &[],
            tables: Vec::new(),
            columns: Vec::new(),
            level: Level::default(),
            outer: Vec::new(),
            ctes: Vec::new(),
            cte_count: 0,
            literals: HashMap::new(),
            subquery_names: HashMap::new(),
            has_ascii_collation: false,
            may_lock: false,
            lock_count: 0,
            lifting: None,
            mentions: None,
            is_defining: false,
            nesting: 0,
            view_depth: 0,
            steps: Cell::new(0),
            steps_max: STEPS_MAX,
        }
    }

    /// Starts with parameters of these types. `None` is inferred.
    pub(crate) fn declaring(scope: Scope<'a>, parameters: &[Option<Type>]) -> Self {
        Self::new(scope, parameters.iter().map(|ty| ty.unwrap_or(Type::UNKNOWN)).collect())
    }

    /// Analyzes the query of a view as a subquery that can read nothing around it.
    pub(super) fn separate_query(&mut self, syntax: &ast::Query) -> Result<Box<Query>> {
        let mut inner = Box::new(Analyzer::new(self.scope, Vec::new()));
        inner.outer.resize_with(self.depth(), Level::default);
        inner.columns = std::mem::take(&mut self.columns);
        inner.tables = std::mem::take(&mut self.tables);
        inner.cte_count = self.cte_count;
        inner.is_defining = self.is_defining;
        inner.nesting = self.nesting + CTE_LEVELS * self.ctes.len();
        inner.view_depth = self.view_depth + 1;
        inner.steps.set(self.steps.get());
        inner.steps_max = self.steps_max;
        let query = inner.query(syntax);
        self.columns = inner.columns;
        self.tables = inner.tables;
        self.cte_count = inner.cte_count;
        self.has_ascii_collation |= inner.has_ascii_collation;
        self.steps.set(inner.steps.get());
        query
    }

    /// The depth of the current place in the tree, as the parser counts it.
    pub(super) fn tree_depth(&self) -> usize {
        self.nesting + CTE_LEVELS * self.ctes.len() + QUERY_LEVELS * self.depth()
    }

    pub(super) fn depth(&self) -> usize {
        self.outer.len()
    }

    pub(super) fn level_at(&mut self, depth: usize) -> &mut Level<'a> {
        self.outer.get_mut(depth).unwrap_or(&mut self.level)
    }

    /// Pays for an expression of the text, and grants the steps for all text before it.
    pub(super) fn reach(&mut self, Position(position): Position) -> Result<()> {
        self.steps_max = self.steps_max.max(position as usize * STEPS_PER_CHARACTER);
        self.spend(NODE_STEPS)
    }

    pub(super) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > self.steps_max { Err(too_complex()) } else { meter::retain(steps) }
    }

    pub(super) fn copy(&self, expr: &Expr) -> Result<Expr> {
        self.spend(size(expr) * NODE_STEPS)?;
        let mut copy = expr.clone();
        // An earlier copy may have decided the parameter's type.
        if let ExprKind::Parameter(index) = expr.kind {
            let known = self.parameters.get(index).filter(|ty| **ty != UNTYPED_LIST);
            copy.ty = known.copied().unwrap_or(expr.ty);
        }
        Ok(copy)
    }

    pub(super) fn define(&mut self, ty: Type, modifier: Modifier, role: Role) -> Result<Column> {
        self.spend(2 * NODE_STEPS)?;
        let id = ColumnId(u32::try_from(self.columns.len()).map_err(|_| too_complex())?);
        self.columns.push(ColumnFacts {
            depth: self.depth(),
            role,
            origin: None,
            key: None,
            fields: None,
            position: None,
        });
        Ok(Column { id, ty, modifier })
    }

    pub(super) fn facts(&self, expr: &Expr) -> Option<&ColumnFacts> {
        let ExprKind::Column(id) = expr.kind else { return None };
        self.columns.get(id.index())
    }

    /// Whether `expr` is a column of the current query with this role.
    pub(super) fn has_role(&self, expr: &Expr, role: Role) -> bool {
        self.facts(expr).is_some_and(|facts| facts.role == role && facts.depth == self.depth())
    }

    /// Fails if `expr` reads a column of the current query that has this role.
    pub(super) fn forbid(&self, expr: &Expr, role: Role, place: &str) -> Result<()> {
        let is_possible = role != Role::Set || !self.level.set_calls.is_empty();
        if is_possible && expr.contains(&|part| self.has_role(part, role)) {
            role.reject(place)
        } else {
            Ok(())
        }
    }

    pub(super) fn expr_in(&mut self, clause: Clause, node: &'a Node) -> Result<Expr> {
        let previous = std::mem::replace(&mut self.level.clause, clause);
        let expr = self.expr(node);
        self.level.clause = previous;
        expr
    }

    pub(super) fn condition_in(
        &mut self,
        clause: Clause,
        node: Option<&'a Node>,
    ) -> Result<Option<Expr>> {
        let Some(node) = node else { return Ok(None) };
        let expr = self.expr_in(clause, node)?;
        node.position.locate(self.assign(expr, Type::BOOL, clause.name())).map(Some)
    }

    /// Analyzes an expression, such as a limit, that has one value for all rows of the query.
    pub(super) fn invariant(
        &mut self,
        node: &'a Node,
        ty: Type,
        place: &'static str,
    ) -> Result<Expr> {
        let expr = self.expr_in(Clause::Scalar(place), node)?;
        node.position.locate(
            self.forbid(&expr, Role::Source, place).and_then(|()| self.assign(expr, ty, place)),
        )
    }
}

/// The number of nodes in an expression. Long names count as several.
pub(super) fn size(expr: &Expr) -> usize {
    let mut count = 0;
    expr.walk(&mut |part| {
        count += 1;
        if let ExprKind::Row { names, .. } = &part.kind {
            count += names.iter().map(String::len).sum::<usize>() / NODE_STEPS;
        }
    });
    count
}

pub(super) fn check_width(count: usize) -> Result<()> {
    if count > COLUMNS_MAX {
        return fail(
            SqlState::TOO_MANY_COLUMNS,
            format!("a row can have at most {COLUMNS_MAX} columns"),
        );
    }
    Ok(())
}
