//! The operators `->` and `->>`, which are also the functions `json_extract` and
//! `json_extract_string`.

use std::borrow::Cow;
use std::mem::replace;
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_postgres_dialect::own::json::unquoted;
use breccia_postgres_dialect::own::path::{self, Step};
use datafusion::arrow::array::StringBuilder;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::as_string_array;
use datafusion::common::utils::take_function_args;
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator};

use super::failed;
use crate::walk::visit_expressions_mut;

const AS_JSON: &str = "json_extract";
const AS_TEXT: &str = "json_extract_string";

/// Makes the operators bind more tightly than `||`. The parser reads `a ->> 'b' || 'c'` as
/// `a ->> ('b' || 'c')`, which would be null. Lambdas must have been recognized already.
pub(crate) fn bind_tightly(statement: &mut ast::Statement) {
    let _: ControlFlow<()> = visit_expressions_mut(statement, |expr| {
        if let ast::Expr::BinaryOp { left, op, right } = expr
            && matches!(op, BinaryOperator::Arrow | BinaryOperator::LongArrow)
        {
            let take = |side: &mut ast::Expr| replace(side, ast::Expr::value(ast::Value::Null));
            *expr = between_neighbors(take(left), op.clone(), take(right));
        }
        ControlFlow::Continue(())
    });
}

/// Applies an operator to the last part of one concatenation and the first part of another.
fn between_neighbors(value: ast::Expr, arrow: BinaryOperator, key: ast::Expr) -> ast::Expr {
    use BinaryOperator::StringConcat;
    use ast::Expr::BinaryOp;
    match (value, key) {
        (BinaryOp { left, op: StringConcat, right }, key) => {
            let right = Box::new(between_neighbors(*right, arrow, key));
            BinaryOp { left, op: StringConcat, right }
        }
        (value, BinaryOp { left, op: StringConcat, right }) => {
            let left = Box::new(between_neighbors(value, arrow, *left));
            BinaryOp { left, op: StringConcat, right }
        }
        (value, key) => BinaryOp { left: Box::new(value), op: arrow, right: Box::new(key) },
    }
}

/// Plans the operators as calls of their functions.
#[derive(Debug)]
pub(crate) struct PlanArrows {
    as_json: Arc<ScalarUDF>,
    as_text: Arc<ScalarUDF>,
}

impl PlanArrows {
    /// Uses the session's copies of [`functions`], which account for their memory.
    pub(crate) fn new(state: &SessionState) -> Result<Self> {
        Ok(Self { as_json: state.udf(AS_JSON)?, as_text: state.udf(AS_TEXT)? })
    }
}

impl ExprPlanner for PlanArrows {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        _: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let function = match expr.op {
            BinaryOperator::Arrow => &self.as_json,
            BinaryOperator::LongArrow => &self.as_text,
            _ => return Ok(PlannerResult::Original(expr)),
        };
        Ok(PlannerResult::Planned(function.call(vec![expr.left, expr.right])))
    }
}

/// Returns the functions. Each takes a document and a name, an index, a JSONPath or a JSON pointer,
/// and returns null if the document is invalid or has no such value.
pub(crate) fn functions() -> [Arc<ScalarUDF>; 2] {
    [false, true].map(|unquotes| {
        let signature = Signature::user_defined(Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(Extract { unquotes, signature }))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extract {
    /// Whether a string loses its quotes, and JSON's null becomes SQL's.
    unquotes: bool,
    signature: Signature,
}

impl ScalarUDFImpl for Extract {
    fn name(&self) -> &str {
        if self.unquotes { AS_TEXT } else { AS_JSON }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let is_text = |of: &DataType| of.is_string() || of.is_null();
        match types {
            [document, key] if is_text(document) && is_text(key) => Ok(vec![DataType::Utf8; 2]),
            [document, key] if is_text(document) && key.is_integer() => {
                Ok(vec![DataType::Utf8, DataType::Int64])
            }
            _ => plan_err!("-> and ->> take JSON text, and a name, a path or an integer index"),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [documents, keys] = take_function_args(self.name(), &args.args)?;
        let documents = documents.to_array(args.number_rows)?;
        let mut steps = match keys {
            ColumnarValue::Scalar(key) => steps_of(key)?,
            ColumnarValue::Array(_) => None,
        };
        let mut values = StringBuilder::new();
        for (row, document) in as_string_array(&documents)?.iter().enumerate() {
            if let ColumnarValue::Array(keys) = keys {
                steps = steps_of(&ScalarValue::try_from_array(keys, row)?)?;
            }
            let found = document.and_then(|it| path::value_at(it, steps.as_ref()?));
            let value = if self.unquotes { found.and_then(unquoted) } else { found.map(Cow::from) };
            values.append_option(value);
        }
        Ok(ColumnarValue::Array(Arc::new(values.finish())))
    }
}

/// Returns `None` if the key is null.
fn steps_of(key: &ScalarValue) -> Result<Option<Vec<Step>>> {
    Ok(Some(match key {
        ScalarValue::Int64(Some(index)) => vec![Step::Item(*index)],
        ScalarValue::Utf8(Some(key)) => path::steps_of(key).map_err(failed)?,
        _ => return Ok(None),
    }))
}
