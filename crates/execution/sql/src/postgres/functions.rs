//! The programs of a query as functions of its session.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use breccia_postgres_dialect::translate::{Form, Program, ProgramKind, WIDEN};
use breccia_postgres_values::{Error, SqlState, meter};
use datafusion::arrow::array::{ArrayRef, Decimal128Array};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::as_int64_array;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, ScalarValue, resources_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    AggregateUDF, ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility, create_udf,
};

use super::batches::Batch;
use super::errors::raised;
use super::{arrays, documents};
use crate::limits::FUNCTION_BYTES_MAX;
use crate::memory::scratch::{self, check_cancelled};

/// The number of rows between two checks for cancellation.
pub(super) const ROWS_PER_CHECK: usize = 16;
/// A result exists as a value, and in a buffer that grows by doubling.
const RESULT_COPIES: usize = 3;
const WIDE_INTEGER: DataType = DataType::Decimal128(19, 0);

/// Prepares a session for a translated query with these programs.
pub(crate) fn register(state: &mut SessionState, programs: &[Arc<Program>]) -> Result<()> {
    for program in programs {
        let function = Function::new(Arc::clone(program));
        if function.program.kind() == ProgramKind::Aggregate {
            state.register_udaf(Arc::new(AggregateUDF::new_from_impl(function)))?;
        } else {
            state.register_udf(Arc::new(ScalarUDF::new_from_impl(function)))?;
        }
    }
    Ok(())
}

/// Returns the functions that every translation may call.
pub(crate) fn built_in_functions() -> [Arc<ScalarUDF>; 2] {
    let takes = vec![DataType::Int64];
    let widening = create_udf(WIDEN, takes, WIDE_INTEGER, Volatility::Immutable, Arc::new(widen));
    [widening, documents::function()].map(Arc::new)
}

fn widen(arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    let [argument] = take_function_args(WIDEN, arguments)?;
    let ColumnarValue::Array(integers) = argument else {
        return argument.cast_to(&WIDE_INTEGER, None);
    };
    let wide: Decimal128Array = as_int64_array(integers.as_ref())?.unary(i128::from);
    Ok(ColumnarValue::Array(Arc::new(wide.with_data_type(WIDE_INTEGER))))
}

/// Charges the temporary values of `work` to this thread's query, and stops it even within a row if
/// the query is canceled.
pub(super) fn metered<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let Some(mut charge) = scratch::charge(0)? else { return work() };
    let grant = move |bytes: usize| {
        if charge.is_cancelled() {
            return Err(Error::new(SqlState::QUERY_CANCELED, "the query was canceled"));
        }
        if bytes <= charge.bytes() {
            return Ok(());
        }
        charge.resize(bytes).map_err(|error| Error::new(SqlState::OUT_OF_MEMORY, error.to_string()))
    };
    meter::run(Box::new(grant), work).map_err(raised)?
}

/// A scalar or aggregate program. Its name identifies it within its session.
#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) program: Arc<Program>,
    pub(super) signature: Signature,
    pub(super) result: DataType,
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.program.name() == other.program.name()
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.program.name().hash(state);
    }
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.program.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    /// As a constant, such rows would be copied by the optimizer, and would shorten all batches.
    fn should_evaluate_const(&self, _: &[&ScalarValue]) -> bool {
        self.program.form() != Form::List
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        let columns = call.args.into_iter().map(|argument| argument.into_array(rows));
        let columns = columns.collect::<Result<Vec<ArrayRef>>>()?;
        match self.call_for_batch(&columns, rows) {
            Some(results) => Ok(ColumnarValue::Array(results)),
            None => metered(|| self.call_for_each_row(&columns, rows)),
        }
    }
}

impl Function {
    pub(crate) fn new(program: Arc<Program>) -> Self {
        let volatility =
            if program.is_volatile() { Volatility::Volatile } else { Volatility::Immutable };
        Self {
            signature: Signature::any(program.inputs().len(), volatility),
            result: arrays::data_type(program.form()),
            program,
        }
    }

    fn call_for_batch(&self, columns: &[ArrayRef], rows: usize) -> Option<ArrayRef> {
        let is_supported = matches!(self.program.form(), Form::Bool | Form::Int | Form::Float);
        let expr = self.program.expression().filter(|_| is_supported)?;
        Batch::new(columns, rows)?.values(expr).filter(|it| *it.data_type() == self.result)
    }

    fn call_for_each_row(&self, columns: &[ArrayRef], rows: usize) -> Result<ColumnarValue> {
        let mut charge = scratch::charge(0)?;
        let mut inputs = Vec::new();
        let mut results = Vec::with_capacity(rows);
        let mut bytes = 0;
        let mut charged_bytes = 0;
        for at in 0..rows {
            if at % ROWS_PER_CHECK == 0 {
                check_cancelled()?;
            }
            arrays::read_row(columns, self.program.inputs(), at, &mut inputs).map_err(raised)?;
            let result = self.program.call(&inputs).map_err(raised)?;
            bytes += result.size_bytes();
            results.push(result);
            if bytes > FUNCTION_BYTES_MAX {
                return resources_err!(
                    "an expression returns more than {FUNCTION_BYTES_MAX} bytes for one batch of rows"
                );
            }
            if bytes > charged_bytes
                && let Some(charge) = &mut charge
            {
                charged_bytes = bytes + bytes / 4 + rows;
                charge.resize(charged_bytes * RESULT_COPIES)?;
            }
        }
        let array = arrays::collect(self.program.form(), &results);
        if let Some(mut charge) = charge {
            charge.resize(crate::widths::of_array(&array))?;
            scratch::keep(charge);
        }
        Ok(ColumnarValue::Array(array))
    }
}
