//! The aggregate programs of a query, for groups and for windows.

use std::sync::Arc;

use breccia_postgres_dialect::translate::{Aggregation, Program};
use datafusion::arrow::array::{Array, ArrayRef};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::cast::as_binary_array;
use datafusion::common::{Result, ScalarValue, resources_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDFImpl, Signature};

use super::arrays;
use super::batches::Batch;
use super::errors::raised;
use super::functions::{Function, ROWS_PER_CHECK, metered};
use crate::limits::FUNCTION_BYTES_MAX;
use crate::memory::scratch::{self, check_cancelled};

/// Smaller growth is left to the operator, which accounts for its states after each batch.
const CHARGED_BYTES_MIN: usize = 1 << 10;

impl Function {
    fn start(&self, is_sliding: bool) -> Result<Box<dyn Accumulator>> {
        let program = Arc::clone(&self.program);
        let aggregation = Aggregation::new(Arc::clone(&program), is_sliding).map_err(raised)?;
        Ok(Box::new(Group { program, aggregation, is_sliding }))
    }
}

impl AggregateUDFImpl for Function {
    fn name(&self) -> &str {
        self.program.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format!("{}[state]", args.name), DataType::Binary, true))])
    }

    fn accumulator(&self, _: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.start(false)
    }

    fn create_sliding_accumulator(&self, _: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.start(true)
    }

    fn default_value(&self, _: &DataType) -> Result<ScalarValue> {
        self.start(false)?.evaluate()
    }
}

#[derive(Debug)]
struct Group {
    program: Arc<Program>,
    aggregation: Aggregation,
    is_sliding: bool,
}

/// Charges memory until the end of the batch, in which every group or frame may need as much.
fn charge(bytes: usize) -> Result<()> {
    if bytes >= CHARGED_BYTES_MIN
        && let Some(charge) = scratch::charge(bytes)?
    {
        scratch::keep(charge);
    }
    Ok(())
}

fn row_count(columns: &[ArrayRef]) -> usize {
    columns.first().map_or(0, Array::len)
}

impl Accumulator for Group {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let batch = Batch::new(columns, row_count(columns));
        if let Some((batch, summand)) = batch.zip(self.aggregation.summand())
            && let Some(sums) = batch.partial_sums(summand)
        {
            return sums.into_iter().try_for_each(|sum| self.aggregation.add(sum)).map_err(raised);
        }
        let bytes_before = self.size();
        let mut inputs = Vec::new();
        metered(|| {
            for at in 0..row_count(columns) {
                if at % ROWS_PER_CHECK == 0 {
                    check_cancelled()?;
                }
                arrays::read_row(columns, self.program.inputs(), at, &mut inputs)
                    .map_err(raised)?;
                self.aggregation.push(&inputs).map_err(raised)?;
                if self.size() > bytes_before + FUNCTION_BYTES_MAX {
                    return resources_err!(
                        "an aggregate collects more than {FUNCTION_BYTES_MAX} bytes from one batch of rows"
                    );
                }
            }
            Ok(())
        })?;
        charge(self.size().saturating_sub(bytes_before))
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        (0..row_count(columns)).for_each(|_| self.aggregation.pop());
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        self.is_sliding
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::Binary(Some(self.aggregation.state().map_err(raised)?))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for column in states {
            for state in as_binary_array(column.as_ref())?.iter().flatten() {
                self.aggregation.merge(state).map_err(raised)?;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        check_cancelled()?;
        let result = self.aggregation.result().map_err(raised)?;
        charge(result.size_bytes())?;
        ScalarValue::try_from_array(&arrays::collect(self.program.form(), &[result]), 0)
    }

    fn size(&self) -> usize {
        self.aggregation.size_bytes()
    }
}
