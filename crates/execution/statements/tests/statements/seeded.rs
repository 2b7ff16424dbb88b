//! Generated writes and schema changes give PostgreSQL's recorded results.

use crate::cluster::{Client, node};

/// Recorded by `tools/interop.sh postgres_writes.py --seed 1 --statements 300 --record FILE`.
const ANSWERS: &str = include_str!("seeded.txt");

#[tokio::test]
async fn generated_statements_have_the_answers_of_postgresql_with_short_paths() {
    replay(&Client::new(&node().await)).await;
}

#[tokio::test]
async fn generated_statements_have_the_answers_of_postgresql_without_short_paths() {
    let mut client = Client::new(&node().await);
    client.options.skips_short_paths = true;
    replay(&client).await;
}

async fn replay(client: &Client) {
    for case in ANSWERS.trim_end().split("\n\n") {
        let (sql, expected) = case.split_once("\n=> ").unwrap();
        let result = client.run(sql).await;
        let found = result.clone().unwrap_or_else(|error| format!("error {}", error.state()));
        assert_eq!(sorted(&found), sorted(expected), "{sql}: {:?}", result.err());
    }
}

fn sorted(answer: &str) -> Vec<&str> {
    let mut rows = Vec::from_iter(answer.split("; "));
    rows.sort_unstable();
    rows
}
