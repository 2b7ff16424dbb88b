//! An import into a typed table, whose rows get their keys, defaults and identities here.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_node::Node;
use breccia_node::typed::TypedTables;
use breccia_schema::{ColumnId, Error, SqlState, violation};
use breccia_shard::typed::{RowCompleter, Spelling};
use breccia_types::{RequestError, Table, Timestamp};
use bytes::Bytes;

use crate::http::command::{Content, RowCommand};

/// The state of an import into a typed table.
pub(super) struct TypedImport {
    node: Node,
    tables: TypedTables,
    table: Arc<Table>,
    completer: RowCompleter,
    /// The value of `now()` in defaults.
    started_at: Timestamp,
    /// The highest value that rows have supplied for each identity since it was last raised.
    unraised: BTreeMap<ColumnId, i64>,
    has_raised: bool,
    is_json: bool,
}

impl TypedImport {
    /// Returns `None` if the table has no schema.
    pub(super) fn start(node: &Node, table: &Arc<Table>, is_json: bool) -> Option<Self> {
        Some(Self {
            completer: RowCompleter::new(node.catalog().schema_of(table.id)?, is_json),
            node: node.clone(),
            tables: node.typed_tables(),
            table: Arc::clone(table),
            started_at: node.clock().now(),
            unraised: BTreeMap::new(),
            has_raised: false,
            is_json,
        })
    }

    /// Brings a row into its stored form. Returns whether its key contains a new identity.
    pub(super) async fn complete(
        &mut self,
        command: &mut RowCommand,
    ) -> Result<bool, RequestError> {
        let Some(schema) = self.node.catalog().schema_of(self.table.id) else { return Ok(false) };
        if !Arc::ptr_eq(&schema, self.completer.schema()) {
            self.completer = RowCompleter::new(Arc::clone(&schema), self.is_json);
        }
        match command {
            RowCommand::Put { key, content: Content::Value(value), .. } => {
                self.complete_put(key, value).await
            }
            RowCommand::Delete { key, .. } => {
                Spelling::new(Some(schema)).key(key);
                Ok(false)
            }
            _ => Ok(false),
        }
    }

    async fn complete_put(
        &mut self,
        key: &mut Bytes,
        value: &mut Bytes,
    ) -> Result<bool, RequestError> {
        let schema = Arc::clone(self.completer.schema());
        let identities = self.completer.identities(value);
        let mut identities = identities.map_err(|error| rejection(&self.table, key, &error))?;
        let has_new_key = identities.iter().any(|it| it.is_key && it.value.is_none());
        for identity in &mut identities {
            let Some(column) = schema.columns.get(identity.position) else { continue };
            if let Some(supplied) = identity.value {
                let highest = self.unraised.entry(column.id).or_insert(supplied);
                *highest = supplied.max(*highest);
                continue;
            }
            if self.unraised.contains_key(&column.id) {
                self.raise_identities().await?;
            }
            identity.value = self.tables.next_identities(&self.table, &column.name, 1).await?.pop();
        }
        let row = self.completer.complete(key, value, &identities, self.started_at);
        let row = row.map_err(|error| rejection(&self.table, key, &error))?;
        *key = row.key;
        *value = row.value;
        Ok(has_new_key)
    }

    /// Makes the identities continue above the values of all rows so far.
    pub(super) async fn raise_identities(&mut self) -> Result<(), RequestError> {
        let Some(schema) = self.node.catalog().schema_of(self.table.id) else { return Ok(()) };
        for (id, highest) in &self.unraised {
            if let Some(column) = schema.column_with_id(*id).filter(|it| it.identity.is_some()) {
                self.tables.raise_identity(&self.table, &column.name, *highest).await?;
                self.has_raised = true;
            }
        }
        self.unraised.clear();
        Ok(())
    }

    /// Waits until no node can generate an identity that a row has supplied.
    pub(super) async fn finish(self) {
        if self.has_raised {
            self.tables.announce_counters().await;
        }
    }
}

/// The error for a row whose new identity is the key of another row.
pub(super) fn duplicate_key(table: &Table, key: &[u8]) -> RequestError {
    let message = "another row already has the identity that was generated for this one";
    rejection(table, key, &Error::new(SqlState::UNIQUE_VIOLATION, message))
}

fn rejection(table: &Table, key: &[u8], error: &Error) -> RequestError {
    RequestError::Violation(violation(error, key)).in_table(&table.name)
}
