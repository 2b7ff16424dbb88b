//! Functions that are added to a query so that the size of an operation can be checked.

use std::sync::Arc;

use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::concat_elements::concat_elements_dyn;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};

/// The `||` operator for text, values that can be cast to text, or bytes. Returns null if either
/// operand is null.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct JoinTexts {
    signature: Signature,
}

impl Default for JoinTexts {
    fn default() -> Self {
        Self { signature: Signature::any(2, Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for JoinTexts {
    fn name(&self) -> &str {
        "join_texts"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let is_binary = types.iter().all(DataType::is_binary);
        Ok(if is_binary { DataType::Binary } else { DataType::Utf8 })
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [left, right] = args.args.as_slice() else {
            return plan_err!("{} takes two text arguments", self.name());
        };
        let is_constant =
            matches!((left, right), (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { args.number_rows };
        let of = self.return_type(&[left.data_type(), right.data_type()])?;
        let texts = |arg: &ColumnarValue| cast(&arg.to_array(rows)?, &of);
        let joined = concat_elements_dyn(&texts(left)?, &texts(right)?)?;
        match is_constant {
            true => Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&joined, 0)?)),
            false => Ok(ColumnarValue::Array(joined)),
        }
    }
}

/// Returns its first argument, the list that a lambda is applied to. The other arguments are the
/// values that the lambda captures.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct LambdaInput {
    signature: Signature,
}

impl Default for LambdaInput {
    fn default() -> Self {
        Self { signature: Signature::variadic_any(Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for LambdaInput {
    fn name(&self) -> &str {
        "lambda_input"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        first(types).cloned()
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        first(args.arg_fields).map(Arc::clone)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        first(&args.args).cloned()
    }
}

fn first<T>(args: &[T]) -> Result<&T> {
    args.first().ok_or_else(|| internal_datafusion_err!("a lambda has no input"))
}
