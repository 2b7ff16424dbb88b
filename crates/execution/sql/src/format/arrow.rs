//! Encodes rows as an Arrow IPC stream.

use std::sync::Arc;

use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{
    Context, Error, Interval, Modifier, Result, SqlState, Type, Value, text,
};
use datafusion::arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, ListArray, PrimitiveArray, RecordBatch,
    RecordBatchOptions, StringArray,
};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Decimal128Type, Decimal256Type, DecimalType, Field,
    Float32Type, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    IntervalUnit, Schema, SchemaRef, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
    i256,
};
use datafusion::arrow::ipc::writer::StreamWriter;

/// The digits after the point of a `numeric` that no narrower decimal is known to hold.
const WIDE_SCALE: u8 = 38;
const SIGNIFICANT_DIGITS_MIN: usize = 17;
/// Arrow has no time `24:00`.
const DAY_MICROS: i64 = 86_400_000_000;
const WIDE: DataType =
    DataType::Decimal256(Decimal256Type::MAX_PRECISION, WIDE_SCALE.cast_signed());

pub(super) struct ArrowWriter {
    stream: StreamWriter<Vec<u8>>,
    schema: SchemaRef,
    types: Vec<Type>,
}

/// The values of one column, or the items of its arrays.
struct Column<'a> {
    name: &'a str,
    ty: Type,
    values: Vec<&'a Value>,
}

impl ArrowWriter {
    pub(super) fn new(columns: &[Output]) -> Result<Self> {
        let schema = Arc::new(Schema::new(Vec::from_iter(columns.iter().map(field))));
        let stream = StreamWriter::try_new(Vec::new(), &schema).map_err(Error::internal)?;
        Ok(Self { stream, schema, types: columns.iter().map(|column| column.ty).collect() })
    }

    pub(super) fn encode(&mut self, rows: &[Vec<Value>], context: &Context) -> Result<Vec<u8>> {
        let mut arrays = Vec::new();
        for (at, (field, &ty)) in self.schema.fields().iter().zip(&self.types).enumerate() {
            let values = rows.iter().filter_map(|row| row.get(at)).collect();
            let column = Column { name: field.name(), ty, values };
            arrays.push(column.array(field.data_type(), context)?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options)
            .and_then(|batch| self.stream.write(&batch))
            .map_err(Error::internal)?;
        Ok(std::mem::take(self.stream.get_mut()))
    }

    pub(super) fn finish(self) -> Result<Vec<u8>> {
        self.stream.into_inner().map_err(Error::internal)
    }
}

fn field(column: &Output) -> Field {
    let field = Field::new(&column.name, data_type(column.ty, column.modifier), true);
    if !matches!(column.ty, Type::JSON | Type::JSONB) {
        return field;
    }
    field.with_metadata([("ARROW:extension:name", "arrow.json"), ("ARROW:extension:metadata", "")])
}

fn data_type(ty: Type, modifier: Modifier) -> DataType {
    match ty {
        Type::BOOL => DataType::Boolean,
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => DataType::Int64,
        Type::FLOAT4 => DataType::Float32,
        Type::FLOAT8 => DataType::Float64,
        Type::NUMERIC => narrow_decimal(modifier).unwrap_or(WIDE),
        Type::BYTEA => DataType::Binary,
        Type::DATE => DataType::Date32,
        Type::TIME => DataType::Time64(TimeUnit::Microsecond),
        Type::TIMESTAMP => DataType::Timestamp(TimeUnit::Microsecond, None),
        Type::TIMESTAMPTZ => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        Type::INTERVAL => DataType::Interval(IntervalUnit::MonthDayNano),
        _ => match ty.element() {
            Some(item) => DataType::new_list(data_type(item, modifier), true),
            None => DataType::Utf8,
        },
    }
}

fn narrow_decimal(modifier: Modifier) -> Option<DataType> {
    let precision = u8::try_from(modifier.numeric_precision()?).ok()?;
    let scale = u8::try_from(modifier.numeric_scale()?).ok()?;
    (scale <= precision && precision <= Decimal128Type::MAX_PRECISION)
        .then_some(DataType::Decimal128(precision, scale.cast_signed()))
}

impl Column<'_> {
    #[expect(clippy::cast_possible_truncation, reason = "an `f32` holds a `real` exactly")]
    fn array(&self, to: &DataType, context: &Context) -> Result<ArrayRef> {
        let present = self.values.iter().map(|value| (!value.is_null()).then_some(*value));
        match to {
            DataType::Boolean => {
                Ok(Arc::new(present.map(|value| value?.bool().ok()).collect::<BooleanArray>()))
            }
            DataType::Binary => {
                Ok(Arc::new(present.map(|value| value?.bytes().ok()).collect::<BinaryArray>()))
            }
            DataType::Int64 => self.primitives::<Int64Type>(to, |it| it.int().ok()),
            DataType::Float32 => {
                self.primitives::<Float32Type>(to, |it| Some(it.float().ok()? as f32))
            }
            DataType::Float64 => self.primitives::<Float64Type>(to, |it| it.float().ok()),
            DataType::Decimal128(precision, scale) => self.primitives::<Decimal128Type>(to, |it| {
                let units = it.numeric().ok()?.to_mantissa(scale.unsigned_abs().into())?;
                Decimal128Type::is_valid_decimal_precision(units, *precision).then_some(units)
            }),
            DataType::Decimal256(..) => {
                self.primitives::<Decimal256Type>(to, |it| wide_units(it, context))
            }
            DataType::Date32 => self.primitives::<Date32Type>(to, |it| it.date().ok()?.to_unix()),
            DataType::Time64(_) => self.primitives::<Time64MicrosecondType>(to, |it| {
                Some(it.time().ok()?.0).filter(|micros| *micros < DAY_MICROS)
            }),
            DataType::Timestamp(..) => {
                self.primitives::<TimestampMicrosecondType>(to, |it| it.timestamp().ok()?.to_unix())
            }
            DataType::Interval(_) => self.primitives::<IntervalMonthDayNanoType>(to, |it| {
                let Interval { months, days, micros } = it.interval().ok()?;
                Some(IntervalMonthDayNano::new(months, days, micros.checked_mul(1_000)?))
            }),
            DataType::List(item) => {
                let lists = self.values.iter().map(|value| value.array().unwrap_or_default());
                let offsets = OffsetBuffer::from_lengths(lists.clone().map(<[Value]>::len));
                let ty = self.ty.element().unwrap_or(self.ty);
                let items = Column { name: self.name, ty, values: lists.flatten().collect() };
                let items = items.array(item.data_type(), context)?;
                let valid = NullBuffer::from_iter(present.map(|value| value.is_some()));
                let lists = ListArray::try_new(Arc::clone(item), offsets, items, Some(valid));
                Ok(Arc::new(lists.map_err(Error::internal)?))
            }
            _ => {
                let text = |value: &Value| match value {
                    Value::Text(text) => Ok(Arc::clone(text)),
                    _ => text::to_string(value, self.ty, context).map(Arc::from),
                };
                let texts = present.map(|value| value.map(text).transpose());
                Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
            }
        }
    }

    /// Converts each value that is not null, and fails if `convert` returns `None`.
    fn primitives<T: ArrowPrimitiveType>(
        &self,
        to: &DataType,
        convert: impl Fn(&Value) -> Option<T::Native>,
    ) -> Result<ArrayRef> {
        let unfit = || {
            let message = format!("a value of column \"{}\" does not fit Arrow's {to}", self.name);
            Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message)
                .with_hint("Round the column, or cast it to another type, such as text.")
        };
        let natives = self.values.iter().map(|value| match value {
            Value::Null => Ok(None),
            value => convert(value).map(Some).ok_or_else(unfit),
        });
        let array: PrimitiveArray<T> = natives.collect::<Result<_>>()?;
        Ok(Arc::new(array.with_data_type(to.clone())))
    }
}

/// Returns the digits of a `numeric` at [`WIDE_SCALE`]. Further places are rounded, unless that would
/// leave fewer significant digits than a float has.
fn wide_units(value: &Value, context: &Context) -> Option<i256> {
    let number = value.numeric().ok()?;
    let rounded = Value::Numeric(number.round(WIDE_SCALE.into()).ok()?);
    let digits = text::to_string(&rounded, Type::NUMERIC, context).ok()?.replace('.', "");
    let units = i256::from_string(&digits)?;
    let is_precise = number.min_scale() <= WIDE_SCALE.into()
        || digits.trim_start_matches(['-', '0']).len() >= SIGNIFICANT_DIGITS_MIN;
    (is_precise && Decimal256Type::is_valid_decimal_precision(units, Decimal256Type::MAX_PRECISION))
        .then_some(units)
}
