//! SQL functions for the states of monoid tables: `merge(state)` merges many states into one,
//! `present(state)` returns the readable form of a state, and `frequency(state, item)` estimates
//! the count of an item in a Count-Min sketch.

use std::sync::Arc;

use breccia_monoid::Monoid;
use breccia_postgres_dialect::own::states;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringBuilder, UInt64Builder};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, internal_err, plan_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, ScalarUDF, Signature, Volatility,
    create_udf,
};

use crate::json::failed;

/// The aggregate `merge`.
pub(crate) fn merge() -> AggregateUDF {
    let signature = Signature::exact(vec![DataType::Binary], Volatility::Immutable);
    AggregateUDF::new_from_impl(Merge { signature })
}

/// The function `present`.
pub(crate) fn present() -> ScalarUDF {
    create_udf(
        "present",
        vec![DataType::Binary],
        DataType::Utf8,
        Volatility::Immutable,
        Arc::new(presented),
    )
}

/// The function `frequency`.
pub(crate) fn frequency() -> ScalarUDF {
    create_udf(
        "frequency",
        vec![DataType::Binary, DataType::Utf8],
        DataType::UInt64,
        Volatility::Immutable,
        Arc::new(estimated),
    )
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Merge {
    signature: Signature,
}

impl AggregateUDFImpl for Merge {
    fn name(&self) -> &str {
        "merge"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Binary)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format!("{}[state]", args.name), DataType::Binary, true))])
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        match args.is_distinct {
            true => plan_err!("merge does not take distinct states"),
            false => Ok(Box::new(Merging::default())),
        }
    }
}

/// The states of a group so far. They are merged a few at a time.
#[derive(Debug, Default)]
struct Merging {
    state: Option<Vec<u8>>,
}

impl Merging {
    fn take(&mut self, states: &ArrayRef) -> Result<()> {
        let states = states.as_binary::<i32>();
        let own = self.state.take();
        let mut all = own.as_deref().into_iter().chain(states.iter().flatten()).peekable();
        let Some(first) = all.peek() else { return Ok(()) };
        let monoid = Monoid::of(first).map_err(|error| exec_datafusion_err!("{error}"))?;
        let merged = monoid.merge_all(all).map_err(|error| exec_datafusion_err!("{error}"))?;
        self.state = Some(merged);
        Ok(())
    }
}

impl Accumulator for Merging {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        match values {
            [states] => self.take(states),
            _ => internal_err!("merge takes one state"),
        }
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::Binary(self.state.clone())])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Binary(self.state.clone()))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.state.as_ref().map_or(0, Vec::capacity)
    }
}

fn presented(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    let [states] = args else { return plan_err!("present takes a state") };
    let states = states.to_array(1)?;
    let mut shown = StringBuilder::with_capacity(states.len(), 0);
    for state in states.as_binary::<i32>() {
        shown.append_option(state.map(states::present).transpose().map_err(failed)?);
    }
    Ok(ColumnarValue::Array(Arc::new(shown.finish())))
}

fn estimated(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    let arrays = ColumnarValue::values_to_arrays(args)?;
    let [states, items] = arrays.as_slice() else {
        return plan_err!("frequency takes a state and an item");
    };
    let mut counts = UInt64Builder::with_capacity(states.len());
    for (state, item) in states.as_binary::<i32>().iter().zip(items.as_string::<i32>()) {
        let count = state.zip(item).map(|(state, item)| states::frequency(state, item));
        counts.append_option(count.transpose().map_err(failed)?);
    }
    Ok(ColumnarValue::Array(Arc::new(counts.finish())))
}
