//! Transactions during and after an upgrade.

use breccia_client::{Client, Command, Error, TableOptions};
use breccia_testkit::process::Node;
use tokio::runtime::Runtime;

/// Enough rows to involve several shards.
const ROWS: u64 = 16;

/// Asserts that an upgraded node accepts a batch, but no transaction, while old nodes still run.
pub(super) fn assert_rejected(node: &Node) {
    let error = transact(node, "during").expect_err("is rejected");
    assert!(error.to_string().contains("upgrade"), "{error}");
}

/// Asserts that a consistent query can read the table of [`assert_rejected`] while old nodes still
/// run, provided that they can hold snapshots.
pub(super) fn assert_query_needs_no_gate(node: &Node, has_snapshots: bool) {
    let said = node.run(&["sql", "--consistent", "--format", "csv", "select _key from during"]);
    if has_snapshots {
        assert_eq!(Vec::from_iter(said.ok().lines()), ["_key", "batch"]);
    } else {
        assert!(said.err.contains("finish upgrading"), "{said:?}");
    }
}

/// Asserts that a transaction commits.
pub(super) fn assert_accepted(node: &Node) {
    transact(node, "after").expect("commits");
}

fn transact(node: &Node, name: &str) -> Result<(), Error> {
    Runtime::new().expect("a runtime").block_on(async {
        let client = Client::builder().connect_to(&node.http).await.expect("connects");
        let table = client.create_table(name, TableOptions::default()).await.expect("creates");
        table.batch([Command::put("batch", "1")]).await.expect("writes");
        let puts =
            (0..ROWS).fold(client.transact(), |all, key| all.put(&table, key.to_string(), "1"));
        let result = puts.await;
        let written = if result.is_ok() { ROWS } else { 0 };
        assert_eq!(table.count().await.expect("counts"), 1 + written, "{result:?}");
        result.map(drop)
    })
}
