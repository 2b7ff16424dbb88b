//! Builds DataFusion's expressions.

use std::iter::from_fn;

use breccia_postgres_dialect::translate::algebra::{Bound, Call, Literal, Operator, Order, Term};
use breccia_postgres_dialect::tree::FrameUnit;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{
    Column, DFSchema, ExprSchema, Result, ScalarValue, TableReference, internal_datafusion_err,
    internal_err,
};
use datafusion::functions::core::expr_fn::r#struct;
use datafusion::logical_expr::expr::{AggregateFunction, Case, Exists, InSubquery, WindowFunction};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    self as logical, Expr, SortExpr, WindowFrame, WindowFrameBound, WindowFrameUnits,
    WindowFunctionDefinition, binary_expr, cast, lit, out_ref_col,
};

use super::Lowering;
use crate::corrections::unordered::hide_order;
use crate::postgres::arrays::data_type;

impl<'a> Lowering<'a> {
    /// Lowers a term over an input. Any other column belongs to an enclosing query.
    pub(super) fn expr(&mut self, term: &'a Term, input: &DFSchema) -> Result<Expr> {
        match term {
            Term::Column(table, name) => {
                let column = Column::new(Some(TableReference::bare(table.as_str())), name);
                if input.has_column(&column) {
                    return Ok(Expr::Column(column));
                }
                let missing = || internal_datafusion_err!("{column} is out of scope");
                let outer = self.relations.get(table.as_str()).ok_or_else(missing)?;
                Ok(out_ref_col(outer.field_from_column(&column)?.data_type().clone(), column))
            }
            Term::Literal(literal) => scalar(literal).map(lit),
            Term::Apply(operator, operands) => {
                let operands = self.exprs(operands, input)?;
                self.apply(operator, operands)
            }
            Term::Call(call) => self.call(call, input),
        }
    }

    pub(super) fn exprs(&mut self, terms: &'a [Term], input: &DFSchema) -> Result<Vec<Expr>> {
        terms.iter().map(|term| self.expr(term, input)).collect()
    }

    pub(super) fn sort_keys(
        &mut self,
        keys: &'a [Order],
        input: &DFSchema,
    ) -> Result<Vec<SortExpr>> {
        let sorted =
            |it: &'a Order| Ok(self.expr(&it.key, input)?.sort(!it.is_descending, it.nulls_first));
        keys.iter().map(sorted).collect()
    }

    fn apply(&mut self, operator: &'a Operator, operands: Vec<Expr>) -> Result<Expr> {
        if matches!(operator, Operator::And | Operator::Or) {
            self.add_connectives(operands.len())?;
        }
        let mut rest = operands.into_iter();
        let is_single = rest.len() == 1;
        let mut next =
            || rest.next().ok_or_else(|| internal_datafusion_err!("an operand is missing"));
        Ok(match operator {
            Operator::Infix(symbol) => infix(next()?, symbol, next()?)?,
            Operator::And => rest.reduce(Expr::and).unwrap_or_else(|| lit(true)),
            Operator::Or => rest.reduce(Expr::or).unwrap_or_else(|| lit(false)),
            Operator::Not => Expr::Not(Box::new(next()?)),
            Operator::IsNull => next()?.is_null(),
            Operator::Is(true) => next()?.is_true(),
            Operator::Is(false) => next()?.is_false(),
            Operator::In(is_wanted) => next()?.in_list(rest.collect(), !is_wanted),
            Operator::Case => {
                let otherwise = if rest.len() % 2 == 1 { rest.next_back() } else { None };
                let branches = from_fn(|| Some((Box::new(rest.next()?), Box::new(rest.next()?))));
                Expr::Case(Case::new(None, branches.collect(), otherwise.map(Box::new)))
            }
            Operator::Cast(form) => cast(next()?, data_type(*form)),
            Operator::Function(name) => self.state.udf(name)?.call(rest.collect()),
            // An operator above the projection repeats the rows.
            Operator::Unnest => next()?,
            Operator::Scalar(rows) => Expr::ScalarSubquery(self.subquery(rows)?),
            Operator::Exists(rows) => Expr::Exists(Exists::new(self.subquery(rows)?, false)),
            Operator::InRows(rows) => {
                let wanted = if is_single { next()? } else { r#struct(rest.collect()) };
                Expr::InSubquery(InSubquery::new(Box::new(wanted), self.subquery(rows)?, false))
            }
        })
    }

    fn call(&mut self, call: &'a Call, input: &DFSchema) -> Result<Expr> {
        let arguments = self.exprs(&call.arguments, input)?;
        let Some(window) = &call.window else {
            let function = self.state.udaf(&call.name)?;
            let order = self.sort_keys(&call.order, input)?;
            let call = AggregateFunction::new_udf(
                function,
                arguments,
                call.is_distinct,
                None,
                order,
                None,
            );
            return Ok(Expr::AggregateFunction(call));
        };
        let mut function = match self.state.udwf(&call.name) {
            Ok(function) => WindowFunctionDefinition::WindowUDF(function),
            Err(_) => WindowFunctionDefinition::AggregateUDF(self.state.udaf(&call.name)?),
        };
        hide_order(&mut function);
        let units = match window.unit {
            FrameUnit::Rows => WindowFrameUnits::Rows,
            FrameUnit::Range => WindowFrameUnits::Range,
            FrameUnit::Groups => WindowFrameUnits::Groups,
        };
        let [start, end] = &window.bounds;
        let frame = WindowFrame::new_bounds(units, bound(start, units)?, bound(end, units)?);
        let mut call = WindowFunction::new(function, arguments);
        call.params.partition_by = self.exprs(&window.partition, input)?;
        call.params.order_by = self.sort_keys(&window.order, input)?;
        frame.regularize_order_bys(&mut call.params.order_by)?;
        call.params.window_frame = frame;
        Ok(call.into())
    }
}

fn infix(left: Expr, symbol: &str, right: Expr) -> Result<Expr> {
    let operator = match symbol {
        "~~" => return Ok(left.like(right)),
        "!~~" => return Ok(left.not_like(right)),
        "=" => logical::Operator::Eq,
        "<>" => logical::Operator::NotEq,
        "<" => logical::Operator::Lt,
        "<=" => logical::Operator::LtEq,
        ">" => logical::Operator::Gt,
        ">=" => logical::Operator::GtEq,
        "is distinct from" => logical::Operator::IsDistinctFrom,
        "+" => logical::Operator::Plus,
        "-" => logical::Operator::Minus,
        "*" => logical::Operator::Multiply,
        _ => return internal_err!("the engine has no operator {symbol}"),
    };
    Ok(binary_expr(left, operator, right))
}

fn bound(bound: &Bound, units: WindowFrameUnits) -> Result<WindowFrameBound> {
    let distance = |offset: &Option<Literal>| match offset {
        None => Ok(ScalarValue::UInt64(None)),
        Some(offset) if units == WindowFrameUnits::Range => scalar(offset),
        Some(rows) => scalar(rows)?.cast_to(&DataType::UInt64),
    };
    Ok(match bound {
        Bound::Preceding(offset) => WindowFrameBound::Preceding(distance(offset)?),
        Bound::CurrentRow => WindowFrameBound::CurrentRow,
        Bound::Following(offset) => WindowFrameBound::Following(distance(offset)?),
    })
}

fn scalar(literal: &Literal) -> Result<ScalarValue> {
    Ok(match *literal {
        Literal::Null(form) => data_type(form).try_into()?,
        Literal::Bool(truth) => truth.into(),
        Literal::Int(number) => number.into(),
        Literal::Float(bits) => f64::from_bits(bits).into(),
        Literal::Text(ref text) => ScalarValue::from(&**text),
        Literal::Date(days) => ScalarValue::Date32(Some(days)),
        Literal::Timestamp(micros) => ScalarValue::TimestampMicrosecond(Some(micros), None),
        Literal::Decimal(units, precision, scale) => {
            ScalarValue::Decimal128(Some(units), precision, scale.cast_signed())
        }
        Literal::Interval(months, days, nanos) => {
            ScalarValue::new_interval_mdn(months, days, nanos)
        }
    })
}
