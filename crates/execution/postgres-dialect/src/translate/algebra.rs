//! The relational algebra into which a query is translated. The engine maps it to its operators.
//!
//! Every operand already has the [`Form`] that its operator needs, and every name is generated, so
//! nothing is left to resolve or to convert.

use std::sync::Arc;

use super::form::Form;
use crate::tree::{FrameUnit, JoinKind};

/// The weight of a term, apart from its operands and its text.
const TERM_WEIGHT: usize = 6;

/// A producer of rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Plan {
    /// One row without columns.
    #[default]
    OneRow,
    /// The rows of a table.
    Scan(Arc<Scan>),
    /// The rows of the `with` query that has this number.
    Read(u32),
    /// Rows whose columns belong to the relation of this name.
    Named(String, Arc<Plan>),
    /// A chain of operators over one input.
    Select(Arc<Select>),
    /// A join.
    Join(Arc<Join>),
    /// All rows of one or more inputs with the same columns.
    Union(Arc<[Plan]>),
    /// The rows of a first term, and of a second one that reads the previous iteration.
    Recursion {
        /// The number by which the second term reads.
        number: u32,
        /// The two terms.
        terms: Arc<[Plan; 2]>,
        /// Whether duplicates are kept.
        is_all: bool,
    },
}

/// A read of a table.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Scan {
    /// The table's name.
    pub table: String,
    /// The rows to read.
    pub view: View,
    /// The columns that are read, including hidden ones.
    pub columns: Vec<String>,
    /// The client's name for the table.
    pub alias: Option<String>,
}

/// The rows of a table that a [`Scan`] reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum View {
    /// The current rows.
    Current,
    /// All versions.
    Versions,
    /// The rows as of this many microseconds since 1970.
    AsOf(i64),
    /// The raw states of a monoid table.
    States,
    /// The members of Redis collections.
    Members,
}

/// Operators that apply in the order of these fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Select {
    /// The `with` queries and their numbers.
    pub with: Vec<(u32, Plan)>,
    /// The input.
    pub from: Plan,
    /// The conditions on the input.
    pub filters: Vec<Term>,
    /// The grouping sets. Without any, aggregates among the items form one group.
    pub sets: Vec<Vec<Term>>,
    /// The condition on the groups.
    pub having: Option<Term>,
    /// The outputs and their names. Only a column may lack a name.
    pub items: Vec<(Term, Option<String>)>,
    /// The sort keys, which read the input.
    pub order: Vec<Order>,
    /// The number of rows to skip.
    pub offset: Option<i64>,
    /// The number of rows to return.
    pub limit: Option<i64>,
    /// The result of [`Plan::weight`].
    pub(super) weight: usize,
}

/// A join of two inputs.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Join {
    /// The treatment of rows without a match.
    pub kind: JoinKind,
    /// The left input.
    pub left: Plan,
    /// The right input.
    pub right: Plan,
    /// Whether the right input reads the left one.
    pub is_lateral: bool,
    /// The condition, or `None` if all pairs match.
    pub condition: Option<Term>,
}

/// An expression of the engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Term {
    /// A relation's name and one of its columns. The relation may belong to an enclosing query.
    Column(String, String),
    /// A constant.
    Literal(Literal),
    /// An operator and its operands.
    Apply(Operator, Vec<Term>),
    /// A call of an aggregate or a window function.
    Call(Box<Call>),
}

/// A constant in one of the engine's types.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Literal {
    /// A null.
    Null(Form),
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// The bits of a float.
    Float(u64),
    /// Text.
    Text(Arc<str>),
    /// Days since 1970.
    Date(i32),
    /// Microseconds since 1970.
    Timestamp(i64),
    /// The digits of a decimal, its precision and its scale.
    Decimal(i128, u8, u8),
    /// The months, days and nanoseconds in the offset of a frame.
    Interval(i32, i32, i64),
}

/// The operators of terms.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operator {
    /// A comparison, `is distinct from`, `+`, `-` or `*`, or `~~` or `!~~` for a pattern.
    Infix(&'static str),
    /// The conjunction of the operands, which are tested in their order.
    And,
    /// The disjunction of the operands.
    Or,
    /// The negation.
    Not,
    /// `is null`.
    IsNull,
    /// `is true` or `is false`.
    Is(bool),
    /// Whether the first operand equals any other or, with `false`, none of them.
    In(bool),
    /// Pairs of a condition and a result, which a default may follow.
    Case,
    /// A conversion.
    Cast(Form),
    /// A program, or a scalar function of the engine.
    Function(String),
    /// Repeats the row for each item of a list. It must be a whole item of a [`Select`].
    Unnest,
    /// The only value of a subquery.
    Scalar(Plan),
    /// Whether a subquery has rows.
    Exists(Plan),
    /// Whether the operands equal a row of a subquery.
    InRows(Plan),
}

/// A call of an aggregate or a window function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Call {
    /// The name of a program, a reduce function, or a function of the engine.
    pub name: String,
    /// The arguments.
    pub arguments: Vec<Term>,
    /// Whether equal arguments count once.
    pub is_distinct: bool,
    /// The order in which an aggregate receives its rows.
    pub order: Vec<Order>,
    /// The window, if there is one.
    pub window: Option<Window>,
}

/// A sort key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Order {
    /// The value to sort by.
    pub key: Term,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first, in either direction.
    pub nulls_first: bool,
}

/// The rows that a window function reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Window {
    /// The keys of the partitions.
    pub partition: Vec<Term>,
    /// The order within a partition.
    pub order: Vec<Order>,
    /// The unit of the bounds.
    pub unit: FrameUnit,
    /// The start and the end of the frame.
    pub bounds: [Bound; 2],
}

/// A bound of a frame. Without an offset, it is an end of the partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Bound {
    /// Before the current row.
    Preceding(Option<Literal>),
    /// The current row.
    CurrentRow,
    /// After the current row.
    Following(Option<Literal>),
}

impl Plan {
    /// A measure of the plan's size: about the length that it would have as SQL.
    pub fn weight(&self) -> usize {
        match self {
            Self::OneRow | Self::Scan(_) | Self::Read(_) => TERM_WEIGHT,
            Self::Named(_, input) => input.weight(),
            Self::Select(select) => select.weight,
            Self::Join(join) => join.left.weight() + join.right.weight() + weigh(&join.condition),
            Self::Union(inputs) => inputs.iter().map(Self::weight).sum(),
            Self::Recursion { terms, .. } => terms.iter().map(Self::weight).sum(),
        }
    }
}

impl From<Select> for Plan {
    fn from(mut select: Select) -> Self {
        let inputs = select.with.iter().map(|(_, plan)| plan).chain([&select.from]);
        select.weight = inputs.map(Self::weight).sum::<usize>()
            + weigh(select.filters.iter().chain(&select.having))
            + weigh(select.sets.iter().flatten())
            + weigh(select.items.iter().map(|(term, _)| term))
            + weigh(select.order.iter().map(|order| &order.key))
            + TERM_WEIGHT * select.items.len();
        Self::Select(Arc::new(select))
    }
}

fn weigh<'a>(terms: impl IntoIterator<Item = &'a Term>) -> usize {
    terms.into_iter().map(Term::weight).sum()
}

impl Term {
    pub(super) const TRUE: Self = Self::Literal(Literal::Bool(true));

    pub(super) fn int(number: i64) -> Self {
        Self::Literal(Literal::Int(number))
    }

    pub(super) fn function(name: &str, arguments: impl Into<Vec<Self>>) -> Self {
        Self::Apply(Operator::Function(name.to_owned()), arguments.into())
    }

    /// Returns a call without `distinct` or an order.
    pub(super) fn call(name: &str, arguments: Vec<Self>, window: Option<&Window>) -> Self {
        let window = window.cloned();
        Self::Call(Box::new(Call { name: name.to_owned(), arguments, window, ..Call::default() }))
    }

    pub(super) fn apply(self, operator: Operator) -> Self {
        Self::Apply(operator, vec![self])
    }

    pub(super) fn cast(self, form: Form) -> Self {
        self.apply(Operator::Cast(form))
    }

    pub(super) fn infix(self, operator: &'static str, right: Self) -> Self {
        Self::Apply(Operator::Infix(operator), vec![self, right])
    }

    pub(super) fn weight(&self) -> usize {
        use Operator::{Exists, InRows, Scalar};
        match self {
            Self::Literal(Literal::Text(text)) => TERM_WEIGHT / 2 + text.len(),
            Self::Column(..) | Self::Literal(_) => TERM_WEIGHT,
            Self::Apply(Scalar(rows) | Exists(rows) | InRows(rows), operands) => {
                rows.weight() + weigh(operands)
            }
            Self::Apply(_, operands) => TERM_WEIGHT + weigh(operands),
            Self::Call(call) => {
                let order = call.order.iter().chain(call.window.iter().flat_map(|it| &it.order));
                let partition = call.window.iter().flat_map(|window| &window.partition);
                let keys = order.map(|order| &order.key).chain(partition);
                TERM_WEIGHT + weigh(call.arguments.iter().chain(keys))
            }
        }
    }
}
