//! Conditions that discard rows and whole segments before the operators of a stage see them.
//!
//! A sieve may let rows pass that the query does not need, but it never discards one that it does.
//! Sieves come from the stage's own comparisons with constants, and from the keys that a join has
//! read on its other side. They work on *ordinals*: 64-bit integers that stand for values.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float64Type, Int64Type, TimeUnit,
    TimestampMicrosecondType,
};
use datafusion::common::ScalarValue;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_plan::expressions::{BinaryExpr, Column, Literal};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::JOIN_LOOKUP_KEYS_MAX;

/// The size of the largest Bloom filter, in 64-bit words. It holds about half a million keys.
const WORDS_MAX: usize = 1 << 16;
/// A filter is halved for as long as at most this percentage of its bits is set.
const SPARSE_PERCENT: usize = 8;
/// A filter with a higher percentage of its bits set would discard too few rows.
const SATURATED_PERCENT: usize = 40;
/// The memory of the keys that are kept for lookups.
const VALUES_BYTES_MAX: usize = 512 << 10;

/// A condition on one column of a scan.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Sieve {
    /// The position among the columns that the scan reads.
    pub(crate) column: usize,
    range: RangeInclusive<i64>,
    keys: Option<Bloom>,
    /// On the node that runs the join, the keys themselves if they are few.
    #[serde(skip)]
    pub(crate) values: Option<Arc<[ScalarValue]>>,
}

/// A Bloom filter in which each key sets three bits of one word. The length is a power of two.
#[derive(Debug, Clone)]
struct Bloom(Arc<[u64]>);

/// Collects the values of a join key.
pub(crate) struct Keys {
    words: Vec<u64>,
    least: i64,
    most: i64,
    /// The keys so far, with repetitions, until they are too many for lookups.
    values: Option<Vec<ScalarValue>>,
    values_bytes: usize,
}

/// Whether [`ordinals`] supports a type, and keeps the order of its values.
pub(crate) const fn has_ordered_ordinals(data_type: &DataType) -> bool {
    use DataType::{Date32, Decimal128, Float64, Int64, Timestamp};
    matches!(
        data_type,
        Int64 | Date32 | Decimal128(..) | Float64 | Timestamp(TimeUnit::Microsecond, _)
    )
}

/// Maps equal values to equal integers, or returns `None` for a type that is not supported. Text is
/// hashed; for other types, a larger value never gets a smaller integer.
pub(crate) fn ordinals(values: &ArrayRef) -> Option<Int64Array> {
    Some(match values.data_type() {
        DataType::Int64 => values.as_primitive::<Int64Type>().clone(),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            values.as_primitive::<TimestampMicrosecondType>().reinterpret_cast()
        }
        DataType::Date32 => values.as_primitive::<Date32Type>().unary(i64::from),
        DataType::Decimal128(..) => values.as_primitive::<Decimal128Type>().unary(|units| {
            i64::try_from(units).unwrap_or(if units < 0 { i64::MIN } else { i64::MAX })
        }),
        DataType::Float64 => values.as_primitive::<Float64Type>().unary(|float| {
            // Adding zero turns -0 into 0. The bits of negative floats sort in reverse.
            let bits = (float + 0.0).to_bits().cast_signed();
            if bits < 0 { bits ^ i64::MAX } else { bits }
        }),
        DataType::Utf8 => Int64Array::from_unary(values.as_string::<i32>(), |text| {
            xxh3_64(text.as_bytes()).cast_signed()
        }),
        _ => return None,
    })
}

impl Sieve {
    /// Returns a sieve for each column that a predicate compares with constants.
    pub(crate) fn of_predicate(predicate: &Arc<dyn PhysicalExpr>) -> Vec<Self> {
        let mut sieves = Vec::<Self>::new();
        for (column, range) in split_conjunction(predicate).into_iter().filter_map(bounds) {
            match sieves.iter_mut().find(|sieve| sieve.column == column) {
                Some(Self { range: known, .. }) => {
                    *known = *known.start().max(range.start())..=*known.end().min(range.end());
                }
                None => sieves.push(Self { column, range, keys: None, values: None }),
            }
        }
        sieves
    }

    /// Returns the same condition on another column.
    pub(crate) fn on(&self, column: usize) -> Self {
        Self { column, ..self.clone() }
    }

    /// Whether no value between these ordinals passes.
    pub(crate) fn excludes(&self, ordinals: &RangeInclusive<i64>) -> bool {
        ordinals.end() < self.range.start() || ordinals.start() > self.range.end()
    }

    /// Whether every value between these ordinals passes.
    pub(crate) fn includes(&self, ordinals: &RangeInclusive<i64>) -> bool {
        self.keys.is_none()
            && self.range.contains(ordinals.start())
            && self.range.contains(ordinals.end())
    }

    /// Returns the rows that pass all sieves, unless so many do that copying them is not worthwhile.
    /// `ordinals_of` returns those of a sieve's column, or `None` to skip the sieve.
    pub(crate) fn passing(
        sieves: &[Self],
        ordinals_of: impl Fn(&Self) -> Option<Int64Array>,
    ) -> Option<BooleanArray> {
        let mut sieves = Vec::from_iter(sieves);
        // Ranges are cheaper than Bloom filters, and small filters stay in the processor's cache.
        sieves.sort_by_key(|sieve| sieve.keys.as_ref().map(|Bloom(words)| words.len()));
        let mut passing = None;
        for sieve in sieves {
            if let Some(ordinals) = ordinals_of(sieve) {
                passing = Some(sieve.mask(ordinals.values(), passing.as_ref()));
            }
        }
        passing.filter(|it| it.count_set_bits() <= it.len() / 4 * 3).map(BooleanArray::from)
    }

    /// Returns the rows among the `earlier` ones that pass. A null may pass or not, because it
    /// satisfies no comparison and matches no key.
    fn mask(&self, ordinals: &[i64], earlier: Option<&BooleanBuffer>) -> BooleanBuffer {
        let (least, most) = (*self.range.start(), *self.range.end());
        match &self.keys {
            None => collect_bits(ordinals, earlier, |it| (least <= it) & (it <= most)),
            Some(Bloom(words)) => collect_bits(ordinals, earlier, |ordinal| {
                let (word, bits) = position(ordinal, words.len());
                words.get(word).is_none_or(|word| word & bits == bits)
            }),
        }
    }
}

/// Removes most of the rows that do not pass the sieves.
pub(crate) fn sifted(batch: RecordBatch, sieves: &[Sieve]) -> Result<RecordBatch, DataFusionError> {
    match Sieve::passing(sieves, |sieve| ordinals(batch.columns().get(sieve.column)?)) {
        Some(passing) => Ok(filter_record_batch(&batch, &passing)?),
        None => Ok(batch),
    }
}

fn collect_bits(
    ordinals: &[i64],
    earlier: Option<&BooleanBuffer>,
    passes: impl Fn(i64) -> bool,
) -> BooleanBuffer {
    if let Some(earlier) = earlier.filter(|it| it.count_set_bits() < it.len() / 2) {
        let mut words = vec![0_u64; ordinals.len().div_ceil(64)];
        for row in earlier.set_indices() {
            if let (Some(word), Some(ordinal)) = (words.get_mut(row / 64), ordinals.get(row)) {
                *word |= (u64::from(passes(*ordinal)) << (row % 64)).to_le();
            }
        }
        return BooleanBuffer::new(words.into(), 0, ordinals.len());
    }
    let mut truths = vec![false; ordinals.len()];
    for (truth, ordinal) in truths.iter_mut().zip(ordinals) {
        *truth = passes(*ordinal);
    }
    let own = BooleanBuffer::from(truths.as_slice());
    earlier.map_or_else(|| own.clone(), |earlier| earlier & &own)
}

/// Returns the column and the inclusive range of ordinals of a comparison with a constant.
fn bounds(condition: &Arc<dyn PhysicalExpr>) -> Option<(usize, RangeInclusive<i64>)> {
    let comparison = condition.downcast_ref::<BinaryExpr>()?;
    let (column, operator, constant) = match comparison.left().is::<Column>() {
        true => (comparison.left(), *comparison.op(), comparison.right()),
        false => (comparison.right(), comparison.op().swap()?, comparison.left()),
    };
    let constant = constant.downcast_ref::<Literal>()?.value();
    if matches!(constant, ScalarValue::Float64(Some(float)) if float.is_nan()) {
        return None;
    }
    let constant =
        has_ordered_ordinals(&constant.data_type()).then(|| constant.to_array().ok())??;
    let ordinal = ordinals(&constant)?.iter().next()??;
    let range = match operator {
        Operator::Eq => ordinal..=ordinal,
        Operator::Lt | Operator::LtEq => i64::MIN..=ordinal,
        Operator::Gt | Operator::GtEq => ordinal..=i64::MAX,
        _ => return None,
    };
    Some((column.downcast_ref::<Column>()?.index(), range))
}

/// Returns the word and the bits of a key. Nodes exchange filters, so this must never change.
#[inline]
fn position(ordinal: i64, words: usize) -> (usize, u64) {
    let product =
        u128::from(ordinal.cast_unsigned() ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
    #[expect(clippy::cast_possible_truncation, reason = "the halves are folded into one hash")]
    let hash = (product >> 64) as u64 ^ product as u64;
    let bits = 1 << (hash >> 58) | 1 << (hash >> 52 & 63) | 1 << (hash >> 46 & 63);
    (usize::try_from(hash >> 30 & 0xffff).unwrap_or(0) & words.wrapping_sub(1), bits)
}

impl Keys {
    pub(crate) fn new() -> Self {
        Self {
            words: vec![0; WORDS_MAX],
            least: i64::MAX,
            most: i64::MIN,
            values: Some(Vec::new()),
            values_bytes: 0,
        }
    }

    /// Returns `None` if the keys have a type without ordinals.
    pub(crate) fn add(&mut self, keys: &ArrayRef) -> Option<()> {
        for ordinal in ordinals(keys)?.iter().flatten() {
            let (word, bits) = position(ordinal, WORDS_MAX);
            self.words.get_mut(word).into_iter().for_each(|word| *word |= bits);
            (self.least, self.most) = (self.least.min(ordinal), self.most.max(ordinal));
        }
        self.values = self.values.take().and_then(|values| self.extended(values, keys));
        Some(())
    }

    fn extended(
        &mut self,
        mut values: Vec<ScalarValue>,
        keys: &ArrayRef,
    ) -> Option<Vec<ScalarValue>> {
        (values.len() + keys.len() <= JOIN_LOOKUP_KEYS_MAX).then_some(())?;
        for row in 0..keys.len() {
            let value = ScalarValue::try_from_array(keys, row).ok()?;
            self.values_bytes += value.size();
            values.push((self.values_bytes <= VALUES_BYTES_MAX).then_some(value)?);
        }
        Some(values)
    }

    /// Returns a sieve that passes these keys, for column 0.
    pub(crate) fn into_sieve(self) -> Sieve {
        let Self { mut words, least, most, values, .. } = self;
        let percent_set = |words: &[u64]| {
            let set: usize = words.iter().map(|word| word.count_ones() as usize).sum();
            set * 100 / (64 * words.len())
        };
        while words.len() > 1 && percent_set(&words) < SPARSE_PERCENT {
            let upper = words.split_off(words.len() / 2);
            words.iter_mut().zip(upper).for_each(|(word, other)| *word |= other);
        }
        let keys = (percent_set(&words) <= SATURATED_PERCENT).then(|| Bloom(words.into()));
        let values = values.map(|all| HashSet::<ScalarValue>::from_iter(all).into_iter().collect());
        Sieve { column: 0, range: least..=most, keys, values }
    }
}

impl Serialize for Bloom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let words: Vec<_> = self.0.iter().map(|word| word.to_le_bytes()).collect();
        serializer.serialize_str(&BASE64_STANDARD.encode(words.as_flattened()))
    }
}

impl<'de> Deserialize<'de> for Bloom {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        let bytes = bytes.map_err(D::Error::custom)?;
        Ok(Self(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()))
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::Float64Array;

    use super::*;

    #[test]
    fn every_key_passes_and_few_others_do_whatever_the_number_of_keys() {
        for (count, step) in [(1, 1), (100, 1 << 32), (5_000, 32), (400_000, 3)] {
            let mut keys = Keys::new();
            let members = Int64Array::from_iter_values((0..count).map(|key| 2 * key * step));
            keys.add(&(Arc::new(members.clone()) as _)).expect("supported");
            let sent = serde_json::to_vec(&keys.into_sieve()).expect("encodes");
            assert!(sent.len() < 200 + 8 * members.len(), "{count}: {}", sent.len());
            let sieve: Sieve = serde_json::from_slice(&sent).expect("decodes");
            assert_eq!(sieve.mask(members.values(), None).count_set_bits(), members.len());
            let others: Vec<_> = (0..10_000).map(|key| (2 * key + 1) * step).collect();
            let passed = sieve.mask(&others, None).count_set_bits();
            assert!(passed < 500, "{count}: {passed}");
        }
    }

    #[test]
    fn a_sieve_passes_only_rows_that_the_earlier_ones_have_passed() {
        let ordinals = Vec::from_iter(0..200);
        let sieve = Sieve { column: 0, range: 50..=150, keys: None, values: None };
        for step in [1, 2, 7] {
            let earlier = BooleanBuffer::collect_bool(200, |row| row % step == 0);
            let passing = Vec::from_iter(sieve.mask(&ordinals, Some(&earlier)).set_indices());
            assert_eq!(passing, Vec::from_iter((50..=150).filter(|row| row % step == 0)));
        }
    }

    #[test]
    fn the_ordinals_of_floats_keep_their_order() {
        let floats = [f64::NEG_INFINITY, -2.5, -1e-300, -0.0, 0.0, 1e-300, 3.0, f64::INFINITY];
        let ordinals = ordinals(&(Arc::new(Float64Array::from(floats.to_vec())) as _));
        let ordinals = ordinals.expect("supported");
        assert!(ordinals.values().is_sorted() && ordinals.value(3) == ordinals.value(4));
    }
}
