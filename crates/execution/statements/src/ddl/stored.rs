//! Reads all rows of a frozen table, and converts them for a copy with another schema.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use breccia_node::{Consistency, Node};
use breccia_postgres_dialect::ddl::Computed;
use breccia_postgres_dialect::tree::Expr;
use breccia_postgres_dialect::{Scope, evaluate};
use breccia_postgres_values::{Error, Result, Type, Value, cast};
use breccia_resources::memory::Reservation;
use breccia_schema::{Column, ColumnId, Schema};
use breccia_shard::typed::RowCodec;
use breccia_types::kv::{Expiry, Row, Scan};
use breccia_types::{Right, Table, TableKind};
use futures::{StreamExt, stream};

use super::Failure;
use crate::errors::definite;
use crate::load::{InputRow, InputRows};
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

/// The way from the rows of a table to those of its copy.
pub(super) struct Conversion {
    codec: RowCodec,
    /// The columns that do not get their defaults, by their positions in the copy.
    columns: BTreeMap<usize, (Column, Origin)>,
}

enum Origin {
    /// The stored column at this position, and its type.
    Column(usize, Type),
    Constant(Value),
    Using(Expr),
}

struct Converter {
    stored: StoredRows,
    page: VecDeque<Row>,
    conversion: Conversion,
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
    /// Returns the converted rows, which must be final by the time that the stream is polled.
    pub(super) fn converted_rows<'a>(
        &self,
        stored: StoredRows,
        conversion: Conversion,
        request: Request<'a>,
    ) -> Result<InputRows<'a>, Failure> {
        let name = &stored.table.name;
        if stored.table.options.kind == TableKind::Versioned {
            let what = "changing the keys or computing a column of a versioned table";
            let hint = format!(
                "Add a column and update it. To change the shard key, load a copy from \
                 `breccia table stage {name} --partition RULE`."
            );
            return Err(Error::unsupported(what).with_hint(hint).into());
        }
        self.node.access().check_right_on(Right::Read, name)?;
        self.node.access().check_right_on(Right::Write, name)?;
        let converter = Converter { stored, page: VecDeque::new(), conversion };
        Ok(stream::try_unfold(converter, move |it| it.next_batch(request)).boxed())
    }
}

impl Conversion {
    /// `target` must result from altering `before`.
    pub(super) fn new(
        table: &str,
        before: &Arc<Schema>,
        target: &Schema,
        computed: &BTreeMap<ColumnId, Computed>,
    ) -> Result<Self> {
        let mut columns = BTreeMap::new();
        for (position, column) in target.columns.iter().enumerate() {
            let old = before.position_of(column.id).zip(before.column_with_id(column.id));
            let origin = match (computed.get(&column.id), old) {
                (Some(Computed::Default), _) => continue,
                _ if column.generation.is_some() => continue,
                (Some(Computed::Using(expr)), _) => Origin::Using(expr.clone()),
                (None, Some((position, old))) => Origin::Column(position, old.ty),
                (None, None) => {
                    Origin::Constant(column.decode(column.lineage.fill().unwrap_or("null"))?)
                }
            };
            columns.insert(position, (column.clone(), origin));
        }
        Ok(Self { codec: RowCodec::named(table, Arc::clone(before)), columns })
    }

    /// Returns the positions of the columns for which a converted row has values.
    pub(super) fn positions(&self) -> Vec<usize> {
        self.columns.keys().copied().collect()
    }

    fn convert(&mut self, row: &Row, scope: &Scope<'_>) -> Result<Vec<Value>> {
        let decoded = self.codec.decode(&row.key, &row.value);
        let old = decoded.map_err(|it| breccia_schema::error_of(&it))?;
        let values = self.columns.values().map(|(column, origin)| {
            let converted = match origin {
                Origin::Constant(value) => Ok(value.clone()),
                Origin::Column(position, ty) => {
                    let value = old.get(*position).cloned().unwrap_or(Value::Null);
                    cast::cast(value, *ty, column.ty, scope.context)
                }
                Origin::Using(expr) => evaluate(expr, &old, &[], scope)
                    .and_then(|value| cast::cast(value, expr.ty, column.ty, scope.context)),
            };
            converted.map_err(|error| error.with_column(&column.name))
        });
        values.collect()
    }
}

impl Converter {
    /// Returns `None` after the last row.
    async fn next_batch(mut self, request: Request<'_>) -> Result<Option<(Vec<InputRow>, Self)>> {
        while self.page.is_empty() {
            let Some(page) = self.stored.next_page().await? else { return Ok(None) };
            self.page = page.into();
        }
        let converting = request.compute(move |scope, _| {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some(row) = self.page.pop_front()
            {
                let values = self.conversion.convert(&row, scope)?;
                bytes += values.iter().map(Value::size_bytes).sum::<usize>();
                let expiry = Some(row.expires_at.map_or(Expiry::Never, Expiry::At));
                batch.push(InputRow { line: 0, values, expiry });
            }
            Ok(Some((batch, self)))
        });
        converting.await
    }
}
