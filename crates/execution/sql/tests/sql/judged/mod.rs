//! Ordinary questions at three nodes, with the answers that DuckDB gives: `judged/judge.py` writes them.

use std::collections::BTreeMap;

use breccia_node::Node;
use breccia_types::{ColumnType, TableOptions, instant};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::cluster::cluster_with;
use crate::lookups::index;
use crate::support::{Outcome, column, filled, run, sql, text};

const TABLES: &str = include_str!("tables.json");
const ANSWERS: &str = include_str!("answers.ndjson");
const INDEXES: [(&str, &str); 3] = [
    ("people", "id name city,score born till score active"),
    ("orders", "person,day product amount day"),
    ("numbers", "n,m"),
];

#[derive(Deserialize)]
struct Judged {
    sql: String,
    rows: Vec<Vec<Value>>,
}

#[derive(Deserialize)]
struct Tabled {
    columns: Map<String, Value>,
    rows: Vec<Vec<Value>>,
}

impl Tabled {
    fn options(&self) -> TableOptions {
        let columns = self.columns.iter().map(|(name, kind)| {
            let column_type = match kind.as_str() {
                Some("integer") => ColumnType::Integer,
                Some("float") => ColumnType::Float,
                Some("boolean") => ColumnType::Boolean,
                Some("timestamp") => ColumnType::Timestamp,
                Some("json") => ColumnType::Json,
                _ => ColumnType::Text,
            };
            column(name, column_type)
        });
        TableOptions { columns: columns.collect(), ..TableOptions::default() }
    }

    fn rows(&self) -> Vec<(String, Value)> {
        let rows = self.rows.iter().enumerate().map(|(number, row)| {
            let members = self.columns.keys().cloned().zip(row.iter().cloned());
            (format!("{number:03}"), Value::Object(members.collect()))
        });
        rows.collect()
    }
}

/// Whether two values are one, however they are written.
fn is_same(found: &Value, judged: &Value) -> bool {
    match (found, judged) {
        (Value::Number(found), Value::Number(judged)) => {
            let (found, judged) = (found.as_f64().unwrap(), judged.as_f64().unwrap());
            (found - judged).abs() <= 1e-9 * judged.abs().max(1.0)
        }
        (Value::String(found), Value::String(judged)) => {
            let instants = (instant::parse(found), instant::parse(judged));
            found == judged
                || matches!(instants, (Some(found), Some(judged)) if found.instant == judged.instant)
        }
        _ => found == judged,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_questions_have_the_answers_that_duckdb_gives() {
    let cluster = cluster_with(async |node| {
        let tables: BTreeMap<String, Tabled> = serde_json::from_str(TABLES).unwrap();
        for (name, table) in &tables {
            filled(node, name, table.options(), &table.rows()).await;
        }
    })
    .await;
    let questions = ANSWERS.lines().map(|line| serde_json::from_str(line).unwrap());
    let mut questions: Vec<Judged> = questions.collect();
    assert!(questions.len() >= 150);
    assert_answers(&cluster.nodes, &questions).await;
    for (table, indexes) in INDEXES {
        index(&cluster.nodes[0], table, indexes).await;
    }
    let query = "explain analyze select n from numbers where n between 2 and 7";
    let plan = text(&sql(&cluster.nodes[0]), query).await.unwrap();
    assert!(plan.contains("used the index on") && !plan.contains("scanned because"), "{plan}");
    // Planning takes most of the time, so only the questions that may use an index are repeated.
    questions.retain(|judged| may_use_index(&judged.sql));
    assert_answers(&cluster.nodes, &questions).await;
    cluster.shut_down().await;
}

/// Whether a question has a limit, or a filter that tests a value against a constant.
fn may_use_index(question: &str) -> bool {
    let filter = question.split_once("where").map_or("", |(_, filter)| filter);
    let is_constant = |rest: &str| rest.trim().starts_with(|c: char| c == '\'' || c.is_numeric());
    let operators = ["=", "<", ">", " in (", " between ", " like ", " timestamp "];
    question.contains("limit")
        || filter.contains(" is null")
        || operators.into_iter().any(|operator| filter.split(operator).skip(1).any(is_constant))
}

/// Returns the rows as JSON, in which columns of one name would overwrite each other.
fn by_position(mut outcome: Outcome) -> Vec<Value> {
    for (position, column) in outcome.columns.iter_mut().enumerate() {
        column.name = position.to_string();
    }
    outcome.json()
}

async fn assert_answers(nodes: &[Node], questions: &[Judged]) {
    let mut wrong = Vec::new();
    for (number, Judged { sql: question, rows }) in questions.iter().enumerate() {
        let node = &nodes[number % nodes.len()];
        let found = match run(&sql(node), question).await {
            Ok(found) => by_position(found),
            Err(error) => {
                wrong.push(format!("{question}\n    {error}"));
                continue;
            }
        };
        let found: Vec<Vec<&Value>> =
            found.iter().map(|row| row.as_object().unwrap().values().collect()).collect();
        let is_right = found.len() == rows.len()
            && found.iter().zip(rows).all(|(found, judged)| {
                found.len() == judged.len()
                    && found.iter().zip(judged).all(|(found, judged)| is_same(found, judged))
            });
        if !is_right {
            wrong.push(format!("{question}\n    found  {found:?}\n    judged {rows:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
