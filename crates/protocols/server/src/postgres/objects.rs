//! Gives a connection its sequences, its temporary schema and the sizes of tables.

use breccia_postgres::Objects;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::catalog::{Counter, SequenceState, TableSize};
use breccia_postgres_values::Result;
use breccia_statements::error_of;
use breccia_types::Right;
use futures::future::BoxFuture;

use super::database::NodeDatabase;

impl Objects for NodeDatabase {
    fn next_values<'a>(
        &'a self,
        counter: Counter<'a>,
        count: usize,
    ) -> BoxFuture<'a, Result<Vec<i64>>> {
        Box::pin(async move {
            self.statements.next_values(counter, count, self.transaction().as_deref()).await
        })
    }

    fn set_sequence<'a>(
        &'a self,
        counter: Counter<'a>,
        state: SequenceState,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.statements.set_sequence(counter, state, self.transaction().as_deref()).await
        })
    }

    fn sequence_state<'a>(&'a self, counter: Counter<'a>) -> BoxFuture<'a, Result<SequenceState>> {
        Box::pin(async move {
            self.statements.sequence_state(counter, self.transaction().as_deref()).await
        })
    }

    /// The number of rows is not for a user who may see only some of them.
    fn size<'a>(&'a self, table: &'a UserTable) -> BoxFuture<'a, Option<TableSize>> {
        Box::pin(async move {
            let may_know = self.node.access().signed_in().is_none_or(|user| {
                user.has(Right::Observe) || user.prefixes(Right::Read, &table.name).contains(&"")
            });
            may_know.then_some(())?;
            self.catalogs.sizes.of(&self.catalogs.node, table).await
        })
    }

    fn temporary_schema(&self) -> Option<&str> {
        self.temporary.as_ref().map(|schema| schema.name.as_str())
    }

    fn discard_temporary(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(schema) = &self.temporary else { return Ok(()) };
            schema.discard().await.map_err(error_of)
        })
    }

    fn connected_to<'a>(&'a self, database: &'a str) -> BoxFuture<'a, Result<Vec<i32>>> {
        Box::pin(async move {
            let all = self.catalogs.node.cluster().connections().await.map_err(error_of)?;
            Ok(all
                .open
                .iter()
                .filter(|it| it.database == database)
                .map(|it| it.process_id)
                .collect())
        })
    }
}
