//! The grammar of `insert`, `update` and `delete`.

mod merge;
mod statement;

use breccia_postgres_values::Result;

pub(crate) use self::merge::{Merge, MergeAction, MergeClause, Pairing};
pub(crate) use self::statement::{Compound, Last, Part, SetConstraints, Statement};
use super::ast::{Body, Item, Name, Node, Position, Query, Source};
use super::parser::Parser;
use super::syntax_error;

#[derive(Debug)]
pub(crate) struct Write {
    /// A query without rows, which holds the queries of `with`.
    pub with: Box<Query>,
    pub table: Name,
    pub position: Position,
    pub alias: Option<String>,
    pub operation: Operation,
    pub returning: Vec<Item>,
}

#[derive(Debug)]
pub(crate) enum Operation {
    Insert(Box<Insert>),
    /// An update, or a deletion if there are no assignments.
    Modify {
        change: Change,
        from: Vec<Source>,
    },
    Merge(Box<Merge>),
}

#[derive(Debug)]
pub(crate) struct Insert {
    pub columns: Vec<ColumnName>,
    pub overriding: Option<Overriding>,
    pub rows: Rows,
    pub conflict: Option<Conflict>,
}

#[derive(Debug)]
pub(crate) struct ColumnName {
    pub name: String,
    pub position: Position,
    pub subscripts: Vec<Subscript>,
}

/// A part of a column that `set` names.
#[derive(Debug)]
pub(crate) enum Subscript {
    Index(Node),
    Slice { lower: Option<Node>, upper: Option<Node> },
}

/// The value of an identity column that is not used.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Overriding {
    System,
    User,
}

#[derive(Debug)]
pub(crate) enum Rows {
    Values(Vec<Vec<Cell>>),
    Query(Box<Query>),
}

/// An expression, or `None` for `default`.
pub(crate) type Cell = Option<Node>;

#[derive(Debug)]
pub(crate) struct Conflict {
    pub arbiter: Arbiter,
    /// `None` for `do nothing`.
    pub change: Option<Change>,
}

#[derive(Debug)]
pub(crate) enum Arbiter {
    Any,
    Constraint(String),
    Columns { columns: Vec<Node>, predicate: Option<Node> },
}

#[derive(Debug)]
pub(crate) struct Change {
    pub assignments: Vec<Assignment>,
    pub filter: Option<Node>,
}

#[derive(Debug)]
pub(crate) struct Assignment {
    pub columns: Vec<ColumnName>,
    pub source: Assigned,
}

#[derive(Debug)]
pub(crate) enum Assigned {
    Cells(Vec<Cell>),
    Query(Box<Query>),
}

impl Write {
    pub(crate) fn verb(&self) -> &'static str {
        match &self.operation {
            Operation::Insert(_) => "INSERT",
            Operation::Modify { change, .. } if change.assignments.is_empty() => "DELETE",
            Operation::Modify { .. } => "UPDATE",
            Operation::Merge(_) => "MERGE",
        }
    }
}

fn clauses(parser: &mut Parser<'_>) -> Result<Write> {
    let mut with = Body::Values(Vec::new()).into_query();
    with.is_recursive = parser.eat("with recursive");
    if with.is_recursive || parser.eat("with") {
        with.ctes = parser.list(Parser::cte)?;
    }
    let verb = parser.peek();
    match verb {
        "insert" | "merge" => parser.expect(verb).and_then(|()| parser.expect("into"))?,
        "update" => parser.expect(verb)?,
        _ => parser.expect("delete").and_then(|()| parser.expect("from"))?,
    }
    let is_insert = verb == "insert";
    if !is_insert {
        parser.eat("only");
    }
    if !parser.is_identifier() {
        return Err(parser.unexpected());
    }
    let position = parser.position();
    let table = parser.name()?;
    let has_alias =
        parser.eat("as") || (!is_insert && parser.is_identifier() && parser.peek() != "set");
    let alias = has_alias.then(|| parser.identifier()).transpose()?;
    let operation = match verb {
        "insert" => insert(parser),
        "merge" => merge::merge(parser),
        _ => modify(parser, verb == "update"),
    }?;
    if parser.eat("returning with") {
        return Err(parser.unsupported("renaming OLD and NEW in RETURNING"));
    }
    let returning = if parser.eat("returning") { parser.list(Parser::item)? } else { Vec::new() };
    parser.grow(2 * with.ctes.len())?;
    Ok(Write { with, table, position, alias, operation, returning })
}

fn insert(parser: &mut Parser<'_>) -> Result<Operation> {
    let mut insert = inserted(parser)?;
    insert.conflict = parser.eat("on conflict").then(|| conflict(parser)).transpose()?;
    Ok(Operation::Insert(Box::new(insert)))
}

fn inserted(parser: &mut Parser<'_>) -> Result<Insert> {
    let has_columns = parser.peek() == "(" && !parser.is_query_ahead(0);
    let columns = if has_columns { parser.enclosed_list(column)? } else { Vec::new() };
    let overriding = if parser.eat("overriding system value") {
        Some(Overriding::System)
    } else {
        parser.eat("overriding user value").then_some(Overriding::User)
    };
    let rows = if !has_columns && overriding.is_none() && parser.eat("default values") {
        Rows::Values(vec![Vec::new()])
    } else {
        rows(parser)?
    };
    if columns.iter().any(|column| !column.subscripts.is_empty()) {
        return Err(parser.unsupported("inserting into a subscript"));
    }
    Ok(Insert { columns, overriding, rows, conflict: None })
}

fn column(parser: &mut Parser<'_>) -> Result<ColumnName> {
    let position = parser.position();
    let name = parser.identifier()?;
    let mut subscripts = Vec::new();
    while parser.eat("[") {
        parser.grow(1)?;
        let lower = (parser.peek() != ":").then(|| parser.expr()).transpose()?;
        subscripts.push(match (lower, parser.eat(":")) {
            (Some(index), false) => Subscript::Index(index),
            (lower, _) => {
                let upper = (parser.peek() != "]").then(|| parser.expr()).transpose()?;
                Subscript::Slice { lower, upper }
            }
        });
        parser.expect("]")?;
    }
    if parser.peek() == "." {
        return Err(parser
            .unsupported("assigning to a qualified name")
            .with_hint("Name the column without its table."));
    }
    Ok(ColumnName { name, position, subscripts })
}

fn rows(parser: &mut Parser<'_>) -> Result<Rows> {
    let start = parser.index;
    if parser.eat("values") {
        let rows = parser.list(|parser| parser.enclosed_list(cell))?;
        if !matches!(
            parser.peek(),
            "union" | "intersect" | "except" | "order" | "limit" | "offset" | "fetch" | "for"
        ) {
            return Ok(Rows::Values(rows));
        }
        // Such a clause makes the list an ordinary query, which cannot contain `default`.
        parser.index = start;
    }
    parser.query().map(Rows::Query)
}

fn cell(parser: &mut Parser<'_>) -> Result<Cell> {
    if parser.eat("default") { Ok(None) } else { parser.expr().map(Some) }
}

fn conflict(parser: &mut Parser<'_>) -> Result<Conflict> {
    let position = parser.position();
    let arbiter = if parser.eat("on constraint") {
        Arbiter::Constraint(parser.identifier()?)
    } else if parser.peek() == "(" {
        let columns = parser.enclosed_list(Parser::expr)?;
        Arbiter::Columns { columns, predicate: parser.expr_after("where")? }
    } else {
        Arbiter::Any
    };
    parser.expect("do")?;
    if parser.eat("nothing") {
        return Ok(Conflict { arbiter, change: None });
    }
    parser.expect("update")?;
    if matches!(arbiter, Arbiter::Any) {
        let message = "ON CONFLICT DO UPDATE needs the columns or the name of a constraint";
        return Err(syntax_error(message).at(position.0));
    }
    let change = Change { assignments: assignments(parser)?, filter: parser.expr_after("where")? };
    Ok(Conflict { arbiter, change: Some(change) })
}

fn modify(parser: &mut Parser<'_>, is_update: bool) -> Result<Operation> {
    let assignments = if is_update { assignments(parser)? } else { Vec::new() };
    let has_sources = parser.eat(if is_update { "from" } else { "using" });
    let from = if has_sources { parser.list(Parser::source)? } else { Vec::new() };
    parser.grow(2 * from.len())?;
    if parser.eat("where current of") {
        return Err(parser.unsupported("WHERE CURRENT OF"));
    }
    let change = Change { assignments, filter: parser.expr_after("where")? };
    Ok(Operation::Modify { change, from })
}

fn assignments(parser: &mut Parser<'_>) -> Result<Vec<Assignment>> {
    parser.expect("set")?;
    parser.list(|parser| {
        let is_row = parser.peek() == "(";
        let columns = if is_row { parser.enclosed_list(column)? } else { vec![column(parser)?] };
        parser.expect("=")?;
        let source = if is_row { row(parser)? } else { Assigned::Cells(vec![cell(parser)?]) };
        Ok(Assignment { columns, source })
    })
}

fn row(parser: &mut Parser<'_>) -> Result<Assigned> {
    if parser.is_query_ahead(0) {
        return parser.nested(5, Parser::enclosed_query).map(Assigned::Query);
    }
    let has_keyword = parser.eat("row");
    if has_keyword || parser.peek() == "(" {
        let cells = parser.enclosed_list(cell)?;
        if has_keyword || cells.len() > 1 {
            return Ok(Assigned::Cells(cells));
        }
    }
    Err(parser.unsupported("assigning anything but ROW(…) or a subquery to a list of columns"))
}
