//! The typed columns of monoid tables, such as `_number`.
//!
//! A table gains such a column only in a query that cannot be resolved without it. `select *`
//! therefore keeps its columns, and a name such as `_count` keeps any other meaning that it has.

use std::sync::Arc;

pub(crate) use breccia_lookup::{NUMBER, StateColumn};
use datafusion::catalog::SchemaProvider;
use datafusion::common::{DataFusionError, Result, SchemaError};

use crate::relation::Relation;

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
