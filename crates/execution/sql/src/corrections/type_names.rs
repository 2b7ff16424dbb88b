//! The parts of a cast's type name that DataFusion 56 ignores: the precision of `float(53)`, and
//! the zone of `timestamptz`.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::Result;
use datafusion::logical_expr::planner::TypePlanner;
use datafusion::sql::sqlparser::ast::{self, ExactNumberInfo, TimezoneInfo};

/// The name of the target field of a cast to `timestamptz`. The field's type has no zone, so that
/// all timestamps in UTC have one type. The name does not appear in results.
pub(super) const WITH_ZONE: &str = "timestamptz";
/// The name of the target field of a cast to `timestamp`.
pub(super) const WITHOUT_ZONE: &str = "timestamp";

/// Plans the types of casts.
#[derive(Debug)]
pub(crate) struct PlanTypes;

impl TypePlanner for PlanTypes {
    fn plan_type_field(&self, written: &ast::DataType) -> Result<Option<FieldRef>> {
        let field = match written {
            ast::DataType::Float(ExactNumberInfo::Precision(bits))
                if *bits > u64::from(f32::MANTISSA_DIGITS) =>
            {
                Field::new("", DataType::Float64, true)
            }
            ast::DataType::Timestamp(digits, zone) => {
                let unit = match digits {
                    Some(0) => TimeUnit::Second,
                    Some(3) => TimeUnit::Millisecond,
                    Some(6) => TimeUnit::Microsecond,
                    Some(9) | None => TimeUnit::Nanosecond,
                    Some(_) => return Ok(None),
                };
                let name = match zone {
                    TimezoneInfo::Tz | TimezoneInfo::WithTimeZone => WITH_ZONE,
                    TimezoneInfo::None | TimezoneInfo::WithoutTimeZone => WITHOUT_ZONE,
                };
                Field::new(name, DataType::Timestamp(unit, None), true)
            }
            _ => return Ok(None),
        };
        Ok(Some(Arc::new(field)))
    }
}
