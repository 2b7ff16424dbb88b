//! `copy … from stdin`: decodes a client's data on worker threads, and loads the rows.

mod binary;
mod fields;
mod hints;
mod lines;
mod reader;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use breccia_postgres_dialect::statement::CopyTarget;
use breccia_postgres_dialect::write::{Layout, outdated};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_resources::memory::Reservation;
use breccia_types::Right;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt, try_unfold};

use self::reader::Reader;
use crate::errors::definite;
use crate::load::{Batch, Destination};
use crate::request::grow;
use crate::{Request, Statements};

struct Input<'a> {
    data: BoxStream<'static, Bytes>,
    reader: Reader,
    memory: Reservation,
    request: Request<'a>,
}

impl Statements {
    /// Loads `data`, which may be split anywhere and must end only if it is complete. Returns the
    /// number of rows.
    pub fn copy<'a>(
        &'a self,
        target: Arc<CopyTarget>,
        data: BoxStream<'static, Bytes>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            self.sql.check_available().await?;
            let name = &target.table.name;
            // A user who may write only some keys is checked row by row.
            if self
                .node
                .access()
                .signed_in()
                .is_none_or(|user| user.prefixes(Right::Write, name).is_empty())
            {
                self.node.access().check_right_on(Right::Write, name).map_err(definite)?;
            }
            let own = self.within(request);
            let statements = own.as_deref().unwrap_or(self);
            let node = &statements.node;
            let table = node.table(name).await.map_err(definite)?;
            if table.id.get() != target.table.id {
                return Err(outdated());
            }
            check_defaults(Arc::clone(&target), request).await?;
            let reader = Reader::new(Arc::clone(&target));
            let input = Input { data, reader, memory: request.account.reservation(), request };
            let destination = Destination::new(node, name, &table, &target.schema);
            let batches = input.into_batches();
            if target.schema.has_links() {
                let loading = Box::pin(destination.load_linked(statements, batches, request));
                return request.context().scope(loading).await;
            }
            request.context().scope(destination.load(batches, request)).await
        })
    }
}

impl<'a> Input<'a> {
    fn into_batches(self) -> BoxStream<'a, Result<Batch>> {
        try_unfold(self, Self::next_batch).boxed()
    }

    async fn next_batch(self) -> Result<Option<(Batch, Self)>> {
        let Self { mut data, mut reader, memory, request } = self;
        if reader.is_drained() {
            if reader.has_all_data() {
                return Ok(None);
            }
            let chunk = request.interruptible(async { Ok(data.next().await) }).await?;
            reader.push(chunk.as_deref());
            grow(&memory, reader.size_bytes().saturating_sub(memory.bytes())).await?;
        }
        let (batch, mut reader) =
            request.compute(move |scope, _| Ok((reader.read(scope.context)?, reader))).await?;
        for notice in reader.take_notices() {
            request.host.notice(Error::new(SqlState::SUCCESSFUL_COMPLETION, notice));
        }
        Ok(Some((batch, Self { data, reader, memory, request })))
    }
}

async fn check_defaults(target: Arc<CopyTarget>, request: Request<'_>) -> Result<()> {
    let checking = request.compute(move |scope, _| {
        let given = Vec::from_iter(target.columns.iter().map(|column| column.position));
        let layout = Layout::new(&target.table.name, Arc::clone(&target.schema), &given, scope)?;
        layout.check_defaults(scope)
    });
    checking.await
}

fn malformed(message: impl Into<String>) -> Error {
    Error::new(SqlState::BAD_COPY_FILE_FORMAT, message)
}
