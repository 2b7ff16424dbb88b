//! The typed columns of monoid tables, such as `_number`.
//!
//! A table gains such a column only in a query that cannot be resolved without it. `select *`
//! therefore keeps its columns, and a name such as `_count` keeps any other meaning that it has.

use std::sync::Arc;

use breccia_monoid::{Monoid, NumberType, ScalarType};
use breccia_types::{ColumnType, Table, TableKind};
use datafusion::catalog::SchemaProvider;
use datafusion::common::{DataFusionError, Result, SchemaError};

use crate::relation::Relation;

/// The column of a monoid's principal number.
pub(crate) const NUMBER: &str = "_number";

/// The columns for all fields that [`type_of`] knows.
const FIELD_COLUMNS: &str = "_count _sum _mean _min _max _variance _stddev _sample_variance \
    _sample_stddev _estimate _relative_error _cardinality _total _error_bound _timestamp_micros \
    _p25 _p50 _p75 _p90 _p95 _p99 _p999";

/// A number in the readable form of a state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StateColumn {
    pub(crate) name: String,
    /// The field of the readable form, or `None` if the form is itself the number.
    pub(crate) field: Option<String>,
    pub(crate) column_type: ColumnType,
}

impl StateColumn {
    /// Returns all columns that the table can have.
    pub(crate) fn all(table: &Table) -> Vec<Self> {
        let names = [NUMBER].into_iter().chain(FIELD_COLUMNS.split(' '));
        names.filter_map(|name| Self::named(table, name)).collect()
    }

    /// Returns the column of this name, if the table has one.
    pub(crate) fn named(table: &Table, name: &str) -> Option<Self> {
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

/// Adds the column that `error` misses to all tables that can have it. Returns whether there were
/// any, in which case the query must be resolved again.
pub(crate) async fn add_missing_column(
    schema: &dyn SchemaProvider,
    error: &DataFusionError,
) -> Result<bool> {
    let DataFusionError::SchemaError(cause, _) = error.find_root() else { return Ok(false) };
    let SchemaError::FieldNotFound { field, .. } = cause.as_ref() else { return Ok(false) };
    let mut has_added = false;
    for name in schema.table_names() {
        if let Some(table) = schema.table(&name).await?
            && let Some(relation) = table.downcast_ref::<Relation>()
            && let Some(wider) = relation.with_state_column(&field.name)
        {
            schema.deregister_table(&name)?;
            schema.register_table(name, Arc::new(wider))?;
            has_added = true;
        }
    }
    Ok(has_added)
}
