//! The syntax tree of a query.

use crate::locking::Patience;
use breccia_postgres_values::{Error, Result};
use breccia_types::lock::RowMode;

use crate::tree::{FrameUnit, JoinKind, SetOperator};

/// A position in characters from 1. All positions are equal, so that trees compare by content.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position(pub u32);

impl Position {
    /// Points an error at this position, unless it has a more exact one.
    pub(crate) fn locate<T>(self, result: Result<T>) -> Result<T> {
        match result {
            Err(error) => Err(Error::at(error, self.0)),
            value => value,
        }
    }
}

impl PartialEq for Position {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// An expression.
#[derive(Debug, PartialEq)]
pub(crate) struct Node {
    pub kind: Box<Kind>,
    pub position: Position,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Kind {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    /// A parameter, counted from 0.
    Parameter(usize),
    Name(Name),
    /// `*` or `table.*`.
    Star(Vec<String>),
    ChangedStar(Box<StarChanges>),
    /// `(record).field`.
    Field(Node, String),
    /// `(record).*`.
    Fields(Node),
    Subscript(Node, Node),
    Slice {
        array: Node,
        lower: Option<Node>,
        upper: Option<Node>,
    },
    Cast(Node, Box<TypeName>),
    TryCast(Node, Box<TypeName>),
    Collate(Node, String),
    Prefix(String, Node),
    Infix(String, Node, Node),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Node),
    IsNull {
        operand: Node,
        is_negated: bool,
    },
    /// `is true`, `is false` or `is unknown`.
    IsTruth(Node, Option<bool>),
    IsDistinct(Node, Node),
    Between {
        operand: Node,
        bounds: [Node; 2],
        is_symmetric: bool,
    },
    InList {
        left: Node,
        items: Vec<Node>,
        is_negated: bool,
    },
    /// `any` or `all` of an array or a subquery.
    Quantified {
        operator: String,
        is_all: bool,
        left: Node,
        right: Node,
    },
    Case {
        operand: Option<Node>,
        branches: Vec<Branch>,
        otherwise: Option<Node>,
    },
    Array(Vec<Node>),
    Row {
        fields: Vec<Node>,
        has_keyword: bool,
    },
    Subquery(Usage, Box<Query>),
    Call(Box<Call>),
    /// `coalesce`, `nullif`, `greatest`, `least` or `grouping`, which are not functions.
    Special(String, Vec<Node>),
}

impl Kind {
    pub(super) fn at(self, position: Position) -> Node {
        Node { kind: Box::new(self), position }
    }

    pub(super) fn call(name: &str, arguments: Vec<Node>) -> Self {
        Self::Call(Box::new(Call { name: Name::plain(name), arguments, ..Call::default() }))
    }
}

/// A name with the names of its table, schema or database, as far as they are given.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Name {
    pub qualifiers: Vec<String>,
    pub last: String,
}

impl Name {
    pub(crate) fn plain(name: &str) -> Self {
        Self { qualifiers: Vec::new(), last: name.to_owned() }
    }

    /// Whether the name can denote an object of `pg_catalog`.
    pub(crate) fn is_built_in(&self) -> bool {
        self.qualifiers.is_empty() || self.qualifiers == ["pg_catalog"]
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for qualifier in &self.qualifiers {
            write!(formatter, "{qualifier}.")?;
        }
        formatter.write_str(&self.last)
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct TypeName {
    pub name: Name,
    pub arguments: Vec<i32>,
    /// The units of `interval day to hour`.
    pub units: Vec<String>,
    pub is_array: bool,
    pub position: Position,
}

/// A star with `exclude` or `replace`.
#[derive(Debug, PartialEq)]
pub(crate) struct StarChanges {
    pub table: Vec<String>,
    pub excluded: Vec<Name>,
    pub replaced: Vec<Item>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Branch {
    pub condition: Node,
    pub result: Node,
}

/// The ways in which an expression uses a subquery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Usage {
    Scalar,
    Exists,
    Array,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Call {
    pub name: Name,
    pub arguments: Vec<Node>,
    /// The names of the last arguments.
    pub labels: Vec<String>,
    pub has_star: bool,
    pub is_distinct: bool,
    pub is_within_group: bool,
    pub order_by: Vec<Sort>,
    pub filter: Option<Node>,
    pub over: Option<Box<Window>>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Sort {
    pub node: Node,
    pub is_descending: bool,
    pub nulls_first: bool,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Window {
    /// The name that the clause `window` defines.
    pub name: String,
    pub base: Option<String>,
    /// Whether this is `over base`, without parentheses.
    pub is_reference: bool,
    pub partition_by: Vec<Node>,
    pub order_by: Vec<Sort>,
    pub frame: Option<Frame>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Frame {
    pub unit: FrameUnit,
    pub start: Bound,
    pub end: Bound,
}

/// A bound of a frame. It is unbounded if it has no offset.
#[derive(Debug, PartialEq)]
pub(crate) enum Bound {
    Preceding(Option<Node>),
    CurrentRow,
    Following(Option<Node>),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Query {
    pub ctes: Vec<Cte>,
    pub is_recursive: bool,
    pub body: Body,
    pub order_by: Vec<Sort>,
    pub offset: Option<Node>,
    pub limit: Option<Node>,
    pub with_ties: bool,
    pub locks: Vec<Lock>,
    /// The number of a statement's parameters, if this is its outermost query. A write counts only
    /// those that it spells `?`.
    pub placeholders: usize,
}

/// A clause such as `for update`.
#[derive(Debug, PartialEq)]
pub(crate) struct Lock {
    pub mode: RowMode,
    pub patience: Patience,
    /// The names after `of`. An empty list stands for all tables.
    pub tables: Vec<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Cte {
    pub alias: Alias,
    pub query: Box<Query>,
    pub position: Position,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Body {
    Select(Box<Select>),
    Values(Vec<Vec<Node>>),
    /// A query, and the set operations that are applied to it from left to right.
    Chain(Box<Query>, Vec<Step>),
}

impl Body {
    pub(super) fn into_query(self) -> Box<Query> {
        Box::new(Query {
            ctes: Vec::new(),
            is_recursive: false,
            body: self,
            order_by: Vec::new(),
            offset: None,
            limit: None,
            with_ties: false,
            locks: Vec::new(),
            placeholders: 0,
        })
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct Step {
    pub operator: SetOperator,
    pub is_all: bool,
    pub query: Box<Query>,
    pub position: Position,
}

impl Step {
    /// Whether this step and the previous one may be grouped either way.
    pub(crate) fn associates_with(&self, previous: &Self) -> bool {
        self.operator == SetOperator::Union
            && previous.operator == self.operator
            && previous.is_all == self.is_all
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Select {
    /// The keys of `distinct on`, or an empty list for `distinct`.
    pub distinct: Option<Vec<Node>>,
    pub items: Vec<Item>,
    pub from: Vec<Source>,
    pub filter: Option<Node>,
    pub group_by: Vec<Group>,
    pub has_distinct_sets: bool,
    pub having: Option<Node>,
    pub windows: Vec<Window>,
    pub qualify: Option<Node>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Item {
    pub node: Node,
    pub alias: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Group {
    Empty,
    /// The values of the select list that contain no aggregate or window function.
    All,
    Keys(Node),
    Rollup(Vec<Node>),
    Cube(Vec<Node>),
    Sets(Vec<Group>),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Source {
    pub kind: Box<SourceKind>,
    pub alias: Option<Alias>,
    pub position: Position,
}

#[derive(Debug, PartialEq)]
pub(crate) enum SourceKind {
    Table(Name),
    Subquery { query: Box<Query>, is_lateral: bool },
    Function { call: Node, has_ordinality: bool },
    Join(Box<Join>),
}

impl SourceKind {
    pub(super) fn at(self, position: Position) -> Source {
        Source { kind: Box::new(self), alias: None, position }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct Alias {
    pub name: String,
    pub columns: Vec<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Join {
    pub kind: JoinKind,
    pub left: Source,
    pub right: Source,
    pub matching: Matching,
    /// The `match_condition` of an `asof join`.
    pub nearest: Option<Node>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Matching {
    Cross,
    Natural,
    /// The merged columns, and the alias under which they can be read.
    Using(Vec<String>, Option<String>),
    On(Node),
}
