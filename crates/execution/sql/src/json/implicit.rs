//! Reads a text column as a JSON array where a query needs a list, as in `unnest(tags)`.
//!
//! DataFusion rejects such a query while it resolves names, before any rewrite that knows the types
//! could run. Every column in such a position is therefore wrapped in a function that accepts both.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_types::json::Value;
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
    self, AccessExpr, BinaryOperator, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, TableFactor, VisitorMut,
};

use super::arrays::{array_at, items, parse};
use crate::walk::walk;

/// What a query does with the items. They are read as text, which would order numbers wrongly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Purpose {
    Count,
    Search,
    Read,
}

impl Purpose {
    const fn function(self) -> &'static str {
        match self {
            Self::Count => "list_to_count",
            Self::Search => "list_to_search",
            Self::Read => "list_to_read",
        }
    }

    fn allows(self, item: &str) -> bool {
        match (self, parse(item)) {
            (Self::Search, Some(Value::Number(number))) => number.is_integer(),
            (Self::Read, Some(Value::Number(_))) => false,
            _ => true,
        }
    }
}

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
                let (count, purpose) =
                    list_arguments(function.map_or(name.as_str(), |it| it.name()));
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

/// Returns how many leading arguments of a function may be JSON, and what it does with them.
fn list_arguments(function: &str) -> (usize, Purpose) {
    match function {
        "array_length" | "cardinality" | "empty" | "array_to_string" => (1, Purpose::Count),
        "array_has" | "array_position" => (1, Purpose::Search),
        "array_has_all" | "array_has_any" => (2, Purpose::Search),
        "unnest" | "array_element" => (1, Purpose::Read),
        _ => (0, Purpose::Read),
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

/// Returns the functions that [`mark_lists`] inserts. The optimizer replaces each with `parse`, the
/// session's `json_text_array`, if its argument is text, and removes it otherwise.
pub(crate) fn functions(parse: &Arc<ScalarUDF>) -> [Arc<ScalarUDF>; 3] {
    [Purpose::Count, Purpose::Search, Purpose::Read].map(|purpose| {
        let run = Arc::new(move |args: &[ColumnarValue]| check_arrays(args, purpose));
        let (name, text) = (purpose.function(), DataType::Utf8);
        let check = create_udf(name, vec![text.clone()], text, Volatility::Immutable, run);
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

/// Returns its argument. Text that is not an array is an error, or its row would silently vanish.
fn check_arrays(args: &[ColumnarValue], purpose: Purpose) -> Result<ColumnarValue> {
    let [arg] = take_function_args(purpose.function(), args)?;
    let texts = arg.to_array(1)?;
    for text in as_string_array(&texts)?.iter().flatten() {
        let Some(mut items) = array_at(text, &[]).and_then(items) else {
            return exec_err!(
                "{:?} is not a JSON array; use json_text_array(column, '') to read such values as \
                 null, or string_to_array(column, ',') to split them",
                format!("{text:.40}")
            );
        };
        if let Some(number) = items.find(|item| !purpose.allows(item)) {
            return exec_err!(
                "a JSON array contains the number {number:.40}; choose the type of its items with \
                 json_int_array(column, ''), json_float_array or json_text_array"
            );
        }
    }
    Ok(arg.clone())
}
