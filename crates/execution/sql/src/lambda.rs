//! Lambdas, as in `array_transform(prices, x -> x * 2)`.

use std::ops::ControlFlow;

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::Lambda;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, LambdaFunction,
    LambdaFunctionParameter, LambdaSyntax, OneOrManyWithParens,
};

use crate::walk::visit_expressions_mut;

/// Turns `x -> body` in the arguments of higher-order functions into lambdas.
///
/// The generic dialect reads `->` as a binary operator. The dialects that have lambdas differ from
/// it in other ways, which would change the meaning of existing queries.
pub(crate) fn recognize(statement: &mut ast::Statement, is_higher_order: &dyn Fn(&str) -> bool) {
    // Inner calls are visited first, so their lambdas are no longer operators.
    let _: ControlFlow<()> = visit_expressions_mut(statement, |expr| {
        if let ast::Expr::Function(call) = expr
            && let FunctionArguments::List(list) = &mut call.args
            && is_higher_order(&call.name.to_string().to_lowercase())
        {
            // The first argument is the list, in which an arrow reads JSON.
            for arg in list.args.iter_mut().skip(1) {
                if let FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) = arg
                    && let Some(lambda) = lambda_of(arg)
                {
                    *arg = ast::Expr::Lambda(lambda);
                }
            }
        }
        ControlFlow::Continue(())
    });
}

/// The operator binds more tightly than most others: `x -> x > 1` was parsed as `(x -> x) > 1`.
/// Replacing the operation by its right operand leaves the body.
fn lambda_of(arg: &ast::Expr) -> Option<LambdaFunction> {
    let (text, mut body) = (arg.to_string(), arg.clone());
    // Any later arrow reads JSON, as in `x -> upper(x -> 'name')`.
    let first = visit_expressions_mut(&mut body, |expr| ControlFlow::Break(parameter(expr)));
    let first = first.break_value()??;
    let found = visit_expressions_mut(&mut body, |expr| {
        if let ast::Expr::BinaryOp { left, op: BinaryOperator::Arrow, right } = expr
            && text.starts_with(&format!("{left} -> "))
            && let Some(name) = parameter(left)
            && name.span == first.span
        {
            *expr = right.as_ref().clone();
            return ControlFlow::Break(name);
        }
        ControlFlow::Continue(())
    });
    let parameter = LambdaFunctionParameter { name: found.break_value()?, data_type: None };
    let params = OneOrManyWithParens::One(parameter);
    Some(LambdaFunction { params, body: Box::new(body), syntax: LambdaSyntax::Arrow })
}

fn parameter(expr: &ast::Expr) -> Option<Ident> {
    match expr {
        ast::Expr::Identifier(name) => Some(name.clone()),
        ast::Expr::Nested(inner) => parameter(inner),
        _ => None,
    }
}

/// The values from outside a lambda that are repeated for every item, and how often it uses the item.
pub(crate) fn captures(lambda: &Lambda) -> Result<(Vec<Expr>, usize)> {
    let (mut captured, mut item_uses) = (Vec::new(), 0);
    let is_variable = |expr: &Expr| Ok(matches!(expr, Expr::Column(_) | Expr::LambdaVariable(_)));
    lambda.body.apply(|expr| {
        match expr {
            Expr::LambdaVariable(it) if lambda.params.contains(&it.name) => item_uses += 1,
            Expr::LambdaVariable(_) | Expr::Column(_) | Expr::Literal(..) => {
                captured.push(expr.clone());
            }
            // It is replaced by its result when the query is optimized.
            Expr::ScalarFunction(_) if !expr.exists(is_variable)? => captured.push(expr.clone()),
            // What an inner lambda captures is already among the arguments of its function.
            Expr::Lambda(_) => {}
            _ => return Ok(TreeNodeRecursion::Continue),
        }
        Ok(TreeNodeRecursion::Jump)
    })?;
    Ok((captured, item_uses))
}
