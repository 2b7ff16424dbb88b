//! `date_trunc` for the whole range of timestamps. As of version 56, DataFusion's implementation
//! uses nanoseconds internally, so its range ends in 2262.

use std::sync::{Arc, LazyLock};

use chrono::{DateTime, Datelike, NaiveDate};
use datafusion::arrow::array::{AsArray, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::{DataType, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

use crate::corrections::instants::INSTANT;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;
/// 1970 began on a Thursday.
const TO_MONDAY: i64 = 3 * DAY;

/// The function, for timestamps in microseconds.
pub(crate) fn date_trunc() -> Arc<ScalarUDF> {
    // Two calls are equal only if they share the implementation.
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let takes = vec![DataType::Utf8, INSTANT];
        Arc::new(create_udf("date_trunc", takes, INSTANT, Volatility::Immutable, Arc::new(invoke)))
    });
    Arc::clone(&FUNCTION)
}

fn invoke(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    let [ColumnarValue::Scalar(ScalarValue::Utf8(Some(unit))), instants] = args else {
        return exec_err!("the unit of date_trunc must be a constant");
    };
    let unit = unit.to_lowercase();
    if truncated(&unit, 0).is_none() {
        return exec_err!(
            "{unit:?} is not a valid unit for date_trunc; use a unit such as year, month, day or \
             hour"
        );
    }
    let instants = instants.to_array(1)?;
    let instants = instants.as_primitive::<TimestampMicrosecondType>().iter();
    let truncated = instants.map(|micros| truncated(&unit, micros?));
    Ok(ColumnarValue::Array(Arc::new(TimestampMicrosecondArray::from_iter(truncated))))
}

/// Truncates a timestamp to the start of its unit. Returns `None` if the unit is unknown.
fn truncated(unit: &str, micros: i64) -> Option<i64> {
    let to = |length: i64| micros.div_euclid(length).checked_mul(length);
    let to_month = |first_of: fn(u32) -> u32| {
        let date = DateTime::from_timestamp_micros(micros)?.date_naive();
        let first = NaiveDate::from_ymd_opt(date.year(), first_of(date.month0()) + 1, 1)?;
        Some(first.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros())
    };
    match unit {
        "microsecond" => Some(micros),
        "millisecond" => to(1_000),
        "second" => to(SECOND),
        "minute" => to(60 * SECOND),
        "hour" => to(3_600 * SECOND),
        "day" => to(DAY),
        "week" => Some((micros + TO_MONDAY).div_euclid(7 * DAY) * 7 * DAY - TO_MONDAY),
        "month" => to_month(|month| month),
        "quarter" => to_month(|month| month / 3 * 3),
        "year" => to_month(|_| 0),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::instant;

    use super::*;

    #[test]
    fn an_instant_is_cut_to_the_beginning_of_its_unit() {
        let micros = |text: &str| instant::parse(text).expect(text).instant.as_micros();
        for (unit, from, to) in [
            ("year", "9999-12-31 23:59:59", "9999-01-01"),
            ("quarter", "2024-05-06 07:08:09", "2024-04-01"),
            ("month", "1600-02-29 12:00", "1600-02-01"),
            ("week", "2024-05-06 07:08:09", "2024-05-06"),
            ("week", "1969-12-31", "1969-12-29"),
            ("day", "1601-01-01 00:00:01", "1601-01-01"),
            ("minute", "2024-05-06 07:08:09.5", "2024-05-06 07:08"),
        ] {
            assert_eq!(truncated(unit, micros(from)), Some(micros(to)), "{unit} of {from}");
        }
        assert_eq!(truncated("fortnight", 0), None);
    }
}
