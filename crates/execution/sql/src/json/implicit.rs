//! Reads a text column as a JSON array where a query needs a list, as in `unnest(tags)`.
//!
//! DataFusion rejects such a query while it resolves names, before any rewrite that knows the types
//! could run. Every column in such a position is therefore wrapped in a function that accepts both.

use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use breccia_postgres_dialect::own::json::Purpose;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::as_string_array;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, internal_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, cast,
    create_udf, lit,
};
use datafusion::sql::sqlparser::ast::{
    self, AccessExpr, BinaryOperator, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, TableFactor, VisitorMut,
};

use super::failed;
use crate::walk::walk;

/// Wraps the columns that a statement uses as lists.
pub(crate) fn mark_lists(statement: &mut ast::Statement, state: &SessionState) {
    let _: ControlFlow<()> = walk(statement, &mut Lists(state));
}

struct Lists<'a>(&'a SessionState);

impl VisitorMut for Lists<'_> {
    type Break = ();

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::UNNEST { array_exprs, .. } = table {
            array_exprs.iter_mut().for_each(|list| wrap(list, Purpose::Read));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::AnyOp { compare_op: BinaryOperator::Eq, right, .. }
            | ast::Expr::AllOp { compare_op: BinaryOperator::NotEq, right, .. } => {
                wrap(right, Purpose::Search)
            }
            ast::Expr::AnyOp { right, .. } | ast::Expr::AllOp { right, .. } => {
                wrap(right, Purpose::Read)
            }
            ast::Expr::CompoundFieldAccess { root, access_chain } => {
                if let ast::Expr::Identifier(table) = root.as_ref()
                    && let [
                        AccessExpr::Dot(ast::Expr::Identifier(column)),
                        AccessExpr::Subscript(_),
                    ] = access_chain.as_slice()
                {
                    **root = ast::Expr::CompoundIdentifier(vec![table.clone(), column.clone()]);
                    access_chain.remove(0);
                }
                if let [AccessExpr::Subscript(_)] = access_chain.as_slice() {
                    wrap(root, Purpose::Read);
                }
            }
            ast::Expr::Function(ast::Function {
                name,
                args: FunctionArguments::List(list),
                ..
            }) => {
                let name = name.to_string().to_lowercase();
                let function = self.0.scalar_functions().get(&name);
                let (count, purpose) = Purpose::of(function.map_or(name.as_str(), |it| it.name()));
                for arg in list.args.iter_mut().take(count) {
                    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) = arg {
                        wrap(arg, purpose);
                    }
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Whether an expression is the result of `->` or `->>`.
fn is_extracted(expr: &ast::Expr) -> bool {
    match expr {
        ast::Expr::BinaryOp { op: BinaryOperator::Arrow | BinaryOperator::LongArrow, .. } => true,
        ast::Expr::Nested(inner) => is_extracted(inner),
        _ => false,
    }
}

fn wrap(expr: &mut ast::Expr, purpose: Purpose) {
    let is_column = matches!(expr, ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_));
    if !is_column && !is_extracted(expr) {
        return;
    }
    let args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(expr.clone()))];
    let args = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    *expr = ast::Expr::Function(ast::Function {
        name: vec![Ident::new(purpose.function())].into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(args),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    });
}

/// The functions that check the text of a list before it is parsed.
static CHECKS: LazyLock<[ScalarUDF; 3]> = LazyLock::new(|| {
    [Purpose::Count, Purpose::Search, Purpose::Read].map(|purpose| {
        let run = Arc::new(move |args: &[ColumnarValue]| check_arrays(args, purpose));
        let text = DataType::Utf8;
        create_udf(purpose.function(), vec![text.clone()], text, Volatility::Immutable, run)
    })
});

/// Returns the check that remains of the function with this name once a query is optimized.
pub(crate) fn check(name: &str) -> Option<ScalarUDF> {
    CHECKS.iter().find(|check| check.name() == name).cloned()
}

/// Returns the functions that [`mark_lists`] inserts. The optimizer replaces each with `parse`, the
/// session's `json_text_array`, if its argument is text, and removes it otherwise.
pub(crate) fn functions(parse: &Arc<ScalarUDF>) -> [Arc<ScalarUDF>; 3] {
    CHECKS.clone().map(|check| {
        let signature = Signature::any(1, Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(AsList { check, parse: Arc::clone(parse), signature }))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AsList {
    check: ScalarUDF,
    parse: Arc<ScalarUDF>,
    signature: Signature,
}

impl ScalarUDFImpl for AsList {
    fn name(&self) -> &str {
        self.check.name()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|arg| arg.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let [given] = take_function_args(self.name(), types)?;
        Ok(if given.is_string() { DataType::new_list(DataType::Utf8, true) } else { given.clone() })
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let [mut arg] = take_function_args(self.name(), args)?;
        if context.get_data_type(&arg)?.is_string() {
            arg = self.parse.call(vec![self.check.call(vec![cast(arg, DataType::Utf8)]), lit("")]);
        }
        Ok(ExprSimplifyResult::Simplified(arg))
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{} was not simplified", self.name())
    }
}

/// Returns its argument, if all of its values are arrays that suit the purpose.
fn check_arrays(args: &[ColumnarValue], purpose: Purpose) -> Result<ColumnarValue> {
    let [arg] = take_function_args(purpose.function(), args)?;
    let texts = arg.to_array(1)?;
    for text in as_string_array(&texts)?.iter().flatten() {
        purpose.items(text).map(drop).map_err(failed)?;
    }
    Ok(arg.clone())
}
