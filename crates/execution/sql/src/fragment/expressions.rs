//! The expressions of a fragment.
//!
//! An expression is a list of nodes in which operands precede their operation, so neither side
//! recurses. Each node is `number of operands | tag | fields`.

use std::sync::Arc;

use breccia_types::wire::Reader;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr,
    Literal, NegativeExpr, NotExpr, TryCastExpr, lit,
};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};

use super::values::{put_constant, put_field, take_constant, take_field};
use super::{Decoder, Encoder, Result, inexpressible, invalid};
use crate::limits::{FRAGMENT_DEPTH_MAX, FRAGMENT_NODES_MAX};
use crate::session::call_options;

pub(super) type Expression = Arc<dyn PhysicalExpr>;

/// `position`
const COLUMN: u8 = 0;
/// `constant`
const CONSTANT: u8 = 1;
/// `position in OPERATORS | fails on overflow`
const BINARY: u8 = 2;
const NOT: u8 = 3;
const NEGATIVE: u8 = 4;
const IS_NULL: u8 = 5;
const IS_NOT_NULL: u8 = 6;
/// `field | whether more than its type applies`
const CAST: u8 = 7;
/// The fields of [`CAST`].
const TRY_CAST: u8 = 8;
/// `negated | ignores case`
const LIKE: u8 = 9;
/// `negated`
const IN_LIST: u8 = 10;
/// `has a value to compare | has an else`
const CASE: u8 = 11;
/// `field of the result | function`
const CALL: u8 = 12;

const OPERATORS: [Operator; 15] = [
    Operator::Eq,
    Operator::NotEq,
    Operator::Lt,
    Operator::LtEq,
    Operator::Gt,
    Operator::GtEq,
    Operator::Plus,
    Operator::Minus,
    Operator::Multiply,
    Operator::Divide,
    Operator::Modulo,
    Operator::And,
    Operator::Or,
    Operator::IsDistinctFrom,
    Operator::IsNotDistinctFrom,
];

impl Encoder {
    pub(super) fn put_expression(&mut self, root: &Expression, input: &Schema) -> Result<()> {
        let mut pending = vec![(root, 1)];
        let mut nodes = Vec::new();
        while let Some((expr, depth)) = pending.pop() {
            self.header.nodes += 1;
            self.header.depth = self.header.depth.max(depth);
            if self.header.nodes > FRAGMENT_NODES_MAX || depth > FRAGMENT_DEPTH_MAX {
                return Err(inexpressible("an expression of this size"));
            }
            let operands = expr.children();
            nodes.push((expr, operands.len()));
            pending.extend(operands.into_iter().map(|operand| (operand, depth + 1)));
        }
        nodes.reverse();
        self.put_list(&nodes, |this, (expr, operands)| {
            this.to().put_count(*operands);
            this.put_node(expr, input)?;
            this.check_room(0)
        })
    }

    fn put_node(&mut self, expr: &Expression, input: &Schema) -> Result<()> {
        if let Some((tag, flags)) = tag_and_flags(expr) {
            self.to().put_u8(tag);
            flags.into_iter().for_each(|flag| self.to().put_bool(flag));
        } else if let Some(column) = expr.downcast_ref::<Column>() {
            self.to().put_u8(COLUMN);
            self.to().put_count(column.index());
        } else if let Some(literal) = expr.downcast_ref::<Literal>()
            && expr.return_field(input)?.metadata().is_empty()
        {
            self.check_room(literal.value().size())?;
            self.to().put_u8(CONSTANT);
            put_constant(&mut self.to(), literal.value())?;
        } else if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
            let position = OPERATORS.iter().position(|known| known == binary.op());
            self.to().put_u8(BINARY);
            self.to().put_count(position.ok_or_else(|| inexpressible(binary.op()))?);
            self.to().put_bool(fails_on_overflow(expr, *binary.op())?);
        } else if let Some(cast) = expr.downcast_ref::<CastExpr>()
            && cast.cast_options() == DEFAULT_CAST_OPTIONS
        {
            self.to().put_u8(CAST);
            put_field(&mut self.to(), cast.target_field())?;
            self.to().put_bool(cast.target_metadata().is_some());
        } else if let Some(cast) = expr.downcast_ref::<TryCastExpr>() {
            self.to().put_u8(TRY_CAST);
            put_field(&mut self.to(), cast.target_field())?;
            self.to().put_bool(cast.target_metadata().is_some());
        } else if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>()
            && call.config_options().execution.time_zone == call_options().execution.time_zone
        {
            let result = expr.return_field(input)?;
            self.to().put_u8(CALL);
            put_field(&mut self.to(), &result)?;
            self.put_scalar_function(call.fun())?;
        } else {
            return Err(inexpressible("an expression of this kind"));
        }
        Ok(())
    }
}

/// Describes the nodes that have no other fields than flags.
fn tag_and_flags(expr: &Expression) -> Option<(u8, Vec<bool>)> {
    if let Some(like) = expr.downcast_ref::<LikeExpr>() {
        return Some((LIKE, vec![like.negated(), like.case_insensitive()]));
    }
    if let Some(list) = expr.downcast_ref::<InListExpr>() {
        return Some((IN_LIST, vec![list.negated()]));
    }
    if let Some(case) = expr.downcast_ref::<CaseExpr>() {
        return Some((CASE, vec![case.expr().is_some(), case.else_expr().is_some()]));
    }
    let plain = [
        (NOT, expr.is::<NotExpr>()),
        (NEGATIVE, expr.is::<NegativeExpr>()),
        (IS_NULL, expr.is::<IsNullExpr>()),
        (IS_NOT_NULL, expr.is::<IsNotNullExpr>()),
    ];
    plain.into_iter().find(|(_, applies)| *applies).map(|(tag, _)| (tag, Vec::new()))
}

/// DataFusion shows this setting only in comparisons.
fn fails_on_overflow(binary: &Expression, operator: Operator) -> Result<bool> {
    let operand = lit(true);
    let bare = Arc::clone(binary).with_new_children(vec![Arc::clone(&operand); 2])?;
    let wrapping = BinaryExpr::new(Arc::clone(&operand), operator, operand);
    Ok(bare.downcast_ref::<BinaryExpr>() != Some(&wrapping))
}

impl Decoder<'_> {
    pub(super) fn take_expression(&mut self, input: &Schema) -> Result<Expression> {
        let count = self.from.take_count(2)?;
        self.left.nodes = self.left.nodes.checked_sub(count).ok_or(invalid("number of nodes"))?;
        let mut stack: Vec<(Expression, usize)> = Vec::new();
        for _ in 0..count {
            let first = stack.len().checked_sub(self.from.take_number()?);
            let (operands, depths): (Vec<_>, Vec<usize>) =
                stack.drain(first.ok_or(invalid("number of operands"))?..).unzip();
            let depth = 1 + depths.into_iter().max().unwrap_or(0);
            if depth > self.left.depth {
                return Err(invalid("depth"));
            }
            stack.push((self.take_node(operands, input)?, depth));
        }
        let root = stack.pop().filter(|_| stack.is_empty());
        root.map(|(root, _)| root).ok_or(invalid("expression"))
    }

    fn take_node(&mut self, operands: Vec<Expression>, input: &Schema) -> Result<Expression> {
        let tag = self.from.take_u8()?;
        let from = &mut self.from;
        Ok(match (tag, operands.as_slice()) {
            (COLUMN, []) => {
                let position: usize = from.take_number()?;
                let field = input.fields().get(position).ok_or(invalid("column"))?;
                Arc::new(Column::new(field.name(), position))
            }
            (CONSTANT, []) => Arc::new(Literal::new(take_constant(from)?)),
            (BINARY, [left, right]) => {
                let operator = OPERATORS.get(from.take_number::<usize>()?);
                let operator = *operator.ok_or(invalid("binary operator"))?;
                let binary = BinaryExpr::new(Arc::clone(left), operator, Arc::clone(right));
                Arc::new(binary.with_fail_on_overflow(from.take_bool()?))
            }
            (LIKE, [text, pattern]) => Arc::new(LikeExpr::new(
                from.take_bool()?,
                from.take_bool()?,
                Arc::clone(text),
                Arc::clone(pattern),
            )),
            (IN_LIST, [value, items @ ..]) => {
                let negated = from.take_bool()?;
                Arc::new(InListExpr::try_new(Arc::clone(value), items.to_vec(), negated, input)?)
            }
            (CASE, _) => Arc::new(take_case(from, operands)?),
            (CALL, _) => {
                let result = take_field(from)?;
                let function = self.take_scalar_function()?;
                let name = function.name().to_owned();
                Arc::new(ScalarFunctionExpr::new(&name, function, operands, result, call_options()))
            }
            (_, [operand]) => take_unary(from, tag, Arc::clone(operand))?,
            _ => return Err(from.unknown("expression", tag).into()),
        })
    }
}

fn take_unary(from: &mut Reader, tag: u8, operand: Expression) -> Result<Expression> {
    Ok(match tag {
        NOT => Arc::new(NotExpr::new(operand)),
        NEGATIVE => Arc::new(NegativeExpr::new(operand)),
        IS_NULL => Arc::new(IsNullExpr::new(operand)),
        IS_NOT_NULL => Arc::new(IsNotNullExpr::new(operand)),
        CAST | TRY_CAST => {
            let field = take_field(from)?;
            let to = field.data_type().clone();
            match (tag, from.take_bool()?) {
                (CAST, false) => Arc::new(CastExpr::new(operand, to, None)),
                (CAST, true) => Arc::new(CastExpr::new_with_target_field(operand, field, None)),
                (_, false) => Arc::new(TryCastExpr::new(operand, to)),
                (_, true) => Arc::new(TryCastExpr::new_with_target_field(operand, field)),
            }
        }
        _ => return Err(from.unknown("expression", tag).into()),
    })
}

fn take_case(from: &mut Reader, operands: Vec<Expression>) -> Result<CaseExpr> {
    let mut operands = operands.into_iter();
    let value = if from.take_bool()? { operands.next() } else { None };
    let otherwise = if from.take_bool()? { operands.next_back() } else { None };
    let mut branches = Vec::new();
    while let Some(when) = operands.next() {
        branches.push((when, operands.next().ok_or(invalid("case"))?));
    }
    Ok(CaseExpr::try_new(value, branches, otherwise)?)
}
