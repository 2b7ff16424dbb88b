//! Lets a query read the previous copies of tables.

use std::sync::Arc;

use breccia_node::Node;
use breccia_types::{RequestError, Table};

/// Adds the previous copies that a query may name to its tables.
pub(super) fn with_previous(
    node: &Node,
    mut tables: Vec<Arc<Table>>,
    is_named: impl Fn(&str) -> bool,
) -> Result<Vec<Arc<Table>>, RequestError> {
    for (copy, _) in
        node.replacements().previous_copies().into_iter().filter(|(copy, _)| is_named(&copy.name))
    {
        // The table was replaced after it was listed. This error restarts the query.
        if tables.iter().any(|table| table.id == copy.id) {
            return Err(RequestError::TableDropped { id: copy.id });
        }
        tables.push(Arc::new(copy));
    }
    Ok(tables)
}

/// Restarts a query whose table was replaced after it was listed, because its schema may be gone.
pub(super) fn check_live(
    node: &Node,
    tables: &[Arc<Table>],
    is_named: impl Fn(&str) -> bool,
) -> Result<(), RequestError> {
    for table in tables.iter().filter(|table| is_named(&table.name)) {
        if node.catalog().settled_table(&table.name).is_some_and(|live| live.id != table.id) {
            return Err(RequestError::TableDropped { id: table.id });
        }
    }
    Ok(())
}
