//! Row programs: the deterministic expressions that shards evaluate.

mod evaluate;
mod function;
mod values;
mod wire;

use serde::{Deserialize, Serialize};

pub use self::evaluate::Inputs;
pub use self::function::Function;
pub use self::values::{put_values, take_values};
use crate::column::is_storable;
use crate::limits::{PROGRAM_DEPTH_MAX, PROGRAM_NODES_MAX};
use crate::{Error, Modifier, Result, Type, Value};

/// An expression over one row, with SQL's treatment of nulls.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Program {
    /// A constant.
    Constant(Value),
    /// The column at a position of the schema.
    Column(usize),
    /// One of the values that accompany the program, from 0.
    Argument(usize),
    /// The row's key, as text.
    Key,
    /// A call of a function or an operator.
    Call { function: Function, arguments: Vec<Self> },
    /// A cast that [`Program::cast`] allows.
    Cast { operand: Box<Self>, from: Type, to: Type },
    /// Applies a modifier to an operand of type `ty`. Only an explicit cast truncates text.
    Fit { operand: Box<Self>, ty: Type, modifier: Modifier, is_explicit: bool },
    /// A conjunction, which stops at the first false operand.
    And(Vec<Self>),
    /// A disjunction, which stops at the first true operand.
    Or(Vec<Self>),
    /// A negation.
    Not(Box<Self>),
    /// `is null`.
    IsNull(Box<Self>),
    /// The first operand that is not null.
    Coalesce(Vec<Self>),
    /// `case when condition then … else … end`.
    If { condition: Box<Self>, then: Box<Self>, otherwise: Box<Self> },
    /// `greatest` or `least` of arguments of type `ty`.
    Extreme { is_greatest: bool, ty: Type, arguments: Vec<Self> },
    /// A comparison of `left` with any or all items of an array.
    Quantified { function: Function, is_all: bool, left: Box<Self>, array: Box<Self> },
    /// An array with these items.
    Array(Vec<Self>),
}

// Every value equals itself, even NaN.
impl Eq for Program {}

/// The new value of a column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The column's position.
    pub column: usize,
    /// A value of the column's type, computed from the old row.
    pub program: Program,
}

/// Iterates over the operands of a shared or a mutable program.
macro_rules! operands {
    ($program:expr, $operand:ident => $visit:expr) => {
        match $program {
            Self::Constant(_) | Self::Column(_) | Self::Argument(_) | Self::Key => {}
            Self::Cast { operand: $operand, .. }
            | Self::Fit { operand: $operand, .. }
            | Self::Not($operand)
            | Self::IsNull($operand) => $visit,
            Self::Call { arguments: list, .. }
            | Self::Extreme { arguments: list, .. }
            | Self::And(list)
            | Self::Or(list)
            | Self::Coalesce(list)
            | Self::Array(list) => {
                for $operand in list {
                    $visit;
                }
            }
            Self::If { condition, then, otherwise } => {
                for $operand in [condition, then, otherwise] {
                    $visit;
                }
            }
            Self::Quantified { left, array, .. } => {
                for $operand in [left, array] {
                    $visit;
                }
            }
        }
    };
}

impl Program {
    /// Casts the result, or returns `None` if the cast depends on a session or is not supported.
    pub fn cast(self, from: Type, to: Type) -> Option<Self> {
        if from == to {
            return Some(self);
        }
        function::allows_cast(from, to).then(|| Self::Cast { operand: Box::new(self), from, to })
    }

    /// Fails with `0A000` if a shard would not accept the program.
    pub fn validate(&self) -> Result<()> {
        let mut nodes = 0;
        let mut is_valid = true;
        self.walk(1, &mut |node, depth| {
            nodes += 1;
            is_valid &= depth <= PROGRAM_DEPTH_MAX && node.is_supported();
        });
        if is_valid && nodes <= PROGRAM_NODES_MAX {
            return Ok(());
        }
        Err(Error::unsupported("evaluating an expression of this size or type in a shard"))
    }

    fn is_supported(&self) -> bool {
        match self {
            Self::Constant(value) => values::is_encodable(value),
            Self::Cast { from, to, .. } => function::allows_cast(*from, *to),
            Self::Fit { ty, .. } | Self::Extreme { ty, .. } => {
                is_storable(*ty) && ty.enumeration().is_none()
            }
            _ => true,
        }
    }

    /// The positions of the columns that the program reads, in ascending order.
    pub fn columns(&self) -> Vec<usize> {
        let mut positions = Vec::new();
        self.visit_columns(&mut |position| positions.push(position));
        positions.sort_unstable();
        positions.dedup();
        positions
    }

    /// Calls `visit` with the position of each reference to a column.
    pub fn visit_columns(&self, visit: &mut dyn FnMut(usize)) {
        self.walk(1, &mut |node, _| {
            if let Self::Column(position) = node {
                visit(*position);
            }
        });
    }

    fn walk(&self, depth: usize, visit: &mut dyn FnMut(&Self, usize)) {
        visit(self, depth);
        if depth <= PROGRAM_DEPTH_MAX {
            operands!(self, operand => operand.walk(depth + 1, visit));
        }
    }

    /// Adjusts the positions after the column at `dropped` was removed.
    pub(crate) fn close_gap(&mut self, dropped: usize) {
        if let Self::Column(position) = self
            && *position > dropped
        {
            *position -= 1;
        }
        operands!(self, operand => operand.close_gap(dropped));
    }
}
