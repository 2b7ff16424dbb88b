//! Encodes the values that Arrow's JSON encoder would distort, at any depth of a column.

use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, Int64Array};
use arrow_cast::cast;
use arrow_json::writer::{Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder};
use arrow_schema::{ArrowError, DataType, FieldRef, TimeUnit};

use super::hints::INTERVAL_BYTES;

const DAY_SECONDS: i64 = 86_400;

static DEFAULTS: LazyLock<EncoderOptions> = LazyLock::new(EncoderOptions::default);

/// Makes the encoders of one column, and notes the values whose form they change.
#[derive(Debug, Default)]
pub(super) struct Encoders {
    has_intervals: bool,
    /// The frequency, if the column holds pandas periods.
    frequency: Option<String>,
    has_durations: AtomicBool,
}

impl Encoders {
    pub(super) fn new(has_intervals: bool, frequency: Option<String>) -> Self {
        Self { has_intervals, frequency, ..Self::default() }
    }

    /// Returns the function that spells the column's periods as pandas does, if there is one.
    pub(super) fn period(&self) -> Option<fn(i128) -> String> {
        match self.frequency.as_deref()?.split('-').next()? {
            "Y" | "A" => Some(|n| format!("\"{}\"", 1970 + n)),
            "Q" => Some(|n| format!("\"{}Q{}\"", 1970 + n.div_euclid(4), n.rem_euclid(4) + 1)),
            "M" => Some(|n| format!("\"{}-{:02}\"", 1970 + n.div_euclid(12), n.rem_euclid(12) + 1)),
            _ => None,
        }
    }

    /// Describes the values that were not stored as the file has them.
    pub(super) fn notes(&self, name: &str) -> Vec<String> {
        let mut notes = Vec::new();
        if self.has_durations.load(Relaxed) {
            notes.push(format!("the durations in column {name} are read as seconds"));
        }
        if let Some(frequency) = self.frequency.as_ref().filter(|_| self.period().is_none()) {
            notes.push(format!(
                "column {name} is read as the number of pandas periods ({frequency}) since 1970; \
                 to import timestamps, convert it with to_timestamp() in pandas"
            ));
        }
        notes
    }
}

impl EncoderFactory for Encoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        Ok(Some(match array.data_type() {
            DataType::Duration(unit) => {
                self.has_durations.store(true, Relaxed);
                let values = integers(array)?;
                encoder(array, move |row, out| {
                    out.extend(seconds(values.value(row), *unit).bytes())
                })
            }
            DataType::FixedSizeBinary(INTERVAL_BYTES) if self.has_intervals => {
                let values = array.as_fixed_size_binary();
                encoder(array, move |row, out| out.extend(interval(values.value(row)).bytes()))
            }
            DataType::Int64 if let Some(spell) = self.period() => {
                let values = integers(array)?;
                encoder(array, move |row, out| out.extend(spell(values.value(row).into()).bytes()))
            }
            _ => return with_specials(field, array),
        }))
    }
}

/// Returns an encoder that writes NaN, the infinities and the time 24:00 as strings, if the array
/// has any of them.
fn with_specials<'a>(
    field: &'a FieldRef,
    array: &'a dyn Array,
) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
    let infinity = |is_negative| if is_negative { "-Infinity" } else { "Infinity" };
    // DuckDB writes infinite dates as the largest integer and its negation.
    let beyond = |largest: u64| -> Result<Vec<_>, ArrowError> {
        let spell = |value: i64| (value.unsigned_abs() >= largest).then(|| infinity(value < 0));
        Ok(integers(array)?.iter().map(|value| spell(value?)).collect())
    };
    let specials = match array.data_type() {
        DataType::Date32 => beyond(i32::MAX.unsigned_abs().into())?,
        DataType::Date64 | DataType::Timestamp(..) => beyond(i64::MAX.unsigned_abs())?,
        DataType::Time32(unit) | DataType::Time64(unit) => {
            let end = DAY_SECONDS * per_second(*unit);
            let times = integers(array)?;
            if times.iter().flatten().any(|time| !(0..=end).contains(&time)) {
                return Err(ArrowError::CastError("a time is outside the day".to_owned()));
            }
            times.iter().map(|time| (time? == end).then_some("24:00:00")).collect()
        }
        float if float.is_floating() => {
            let floats = cast(array, &DataType::Float64)?;
            let spell = |it: f64| if it.is_nan() { "NaN" } else { infinity(it < 0.0) };
            let floats = floats.as_primitive::<Float64Type>().iter();
            floats.map(|float| float.filter(|it| !it.is_finite()).map(spell)).collect()
        }
        _ => return Ok(None),
    };
    if specials.iter().all(Option::is_none) {
        return Ok(None);
    }
    let mut default = make_encoder(field, array, &DEFAULTS)?;
    Ok(Some(encoder(array, move |row, out| match specials.get(row).copied().flatten() {
        Some(text) => out.extend(format!("\"{text}\"").bytes()),
        None => default.encode(row, out),
    })))
}

fn encoder<'a>(
    array: &dyn Array,
    write: impl FnMut(usize, &mut Vec<u8>) + 'a,
) -> NullableEncoder<'a> {
    struct Closure<F>(F);
    impl<F: FnMut(usize, &mut Vec<u8>)> Encoder for Closure<F> {
        fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
            self.0(row, out);
        }
    }
    NullableEncoder::new(Box::new(Closure(write)), array.nulls().cloned())
}

fn integers(array: &dyn Array) -> Result<Int64Array, ArrowError> {
    Ok(cast(array, &DataType::Int64)?.as_primitive().clone())
}

const fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

/// Spells a duration as an exact number of seconds.
fn seconds(value: i64, unit: TimeUnit) -> String {
    let (length, per_second) = (value.unsigned_abs(), per_second(unit).unsigned_abs());
    let nanos = length % per_second * (1_000_000_000 / per_second);
    let text = format!("{}{}.{nanos:09}", if value < 0 { "-" } else { "" }, length / per_second);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Spells an interval as a JSON string that SQL can cast to an interval.
fn interval(bytes: &[u8]) -> String {
    let part = |at: usize| bytes.as_chunks().0.get(at).copied().map_or(0, u32::from_le_bytes);
    let (months, days, millis) = (part(0), part(1), part(2));
    let parts = [
        ((months / 12).to_string(), "year"),
        ((months % 12).to_string(), "month"),
        (days.to_string(), "day"),
        ((millis / 3_600_000).to_string(), "hour"),
        ((millis / 60_000 % 60).to_string(), "minute"),
        (seconds((millis % 60_000).into(), TimeUnit::Millisecond), "second"),
    ];
    let parts = parts.iter().filter(|(count, _)| count != "0");
    let parts = parts.map(|(n, unit)| format!("{n} {unit}{}", if n == "1" { "" } else { "s" }));
    let text = parts.collect::<Vec<_>>().join(" ");
    format!("\"{}\"", if text.is_empty() { "0 seconds" } else { &text })
}
