//! A cached column of a segment: its compression, and its file.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_store::Storable;
use bytes::Bytes;
use datafusion::arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, Int64Array, PrimitiveArray, RecordBatch,
    StringDictionaryBuilder,
};
use datafusion::arrow::buffer::Buffer;
use datafusion::arrow::compute::{FilterPredicate, cast, max, min};
use datafusion::arrow::datatypes::{
    ArrowNativeType, DataType, Date32Type, Decimal128Type, Field, Int64Type, Schema, UInt8Type,
    UInt16Type, UInt32Type,
};
use datafusion::arrow::ipc::reader::StreamDecoder;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::Result;

use crate::sieve::{has_ordered_ordinals, ordinals};

/// The names of the extremes in the metadata of a file's schema.
const EXTREMES: [&str; 2] = ["min", "max"];

/// A cached column of a segment.
pub(super) struct Column {
    /// The values, a dictionary of them, or, if the type is an unsigned integer, their offsets from
    /// the minimum.
    values: ArrayRef,
    /// The [`ordinals`] of the minimum and the maximum, if the type has ordered ones and the column
    /// has a value.
    pub(super) extremes: Option<RangeInclusive<i64>>,
    pub(super) is_packed: bool,
}

impl Column {
    pub(super) fn new(values: ArrayRef) -> Self {
        let ordinals = has_ordered_ordinals(values.data_type()).then(|| ordinals(&values));
        let extremes = ordinals.flatten().and_then(|it| Some(min(&it)?..=max(&it)?));
        Self { values, extremes, is_packed: false }
    }

    /// Returns the column in its smallest encoding.
    pub(super) fn packed(&self) -> Self {
        let packed = match self.values.data_type() {
            _ if self.is_packed => None,
            DataType::Utf8 => self.dictionary(),
            DataType::Float64 => None,
            _ => self.offsets(),
        };
        let values = packed.unwrap_or_else(|| Arc::clone(&self.values));
        Self { values, extremes: self.extremes.clone(), is_packed: true }
    }

    fn offsets(&self) -> Option<ArrayRef> {
        let (least, most) = self.extremes.clone()?.into_inner();
        // Decimals that are too large for an ordinal get the extreme ones.
        if self.values.data_type().is_decimal() && (least == i64::MIN || most == i64::MAX) {
            return None;
        }
        let values = ordinals(&self.values)?;
        match most.abs_diff(least) {
            ..=0xff => Some(narrow::<UInt8Type>(&values, least)),
            0x100..=0xffff => Some(narrow::<UInt16Type>(&values, least)),
            0x1_0000..=0xffff_ffff => Some(narrow::<UInt32Type>(&values, least)),
            _ => None,
        }
    }

    fn dictionary(&self) -> Option<ArrayRef> {
        let (mut dictionary, rows) =
            (StringDictionaryBuilder::<UInt16Type>::new(), self.values.len());
        for text in self.values.as_string::<i32>() {
            match text {
                None => dictionary.append_null(),
                Some(text) if usize::from(dictionary.append(text).ok()?) <= rows / 4 => {}
                Some(_) => return None,
            }
        }
        let mut dictionary = dictionary.finish();
        dictionary.shrink_to_fit();
        Some(Arc::new(dictionary))
    }

    /// Returns the values of the selected rows, or of all rows.
    pub(super) fn unpack(&self, to: &DataType, rows: Option<&FilterPredicate>) -> Result<ArrayRef> {
        let values = match rows {
            Some(rows) => rows.filter(&self.values)?,
            None => Arc::clone(&self.values),
        };
        let least = self.least();
        let widened: Option<ArrayRef> = match to {
            DataType::Decimal128(..) => {
                let units = widen::<Decimal128Type>(&values, |it| least.wrapping_add(it).into());
                units.map(|units| Arc::new(units.with_data_type(to.clone())) as _)
            }
            #[expect(clippy::cast_possible_truncation, reason = "the days were 32-bit integers")]
            DataType::Date32 => widen::<Date32Type>(&values, |it| least.wrapping_add(it) as i32)
                .map(|days| Arc::new(days) as _),
            _ => {
                widen::<Int64Type>(&values, |it| least.wrapping_add(it)).map(|it| Arc::new(it) as _)
            }
        };
        Ok(cast(&widened.unwrap_or(values), to)?)
    }

    /// Returns the [`ordinals`] of the values, if the type has them.
    pub(super) fn ordinals(&self) -> Option<Int64Array> {
        let least = self.least();
        match self.values.data_type() {
            DataType::Dictionary(_, text) => ordinals(&cast(&self.values, text).ok()?),
            _ => {
                widen(&self.values, |it| least.wrapping_add(it)).or_else(|| ordinals(&self.values))
            }
        }
    }

    fn least(&self) -> i64 {
        self.extremes.as_ref().map_or(0, |extremes| *extremes.start())
    }

    /// The size of the values, without the unused capacity of their buffers.
    pub(super) fn used_bytes(&self) -> usize {
        self.values.to_data().get_slice_memory_size().unwrap_or(usize::MAX)
    }

    pub(super) fn bytes(&self) -> usize {
        self.values.get_array_memory_size()
    }
}

/// A file is an Arrow IPC stream with one batch of the packed values.
impl Storable for Column {
    fn encode(&self) -> Option<Vec<u8>> {
        let Self { values, extremes, .. } = self.packed();
        let extremes = extremes.into_iter().flat_map(|it| [*it.start(), *it.end()]);
        let metadata =
            EXTREMES.into_iter().zip(extremes).map(|(name, it)| (name.into(), it.to_string()));
        let fields = vec![Field::new("values", values.data_type().clone(), true)];
        let schema = Schema::new_with_metadata(fields, metadata.collect::<HashMap<String, _>>());
        let mut writer = StreamWriter::try_new(Vec::new(), &schema).ok()?;
        writer.write(&RecordBatch::try_new(Arc::new(schema), vec![values]).ok()?).ok()?;
        writer.into_inner().ok()
    }

    fn decode(bytes: Bytes) -> Option<Self> {
        let batch = StreamDecoder::new().decode(&mut Buffer::from(bytes)).ok()??;
        let metadata = batch.schema_ref().metadata();
        let [least, most] = EXTREMES.map(|name| metadata.get(name)?.parse().ok());
        let extremes = least.zip(most).map(|(least, most)| least..=most);
        Some(Self { values: Arc::clone(batch.columns().first()?), extremes, is_packed: true })
    }
}

/// The value stored under a null is arbitrary, so the subtraction wraps around.
fn narrow<T: ArrowPrimitiveType>(values: &Int64Array, least: i64) -> ArrayRef {
    Arc::new(
        values.unary::<_, T>(|value| T::Native::usize_as(value.wrapping_sub(least).as_usize())),
    )
}

/// Converts each offset to a value. Returns `None` if the array does not hold offsets.
fn widen<T: ArrowPrimitiveType>(
    offsets: &ArrayRef,
    value: impl Fn(i64) -> T::Native,
) -> Option<PrimitiveArray<T>> {
    match offsets.data_type() {
        DataType::UInt8 => Some(offsets.as_primitive::<UInt8Type>().unary(|it| value(it.into()))),
        DataType::UInt16 => Some(offsets.as_primitive::<UInt16Type>().unary(|it| value(it.into()))),
        DataType::UInt32 => Some(offsets.as_primitive::<UInt32Type>().unary(|it| value(it.into()))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{Date32Array, Decimal128Array, StringArray};

    use super::*;
    use crate::relation::INSTANT;

    /// Bytes for each value when they are packed.
    fn packed(values: &ArrayRef) -> usize {
        let column = Column::new(Arc::clone(values)).packed();
        let stored = Column::decode(column.encode().expect("encodes").into()).expect("decodes");
        assert_eq!(stored.extremes, column.extremes);
        for column in [&column, &stored] {
            assert_eq!(&column.unpack(values.data_type(), None).expect("unpacks"), values);
            assert_eq!(column.ordinals(), ordinals(values));
        }
        column.bytes() / values.len()
    }

    #[test]
    fn columns_are_what_they_were_and_take_what_their_values_need() {
        let spans = [
            (0, 1),
            (255, 1),
            (256, 2),
            (65_535, 2),
            (65_536, 4),
            ((1 << 32) - 1, 4),
            (1 << 32, 8),
        ];
        for (span, bytes) in spans {
            for least in [i64::MIN, -3, i64::MAX - span] {
                let values = [Some(least + span), None, Some(least), Some(least + span / 2)];
                let values: ArrayRef = Arc::new(Int64Array::from(values.repeat(1_024)));
                assert_eq!(packed(&values), bytes, "{least} + {span}");
                assert_eq!(packed(&cast(&values, &INSTANT).expect("instants")), bytes);
            }
        }
        for values in [vec![None], vec![Some(i64::MIN), Some(i64::MAX)]] {
            packed(&(Arc::new(Int64Array::from(values)) as ArrayRef));
        }
        let days: ArrayRef = Arc::new(Date32Array::from([-3, 19_782].repeat(1_024)));
        assert_eq!(packed(&days), 2);
        for (units, bytes) in [([-5, 70_000], 4), ([1 << 70, (1 << 70) + 1], 16)] {
            let decimals = Decimal128Array::from(units.repeat(1_024));
            assert_eq!(packed(&(Arc::new(decimals) as ArrayRef)), bytes);
        }
        let few = StringArray::from([Some("Newark"), None, Some(""), Some("Zürich")].repeat(1_024));
        assert_eq!(packed(&(Arc::new(few) as ArrayRef)), 2);
        let many = StringArray::from_iter_values((0..70_000).map(|number| number.to_string()));
        packed(&(Arc::new(many) as ArrayRef));
    }
}
