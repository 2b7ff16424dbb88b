//! Reads all rows of a frozen table, and converts them for a copy with another schema.

use std::collections::VecDeque;
use std::sync::Arc;

use breccia_node::{Consistency, Node};
use breccia_postgres_values::{Context, Error, Result, Value, cast};
use breccia_resources::memory::Reservation;
use breccia_schema::{Column, Schema};
use breccia_shard::typed::RowCodec;
use breccia_types::kv::{Expiry, Row, Scan};
use breccia_types::{Right, Table, TableKind};
use futures::{StreamExt, stream};

use super::Failure;
use crate::errors::definite;
use crate::load::{InputRow, WholeRows};
use crate::request::grow;
use crate::{Request, Statements};

/// The rows that one scan reads. With all their unique entries, they fit one transaction.
pub(super) const PAGE_ROWS: usize = 4_096;
/// The size of the decoded values at which a batch ends.
const BATCH_BYTES: usize = 256 << 10;

/// The rows of a table, in pages. A query would not show that a row expires.
pub(super) struct StoredRows {
    node: Node,
    table: Arc<Table>,
    next_scan: Option<Scan>,
    memory: Reservation,
}

struct Converter {
    stored: StoredRows,
    page: VecDeque<Row>,
    codec: RowCodec,
    /// Each column of the copy, with the origin of its values.
    columns: Vec<(Column, Origin)>,
    context: Context,
}

enum Origin {
    /// The stored column at this position.
    Column(usize, Column),
    Constant(Value),
}

impl StoredRows {
    pub(super) fn new(node: &Node, table: &Arc<Table>, request: Request<'_>) -> Self {
        Self {
            // A stale read would lose rows.
            node: node.reading(Consistency::Linearizable),
            table: Arc::clone(table),
            next_scan: Some(Scan { limit: PAGE_ROWS, ..Scan::default() }),
            memory: request.account.reservation(),
        }
    }

    /// Returns `None` after the last page.
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<Row>>> {
        self.memory.set(0);
        let Some(scan) = self.next_scan.take() else { return Ok(None) };
        let page = self.node.scan(&self.table, scan.clone()).await.map_err(definite)?;
        let bytes = page.rows.iter().map(|row| size_of::<Row>() + row.key.len() + row.value.len());
        grow(&self.memory, bytes.sum()).await?;
        self.next_scan = page.cursor.map(|cursor| Scan { cursor: Some(cursor), ..scan });
        Ok(Some(page.rows))
    }
}

impl Statements {
    /// Returns rows with the columns of `target`, which results from altering `before`. They must be
    /// final by the time that the stream is polled.
    pub(super) fn converted_rows(
        &self,
        stored: StoredRows,
        (before, target): (&Arc<Schema>, &Schema),
        request: Request<'_>,
    ) -> Result<WholeRows<'static>, Failure> {
        let name = &stored.table.name;
        if stored.table.options.kind == TableKind::Versioned {
            let what = "changing the primary key or the shard key of a versioned table";
            let hint = format!(
                "To change the shard key, load a copy from `breccia table stage {name} --partition RULE`."
            );
            return Err(Error::unsupported(what).with_hint(hint).into());
        }
        self.node.access().check_right_on(Right::Read, name)?;
        self.node.access().check_right_on(Right::Write, name)?;
        let columns = target.columns.iter().map(|it| Ok((it.clone(), origin(it, before)?)));
        let converter = Converter {
            codec: RowCodec::named(name, Arc::clone(before)),
            columns: columns.collect::<Result<_>>()?,
            context: request.host.scope().context.clone(),
            page: VecDeque::new(),
            stored,
        };
        let rows = stream::try_unfold(converter, |mut converter| async move {
            let batch = converter.next_batch().await?;
            Ok::<_, Error>((!batch.is_empty()).then_some((batch, converter)))
        });
        Ok(rows.boxed())
    }
}

fn origin(column: &Column, before: &Schema) -> Result<Origin> {
    if let Some((position, old)) =
        before.position_of(column.id).zip(before.column_with_id(column.id))
    {
        return Ok(Origin::Column(position, old.clone()));
    }
    column.decode(column.lineage.fill().unwrap_or("null")).map(Origin::Constant)
}

impl Converter {
    /// Returns an empty batch after the last row.
    async fn next_batch(&mut self) -> Result<Vec<InputRow>> {
        while self.page.is_empty()
            && let Some(page) = self.stored.next_page().await?
        {
            self.page = page.into();
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(row) = self.page.pop_front()
        {
            let values = self.convert(&row)?;
            bytes += values.iter().map(Value::size_bytes).sum::<usize>();
            let expiry = Some(row.expires_at.map_or(Expiry::Never, Expiry::At));
            batch.push(InputRow { line: 0, values, expiry });
        }
        Ok(batch)
    }

    fn convert(&mut self, row: &Row) -> Result<Vec<Value>> {
        let decoded = self.codec.decode(&row.key, &row.value);
        let mut old = decoded.map_err(|it| breccia_schema::error_of(&it))?;
        let values = self.columns.iter().map(|(column, origin)| match origin {
            Origin::Constant(value) => Ok(value.clone()),
            Origin::Column(position, former) => {
                let value = old
                    .get_mut(*position)
                    .map_or(Value::Null, |it| std::mem::replace(it, Value::Null));
                let converted = cast::cast(value, former.ty, column.ty, &self.context);
                converted.map_err(|error| error.with_column(&column.name))
            }
        });
        values.collect()
    }
}
