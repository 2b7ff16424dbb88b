//! The programs of a query as functions of its session.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use breccia_postgres_dialect::translate::{Form, Program, ProgramKind, WIDEN};
use breccia_postgres_values::{Error, SqlState, meter};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, new_null_array};
use datafusion::arrow::compute::{cast, concat, take};
use datafusion::arrow::datatypes::{DataType, UInt32Type};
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
use crate::limits::{BATCH_BYTES, FUNCTION_BYTES_MAX};
use crate::memory::scratch::{self, check_cancelled};
use crate::widths;

/// The number of rows between two checks for cancellation.
pub(super) const ROWS_PER_CHECK: usize = 16;
/// A result exists as a value, and in a buffer that grows by doubling.
const RESULT_COPIES: usize = 3;
/// The fewest rows, and their largest average size, for which repeated values are looked for.
const DICTIONARY_ROWS_MIN: usize = 128;
const DICTIONARY_VALUE_BYTES_MAX: usize = 64;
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
            None => metered(|| match self.call_for_each_value(&columns)? {
                Some(results) => Ok(results),
                None => self.call_for_each_row(&columns, rows),
            })
            .map(ColumnarValue::Array),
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
        let is_supported =
            matches!(self.program.form(), Form::Bool | Form::Int | Form::Float | Form::Text);
        let expr = self.program.expression().filter(|_| is_supported)?;
        Batch::new(columns, rows)?.values(expr).filter(|it| *it.data_type() == self.result)
    }

    /// Calls a program of one column once for each distinct value, if the values repeat.
    fn call_for_each_value(&self, columns: &[ArrayRef]) -> Result<Option<ArrayRef>> {
        let [column] = columns else { return Ok(None) };
        let rows = column.len();
        let is_worthwhile = rows >= DICTIONARY_ROWS_MIN
            && widths::of_array(column) <= rows * DICTIONARY_VALUE_BYTES_MAX
            && !column.data_type().is_floating()
            && !self.program.is_volatile();
        let encoding =
            DataType::Dictionary(DataType::UInt32.into(), column.data_type().clone().into());
        let Some(Ok(dictionary)) = is_worthwhile.then(|| cast(column, &encoding)) else {
            return Ok(None);
        };
        let dictionary = dictionary.as_dictionary::<UInt32Type>();
        let (mut keys, mut values) = (dictionary.keys().clone(), Arc::clone(dictionary.values()));
        let Some(null_key) = u32::try_from(values.len()).ok().filter(|_| values.len() <= rows / 2)
        else {
            return Ok(None);
        };
        if keys.null_count() > 0 {
            keys = keys.iter().map(|key| key.unwrap_or(null_key)).collect();
            values = concat(&[&values, &new_null_array(values.data_type(), 1)])?;
        }
        let results = self.call_for_each_row(std::slice::from_ref(&values), values.len())?;
        let is_small = widths::widest(&results) * rows <= BATCH_BYTES;
        Ok(is_small.then(|| take(&results, &keys, None)).transpose()?)
    }

    fn call_for_each_row(&self, columns: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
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
            charge.resize(widths::of_array(&array))?;
            scratch::keep(charge);
        }
        Ok(array)
    }
}
