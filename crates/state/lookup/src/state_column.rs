//! The typed columns of monoid tables, such as `_number`.

use breccia_monoid::{Monoid, NumberType, ScalarType};
use breccia_shard::cells::Cell;
use breccia_shard::reduce::Misfit;
use breccia_types::{ColumnType, Table, TableKind};

/// The column of a monoid's principal number.
pub const NUMBER: &str = "_number";

/// The columns for all fields that [`type_of`] knows.
const FIELD_COLUMNS: &str = "_count _sum _mean _min _max _variance _stddev _sample_variance \
    _sample_stddev _estimate _relative_error _cardinality _total _error_bound _timestamp_micros \
    _p25 _p50 _p75 _p90 _p95 _p99 _p999";

/// A number in the readable form of a state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateColumn {
    /// The name of the column.
    pub name: String,
    /// The field of the readable form, or `None` if the form is itself the number.
    pub field: Option<String>,
    /// The type of the number.
    pub column_type: ColumnType,
}

impl StateColumn {
    /// Returns all columns that the table can have.
    pub fn all(table: &Table) -> Vec<Self> {
        let names = [NUMBER].into_iter().chain(FIELD_COLUMNS.split(' '));
        names.filter_map(|name| Self::named(table, name)).collect()
    }

    /// Returns the column of this name, if the table has one.
    pub fn named(table: &Table, name: &str) -> Option<Self> {
        let TableKind::Monoid(monoid) = table.options.kind else { return None };
        let field =
            if name == NUMBER { principal_field(monoid) } else { Some(name.strip_prefix('_')?) };
        let column_type = type_of(monoid, field)?;
        Some(Self { name: name.to_owned(), field: field.map(str::to_owned), column_type })
    }
}

const fn principal_field(monoid: Monoid) -> Option<&'static str> {
    match monoid {
        Monoid::Mean(_) | Monoid::Moments => Some("mean"),
        Monoid::Distinct(_) => Some("estimate"),
        Monoid::Bitmap => Some("cardinality"),
        Monoid::CountMin(_) => Some("total"),
        _ => None,
    }
}

fn type_of(monoid: Monoid, field: Option<&str>) -> Option<ColumnType> {
    use Monoid::{Bitmap, Count, CountMin, Distinct, Max, Mean, Min, Moments, Quantiles, Sum};
    match (monoid, field) {
        (Count | Sum(NumberType::I64) | Min(ScalarType::I64) | Max(ScalarType::I64), None)
        | (Mean(_) | Moments | Quantiles(_), Some("count"))
        | (Mean(NumberType::I64), Some("sum"))
        | (Distinct(_), Some("estimate"))
        | (Bitmap, Some("cardinality" | "min" | "max"))
        | (CountMin(_), Some("total" | "error_bound"))
        | (Monoid::Last, Some("timestamp_micros")) => Some(ColumnType::Integer),
        (Sum(NumberType::F64) | Min(ScalarType::F64) | Max(ScalarType::F64), None)
        | (Mean(_) | Moments, Some("mean" | "sum"))
        | (Moments, Some("variance" | "stddev" | "sample_variance" | "sample_stddev"))
        | (Distinct(_) | Quantiles(_), Some("relative_error"))
        | (Quantiles(_), Some("min" | "max"))
        | (Quantiles(_), Some("p25" | "p50" | "p75" | "p90" | "p95" | "p99" | "p999")) => {
            Some(ColumnType::Float)
        }
        _ => None,
    }
}

/// Reads a number from the readable form of a monoid's state.
pub fn read_state_cell(
    presented: &serde_json::Value,
    column: &StateColumn,
) -> Result<Cell, Misfit> {
    let value = column.field.as_ref().map_or(Some(presented), |field| presented.get(field));
    let Some(value) = value.filter(|value| !value.is_null()) else { return Ok(Cell::Null) };
    let cell = if column.column_type == ColumnType::Integer {
        value.as_i64().map(Cell::Integer)
    } else {
        // NaN and the infinities are strings.
        value.as_f64().or_else(|| value.as_str()?.parse().ok()).map(Cell::Float)
    };
    cell.ok_or_else(|| {
        Misfit(format!("{} exceeds 64 bits; read _value instead", column.name).into())
    })
}
