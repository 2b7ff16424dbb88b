//! Reads a text column as a JSON array where a query needs a list, as in `unnest(tags)`.
//!
//! DataFusion rejects such a query while it resolves names, before any rewrite that knows the types
//! could run. Every column in such a position is therefore wrapped in a function that accepts both.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::as_string_array;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, exec_err, internal_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, cast,
    create_udf, lit,
};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments,
    Ident, TableFactor, VisitMut, VisitorMut,
};

use super::arrays::array_at;

const AS_LIST: &str = "as_list";

/// Wraps the columns that a statement uses as lists.
pub(crate) fn mark_lists(statement: &mut ast::Statement, state: &SessionState) {
    let _: ControlFlow<()> = statement.visit(&mut Lists(state));
}

struct Lists<'a>(&'a SessionState);

impl VisitorMut for Lists<'_> {
    type Break = ();

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::UNNEST { array_exprs, .. } = table {
            array_exprs.iter_mut().for_each(wrap);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::AnyOp { compare_op: BinaryOperator::Eq, right, .. } => wrap(right),
            ast::Expr::Function(ast::Function {
                name,
                args: FunctionArguments::List(list),
                ..
            }) => {
                let name = name.to_string().to_lowercase();
                let function = self.0.scalar_functions().get(&name);
                let count = list_arguments(function.map_or(name.as_str(), |it| it.name()));
                for arg in list.args.iter_mut().take(count) {
                    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) = arg {
                        wrap(arg);
                    }
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Returns how many leading arguments may be JSON. Functions that order the items are excluded,
/// because they would order numbers as text.
fn list_arguments(function: &str) -> usize {
    match function {
        "array_has_all" | "array_has_any" => 2,
        "unnest" | "array_has" | "array_position" | "array_element" | "array_length"
        | "cardinality" | "empty" | "array_to_string" => 1,
        _ => 0,
    }
}

fn wrap(expr: &mut ast::Expr) {
    if !matches!(expr, ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_)) {
        return;
    }
    let args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(expr.clone()))];
    let args = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    *expr = ast::Expr::Function(ast::Function {
        name: vec![Ident::new(AS_LIST)].into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(args),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    });
}

/// Returns the function that [`mark_lists`] inserts. The optimizer replaces it with `parse`, the
/// session's `json_text_array`, if its argument is text, and removes it otherwise.
pub(crate) fn as_list(parse: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    let (text, run) = (DataType::Utf8, Arc::new(check_arrays));
    let check = create_udf("check_arrays", vec![text.clone()], text, Volatility::Immutable, run);
    let signature = Signature::any(1, Volatility::Immutable);
    Arc::new(ScalarUDF::new_from_impl(AsList { check, parse, signature }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AsList {
    check: ScalarUDF,
    parse: Arc<ScalarUDF>,
    signature: Signature,
}

impl ScalarUDFImpl for AsList {
    fn name(&self) -> &str {
        AS_LIST
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|arg| arg.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let [given] = take_function_args(AS_LIST, types)?;
        Ok(if given.is_string() { DataType::new_list(DataType::Utf8, true) } else { given.clone() })
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let [mut arg] = take_function_args(AS_LIST, args)?;
        if context.get_data_type(&arg)?.is_string() {
            arg = self.parse.call(vec![self.check.call(vec![cast(arg, DataType::Utf8)]), lit("")]);
        }
        Ok(ExprSimplifyResult::Simplified(arg))
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{AS_LIST} was not simplified")
    }
}

/// Returns its argument. Text that is not an array is an error, or its row would silently vanish.
fn check_arrays(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    let [arg] = take_function_args(AS_LIST, args)?;
    let texts = arg.to_array(1)?;
    match as_string_array(&texts)?.iter().flatten().find(|text| array_at(text, &[]).is_none()) {
        Some(text) => exec_err!(
            "{:?} is not a JSON array; use json_text_array(column, '') to read such values as \
             null, or string_to_array(column, ',') to split them",
            format!("{text:.40}")
        ),
        None => Ok(arg.clone()),
    }
}
