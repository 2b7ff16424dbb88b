//! Runs the queries of one PostgreSQL connection with its user's permissions.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use breccia_activity::{Source, Subject, trace};
use breccia_node::{Consistency, Node, RequestContext};
use breccia_postgres::{
    Database, Login, QueryEvent, QueryMode, QueryOptions, Results, StatementRecord,
};
use breccia_postgres_dialect::{Catalog, Translation};
use breccia_postgres_values::Result;
use breccia_sql::postgres::{Event, Mode, error_of};
use breccia_sql::{Asked, Sql};
use breccia_types::User;
use breccia_types::reduce::{Gaps, Misfits};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;

use super::catalogs::Catalogs;
use super::revocation::RevocationCheck;

pub(super) struct NodeDatabase {
    /// A handle that checks the user's current permissions at every read.
    node: Node,
    sql: Sql,
    user: String,
    client: IpAddr,
    catalogs: Arc<Catalogs>,
    cached: Mutex<Option<CachedCatalog>>,
    /// Whether the latest catalog was confirmed by the meta shard, and no query has used it yet.
    is_confirmed: AtomicBool,
}

struct CachedCatalog {
    revision: u64,
    catalog: Arc<Catalog>,
    user: Option<Arc<User>>,
}

impl NodeDatabase {
    pub(super) fn new(node: Node, login: Login<'_>, sql: &Sql, catalogs: Arc<Catalogs>) -> Self {
        Self {
            // The connection enforces `statement_timeout` by dropping the query.
            sql: sql.at(node.clone()).without_deadline(),
            node,
            user: login.user.to_owned(),
            client: login.peer.ip().to_canonical(),
            catalogs,
            cached: Mutex::default(),
            is_confirmed: AtomicBool::new(false),
        }
    }

    fn known_catalog(&self) -> Arc<Catalog> {
        let revision = self.node.state_revision();
        let mut cached = self.cached.lock();
        if let Some(cached) = cached.as_ref().filter(|cached| cached.revision == revision) {
            return Arc::clone(&cached.catalog);
        }
        let catalog = self.catalogs.visible_to(&self.node);
        let user = self.node.signed_in().map(Arc::new);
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

    /// Omits the text of the statement, because its literals are values.
    #[cold]
    fn source(&self) -> Source {
        Source {
            protocol: "postgres".to_owned(),
            operation: "statement".to_owned(),
            commands: 1,
            client: self.client.to_string(),
        }
    }
}

impl Database for NodeDatabase {
    fn user(&self) -> &str {
        &self.user
    }

    fn catalog(&self) -> BoxFuture<'_, Result<Arc<Catalog>>> {
        Box::pin(async move {
            let is_confirmed = self.catalogs.refresh().await;
            self.is_confirmed.store(is_confirmed, Ordering::Relaxed);
            self.node.check_signed_in().map_err(|error| error_of(error.into()))?;
            Ok(self.known_catalog())
        })
    }

    fn query(&self, translation: Translation, options: QueryOptions) -> Results {
        let asked = Asked {
            misfits: if options.is_strict { Misfits::Refuse } else { Misfits::Count },
            gaps: if options.allows_partial { Gaps::Allow } else { Gaps::Refuse },
            ..Asked::default()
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
        let consistent = options.is_consistent.then(|| sql.clone().consistent());
        let mut events =
            consistent.as_ref().unwrap_or(sql).query_postgres(translation, asked, mode);
        let mut request = RequestContext::default();
        if self.is_confirmed.swap(false, Ordering::Relaxed) {
            request = request.with_current_tables();
        }
        let events =
            stream::poll_fn(move |context| pin!(request.scope(events.next())).poll(context));
        Box::pin(events.map(move |event: Result<Event>| -> Result<QueryEvent> {
            let event = event?;
            if let Some(check) = &revocation_check {
                check.run().map_err(|error| error_of(error.into()))?;
            }
            Ok(match event {
                Event::Rows(rows) => QueryEvent::Rows(rows),
                Event::Warning(warning) => QueryEvent::Warning(warning),
            })
        }))
    }

    /// The node has already written any refusal to the audit log.
    fn record(&self, statement: &StatementRecord<'_>) {
        let activity = self.node.activity();
        trace::finish(|trace| {
            let describe = |_| Some(trace.subject().unwrap_or(Subject::EMPTY));
            activity.sampler.on_requests(1, (Instant::now(), statement.elapsed), describe);
            if activity.slow.is_slow(statement.elapsed) {
                activity.slow.record(self.source(), trace.subject(), statement.elapsed, trace);
            }
        });
    }
}
