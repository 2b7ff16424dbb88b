//! The statements that load a private copy and publish it: `create table as`, `add primary key` and
//! `set (shard_key)`.

use std::collections::VecDeque;
use std::sync::Arc;

use breccia_node::typed::{Definition, PrivateCopy};
use breccia_node::{Consistency, Node};
use breccia_postgres_dialect::Analyzed;
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_resources::memory::Reservation;
use breccia_schema::Schema;
use breccia_shard::typed::RowCodec;
use breccia_types::kv::{Expiry, Row, Scan};
use breccia_types::{Partition, Right, Table, TableKind};
use futures::{StreamExt, stream};

use super::Failure;
use crate::errors::definite;
use crate::load::{InputRow, WholeRows, input_rows};
use crate::request::grow;
use crate::{Request, Statements};

/// The rows that one scan reads.
const PAGE_ROWS: usize = 10_000;
/// The size of the decoded values at which a batch ends.
const BATCH_BYTES: usize = 256 << 10;

impl Statements {
    pub(super) async fn create_from_query(
        &self,
        name: &str,
        definition: Definition,
        query: &Arc<Analyzed>,
        request: Request<'_>,
    ) -> Result<u64, Failure> {
        self.node.access().check_right_on(Right::Write, name)?;
        let schema = Arc::new(definition.schema.clone());
        let copy = self.node.typed_tables().stage_new(name, definition).await?;
        let rows = input_rows(self.rows(query, request).await?);
        self.load_and_publish(copy, &schema, rows, request).await
    }

    /// `from` is the revision of the table's schema, and `to` is the schema with the key.
    pub(super) async fn rekey(
        &self,
        table: &Table,
        from: u64,
        to: Schema,
        partition: Partition,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let schema = Arc::new(to.clone());
        let rows = self.rows_to_rekey(table, &schema, request)?;
        let copy = self.node.typed_tables().stage_rebuild(table, from, to, partition).await?;
        self.load_and_publish(copy, &schema, rows, request).await?;
        Ok(())
    }

    /// Returns the rows of a table, which must be final by the time that the stream is polled.
    pub(super) fn rows_to_rekey<'a>(
        &self,
        table: &'a Table,
        schema: &Arc<Schema>,
        request: Request<'_>,
    ) -> Result<WholeRows<'a>, Failure> {
        if table.options.kind == TableKind::Versioned {
            let what = "changing the primary key or the shard key of a versioned table";
            let hint = format!(
                "To change the shard key, load a copy from `breccia table stage {} --partition RULE`.",
                table.name
            );
            return Err(Error::unsupported(what).with_hint(hint).into());
        }
        self.node.access().check_right_on(Right::Read, &table.name)?;
        self.node.access().check_right_on(Right::Write, &table.name)?;
        let reader = TableReader {
            // A stale read would lose rows.
            node: self.node.reading(Consistency::Linearizable),
            table,
            codec: RowCodec::new(Arc::clone(schema)),
            next_scan: Some(Scan { limit: PAGE_ROWS, ..Scan::default() }),
            page: VecDeque::new(),
            memory: request.account.reservation(),
        };
        let rows = stream::try_unfold(reader, |mut reader| async move {
            let batch = reader.next_batch().await?;
            Ok::<_, Error>((!batch.is_empty()).then_some((batch, reader)))
        });
        Ok(rows.boxed())
    }

    async fn load_and_publish(
        &self,
        copy: PrivateCopy,
        schema: &Arc<Schema>,
        rows: WholeRows<'_>,
        request: Request<'_>,
    ) -> Result<u64, Failure> {
        let table = Arc::clone(copy.table());
        let loaded = self.fill(&table, schema, rows, request).await;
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

/// Reads all rows of a frozen table. A query would not show that a row expires.
struct TableReader<'a> {
    node: Node,
    table: &'a Table,
    codec: RowCodec,
    next_scan: Option<Scan>,
    page: VecDeque<Row>,
    memory: Reservation,
}

impl TableReader<'_> {
    /// Returns an empty batch after the last row.
    async fn next_batch(&mut self) -> Result<Vec<InputRow>> {
        while self.page.is_empty()
            && let Some(scan) = self.next_scan.take()
        {
            self.memory.set(0);
            let page = self.node.scan(self.table, scan.clone()).await.map_err(definite)?;
            let bytes = page
                .rows
                .iter()
                .map(|row| size_of::<Row>() + row.key.len() + row.value.len())
                .sum();
            grow(&self.memory, bytes).await?;
            self.next_scan = page.cursor.map(|cursor| Scan { cursor: Some(cursor), ..scan });
            self.page = page.rows.into();
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(row) = self.page.pop_front()
        {
            let values = self
                .codec
                .decode(&row.key, &row.value)
                .map_err(|it| breccia_schema::error_of(&it))?;
            bytes += values.iter().map(Value::size_bytes).sum::<usize>();
            let expiry = Some(row.expires_at.map_or(Expiry::Never, Expiry::At));
            batch.push(InputRow { line: 0, values, expiry });
        }
        Ok(batch)
    }
}
