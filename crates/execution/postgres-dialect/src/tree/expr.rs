//! Typed expressions.

use std::fmt;
use std::ops::Deref;

use breccia_postgres_values::{Modifier, Routine, Type, Value, routines};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::Query;
use crate::{catalog, translate};

/// An expression and the type of its value.
///
/// Every coercion is an explicit [`ExprKind::Cast`], and literals are already parsed. An expression
/// can be serialized unless it contains a subquery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Expr {
    /// The operation and its operands.
    pub kind: ExprKind,
    /// The type of the value.
    pub ty: Type,
    /// The length or precision of the type, if it is known.
    pub modifier: Modifier,
}

/// The operations of expressions. All other syntax is expressed with these.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExprKind {
    /// A fixed value.
    Constant(Value),
    /// A parameter, counted from 0.
    Parameter(usize),
    /// A value of the current row, in this query or an enclosing one.
    Column(ColumnId),
    /// A call of a scalar or session routine. An operator is a routine with one or two arguments.
    Call {
        /// The function or operator.
        routine: RoutineRef,
        /// The arguments. Variadic arguments are listed individually.
        arguments: Vec<Expr>,
    },
    /// Converts the operand to this expression's type and modifier.
    Cast(Box<Expr>),
    /// The conjunction of two or more conditions.
    And(Vec<Expr>),
    /// The disjunction of two or more conditions.
    Or(Vec<Expr>),
    /// The negation of a condition.
    Not(Box<Expr>),
    /// Whether the value itself is null. Tests of a row's fields are already expanded.
    IsNull(Box<Expr>),
    /// `is true` or `is false`, which never return null.
    IsTruth {
        /// The condition.
        operand: Box<Expr>,
        /// The value that the condition must have.
        truth: bool,
    },
    /// `is distinct from`.
    IsDistinct {
        /// The `=` that compares two values that are not null.
        operator: RoutineRef,
        /// The left operand.
        left: Box<Expr>,
        /// The right operand.
        right: Box<Expr>,
    },
    /// The result of the first branch whose condition is true. No other result is evaluated.
    Case {
        /// The branches, in order.
        branches: Vec<When>,
        /// The result if no condition is true.
        otherwise: Box<Expr>,
    },
    /// The first operand that is not null. Later operands are not evaluated.
    Coalesce(Vec<Expr>),
    /// Null if the operands are equal, and otherwise the left one.
    NullIf {
        /// The `=` that compares the operands.
        operator: RoutineRef,
        /// The left operand.
        left: Box<Expr>,
        /// The right operand.
        right: Box<Expr>,
    },
    /// `greatest` or `least`, which ignore nulls.
    Extreme {
        /// Whether this is `greatest`.
        is_greatest: bool,
        /// The operands, all of this expression's type.
        arguments: Vec<Expr>,
    },
    /// `left operator any (array)` or `all`. `in (list)` is `= any`, and `not in` is `<> all`.
    Quantified {
        /// A strict operator that returns a boolean.
        operator: RoutineRef,
        /// Whether this is `all`.
        is_all: bool,
        /// The operator's left operand.
        left: Box<Expr>,
        /// The right operands. A list of constants is a single constant array.
        array: Box<Expr>,
    },
    /// An array of the operands.
    Array(Vec<Expr>),
    /// A record.
    Row {
        /// The name of each field.
        names: Vec<String>,
        /// The value of each field.
        fields: Vec<Expr>,
    },
    /// A field of a record, or null if the record is null.
    Field {
        /// The record.
        record: Box<Expr>,
        /// The position of the field, counted from 0.
        index: usize,
    },
    /// An element, or null if there is none. Arrays count from 1, and vectors from 0.
    Subscript {
        /// The array or vector.
        array: Box<Expr>,
        /// The `int4` subscript.
        index: Box<Expr>,
    },
    /// The elements between two inclusive `int4` subscripts, as an array.
    Slice {
        /// The array or vector.
        array: Box<Expr>,
        /// The first subscript, or `None` for the start.
        lower: Option<Box<Expr>>,
        /// The last subscript, or `None` for the end.
        upper: Option<Box<Expr>>,
    },
    /// Evaluates `value` once for several uses, as in `case random() < 0.5 when …`.
    ///
    /// Small operands are usually copied instead, unless they are volatile or contain a subquery.
    Let {
        /// The column through which `body` reads the value. No subquery reads it.
        column: ColumnId,
        /// The shared value.
        value: Box<Expr>,
        /// The result.
        body: Box<Expr>,
    },
    /// A subquery, which may read the columns of enclosing queries.
    #[serde(skip)]
    Subquery(Box<Subquery>),
}

/// A branch of [`ExprKind::Case`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct When {
    /// The condition.
    pub condition: Expr,
    /// The result if the condition is true.
    pub result: Expr,
}

/// A query inside an expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Subquery {
    /// The way in which the rows become one value.
    pub kind: SubqueryKind,
    /// The query.
    pub query: Query,
}

/// The ways in which the rows of a subquery become one value.
#[derive(Clone, Debug, PartialEq)]
pub enum SubqueryKind {
    /// The only column of the only row, or null without a row. A second row is an error.
    Scalar,
    /// Whether there is a row.
    Exists,
    /// The only column of all rows, in order.
    Array,
    /// The `or` of a test over all rows, or its `and`. `not in` is the negation of `= any`.
    Quantified {
        /// Whether this is `all`.
        is_all: bool,
        /// The columns through which `test` reads the query's outputs.
        columns: Vec<Column>,
        /// The comparison of the left operands with `columns`.
        test: Expr,
    },
}

/// Identifies a value of a row. The IDs of a statement are consecutive, starting at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ColumnId(pub u32);

impl ColumnId {
    /// The position in a row that holds all columns of the statement.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// The definition of a [`ColumnId`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Column {
    /// The ID by which expressions read the column.
    pub id: ColumnId,
    /// The type of the values.
    pub ty: Type,
    /// The length or precision of the type, if it is known.
    pub modifier: Modifier,
}

impl From<Column> for Expr {
    fn from(column: Column) -> Self {
        Self { kind: ExprKind::Column(column.id), ty: column.ty, modifier: column.modifier }
    }
}

/// Lists the operands of an expression, by shared or by mutable reference.
macro_rules! children {
    ($expr:expr, $iter:ident $(, $mutable:tt)?) => {
        match &$($mutable)? $expr.kind {
            ExprKind::Constant(_) | ExprKind::Parameter(_) | ExprKind::Column(_) => Vec::new(),
            ExprKind::Call { arguments: list, .. }
            | ExprKind::And(list)
            | ExprKind::Or(list)
            | ExprKind::Coalesce(list)
            | ExprKind::Extreme { arguments: list, .. }
            | ExprKind::Array(list)
            | ExprKind::Row { fields: list, .. } => list.$iter().collect(),
            ExprKind::Cast(operand)
            | ExprKind::Not(operand)
            | ExprKind::IsNull(operand)
            | ExprKind::IsTruth { operand, .. }
            | ExprKind::Field { record: operand, .. } => vec![&$($mutable)? **operand],
            ExprKind::IsDistinct { left, right, .. }
            | ExprKind::NullIf { left, right, .. }
            | ExprKind::Quantified { left, array: right, .. }
            | ExprKind::Subscript { array: left, index: right }
            | ExprKind::Let { value: left, body: right, .. } => {
                vec![&$($mutable)? **left, &$($mutable)? **right]
            }
            ExprKind::Case { branches, otherwise } => {
                let parts =
                    branches.$iter().flat_map(|When { condition, result }| [condition, result]);
                parts.chain([&$($mutable)? **otherwise]).collect()
            }
            ExprKind::Slice { array, lower, upper } => {
                let parts = [array].into_iter().chain(lower).chain(upper);
                parts.map(|part| &$($mutable)? **part).collect()
            }
            ExprKind::Subquery(subquery) => match &$($mutable)? subquery.kind {
                SubqueryKind::Quantified { test, .. } => vec![test],
                _ => Vec::new(),
            },
        }
    };
}

impl Expr {
    /// An expression without a type modifier.
    pub fn new(kind: ExprKind, ty: Type) -> Self {
        Self { kind, ty, modifier: Modifier::NONE }
    }

    /// A constant of the given type.
    pub fn constant(value: Value, ty: Type) -> Self {
        Self::new(ExprKind::Constant(value), ty)
    }

    /// The direct operands. They include the test of a quantified subquery, but not its query.
    pub fn children(&self) -> Vec<&Expr> {
        children!(self, iter)
    }

    /// The operands that [`Expr::children`] lists, for modification.
    pub fn children_mut(&mut self) -> Vec<&mut Expr> {
        children!(self, iter_mut, mut)
    }

    /// Calls `visit` for this expression and for all that it contains, also inside subqueries.
    pub fn walk<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        visit(self);
        for child in self.children() {
            child.walk(visit);
        }
        if let ExprKind::Subquery(subquery) = &self.kind {
            subquery.query.walk(visit);
        }
    }

    /// Whether `test` holds for any expression that [`Expr::walk`] visits.
    pub fn contains(&self, test: &dyn Fn(&Expr) -> bool) -> bool {
        let mut is_found = false;
        self.walk(&mut |expr| is_found = is_found || test(expr));
        is_found
    }

    /// Whether two evaluations for the same row may differ.
    pub fn is_volatile(&self) -> bool {
        self.contains(&Self::is_volatile_call)
    }

    /// Whether the expression is or contains a column.
    pub fn reads_columns(&self) -> bool {
        self.contains(&|expr| matches!(expr.kind, ExprKind::Column(_)))
    }

    /// Whether the expression is or contains a subquery.
    pub fn has_subquery(&self) -> bool {
        self.contains(&|expr| matches!(expr.kind, ExprKind::Subquery(_)))
    }
}

/// A built-in function or operator, which is serialized as its name and signature.
#[derive(Clone, Copy)]
pub struct RoutineRef(pub &'static Routine);

impl RoutineRef {
    /// All overloads of a function or operator.
    pub fn named(name: &str) -> Vec<Self> {
        let mut found: Vec<Self> = routines::named(name).iter().copied().map(Self).collect();
        for routine in catalog::routines::named(name) {
            found.push(Self(routine));
        }
        found
    }

    fn signature(self) -> String {
        format!("{:?}", self.arguments)
    }
}

impl Deref for RoutineRef {
    type Target = Routine;

    fn deref(&self) -> &Routine {
        self.0
    }
}

impl PartialEq for RoutineRef {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.arguments == other.arguments
    }
}

impl fmt::Debug for RoutineRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}({})", self.name, self.signature())
    }
}

impl Serialize for RoutineRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{} {}", self.name, self.signature()))
    }
}

impl<'de> Deserialize<'de> for RoutineRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let (name, signature) = text.split_once(' ').unwrap_or_default();
        let mut known = Self::named(name).into_iter().chain([Self(&translate::SORTED_POSITION)]);
        let found = known.find(|routine| routine.name == name && routine.signature() == signature);
        found.ok_or_else(|| de::Error::custom(format!("unknown function {name}({signature})")))
    }
}
