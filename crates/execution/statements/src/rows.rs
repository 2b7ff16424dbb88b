//! Builds the rows of a typed table, with their defaults and identities.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::catalog::Counter;
use breccia_postgres_dialect::effects::reserve;
use breccia_postgres_dialect::write::Layout;
pub use breccia_postgres_dialect::write::{Identities, NewRow};
use breccia_postgres_dialect::{Environment, Scope};
use breccia_postgres_values::{Result, Value};
use breccia_schema::Schema;
use breccia_types::Table;

use crate::Request;
use crate::errors::definite;

/// Builds rows from the values of some columns.
#[derive(Clone, Debug)]
pub struct RowBuilder(Arc<Layout>);

impl RowBuilder {
    /// `given` has the position in the schema of each value, and the number of columns for `_key`.
    ///
    /// # Errors
    /// The default of another column cannot be analyzed.
    pub fn new(
        table: &str,
        schema: Arc<Schema>,
        given: &[usize],
        scope: &Scope<'_>,
    ) -> Result<Self> {
        Ok(Self(Arc::new(Layout::new(table, schema, given, scope)?)))
    }

    /// Draws ascending numbers for the identity columns that are not given.
    ///
    /// # Errors
    /// The user may not write the table, a counter is exhausted, or the meta shard is unavailable.
    pub async fn identities(&self, node: &Node, table: &Table, rows: usize) -> Result<Identities> {
        let needed = |column| if self.0.given.contains(&column) { 0 } else { rows };
        draw(node, table, &self.0.schema, &needed).await
    }

    /// Draws at once the values of sequences that the defaults of some rows will need.
    pub(crate) fn reserve(&self, rows: usize, scope: &Scope<'_>) -> Result<()> {
        reserve(self.0.defaults(), rows, &[], scope)
    }

    /// Builds a row from values that have the types of the given columns.
    ///
    /// # Errors
    /// A default fails, a value does not fit its column, or the row violates a constraint.
    pub fn build(
        &self,
        values: Vec<Value>,
        identities: &mut Identities,
        environment: &dyn Environment,
    ) -> Result<NewRow> {
        let mut row = self.0.start(identities, environment)?;
        for (column, value) in self.0.given.iter().zip(values) {
            self.0.set(&mut row, *column, value)?;
        }
        self.0.finish(&mut row)
    }
}

/// Draws as many numbers as `needed` returns for the position of each identity column.
pub(crate) async fn draw(
    node: &Node,
    table: &Table,
    schema: &Schema,
    needed: &(dyn Fn(usize) -> usize + Sync),
) -> Result<Identities> {
    let mut identities = Identities::default();
    for (position, column) in schema.columns.iter().enumerate() {
        let count = if column.identity.is_some() { needed(position) } else { 0 };
        if count > 0 {
            let numbers = node.typed_tables().next_identities(table, &column.name, count).await;
            identities.add(position, numbers.map_err(definite)?);
        }
    }
    Ok(identities)
}

/// Lets `currval` and `lastval` return the last of the identities that were drawn.
pub(crate) fn note_drawn(request: Request<'_>, table: &str, schema: &Schema, drawn: &Identities) {
    for (position, number) in drawn.last_numbers() {
        if let Some(column) = schema.columns.get(position) {
            request
                .host
                .scope()
                .session
                .note_drawn(Counter { table, column: &column.name }, number);
        }
    }
}
