//! Recovers what the Arrow types of a Parquet file omit: the months of intervals, and the units,
//! periods and indexes that pyarrow and pandas describe in the file's metadata.

use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef};
use parquet::basic::{ConvertedType, Type as Physical};
use parquet::file::metadata::FileMetaData;
use parquet::schema::types::{Type, TypePtr};
use serde_json::Value;

/// The size of an interval: months, days and milliseconds, each in 32 bits.
pub(super) const INTERVAL_BYTES: i32 = 12;

/// A named index of pandas that is stored as a range instead of a column.
pub(super) struct RangeIndex {
    pub(super) name: String,
    pub(super) next: i64,
    pub(super) step: i64,
}

impl RangeIndex {
    pub(super) fn of(file: &FileMetaData) -> Option<Self> {
        let pandas = file.key_value_metadata()?.iter().find(|it| it.key == "pandas")?;
        let pandas: Value = serde_json::from_str(pandas.value.as_ref()?).ok()?;
        let index = pandas.get("index_columns")?.get(0)?;
        let name = index.get("name")?.as_str()?.to_owned();
        let number = |name: &str| index.get(name)?.as_i64();
        let (next, stop, step) = (number("start")?, number("stop")?, number("step")?);
        // A program that filters or splits the rows leaves the range as it was.
        let rows = (step != 0).then(|| stop.abs_diff(next).div_ceil(step.unsigned_abs()))?;
        let is_free = file.schema().get_fields().iter().all(|field| field.name() != name);
        (is_free && i64::try_from(rows) == Ok(file.num_rows())).then_some(Self { name, next, step })
    }
}

/// Returns the frequency of a column of pandas periods, such as `M` or `Q-DEC`.
pub(super) fn period_frequency(written: &Field) -> Option<String> {
    written.extension_type_name().filter(|name| *name == "pandas.period")?;
    let metadata: Value = serde_json::from_str(written.extension_type_metadata()?).ok()?;
    Some(metadata.get("freq")?.as_str()?.to_owned())
}

/// Returns a field whose integers have the temporal types that they had when they were written.
pub(super) fn with_units(plain: &FieldRef, written: &Field) -> FieldRef {
    use DataType::{FixedSizeList, Int64, LargeList, LargeListView, List, ListView, Map, Struct};
    let written = match written.data_type() {
        DataType::Dictionary(_, values) => values,
        other => other,
    };
    let data_type = match (plain.data_type(), written) {
        (Int64, temporal) if temporal.is_temporal() => temporal.clone(),
        (
            List(item),
            List(own) | LargeList(own) | ListView(own) | LargeListView(own) | FixedSizeList(own, _),
        ) => List(with_units(item, own)),
        (Map(entry, is_sorted), Map(own, _)) => Map(with_units(entry, own), *is_sorted),
        (Struct(fields), Struct(own)) => {
            Struct(fields.iter().zip(own).map(|(field, own)| with_units(field, own)).collect())
        }
        (other, _) => other.clone(),
    };
    Arc::new(plain.as_ref().clone().with_data_type(data_type))
}

pub(super) fn has_intervals(field: &Type) -> bool {
    match field {
        Type::GroupType { fields, .. } => fields.iter().any(|field| has_intervals(field)),
        leaf => leaf.get_basic_info().converted_type() == ConvertedType::INTERVAL,
    }
}

/// Returns a schema whose intervals are plain bytes, because the Arrow reader drops their months.
pub(super) fn with_raw_intervals(field: &TypePtr) -> parquet::errors::Result<TypePtr> {
    Ok(Arc::new(match field.as_ref() {
        _ if !has_intervals(field) => return Ok(Arc::clone(field)),
        Type::GroupType { basic_info, fields } => Type::GroupType {
            basic_info: basic_info.clone(),
            fields: fields.iter().map(with_raw_intervals).collect::<Result<_, _>>()?,
        },
        leaf => Type::primitive_type_builder(leaf.name(), Physical::FIXED_LEN_BYTE_ARRAY)
            .with_length(INTERVAL_BYTES)
            .with_repetition(leaf.get_basic_info().repetition())
            .build()?,
    }))
}
