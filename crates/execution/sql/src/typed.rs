//! Reads tables that have a schema.
//!
//! A query is planned for the schemas that its node knows. Each shard reads its rows under the
//! schema in its own snapshot, and rejects a stage whose columns have another meaning there.
//! Conditions on the primary key become key ranges, which a shard can `walk` until it has the
//! first rows in the key's order.

mod walk;

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_node::Node;
use breccia_schema::{Rewrite, Schema, committed_revision, is_draft};
use breccia_shard::reduce::{ReduceError, Rows};
use breccia_shard::schema_rules::{revision_in, schema_in};
use breccia_types::{Column, RequestError, Table, TableId};

pub(crate) use self::walk::{Walked, walk};
use crate::relation::{Scan, Source};
pub(crate) use breccia_lookup::{KeyLimit, PrimaryKey};

/// The schemas of the typed tables that a query can read.
pub(crate) type Schemas = BTreeMap<TableId, Arc<Schema>>;

/// Returns the schemas that a node knows for these tables.
pub(crate) fn schemas_of(node: &Node, tables: &[Arc<Table>]) -> Schemas {
    tables
        .iter()
        .filter_map(|table| Some((table.id, node.catalog().schema_of(table.id)?)))
        .collect()
}

/// Returns the schema under which a scan decodes a shard's rows, if they have one.
///
/// # Errors
/// [`RequestError::SchemaChanged`] if a column of the scan has another meaning in the shard.
pub(crate) fn installed(scan: &Scan, rows: &Rows<'_>) -> Result<Option<Arc<Schema>>, ReduceError> {
    let id = scan.table.id;
    let (shard, _) = rows.shard();
    let planned = scan.typed.as_ref();
    let revision = planned.map(|schema| committed_revision(schema.revision));
    if revision_in(shard, id)? == revision {
        return Ok(planned.cloned());
    }
    let installed = schema_in(shard, id)?;
    let is_committing = installed.as_ref().is_some_and(|schema| is_draft(schema.revision));
    if is_committing || !can_serve(installed.as_deref(), scan) {
        return Err(ReduceError::Stated(RequestError::SchemaChanged { id }));
    }
    Ok(installed)
}

fn can_serve(installed: Option<&Schema>, scan: &Scan) -> bool {
    let planned = scan.typed.as_deref().filter(|schema| schema.is_enforced());
    let Some(installed) = installed.filter(|schema| schema.is_enforced()) else {
        return planned.is_none();
    };
    scan.members().all(|Column { name, column_type, .. }| {
        let Some(own) = installed.column(name) else { return false };
        match planned.and_then(|schema| schema.column(name)) {
            Some(other) => {
                own.id == other.id && own.ty == other.ty && own.modifier == other.modifier
            }
            None => own.mirror_type() == *column_type,
        }
    })
}

/// Whether the rewrite in progress can change the values of any of these columns.
pub(crate) fn needs_rewrite<'s>(
    schema: &Schema,
    sources: impl IntoIterator<Item = &'s Source>,
) -> bool {
    sources.into_iter().any(|source| {
        schema.rewrites().iter().any(|rewrite| match rewrite {
            Rewrite::Pack => false,
            _ if *source == Source::Value => true,
            Rewrite::Fill { column, .. }
            | Rewrite::Rename { column, .. }
            | Rewrite::Cast { column, .. } => {
                schema.column_with_id(*column).is_some_and(|it| it.name == source.name())
            }
            Rewrite::Drop { .. } => false,
        })
    })
}
