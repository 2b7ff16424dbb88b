//! Runs the statements of one PostgreSQL connection, or one API call, with its user's permissions.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_activity::{Source, Subject, trace};
use breccia_node::passes::PassRequest;
use breccia_node::{AdvisoryLocks, Consistency, Node, Releasing, StatementId};
use breccia_postgres::{
    CatalogFuture, Change, Database, Login, QueryEvent, QueryMode, QueryOptions, Results,
    StatementRecord, WriteRequest,
};
use breccia_postgres_dialect::ddl::{DdlSyntax, Defined};
use breccia_postgres_dialect::reading::Reader;
use breccia_postgres_dialect::write::{Isolation, Outcome, Written};
use breccia_postgres_dialect::{Analyzed, Catalog, Translation, UserTable};
use breccia_postgres_values::{Error, Result, SqlState, Type, Value};
use breccia_resources::memory::Account;
use breccia_sql::postgres::{Event, Mode, error_of};
use breccia_sql::{Asked, Report, Sql};
use breccia_statements::{Request, Statements, Transaction, error_of_lock, open_reader};
use breccia_types::connection::{Connections, Signal};
use breccia_types::lock::LockCall;
use breccia_types::reduce::{Gaps, Misfits};
use breccia_types::{RequestError, RequestId, Right, User};
use futures::future::{BoxFuture, Either, FutureExt, TryFutureExt, join_all, ready};
use futures::stream::StreamExt;
use parking_lot::Mutex;

use super::catalogs::Catalogs;
use super::locks::fenced;
use super::revocation::RevocationCheck;
use super::temporary::TemporarySchema;

pub(crate) struct NodeDatabase {
    /// A handle that checks the user's current permissions at every read.
    pub(super) node: Node,
    sql: Sql,
    /// How long the analytical engine may take to read a table, or each part of it.
    within: Duration,
    /// When an API call's only query must end, if its client has set a deadline.
    deadline: Option<Instant>,
    /// The report of an API call's only query.
    report: Option<Report>,
    pub(super) statements: Statements,
    transaction: Mutex<Option<Arc<Transaction>>>,
    locks: AdvisoryLocks,
    /// The releases of row locks that the client has not waited for yet.
    releases: Mutex<Vec<Releasing>>,
    /// When the current statement began to take a lock and, unless it failed, when it got it.
    lock_wait: Mutex<Option<(Instant, Option<Instant>)>>,
    id: Option<StatementId>,
    pass: Option<PassRequest>,
    user: String,
    client: IpAddr,
    pub(super) catalogs: Arc<Catalogs>,
    cached: Mutex<Option<CachedCatalog>>,
    /// `None` for an API call.
    pub(super) temporary: Option<TemporarySchema>,
}

struct CachedCatalog {
    revision: u64,
    catalog: Arc<Catalog>,
    user: Option<Arc<User>>,
}

impl NodeDatabase {
    pub(crate) fn new(node: Node, login: Login<'_>, sql: &Sql, catalogs: Arc<Catalogs>) -> Self {
        Self {
            // The connection enforces `statement_timeout` by dropping the query.
            sql: sql.at(node.clone()).without_deadline(),
            within: Asked::default().within,
            deadline: None,
            report: None,
            statements: Statements::new(node.clone(), sql),
            transaction: Mutex::default(),
            locks: AdvisoryLocks::new(&node),
            releases: Mutex::default(),
            lock_wait: Mutex::default(),
            id: None,
            pass: None,
            node,
            user: login.user.to_owned(),
            client: login.peer.ip().to_canonical(),
            catalogs,
            cached: Mutex::default(),
            temporary: None,
        }
    }

    /// Gives the only statement of an API call its request id.
    pub(crate) fn identify(&mut self, request_id: RequestId, statement: &[u8]) {
        self.id = Some(StatementId::new(request_id, statement));
        self.pass = Some(PassRequest::new(request_id, statement));
    }

    /// Runs the only query of an API call in this engine, and keeps its statistics in `report`.
    /// If `has_deadline` is set, `within` starts now and limits the whole query.
    pub(crate) fn observe(
        &mut self,
        sql: Sql,
        within: Duration,
        has_deadline: bool,
        report: Report,
    ) {
        self.sql = if has_deadline { sql } else { sql.without_deadline() };
        self.deadline = Instant::now().checked_add(within).filter(|_| has_deadline);
        self.within = within;
        self.report = Some(report);
    }

    pub(super) fn transaction(&self) -> Option<Arc<Transaction>> {
        self.transaction.lock().clone()
    }

    fn request<'a>(&self, request: WriteRequest<'a>) -> Request<'a> {
        let WriteRequest { host, parameters, account, options, cancel } = request;
        Request {
            host,
            parameters,
            account,
            options,
            cancel,
            id: self.id,
            pass: self.pass,
            transaction: None,
        }
    }

    fn request_in<'a>(
        &self,
        transaction: Option<&'a Arc<Transaction>>,
        request: WriteRequest<'a>,
    ) -> Result<Request<'a>> {
        if transaction.is_some() && self.id.is_some() {
            return Err(Error::unsupported("a request id for several statements"));
        }
        Ok(Request { transaction, ..self.request(request) })
    }

    fn change<'a>(
        &'a self,
        change: Change<'a>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        match change {
            Change::Rows { write, explain: None } => self.statements.write(write, request),
            Change::Rows { write, explain: Some(options) } => {
                self.statements.explain(write, options, request)
            }
            Change::Copy { target, data } => {
                let copying = self.statements.copy(target, data, request);
                Box::pin(copying.map_ok(|count| Outcome::Done(Written { count, rows: Vec::new() })))
            }
        }
    }

    fn visible_tables(&self) -> Result<Arc<Catalog>> {
        self.node.access().check_signed_in().map_err(|error| error_of(error.into()))?;
        let committed = self.committed_tables();
        Ok(match self.transaction() {
            Some(transaction) => transaction.catalog(committed),
            None => committed,
        })
    }

    fn committed_tables(&self) -> Arc<Catalog> {
        let revision = self.node.catalog().state_revision();
        let mut cached = self.cached.lock();
        if let Some(cached) = cached.as_ref().filter(|cached| cached.revision == revision) {
            return Arc::clone(&cached.catalog);
        }
        let catalog = self.catalogs.visible_to(&self.node);
        let user = self.node.access().signed_in().map(Arc::new);
        *cached = Some(CachedCatalog { revision, catalog: Arc::clone(&catalog), user });
        catalog
    }

    /// Returns `None` for a client that has not signed in.
    fn revocation_check(&self, translation: &Translation) -> Option<RevocationCheck> {
        let guard = self.cached.lock();
        let cached = guard.as_ref()?;
        let user = cached.user.clone()?;
        let tables = translation.tables.clone();
        Some(RevocationCheck { node: self.node.clone(), user, revision: cached.revision, tables })
    }

    #[cold]
    fn source(&self, statement: String) -> Source {
        Source {
            protocol: "postgres".to_owned(),
            operation: "statement".to_owned(),
            commands: 1,
            client: self.client.to_string(),
            user: self.node.identity().user().map(str::to_owned),
            statement: Some(statement),
        }
    }
}

impl Database for NodeDatabase {
    fn user(&self) -> &str {
        &self.user
    }

    fn may(&self, right: Right, table: &str) -> bool {
        self.node.access().check_right_on(right, table).is_ok()
    }

    fn has(&self, right: Right) -> bool {
        let access = self.node.access();
        // In this order, a user who is removed in between does not pass for an anonymous one.
        access.signed_in().is_none_or(|user| user.has(right)) && access.check_signed_in().is_ok()
    }

    fn role_settings(&self) -> Vec<(String, String)> {
        self.node.access().signed_in().into_iter().flat_map(|user| user.settings).collect()
    }

    fn users(&self) -> Arc<[User]> {
        let access = self.node.access();
        let known = access.known_users().into_iter().filter(|_| access.check_signed_in().is_ok());
        known.map(Arc::unwrap_or_clone).collect()
    }

    fn is_authenticated(&self) -> bool {
        self.node.identity().user() == Some(&self.user)
    }

    fn connections(&self) -> BoxFuture<'_, Result<Connections>> {
        Box::pin(self.node.cluster().connections().map_err(|error| error_of(error.into())))
    }

    fn signal(&self, process_id: i32, signal: Signal) -> BoxFuture<'_, Result<bool>> {
        let signaling = self.node.cluster().signal_connection(process_id, signal);
        Box::pin(signaling.map_err(|error| match error {
            RequestError::InvalidArgument { reason, .. } => {
                Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, reason)
            }
            error => error_of(error.into()),
        }))
    }

    fn lock(
        &self,
        process_id: i32,
        call: LockCall,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let began = self.lock_wait.lock().map_or_else(Instant::now, |(began, _)| began);
            *self.lock_wait.lock() = Some((began, None));
            let result = self.locks.call(process_id, call, timeout).await.map_err(error_of_lock)?;
            *self.lock_wait.lock() = Some((began, Some(Instant::now())));
            Ok(result)
        })
    }

    fn lock_mark(&self) -> usize {
        self.locks.mark()
    }

    fn release_locks(&self, mark: usize) {
        self.locks.release_after(mark);
    }

    fn catalog(&self, options: QueryOptions) -> CatalogFuture<'_> {
        if self.node.catalog().has_lease() {
            return Either::Left(ready(self.visible_tables()));
        }
        Either::Right(Box::pin(async move {
            let stale =
                options.staleness_max.map(|max| self.node.reading(Consistency::Stale { max }));
            let catalog = stale.as_ref().unwrap_or(&self.node).catalog();
            catalog.confirm_tables(gaps(options)).await.map_err(tables_unavailable)?;
            self.visible_tables()
        }))
    }

    fn query(&self, translation: Translation, options: QueryOptions) -> Results {
        // The row executor may have used some of the time.
        let left = self.deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let asked = Asked {
            misfits: Misfits::skipped_if(options.skips_unfit_rows),
            gaps: gaps(options),
            within: left.unwrap_or(self.within),
        };
        let mode = match options.mode {
            QueryMode::Rows => Mode::Rows,
            QueryMode::Explain => Mode::Explain,
            QueryMode::ExplainAnalyze => Mode::ExplainAnalyze,
        };
        let revocation_check = self.revocation_check(&translation);
        let reading_stale = |max| self.sql.at(self.node.reading(Consistency::Stale { max }));
        let stale = options.staleness_max.map(reading_stale);
        let sql = stale.as_ref().unwrap_or(&self.sql);
        let overlaid = self.transaction().map(|it| it.reader(sql));
        let sql = overlaid.as_ref().unwrap_or(sql);
        let report = self.report.clone().unwrap_or_default();
        let events = sql.query(translation, asked, mode, report);
        Box::pin(events.map(move |event: Result<Event>| -> Result<QueryEvent> {
            let event = event?;
            if let Some(check) = &revocation_check {
                check.run().map_err(|error| error_of(error.into()))?;
            }
            Ok(match event {
                Event::Rows(rows) => QueryEvent::Rows(rows),
                Event::Warning(warning) => QueryEvent::Warning(warning),
                Event::Plan(plan) => QueryEvent::Plan(plan),
            })
        }))
    }

    fn reader(&self, tables: &[Arc<UserTable>], options: QueryOptions) -> Option<Box<dyn Reader>> {
        let stale = options.staleness_max.map(|max| self.node.reading(Consistency::Stale { max }));
        let node = stale.unwrap_or_else(|| self.node.clone());
        open_reader(node, tables, self.transaction().as_deref(), options.allows_partial)
    }

    fn locked_rows<'a>(
        &'a self,
        query: &'a Arc<Analyzed>,
        request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Vec<Vec<Value>>>> {
        Box::pin(async move {
            let transaction = self.transaction();
            self.statements
                .locked_rows(query, self.request_in(transaction.as_ref(), request)?)
                .await
        })
    }

    fn release_rows(&self, mark: u64) {
        if let Some(transaction) = self.transaction() {
            transaction.release_after(mark);
            self.releases.lock().append(&mut transaction.take_releases());
        }
    }

    fn releases(&self) -> Option<BoxFuture<'static, ()>> {
        let releases = std::mem::take(&mut *self.releases.lock());
        (!releases.is_empty())
            .then(|| join_all(releases.into_iter().map(Releasing::done)).map(drop).boxed())
    }

    fn write<'a>(
        &'a self,
        change: Change<'a>,
        request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        let Some(transaction) = self.transaction() else {
            return fenced(&self.locks, move || self.change(change, self.request(request)));
        };
        Box::pin(
            async move { self.change(change, self.request_in(Some(&transaction), request)?).await },
        )
    }

    fn define<'a>(
        &'a self,
        syntax: &'a DdlSyntax,
        types: &'a [Option<Type>],
        request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Defined>> {
        Box::pin(async move {
            if syntax.is_lock() {
                let transaction = self.transaction();
                let request = self.request_in(transaction.as_ref(), request)?;
                return Box::pin(self.statements.define(syntax, types, request)).await;
            }
            self.temporary.iter().for_each(TemporarySchema::on_define);
            // A lease omits changes that are committed but not yet acknowledged.
            let catalog = self.node.catalog();
            catalog.refresh_tables().await.map_err(tables_unavailable)?;
            if !std::ptr::eq(&*self.visible_tables()?, request.host.scope().catalog) {
                return Ok(Defined::Outdated);
            }
            let transaction = self.transaction();
            let request = self.request_in(transaction.as_ref(), request)?;
            let defined =
                fenced(&self.locks, || Box::pin(self.statements.define(syntax, types, request)))
                    .await;
            // Another node may have made the change, as the driver of a pass or for another client.
            catalog.announce_tables().await;
            defined
        })
    }

    fn begin(&self, isolation: Isolation, account: &Account) {
        *self.transaction.lock() = Some(self.statements.begin(isolation, account));
    }

    fn take_snapshot(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(transaction) = self.transaction() else { return Ok(()) };
            transaction.take_snapshot().await
        })
    }

    fn export_snapshot(&self) -> Option<String> {
        self.transaction()?.export_snapshot()
    }

    fn import_snapshot<'a>(&'a self, identifier: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let transaction = self.transaction().ok_or_else(|| Error::internal("no buffer"))?;
            transaction.import_snapshot(identifier).await
        })
    }

    fn mark(&self) -> u64 {
        self.transaction().map_or(0, |it| it.savepoint())
    }

    fn release_savepoints(&self, mark: u64) {
        if let Some(transaction) = self.transaction() {
            transaction.release_savepoints(mark);
        }
    }

    fn roll_back_to(&self, mark: u64) -> Result<()> {
        self.release_rows(mark);
        self.transaction().map_or(Ok(()), |it| it.roll_back_to(mark))
    }

    fn roll_back(&self) {
        let Some(transaction) = self.transaction.lock().take() else { return };
        transaction.release_all();
        self.releases.lock().append(&mut transaction.take_releases());
    }

    fn commit<'a>(&'a self, request: WriteRequest<'a>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(transaction) = self.transaction() else { return Ok(()) };
            fenced(&self.locks, || self.statements.commit(&transaction, self.request(request)))
                .await?;
            *self.transaction.lock() = None;
            Ok(())
        })
    }

    /// The node has already written any refusal to the audit log.
    fn record(&self, statement: &StatementRecord<'_>) {
        // Locks are taken on worker threads, which have no trace.
        if let Some((began, ended)) = self.lock_wait.lock().take() {
            trace::on_waited_for_lock(began, ended.unwrap_or_else(Instant::now));
        }
        let activity = self.node.activity();
        trace::finish(|trace| {
            let describe = |_| Some(trace.subject().unwrap_or(Subject::EMPTY));
            activity.sampler.on_requests(1, (Instant::now(), statement.elapsed), describe);
            if activity.slow.is_slow(statement.elapsed) {
                let source = self.source((statement.text)());
                activity.slow.record(source, trace.subject(), statement.elapsed, trace);
            }
        });
    }
}

const fn gaps(options: QueryOptions) -> Gaps {
    if options.allows_partial { Gaps::Allow } else { Gaps::Refuse }
}

fn tables_unavailable(error: RequestError) -> Error {
    if error == RequestError::ShuttingDown {
        return error_of(error.into());
    }
    Error::new(SqlState::SERIALIZATION_FAILURE, format!("cannot read the current tables: {error}"))
        .with_hint("Use another node, or set breccia.max_staleness to read without a majority.")
        .with_cause(error)
}
