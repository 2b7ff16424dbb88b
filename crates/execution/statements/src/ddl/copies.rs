//! Runs `create table as` outside a transaction block.

use std::sync::Arc;

use breccia_node::typed::Definition;
use breccia_postgres_dialect::Analyzed;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::Right;

use super::Failure;
use crate::load::input_rows;
use crate::{Request, Statements};

impl Statements {
    pub(super) async fn create_from_query(
        &self,
        name: &str,
        definition: Definition,
        query: &Arc<Analyzed>,
        request: Request<'_>,
    ) -> Result<u64, Failure> {
        self.node.access().check_right_on(Right::Write, name)?;
        let columns = Vec::from_iter(0..definition.schema.columns.len());
        let copy = self.node.typed_tables().stage_new(name, definition).await?;
        let rows = input_rows(self.rows(query, request).await?);
        let table = Arc::clone(copy.table());
        let loaded = self.fill(&table, columns, rows, request).await;
        if loaded.is_err() {
            copy.discard().await;
        } else if copy.publish().await?.is_none() {
            let message = format!("a concurrent change interrupted the load of \"{}\"", table.name);
            let error = Error::new(SqlState::SERIALIZATION_FAILURE, message);
            return Err(error.with_hint("Run the statement again.").into());
        }
        Ok(loaded?)
    }
}
