//! Nodes with tables, and a client that runs the text of a query in the analytical engine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_functions::{Functions, Modules};
use breccia_node::{Node, NodeConfig, ReduceConfig};
use breccia_postgres_dialect::catalog::SettingEntry;
use breccia_postgres_dialect::explain::{Executor, Explanation, Options};
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_dialect::{Catalog, QuerySyntax, Scope, Session, analyze, translate};
use breccia_postgres_values::{self as values, Context, Error, Result, Timestamp};
use breccia_shard::reduce::Reductions;
use breccia_sql::format::{Encoder, Format};
use breccia_sql::postgres::{Event, Mode, error_of, unlisted, user_table};
use breccia_sql::{Asked, Limits, Report, Sql, StageReport, with_stages};
use breccia_types::reduce::{Coverage, Misfits};
use breccia_types::{Column, ColumnType, RequestError, Table, TableOptions};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

pub(crate) const SHARDS: u32 = 8;
/// The start of 2027, on whose first day PostgreSQL's answers were recorded.
const NOW_MICROS: i64 = 1_798_761_600_000_000;

pub(crate) type Row = Vec<values::Value>;

/// The analytical engine, and the node whose tables its queries can name.
#[derive(Clone)]
pub(crate) struct Engine {
    pub(crate) node: Node,
    pub(crate) sql: Sql,
}

/// A translated query, which starts when its events are first polled.
pub(crate) struct Answer {
    pub(crate) columns: Vec<Output>,
    pub(crate) events: BoxStream<'static, Result<Event>>,
    pub(crate) report: Report,
}

/// The complete output of a query.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) columns: Vec<Output>,
    pub(crate) rows: Vec<Row>,
    pub(crate) warnings: Vec<String>,
    pub(crate) plan: Option<String>,
    pub(crate) stages: Vec<StageReport>,
    pub(crate) coverage: Coverage,
}

impl Engine {
    pub(crate) fn new(functions: Functions, limits: Limits) -> Self {
        let node = functions.node().clone();
        Self { sql: Sql::new(node.clone(), functions, limits), node }
    }

    pub(crate) fn at(&self, node: Node) -> Self {
        Self { sql: self.sql.at(node.clone()), node }
    }

    pub(crate) fn without_deadline(self) -> Self {
        Self { sql: self.sql.without_deadline(), ..self }
    }

    pub(crate) async fn catalog(&self) -> Result<Catalog> {
        let tables = self.node.tables().await.map_err(|error| error_of(error.into()))?;
        let tables = tables.iter().map(|table| Arc::new(user_table(&self.node, table)));
        Ok(Catalog::new(tables.collect()).with_unlisted(unlisted(&self.node)))
    }

    pub(crate) async fn query(&self, query: &str, asked: Asked) -> Result<Answer> {
        self.query_in(&self.catalog().await?, query, &[], asked)
    }

    /// Translates a query, which may begin with `explain` or `explain analyze`. The parameters are
    /// in their text form.
    pub(crate) fn query_in(
        &self,
        catalog: &Catalog,
        query: &str,
        parameters: &[&str],
        asked: Asked,
    ) -> Result<Answer> {
        let (query, mode) = (query.strip_prefix("explain analyze "))
            .map(|rest| (rest, Mode::ExplainAnalyze))
            .or_else(|| Some((query.strip_prefix("explain ")?, Mode::Explain)))
            .unwrap_or((query, Mode::Rows));
        let context = &context();
        let scope = Scope { catalog, session: &Client, context };
        let analyzed = analyze(&QuerySyntax::parse(query)?, &[], &scope)?;
        let typed = parameters.iter().zip(&analyzed.parameters);
        let parameters = typed.map(|(text, ty)| values::text::parse(text, *ty, context));
        let translation = translate(&analyzed, &parameters.collect::<Result<Vec<_>>>()?, &scope)?;
        let report = Report::default();
        let events = self.sql.query(translation, asked, mode, report.clone());
        Ok(Answer { columns: analyzed.query.outputs.clone(), events, report })
    }
}

impl Answer {
    /// Returns the next rows of a query that has no warnings.
    pub(crate) async fn next_rows(&mut self) -> Result<Option<Vec<Row>>> {
        Ok(self.events.try_next().await?.map(|event| match event {
            Event::Rows(rows) => rows,
            other => panic!("{other:?}"),
        }))
    }

    /// Reads the rest of the output.
    pub(crate) async fn finish(mut self) -> Result<Outcome> {
        let mut outcome = Outcome { columns: self.columns, ..Outcome::default() };
        while let Some(event) = self.events.try_next().await? {
            match event {
                Event::Rows(rows) => outcome.rows.extend(rows),
                Event::Warning(warning) => outcome.warnings.push(warning.to_string()),
                Event::Plan(plan) => {
                    let explanation =
                        Explanation { plan: *plan, executor: Executor::Analytical, elapsed: None };
                    let rows = explanation.rows(Options::default());
                    let lines = rows.iter().flatten().map(|line| line.text().unwrap());
                    outcome.plan = Some(Vec::from_iter(lines).join("\n"));
                }
            }
        }
        Ok(Outcome { stages: self.report.stages(), coverage: self.report.coverage(), ..outcome })
    }
}

impl Outcome {
    /// The plan, or else the rows as CSV without a header, with spaces between them. A row that
    /// consists of one null is `null`.
    pub(crate) fn text(&self) -> String {
        self.plan.clone().unwrap_or_else(|| {
            let csv = self.encoded(Format::Csv);
            let lines = csv.lines().skip(1).map(|line| if line.is_empty() { "null" } else { line });
            Vec::from_iter(lines).join(" ")
        })
    }

    pub(crate) fn json(&self) -> Vec<Value> {
        let lines = self.encoded(Format::Ndjson);
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    fn encoded(&self, format: Format) -> String {
        let mut encoder = Encoder::new(format, &self.columns).expect("a format");
        let mut rows = self.rows.iter().cloned().collect::<std::collections::VecDeque<_>>();
        let mut encoded = Vec::new();
        while !rows.is_empty() {
            encoded.extend(encoder.encode(&mut rows).expect("encodes"));
        }
        String::from_utf8(encoded).expect("text")
    }
}

pub(crate) fn context() -> Context {
    let now = Timestamp::from_unix(NOW_MICROS).unwrap();
    Context { transaction_time: now, statement_time: now, ..Context::default() }
}

pub(crate) struct Client;

impl Session for Client {
    fn user(&self) -> &str {
        "test"
    }

    fn database(&self) -> &str {
        "breccia"
    }

    fn process_id(&self) -> i32 {
        1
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
        Ok(())
    }
}

pub(crate) async fn run(sql: &Engine, query: &str) -> Result<Outcome> {
    run_with(sql, query, Asked::default()).await
}

pub(crate) async fn run_with(sql: &Engine, query: &str, asked: Asked) -> Result<Outcome> {
    sql.query(query, asked).await?.finish().await
}

/// Returns the result of a query in the form of [`Outcome::text`].
pub(crate) async fn text(sql: &Engine, query: &str) -> Result<String> {
    Ok(run(sql, query).await?.text())
}

/// Like [`text`], but skips the rows that do not fit. Also returns their number.
pub(crate) async fn skipping(sql: &Engine, query: &str) -> (String, u64) {
    let asked = Asked { misfits: Misfits::Count, ..Asked::default() };
    let outcome = run_with(sql, query, asked).await.expect(query);
    (outcome.text(), outcome.coverage.read.skipped)
}

/// Returns the rows of a query as JSON.
pub(crate) async fn rows(sql: &Engine, query: &str) -> Vec<Value> {
    run(sql, query).await.unwrap_or_else(|error| panic!("{query}: {error}")).json()
}

/// Returns the failed request that has caused an error.
pub(crate) fn request_error(error: &Error) -> &RequestError {
    error.converted_from().unwrap_or_else(|| panic!("{error:?}"))
}

pub(crate) async fn node() -> Node {
    node_with(&Modules::new()).await
}

/// A node whose queries may name functions.
pub(crate) async fn node_with(modules: &Arc<Modules>) -> Node {
    let reductions = with_stages(Reductions::default(), Arc::clone(modules));
    let reduce = ReduceConfig { reductions, ..ReduceConfig::default() };
    let config = NodeConfig { reduce, shards: Some(SHARDS), ..NodeConfig::in_memory() };
    Node::open(config).await.expect("opens")
}

/// A node on RocksDB, where queries leave their columns for later ones.
pub(crate) async fn on_disk(shards: u32) -> (Node, tempfile::TempDir) {
    let data = tempfile::tempdir().expect("a folder");
    (Node::open(disk_config(data.path(), shards)).await.expect("opens"), data)
}

pub(crate) fn disk_config(data: &Path, shards: u32) -> NodeConfig {
    let mut config = NodeConfig { shards: Some(shards), ..NodeConfig::new(data) };
    config.reduce.reductions = with_stages(Reductions::default(), Modules::new());
    config.fsync = breccia_node::FsyncPolicy::Never;
    config
}

/// The temporary files of the node with this data directory.
pub(crate) fn scratch_files(data: &Path) -> Vec<PathBuf> {
    let entries = |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten();
    entries(data.join("scratch")).flat_map(|run| entries(run.path())).map(|it| it.path()).collect()
}

/// Creates a table with these columns, such as `"a:integer b:text"`, and writes its rows
/// concurrently. Their keys are their positions.
pub(crate) async fn loaded(
    node: &Node,
    name: &str,
    columns: &str,
    values: impl IntoIterator<Item = impl ToString>,
) -> Arc<Table> {
    let columns = columns.split(' ').filter_map(|column| column.split_once(':'));
    let columns = columns.map(|(name, of)| column(name, of.parse().expect("a type"))).collect();
    let table = table(node, name, TableOptions { columns, ..TableOptions::default() }).await;
    let writes =
        values.into_iter().enumerate().map(|(row, value)| (format!("{row:06}"), value.to_string()));
    let write = async |(key, value): (String, String)| put(node, &table, &key, value).await;
    futures::stream::iter(writes).for_each_concurrent(256, write).await;
    table
}

pub(crate) fn column(name: &str, column_type: ColumnType) -> Column {
    Column { name: name.to_owned(), column_type, nullable: true }
}

pub(crate) async fn table(node: &Node, name: &str, options: TableOptions) -> Arc<Table> {
    node.create_table(name, options).await.expect("creates")
}

pub(crate) async fn put(node: &Node, table: &Table, key: &str, value: impl Into<Bytes>) {
    let put = table.put(Bytes::copy_from_slice(key.as_bytes()), value.into());
    node.write(table, put, None).await.expect("writes");
}

pub(crate) fn sql(node: &Node) -> Engine {
    sql_with(node, Limits::default())
}

pub(crate) fn sql_with(node: &Node, limits: Limits) -> Engine {
    Engine::new(Functions::new(node.clone(), Modules::new()), limits)
}

/// Queries with the memory that `--memory` gives them, over a table `t` of `count` values of 100 kB.
pub(crate) async fn wide_rows(count: usize, memory: usize) -> Engine {
    let modules = Modules::new();
    let node = node_with(&modules).await;
    let t = table(&node, "t", TableOptions::default()).await;
    for row in 0..count {
        put(&node, &t, &format!("{row:04}"), format!("{row:04}").repeat(25_000)).await;
    }
    let limits = Limits { memory_bytes: memory / 16, ..Limits::default() };
    Engine::new(Functions::new(node, modules), limits)
}

/// A table of flights, some of which lack something.
pub(crate) fn flights(count: usize) -> Vec<(String, Value)> {
    const CARRIERS: [&str; 5] = ["UA", "B6", "EV", "DL", "9E"];
    const ORIGINS: [&str; 3] = ["JFK", "EWR", "LGA"];
    (0..count)
        .map(|row| {
            let carrier = CARRIERS[row * 7 % 11 % CARRIERS.len()];
            let origin = ORIGINS[row * 5 % 13 % ORIGINS.len()];
            let delay = (row * 37 % 101) as i64 - 20;
            let value = json!({
                "carrier": carrier,
                "flight": row % 90,
                "origin": origin,
                "delay": (row % 17 != 0).then_some(delay),
                "distance": 100.5 + (row * 13 % 997) as f64,
                "is_late": (row % 19 != 0).then_some(delay > 30),
                "time": format!("2013-{:02}-{:02}T{:02}:30:00Z", row % 12 + 1, row % 28 + 1, row % 24),
                "tail": (row % 7 != 0).then(|| format!("N{}", row % 53)),
                "crew": { "pilots": row % 3, "lead": format!("p{}", row % 5) },
            });
            (format!("{carrier}/{row:05}"), value)
        })
        .collect()
}

pub(crate) fn flight_options() -> TableOptions {
    let columns = vec![
        column("carrier", ColumnType::Text),
        column("flight", ColumnType::Integer),
        column("origin", ColumnType::Text),
        column("delay", ColumnType::Integer),
        column("distance", ColumnType::Float),
        column("is_late", ColumnType::Boolean),
        column("time", ColumnType::Timestamp),
        column("tail", ColumnType::Text),
        column("crew", ColumnType::Json),
    ];
    TableOptions { columns, ..TableOptions::default() }
}

/// Page views, with the columns of ClickBench's table that its queries ask about, and as
/// skewed: a few values are frequent, most texts are empty.
pub(crate) fn hits(count: usize) -> Vec<(String, Value)> {
    const PHRASES: [&str; 6] = ["", "", "", "red shoes", "google maps", "weather"];
    const MODELS: [&str; 5] = ["", "", "", "iPad", "Nokia"];
    const PAGES: [&str; 6] = [
        "",
        "http://example.org/",
        "https://www.google.com/search?q=1",
        "http://google.example.net/maps",
        "https://www.example.com/a/b",
        "http://shop.example.org/shoes",
    ];
    const TITLES: [&str; 4] = ["", "Google Maps", "Shoes", "Weather - Google"];
    (0..count)
        .map(|row| {
            // Each column draws from its own numbers, low ones far more often.
            let draw = |salt: usize, below: usize| {
                let mixed = (row + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (salt * 0x85eb_ca6b);
                let mixed = (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 33;
                let (high, low) = (mixed % below, mixed / below % below);
                high.min(low)
            };
            let (day, second) = (draw(1, 31), draw(2, 86_400));
            let (hour, minute) = (second / 3_600, second / 60 % 60);
            let value = json!({
                "watch_id": 9_000_000 + draw(3, 2_000),
                "event_time": format!("2013-07-{:02}T{hour:02}:{minute:02}:{:02}Z", day + 1, second % 60),
                "event_date": format!("2013-07-{:02}T00:00:00Z", day + 1),
                "counter_id": 60 + draw(4, 5),
                "client_ip": 1_000_000 + draw(5, 60),
                "region_id": draw(6, 12),
                "user_id": 1_000_000_000 + draw(7, 400),
                "is_refresh": draw(8, 2),
                "dont_count_hits": draw(9, 2),
                "is_link": draw(10, 3),
                "is_download": draw(11, 3),
                "traffic_source_id": draw(12, 9) as i64 - 1,
                "search_engine_id": draw(13, 4),
                "adv_engine_id": draw(14, 6),
                "resolution_width": 1_000 + draw(15, 900),
                "window_client_width": 800 + draw(16, 40),
                "window_client_height": 600 + draw(17, 30),
                "mobile_phone": draw(18, 4),
                "mobile_phone_model": MODELS[draw(19, 5)],
                "search_phrase": PHRASES[draw(20, 6)],
                "url": PAGES[draw(21, 6)],
                "title": TITLES[draw(22, 4)],
                "referer": PAGES[draw(23, 6)],
                "url_hash": draw(24, 50) as i64 - 25,
                "referer_hash": draw(25, 50) as i64 - 25,
            });
            (format!("{row:06}"), value)
        })
        .collect()
}

pub(crate) fn hit_options() -> TableOptions {
    const TEXTS: [&str; 5] = ["mobile_phone_model", "search_phrase", "url", "title", "referer"];
    const INSTANTS: [&str; 2] = ["event_time", "event_date"];
    let Some((_, Value::Object(one))) = hits(1).pop() else { unreachable!() };
    let columns = one.keys().map(|name| {
        let column_type = match name.as_str() {
            text if TEXTS.contains(&text) => ColumnType::Text,
            instant if INSTANTS.contains(&instant) => ColumnType::Timestamp,
            _ => ColumnType::Integer,
        };
        column(name, column_type)
    });
    TableOptions { columns: columns.collect(), ..TableOptions::default() }
}

pub(crate) fn carriers() -> Vec<(String, Value)> {
    let names = [("UA", "United"), ("B6", "JetBlue"), ("EV", "ExpressJet"), ("XX", "Nobody")];
    let row = |(code, name): (&str, &str)| (code.to_owned(), json!({ "code": code, "name": name }));
    names.into_iter().map(row).collect()
}

pub(crate) fn carrier_options() -> TableOptions {
    let columns = vec![column("code", ColumnType::Text), column("name", ColumnType::Text)];
    TableOptions { columns, ..TableOptions::default() }
}

/// A table with these rows.
pub(crate) async fn filled(
    node: &Node,
    name: &str,
    options: TableOptions,
    rows: &[(String, Value)],
) -> Arc<Table> {
    let table = table(node, name, options).await;
    for (key, value) in rows {
        put(node, &table, key, value.to_string()).await;
    }
    table
}
