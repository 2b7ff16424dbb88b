//! A node whose tables have made-up rows.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use breccia_postgres::{
    Backend, CancelKey, CatalogFuture, Change, Database, Login, Objects, QueryEvent, QueryMode,
    QueryOptions, Results, StatementRecord, Stream, WriteRequest,
};
use breccia_postgres_dialect::ddl::{DdlSyntax, Defined};
use breccia_postgres_dialect::explain;
use breccia_postgres_dialect::write::{Isolation, Outcome, Written};
use breccia_postgres_dialect::{Catalog, TableColumn, Translation, UserTable};
use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type, Value, text};
use breccia_resources::memory::Account;
use breccia_schema::{Column, ColumnId, Key, Schema, Unique};
use breccia_types::connection::{Connections, Signal};
use breccia_types::lock::LockCall;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

/// Each table's rows count from 1. The table's name decides what follows the third row.
const TABLES: [&str; 5] = ["three", "endless", "stuck", "broken", "misfit"];

#[derive(Clone, Default)]
pub(crate) struct MockNode(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) is_user_removed: bool,
    pub(crate) requires_tls: bool,
    pub(crate) forwarded: Vec<CancelKey>,
    pub(crate) options: QueryOptions,
    /// The tables that the next write reveals by being outdated.
    pub(crate) newer_catalog: Option<Arc<Catalog>>,
    /// How the next write or commit ends once it is canceled. With `None`, it succeeds at once.
    pub(crate) on_cancel: Option<BoxFuture<'static, Result<()>>>,
    /// The number of statements that have committed.
    pub(crate) commits: u64,
    /// The number of statements in the buffer, if one is open.
    pub(crate) buffered: Option<u64>,
    /// The level of the latest buffer.
    pub(crate) isolation: Option<Isolation>,
    pub(crate) commit_error: Option<SqlState>,
    /// Each running query holds a clone.
    pub(crate) running: Arc<()>,
    /// The calls to the node and to the sockets.
    pub(crate) calls: Vec<&'static str>,
}

/// The server's end of a connection, which only pretends to encrypt.
pub(crate) struct MockStream {
    pub(crate) pipe: DuplexStream,
    pub(crate) node: MockNode,
    pub(crate) is_encrypted: bool,
}

/// Returns the tables, whose column `n` has this type.
pub(crate) fn catalog(ty: Type) -> Arc<Catalog> {
    catalog_with(ty, Vec::new())
}

/// Returns the tables after `alter table stock add unique (n)`.
pub(crate) fn catalog_with_unique() -> Arc<Catalog> {
    let columns = vec![ColumnId(2)];
    let unique =
        Unique { id: 1, name: "stock_n_key".into(), columns, is_constraint: true, form: None };
    catalog_with(Type::INT8, vec![unique])
}

fn catalog_with(ty: Type, uniques: Vec<Unique>) -> Arc<Catalog> {
    let table = |(name, id): (&str, u32)| {
        let key = TableColumn { is_nullable: false, ..TableColumn::new("_key", Type::TEXT) };
        let columns = vec![key, TableColumn::new("n", ty)];
        Arc::new(UserTable { id, name: name.to_owned(), columns, ..UserTable::default() })
    };
    let tables = TABLES.into_iter().zip(1..).map(table).chain([stock(ty, uniques)]);
    Arc::new(Catalog::new(tables.collect()))
}

fn stock(ty: Type, uniques: Vec<Unique>) -> Arc<UserTable> {
    let mut columns = vec![TableColumn::new("id", Type::INT4), TableColumn::new("n", ty)];
    let typed = columns
        .iter()
        .zip(1..)
        .map(|(it, id)| Column::new(ColumnId(id), &it.name, it.ty, Modifier::NONE));
    let key = Key::Columns { name: "stock_pkey".into(), columns: vec![ColumnId(1)] };
    let schema = Schema::new(typed.collect(), Vec::new(), key).unwrap();
    let schema = Some(Arc::new(Schema { uniques, ..schema }));
    let hidden = |name| TableColumn { is_hidden: true, ..TableColumn::new(name, Type::TEXT) };
    columns.extend(["_key", "_value"].map(hidden));
    Arc::new(UserTable { id: 100, name: "stock".into(), columns, schema, ..UserTable::default() })
}

pub(crate) fn canceled() -> Error {
    Error::new(SqlState::QUERY_CANCELED, "canceled")
}

impl MockNode {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn count_write(&self) {
        let state = &mut *self.state();
        *state.buffered.as_mut().unwrap_or(&mut state.commits) += 1;
    }

    async fn stall(&self, request: WriteRequest<'_>) -> Result<()> {
        let on_cancel = self.state().on_cancel.take();
        let Some(end) = on_cancel else { return Ok(()) };
        request.host.notice(Error::new(SqlState::SUCCESSFUL_COMPLETION, "working"));
        request.cancel.cancelled().await;
        end.await
    }
}

impl Backend for MockNode {
    fn node_id(&self) -> u64 {
        1
    }

    fn sign_in<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Arc<dyn Database>>>> {
        let database: Arc<dyn Database> = Arc::new(self.clone());
        Box::pin(ready(match login.password {
            None if login.user == "guarded" => Ok(None),
            None | Some("right") => Ok(Some(database)),
            Some(_) => Err(Error::new(SqlState::INVALID_PASSWORD, "wrong password")),
        }))
    }

    fn forward_cancel(&self, key: CancelKey) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.state().forwarded.push(key) })
    }
}

impl Objects for MockNode {}

impl Database for MockNode {
    fn connections(&self) -> BoxFuture<'_, Result<Connections>> {
        Box::pin(ready(Ok(Connections::default())))
    }

    fn lock(&self, _: i32, _: LockCall, _: Option<Duration>) -> BoxFuture<'_, Result<bool>> {
        Box::pin(ready(Ok(false)))
    }

    fn lock_mark(&self) -> usize {
        0
    }

    fn release_locks(&self, _: usize) {}

    fn signal(&self, _: i32, _: Signal) -> BoxFuture<'_, Result<bool>> {
        Box::pin(ready(Ok(false)))
    }

    fn user(&self) -> &str {
        "postgres"
    }

    fn catalog(&self, _: QueryOptions) -> CatalogFuture<'_> {
        CatalogFuture::Right(Box::pin(async {
            let mut state = self.state();
            state.calls.push("catalog");
            if state.is_user_removed {
                return Err(Error::new(SqlState::INVALID_AUTHORIZATION_SPECIFICATION, "no user"));
            }
            Ok(Arc::clone(&state.catalog))
        }))
    }

    fn query(&self, translation: Translation, options: QueryOptions) -> Results {
        let mut state = self.state();
        state.calls.push("query");
        state.options = options;
        if options.mode != QueryMode::Rows {
            let plan = Box::new(explain::Node::new("Seq Scan", Vec::new()));
            return stream::iter([Ok(QueryEvent::Plan(plan))]).boxed();
        }
        let running = Arc::clone(&state.running);
        let rows = stream::iter(1_u64..).map(move |number| {
            let _held = &running;
            let parse =
                |&ty| text::parse(&number.to_string(), ty, &Default::default()).unwrap_or_default();
            Ok(QueryEvent::Rows(vec![translation.types.iter().map(parse).collect()]))
        });
        let end = match TABLES
            .into_iter()
            .find(|name| translation.tables.iter().any(|it| it.name == *name))
        {
            Some("endless") => return rows.boxed(),
            Some("stuck") => return stream::select(rows.take(3), stream::pending()).boxed(),
            Some("broken") => Some(Err(Error::new(SqlState::OUT_OF_MEMORY, "evicted"))),
            Some("misfit") => {
                Some(Ok(QueryEvent::Warning(Error::new(SqlState::WARNING, "skipped"))))
            }
            _ => None,
        };
        rows.take(3).chain(stream::iter(end)).boxed()
    }

    /// A write changes three rows, and a `copy` one for each byte.
    fn write<'a>(
        &'a self,
        change: Change<'a>,
        request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        let newer_catalog = self.state().newer_catalog.take();
        if let Some(catalog) = newer_catalog {
            self.state().catalog = catalog;
            return Box::pin(ready(Ok(Outcome::Outdated)));
        }
        Box::pin(async move {
            self.stall(request).await?;
            let mut written = Written::default();
            if let Change::Copy { mut data, .. } = change {
                while let Some(chunk) = tokio::select! {
                    biased;
                    chunk = data.next() => chunk,
                    () = request.cancel.cancelled() => return Err(canceled()),
                } {
                    if chunk.contains(&b'!') {
                        return Err(Error::new(SqlState::BAD_COPY_FILE_FORMAT, "a bad row"));
                    }
                    written.count += chunk.len() as u64;
                }
            } else {
                written =
                    Written { count: 3, rows: (1..=3).map(|n| vec![Value::Int(n)]).collect() };
            }
            self.count_write();
            Ok(Outcome::Done(written))
        })
    }

    fn define<'a>(
        &'a self,
        syntax: &'a DdlSyntax,
        _: &'a [Option<Type>],
        _: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Defined>> {
        self.count_write();
        Box::pin(ready(Ok(Defined::Done { tag: syntax.tag().into(), count: 0 })))
    }

    fn begin(&self, isolation: Isolation, _: &Account) {
        self.state().isolation = Some(isolation);
        self.state().buffered = Some(0);
    }

    fn mark(&self) -> u64 {
        self.state().buffered.unwrap_or(0)
    }

    fn roll_back_to(&self, mark: u64) -> Result<()> {
        let mut state = self.state();
        state.buffered = state.buffered.and(Some(mark));
        Ok(())
    }

    fn roll_back(&self) {
        self.state().buffered = None;
    }

    fn commit<'a>(&'a self, request: WriteRequest<'a>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.stall(request).await?;
            let state = &mut *self.state();
            if let Some(failure) = state.commit_error.take() {
                return Err(Error::new(failure, "the commit has failed"));
            }
            state.commits += state.buffered.take().unwrap_or(0);
            Ok(())
        })
    }

    fn record(&self, _: &StatementRecord<'_>) {
        self.state().calls.push("record");
    }
}

impl Stream for MockStream {
    fn offers_tls(&self) -> bool {
        self.lacks_required_tls()
    }

    fn start_tls(&mut self) {
        self.is_encrypted = true;
    }

    fn lacks_required_tls(&self) -> bool {
        self.node.state().requires_tls && !self.is_encrypted
    }
}

impl AsyncRead for MockStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe)
            .poll_read(context, buffer)
            .map_ok(|()| self.node.state().calls.push("read"))
    }
}

impl AsyncWrite for MockStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.node.state().calls.push("write");
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}
