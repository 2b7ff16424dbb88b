//! Encodes the values that Arrow's JSON encoder would distort, at any depth of a column.

use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, Int64Array};
use arrow_cast::cast;
use arrow_json::writer::{Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder};
use arrow_schema::{ArrowError, DataType, FieldRef, TimeUnit};

use super::hints::INTERVAL_BYTES;

/// The days since 1970 whose years have four digits.
const CALENDAR_DAYS: Range<i64> = -719_528..2_932_897;
const DAY_SECONDS: i64 = 86_400;

static DEFAULTS: LazyLock<EncoderOptions> = LazyLock::new(EncoderOptions::default);

/// Makes the encoders of one column, and counts the values that they cannot preserve.
#[derive(Debug, Default)]
pub(super) struct Encoders {
    has_intervals: bool,
    /// The frequency, if the column holds pandas periods.
    frequency: Option<String>,
    has_durations: AtomicBool,
    not_finite: AtomicUsize,
    clamped: AtomicUsize,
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

    /// Returns how many NaNs and infinities were read as null.
    pub(super) fn not_finite(&self) -> u64 {
        self.not_finite.load(Relaxed) as u64
    }

    /// Describes the values that were not stored as the file has them.
    pub(super) fn notes(&self, name: &str) -> Vec<String> {
        let mut notes = Vec::new();
        if let count @ 1.. = self.not_finite() {
            notes.push(format!(
                "NaN or infinity in column {name} is read as null ({count} in total)"
            ));
        }
        if let count @ 1.. = self.clamped.load(Relaxed) {
            notes.push(format!(
                "a date in column {name} that is infinite, after 9999 or BC is read as 9999-12-31 \
                 or 0001-01-01 ({count} in total)"
            ));
        }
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

    /// Returns an encoder for dates or times, if some are outside the range that can be written.
    fn clamping<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        const MOMENTS: [&str; 2] = ["0001-01-01T00:00:00", "9999-12-31T23:59:59.999999"];
        let (days, per_day, [first, last]) = match array.data_type() {
            DataType::Date32 => (CALENDAR_DAYS, 1, ["0001-01-01", "9999-12-31"]),
            DataType::Date64 => (CALENDAR_DAYS, DAY_SECONDS * 1_000, MOMENTS),
            DataType::Timestamp(unit, _) => {
                (CALENDAR_DAYS, DAY_SECONDS * per_second(*unit), MOMENTS)
            }
            DataType::Time32(unit) | DataType::Time64(unit) => {
                (0..1, DAY_SECONDS * per_second(*unit), ["00:00:00", "24:00:00"])
            }
            _ => return Ok(None),
        };
        // DuckDB writes the infinities as the largest integer and its negation.
        let start = days.start.saturating_mul(per_day).max(1 - i64::MAX);
        let (valid, values) = (start..days.end.saturating_mul(per_day), integers(array)?);
        let outside: Vec<_> = values.iter().flatten().filter(|it| !valid.contains(it)).collect();
        if outside.is_empty() {
            return Ok(None);
        } else if days == CALENDAR_DAYS {
            self.clamped.fetch_add(outside.len(), Relaxed);
        } else if outside.iter().any(|time| *time != valid.end) {
            return Err(ArrowError::CastError("a time is outside the day".to_owned()));
        }
        let zone = if let DataType::Timestamp(_, Some(_)) = array.data_type() { "Z" } else { "" };
        let mut default = make_encoder(field, array, &DEFAULTS)?;
        Ok(Some(encoder(array, move |row, out| match values.value(row) {
            value if valid.contains(&value) => default.encode(row, out),
            ..0 => out.extend(format!("\"{first}{zone}\"").bytes()),
            _ => out.extend(format!("\"{last}{zone}\"").bytes()),
        })))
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
            float if float.is_floating() => {
                let floats = cast(array, &DataType::Float64)?;
                let floats = floats.as_primitive::<Float64Type>().iter().flatten();
                self.not_finite.fetch_add(floats.filter(|it| !it.is_finite()).count(), Relaxed);
                return Ok(None);
            }
            _ => return self.clamping(field, array),
        }))
    }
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
