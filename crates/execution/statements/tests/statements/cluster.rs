//! Nodes that run statements, and a client that shows their results as text.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use breccia_functions::{Functions, Modules};
use breccia_node::passes::PassRequest;
use breccia_node::{Node, NodeConfig, StatementId};
use breccia_postgres_dialect::catalog::SettingEntry;
use breccia_postgres_dialect::ddl::{DdlSyntax, Defined};
use breccia_postgres_dialect::explain::{Explanation, Options};
use breccia_postgres_dialect::syntax::tokenize;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_dialect::write::{
    self, Host, Isolation, Outcome, Pending, REPLANS_MAX, Work, Write, WriteOptions, WriteSyntax,
};
use breccia_postgres_dialect::{
    Budget, Catalog, QuerySyntax, Scope, Session, analyze, local, translate,
};
use breccia_postgres_values::{Context, Error, Result, Value, text};
use breccia_reader::overlay::Overlay;
use breccia_resources::memory::Account;
use breccia_shard::reduce::Reductions;
use breccia_sql::postgres::{Event, Mode, unlisted, user_table};
use breccia_sql::{Asked, Limits, Report, Sql, with_stages};
use breccia_statements::{PassEvaluator, Request, Statements, Transaction};
use breccia_testkit::cluster::{Cluster, SHARDS};
use breccia_testkit::waiting::wait_until;
use breccia_types::RequestId;
use futures::TryStreamExt;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) async fn node() -> Node {
    open(NodeConfig { shards: Some(SHARDS), ..NodeConfig::in_memory() }).await
}

pub(crate) async fn open(mut config: NodeConfig) -> Node {
    configure(&mut config);
    let node = Node::open(config).await.unwrap();
    node.passes().set_evaluator(Arc::new(PassEvaluator));
    node
}

pub(crate) async fn cluster() -> Cluster {
    let cluster = Cluster::start_with(3, configure).await;
    for node in &cluster.nodes {
        node.passes().set_evaluator(Arc::new(PassEvaluator));
    }
    cluster.settled(3, 0).await;
    cluster
}

fn configure(config: &mut NodeConfig) {
    config.reduce.reductions = with_stages(Reductions::default(), Modules::new());
}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) node: Node,
    pub(crate) statements: Statements,
    pub(crate) options: WriteOptions,
    pub(crate) parameters: Arc<[Value]>,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) cancel: CancellationToken,
    pub(crate) notices: Arc<Mutex<Vec<Error>>>,
    pub(crate) sql: Sql,
    pub(crate) transaction: Option<Arc<Transaction>>,
    /// Replaces the overlay of a transaction in queries.
    pub(crate) overlay: Option<Overlay>,
    account: Account,
}

/// The catalog of one statement.
#[derive(Clone)]
pub(crate) struct TestHost {
    catalog: Arc<Catalog>,
    context: Context,
    notices: Arc<Mutex<Vec<Error>>>,
}

impl Client {
    pub(crate) fn new(node: &Node) -> Self {
        let functions = Functions::new(node.clone(), Modules::new());
        let sql = Sql::new(node.clone(), functions, Limits::default());
        Self {
            node: node.clone(),
            statements: Statements::new(node.clone(), &sql),
            options: WriteOptions::default(),
            parameters: Arc::default(),
            request_id: None,
            cancel: CancellationToken::new(),
            notices: Arc::default(),
            sql,
            transaction: None,
            overlay: None,
            account: Account::new(node.request_memory(), 0),
        }
    }

    /// Returns a client whose statements form a transaction, which `commit` ends.
    pub(crate) fn begin(&self, isolation: Isolation) -> Self {
        Self { transaction: Some(self.statements.begin(isolation, &self.account)), ..self.clone() }
    }

    /// Starts a statement, and returns once it waits for a lock or has ended.
    pub(crate) async fn start(&self, sql: &str) -> JoinHandle<String> {
        let waits = || {
            let waits = self.node.transactions().locks().into_iter().filter(|it| !it.is_granted);
            BTreeSet::from_iter(waits.map(|lock| lock.token))
        };
        let client = self.clone();
        let sql = sql.to_owned();
        let earlier = waits();
        let running = tokio::spawn(async move { client.answer(&sql).await });
        let is_stuck = async || running.is_finished() || !waits().is_subset(&earlier);
        wait_until("the statement waits or ends", is_stuck).await;
        running
    }

    /// Rolls the transaction back to a mark, and waits for the release of its locks.
    pub(crate) async fn roll_back_to(&self, mark: u64) {
        let transaction = self.transaction.as_ref().unwrap();
        transaction.roll_back_to(mark).unwrap();
        for releasing in transaction.take_releases() {
            releasing.done().await;
        }
    }

    /// Like [`Client::run`], but shows a failure as `error 23505`.
    pub(crate) async fn answer(&self, sql: &str) -> String {
        self.run(sql).await.unwrap_or_else(|error| format!("error {}", error.state()))
    }

    /// Returns the rows and, except for a `select`, the tag, as in `1|a; 2|null; UPDATE 2`.
    pub(crate) async fn run(&self, sql: &str) -> Result<String> {
        for _ in 0..REPLANS_MAX {
            if let Some(lines) = Box::pin(self.attempt(sql)).await? {
                return Ok(lines.join("; "));
            }
        }
        Err(write::outdated())
    }

    /// Returns the plan of a query or a write.
    pub(crate) async fn explain(&self, sql: &str) -> String {
        self.explain_with(sql, Options::default()).await
    }

    pub(crate) async fn explain_with(&self, sql: &str, options: Options) -> String {
        let host = self.host().await;
        let request = self.request(&host, sql);
        let rows = if WriteSyntax::is_write(&tokenize(sql).unwrap()) {
            let write = host.analyze(sql).unwrap();
            match self.statements.explain(&write, options, request).await.unwrap() {
                Outcome::Done(written) => written.rows,
                Outcome::Outdated => panic!("the table has changed"),
            }
        } else {
            let query = analyze(&QuerySyntax::parse(sql).unwrap(), &[], &host.scope()).unwrap();
            let planned = self.statements.plan(&Arc::new(query), options.analyzes, request).await;
            let (plan, executor) = planned.unwrap_or_else(|error| panic!("{sql}: {error}"));
            Explanation { plan, executor, elapsed: None }.rows(options)
        };
        Vec::from_iter(rows.iter().flatten().map(|line| line.text().unwrap())).join("\n")
    }

    async fn attempt(&self, sql: &str) -> Result<Option<Vec<String>>> {
        let host = self.host().await;
        let request = self.request(&host, sql);
        if sql == "commit" {
            self.statements.commit(self.transaction.as_ref().unwrap(), request).await?;
            return Ok(Some(vec!["COMMIT".to_owned()]));
        }
        let tokens = tokenize(sql)?;
        if sql.starts_with("select") {
            return self.select(sql, &host).await.map(Some);
        }
        if !WriteSyntax::is_write(&tokens) {
            let syntax = DdlSyntax::parse(sql)?;
            let defined = self.statements.define(&syntax, &[], request).await?;
            return Ok(if let Defined::Done { tag, .. } = defined {
                Some(vec![tag])
            } else {
                None
            });
        }
        let write = host.analyze(sql)?;
        let Outcome::Done(written) = self.statements.write(&write, request).await? else {
            return Ok(None);
        };
        let mut lines = show(&written.rows, write.outputs.as_deref().unwrap_or_default());
        lines.push(write.tag(written.count));
        Ok(Some(lines))
    }

    async fn select(&self, sql: &str, host: &TestHost) -> Result<Vec<String>> {
        let analyzed = analyze(&QuerySyntax::parse(sql)?, &[], &host.scope())?;
        if analyzed.locking().is_some() {
            let analyzed = Arc::new(analyzed);
            let rows = self.statements.locked_rows(&analyzed, self.request(host, sql)).await?;
            return Ok(show(&rows, &analyzed.query.outputs));
        }
        if let Some(transaction) = &self.transaction {
            transaction.take_snapshot().await?;
        }
        let reader = match self.overlay.clone() {
            overlay @ Some(_) => breccia_reader::open(
                self.node.clone(),
                &analyzed.tables,
                breccia_reader::Options { overlay, ..Default::default() },
            ),
            None => self.statements.reader(&analyzed.tables, self.request(host, sql)),
        };
        if let Some(mut reader) = reader.filter(|_| !self.options.is_analytical)
            && let Some(executed) =
                local::execute(&analyzed, &self.parameters, host, &mut *reader).await?
        {
            return Ok(show(&executed.rows, &analyzed.query.outputs));
        }
        let translation = translate(&analyzed, &self.parameters, &host.scope())?;
        let overlaid = self.overlay.clone().map(|it| self.sql.clone().with_overlay(it));
        let overlaid = overlaid.or_else(|| Some(self.transaction.as_ref()?.reader(&self.sql)));
        let sql = overlaid.as_ref().unwrap_or(&self.sql);
        let mut events = sql.query(translation, Asked::default(), Mode::Rows, Report::default());
        let mut lines = Vec::new();
        while let Some(event) = events.try_next().await? {
            match event {
                Event::Rows(rows) => lines.extend(show(&rows, &analyzed.query.outputs)),
                Event::Warning(warning) => return Err(warning),
                Event::Plan(plan) => panic!("{plan:?}"),
            }
        }
        Ok(lines)
    }

    pub(crate) async fn host(&self) -> TestHost {
        self.node.tables().await.unwrap();
        // Unlike that list, this one has the objects that are not tables.
        let tables = self.node.catalog().known_tables();
        let tables = tables.iter().map(|table| Arc::new(user_table(&self.node, table)));
        let mut catalog =
            Arc::new(Catalog::new(tables.collect()).with_unlisted(unlisted(&self.node)));
        if let Some(transaction) = &self.transaction {
            catalog = transaction.catalog(catalog);
        }
        TestHost { catalog, context: Context::default(), notices: Arc::clone(&self.notices) }
    }

    pub(crate) fn request<'a>(&'a self, host: &'a TestHost, sql: &str) -> Request<'a> {
        Request {
            host,
            parameters: &self.parameters,
            account: &self.account,
            options: self.options,
            id: self.request_id.map(|id| StatementId::new(id, sql.as_bytes())),
            pass: self.request_id.map(|id| PassRequest::new(id, sql.as_bytes())),
            transaction: self.transaction.as_ref(),
            cancel: &self.cancel,
        }
    }
}

pub(crate) fn show(rows: &[Vec<Value>], outputs: &[Output]) -> Vec<String> {
    let cell = |(value, output): (&Value, &Output)| match value {
        Value::Null => "null".to_owned(),
        value => text::to_string(value, output.ty, &Context::default()).unwrap(),
    };
    rows.iter().map(|row| Vec::from_iter(row.iter().zip(outputs).map(cell)).join("|")).collect()
}

impl TestHost {
    pub(crate) fn analyze(&self, sql: &str) -> Result<Arc<Write>> {
        let syntax = WriteSyntax::from_tokens(&tokenize(sql)?)?;
        write::analyze(&syntax, &[], &self.scope()).map(Arc::new)
    }
}

impl Host for TestHost {
    fn scope(&self) -> Scope<'_> {
        Scope { catalog: &self.catalog, session: self, context: &self.context }
    }

    fn compute(&self, work: Work) -> Pending<'_> {
        let host = self.clone();
        Box::pin(async move {
            tokio::task::spawn_blocking(move || work(&host.scope(), &host)).await.unwrap()
        })
    }

    fn notice(&self, notice: Error) {
        self.notices.lock().unwrap().push(notice);
    }
}

impl Budget for TestHost {
    fn charge(&self, _: usize) -> Result<()> {
        Ok(())
    }

    fn release(&self, _: usize) {}

    fn check(&self) -> Result<()> {
        Ok(())
    }
}

impl Session for TestHost {
    fn user(&self) -> &str {
        "test"
    }

    fn database(&self) -> &str {
        "breccia"
    }

    fn process_id(&self) -> i32 {
        0
    }

    fn setting(&self, _: &str) -> Option<String> {
        None
    }

    fn set_setting(&self, name: &str, _: Option<&str>, _: bool) -> Result<()> {
        Err(Error::unsupported(name))
    }

    fn settings(&self) -> Vec<SettingEntry> {
        Vec::new()
    }

    fn sleep(&self, _: Duration) -> Result<()> {
        Err(Error::unsupported("pg_sleep"))
    }
}
