//! A node with tables, and the same rows in DataFusion's own memory table.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use breccia_functions::{Functions, Modules};
use breccia_node::{Node, NodeConfig, ReduceConfig};
use breccia_shard::reduce::Reductions;
use breccia_sql::format::{Encoder, Format};
use breccia_sql::{Asked, Limits, Sql, SqlError, with_stages};
use breccia_types::reduce::Misfits;
use breccia_types::{Column, ColumnType, Table, TableOptions};
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::csv::Writer;
use datafusion::arrow::util::pretty::pretty_format_batches;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

pub(crate) const SHARDS: u32 = 8;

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

/// The rows of a query as CSV without its header, with spaces between the rows.
pub(crate) async fn text(sql: &Sql, query: &str) -> Result<String, SqlError> {
    Ok(as_text(&batches(sql, query).await?))
}

/// Like [`text`], but skips the rows that do not fit. Also returns their number.
pub(crate) async fn skipping(sql: &Sql, query: &str) -> (String, u64) {
    let asked = Asked { misfits: Misfits::Count, ..Asked::default() };
    let answer = sql.query(query, &asked, &Arc::default()).await.expect(query);
    let batches: Vec<_> = answer.batches.try_collect().await.expect(query);
    (as_text(&batches), answer.report.coverage().read.skipped)
}

/// Rows as CSV without a header, with spaces between them.
pub(crate) fn as_text(batches: &[RecordBatch]) -> String {
    let mut lines = Vec::new();
    for batch in batches {
        let mut csv = Vec::new();
        Writer::new(&mut csv).write(batch).expect("encodes");
        let csv = String::from_utf8(csv).expect("text");
        lines.extend(csv.lines().skip(1).map(str::to_owned));
    }
    lines.join(" ")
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

pub(crate) fn sql(node: &Node) -> Sql {
    sql_with(node, Limits::default())
}

pub(crate) fn sql_with(node: &Node, limits: Limits) -> Sql {
    Sql::new(node.clone(), Functions::new(node.clone(), Modules::new()), limits)
}

/// Queries with the memory that `--memory` gives them, over a table `t` of `count` values of 100 kB.
pub(crate) async fn wide_rows(count: usize, memory: usize) -> Sql {
    let modules = Modules::new();
    let node = node_with(&modules).await;
    let t = table(&node, "t", TableOptions::default()).await;
    for row in 0..count {
        put(&node, &t, &format!("{row:04}"), format!("{row:04}").repeat(25_000)).await;
    }
    let limits = Limits { memory_bytes: memory / 16, ..Limits::default() };
    Sql::new(node.clone(), Functions::new(node, modules), limits)
}

pub(crate) async fn batches(sql: &Sql, text: &str) -> Result<Vec<RecordBatch>, SqlError> {
    let answer = sql.query(text, &Asked::default(), &Arc::default()).await?;
    answer.batches.try_collect().await
}

/// The rows of an answer as people see them: equal if values, types and order are.
pub(crate) fn shown(batches: &[RecordBatch]) -> String {
    pretty_format_batches(batches).expect("formats").to_string()
}

/// The rows of an answer as JSON.
pub(crate) async fn rows(sql: &Sql, text: &str) -> Vec<Value> {
    as_json(&batches(sql, text).await.unwrap_or_else(|error| panic!("{text}: {error}")))
}

/// Rows as JSON.
pub(crate) fn as_json(batches: &[RecordBatch]) -> Vec<Value> {
    let mut lines = Vec::new();
    for batch in batches {
        let mut encoder = Encoder::new(Format::Ndjson, &batch.schema()).expect("a format");
        lines.extend(encoder.encode(batch).expect("encodes"));
    }
    let lines = String::from_utf8(lines).expect("text");
    lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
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
