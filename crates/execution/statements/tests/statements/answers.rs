//! Statements whose results depend on how often a call runs, or on fine points of names and types.

use crate::cluster::{Client, node};

/// The answers of PostgreSQL 18 to these statements, in this order. A right count of random rows
/// leaves its range in less than one run of a billion.
const ANSWERS: &str = include_str!("answers.txt");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_executors_have_the_answers_of_postgresql() {
    let mut wrong = Vec::new();
    for is_analytical in [false, true] {
        let mut client = Client::new(&node().await);
        client.options.is_analytical = is_analytical;
        for case in ANSWERS.trim_end().split("\n\n") {
            let (sql, expected) = case.split_once("\n=> ").unwrap();
            let result = client.run(sql).await;
            if result.as_deref() != Ok(expected) {
                wrong.push(format!("{case}\nfound {result:?}, analytical: {is_analytical}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
