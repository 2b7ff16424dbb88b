//! Runs the table of DataFusion's faults on Breccia and on plain DataFusion.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_sql::Sql;
use datafusion::DATAFUSION_VERSION;
use datafusion::datasource::MemTable;
use datafusion::physical_plan::collect;
use datafusion::prelude::{SessionConfig, SessionContext};

use crate::forms::tables;
use crate::support::{as_text, batches, text};

const FOLDER: &str = "src/corrections";
/// How often a query runs before its fault counts as gone. Some faults occur in half of the runs.
const ATTEMPTS: usize = 40;

struct Fault {
    file: String,
    description: String,
    query: String,
    right: String,
    version: String,
}

impl Fault {
    fn all() -> Vec<Self> {
        let page = std::fs::read_to_string(format!("{FOLDER}/README.md")).unwrap();
        let parse = |line: &str| {
            let cells = line.trim_matches('|').split(" | ");
            let cells: Vec<_> = cells.map(|it| it.trim().replace('`', "")).collect();
            let [file, description, query, right, version] = cells.try_into().expect("five cells");
            Self { file, description, query, right, version }
        };
        page.lines().filter(|line| line.starts_with("| `")).map(parse).collect()
    }

    fn is_right(&self, result: &Result<String, impl ToString>) -> bool {
        match (result, self.right.strip_prefix("error: ")) {
            (Ok(rows), None) => {
                let mut rows: Vec<_> = rows.split(' ').collect();
                rows.sort_unstable();
                rows.join(" ") == self.right
            }
            (Err(error), Some(part)) => error.to_string().to_lowercase().contains(part),
            _ => false,
        }
    }

    /// Returns what DataFusion does wrong, if anything.
    async fn symptom(&self, plain: &SessionContext) -> Option<String> {
        for _ in 0..ATTEMPTS {
            let run = async {
                let plan = plain.sql(&self.query).await?.create_physical_plan().await?;
                collect(plan, plain.task_ctx()).await.map(|batches| as_text(&batches))
            };
            let result = run.await;
            if !self.is_right(&result) {
                return Some(format!("{result:?}"));
            }
        }
        None
    }
}

/// DataFusion without corrections. Like Breccia, it reads two partitions and merges them.
async fn plain(sql: &Sql) -> SessionContext {
    let config = SessionConfig::new()
        .with_target_partitions(2)
        .with_round_robin_repartition(false)
        .with_repartition_aggregations(false)
        .with_repartition_joins(false)
        .with_repartition_windows(false);
    let context = SessionContext::new_with_config(config);
    for name in ["t", "u"] {
        let mut partitions = Vec::new();
        for half in ["id <= 3", "id > 3"] {
            let query = format!("select id, a, s from {name} where {half} order by id");
            partitions.push(batches(sql, &query).await.unwrap());
        }
        let table = MemTable::try_new(partitions[0][0].schema(), partitions).unwrap();
        context.register_table(name, Arc::new(table)).unwrap();
    }
    context
}

#[tokio::test]
async fn every_fault_is_corrected() {
    let sql = tables().await;
    let mut wrong = Vec::new();
    for fault in Fault::all() {
        let result = text(&sql, &fault.query).await;
        if !fault.is_right(&result) {
            wrong.push(format!("{}: {result:?}", fault.query));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn every_fault_still_occurs_in_plain_datafusion() {
    let plain = plain(&tables().await).await;
    let mut obsolete = Vec::new();
    for fault in Fault::all() {
        let name = format!("{}: {}", fault.file, fault.description);
        match fault.symptom(&plain).await {
            Some(symptom) => println!("{name}: {symptom:.200}"),
            None => obsolete.push(format!("{name} (last seen in {})", fault.version)),
        }
    }
    assert!(obsolete.is_empty(), "obsolete with DataFusion {DATAFUSION_VERSION}: {obsolete:#?}");
}

#[test]
fn the_table_lists_every_correction() {
    let listed: HashSet<_> = Fault::all().into_iter().map(|fault| fault.file).collect();
    for entry in std::fs::read_dir(FOLDER).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.ends_with(".rs") || listed.contains(&name), "{name} has no failing query");
    }
    for file in listed {
        assert!(std::fs::exists(format!("{FOLDER}/{file}")).unwrap(), "{file} does not exist");
    }
}
