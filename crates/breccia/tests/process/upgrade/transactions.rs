//! Transactions during an upgrade.

use breccia_client::{Client, TableOptions};
use breccia_testkit::process::Node;
use tokio::runtime::Runtime;

/// Enough rows to involve several shards.
const ROWS: u64 = 16;

/// Asserts that a transaction commits rows to a new table with this name.
pub(super) fn assert_accepted(node: &Node, name: &str) {
    Runtime::new().expect("a runtime").block_on(async {
        let client = Client::builder().connect_to(&node.http).await.expect("connects");
        let table = client.create_table(name, TableOptions::default()).await.expect("creates");
        let puts =
            (0..ROWS).fold(client.transact(), |all, key| all.put(&table, key.to_string(), "1"));
        puts.await.expect("commits");
        assert_eq!(table.count().await.expect("counts"), ROWS);
    });
}
