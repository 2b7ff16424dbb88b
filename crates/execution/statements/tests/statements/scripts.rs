//! Scripts of writes whose answers, in the files beside this one, are those of PostgreSQL 18.

use breccia_postgres_dialect::write::Isolation::{self, ReadCommitted, Serializable};
use breccia_postgres_values::Error;

use crate::cluster::{Client, node};

/// Applications parse the text of these errors.
fn show(error: &Error) -> String {
    let state = error.state();
    if !["23001", "23503", "23505"].contains(&state.as_str()) {
        return format!("error {state}");
    }
    format!("error {state}: {}. {}", error.message(), error.detail().unwrap_or_default())
}

async fn play(script: &str, alone: &Client, isolation: Isolation, wrong: &mut Vec<String>) {
    let mut client = alone.clone();
    let mut savepoint = 0;
    for case in script.trim_end().split("\n\n") {
        let (sql, expected) = case.split_once("\n=> ").unwrap();
        match sql {
            "begin" => client = alone.begin(isolation),
            "savepoint s" => savepoint = client.transaction.as_ref().unwrap().savepoint(),
            "rollback to s" => client.roll_back_to(savepoint).await,
            "rollback" => client.roll_back_to(0).await,
            sql => {
                let found = client.run(sql).await.unwrap_or_else(|error| show(&error));
                if found != expected {
                    wrong.push(format!("{case}\nfound {found}\nwith {:?}", client.options));
                }
            }
        }
        if matches!(sql, "commit" | "rollback") {
            client = alone.clone();
        }
    }
}

async fn check(script: &str) {
    let mut wrong = Vec::new();
    for (is_general, isolation) in [(false, ReadCommitted), (true, Serializable)] {
        let mut client = Client::new(&node().await);
        client.options.is_analytical = is_general;
        client.options.skips_short_paths = is_general;
        play(script, &client, isolation, &mut wrong).await;
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_keys_are_checked_and_run_their_actions() {
    check(include_str!("foreign_keys.txt")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_write_in_with_by_merge_and_to_subscripts() {
    check(include_str!("compound.txt")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_respect_generated_columns_domains_enums_and_unique_indexes() {
    check(include_str!("computed.txt")).await;
}
