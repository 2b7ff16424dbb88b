//! Migrations whose transactions end at each step of their commit, as they do when a node fails.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::typed::{BlockTables, TableNames};
use breccia_node::{Node, RowLocks, TableStep};
use breccia_schema::{Alteration, RowEncoder, Schema, Value};
use breccia_types::edit::{Action, Edit, IfAbsent};
use breccia_types::transaction::Step;
use breccia_types::{RequestError, Table};
use tokio::time::timeout;

use crate::blocks::client;
use crate::cluster::{Client, cluster};
use crate::ddl::script;

/// A transaction that renames the column `n` of `t` to `m`, and inserts a row.
struct Renaming {
    node: Node,
    table: Arc<Table>,
    draft: Arc<Schema>,
    tables: BlockTables,
    names: TableNames,
    locks: RowLocks,
}

impl Renaming {
    async fn draft(node: &Node) -> Self {
        let table = node.table("t").await.unwrap();
        let schema = node.catalog().schema_of(table.id).unwrap();
        let renamed =
            schema.alter(&[Alteration::RenameColumn { from: "n".into(), to: "m".into() }]);
        let draft = Arc::new(schema.drafted(&renamed.unwrap(), 1));
        let tables = BlockTables::new(node.typed_tables());
        let mut names = TableNames::default();
        let locks = node.transactions().row_locks();
        tables.draft(&mut names, &table, Arc::clone(&draft)).unwrap();
        tables.install(&names, table.id, locks.migrator(0)).await.unwrap();
        Self { node: node.clone(), table, draft, tables, names, locks }
    }

    async fn prepare(&self) -> u64 {
        let entailed = std::collections::BTreeSet::new();
        let migration = self.tables.migration(&self.names, &entailed).await.unwrap().unwrap();
        let preparing = self.tables.prepare(migration, self.locks.migrator(0), BTreeSet::new());
        preparing.await.unwrap().unwrap()
    }

    fn insert(&self) -> Vec<TableStep> {
        let revision = Some(self.draft.revision);
        let action = Action { revision, if_absent: IfAbsent::Insert, ..Action::default() };
        let edit = Edit::new(self.table.to_ref(), "0000000000000000003".into(), Arc::new(action));
        let row = RowEncoder::new(&self.draft).encode(&[Value::Int(3), Value::Int(30)]).unwrap();
        let step = Step::Edit(Edit { row: row.into(), ..edit });
        vec![TableStep { table: Arc::clone(&self.table), step }]
    }

    async fn commit_rows(&self, number: u64) {
        let verdict = self.node.transactions().verdict(number).await.unwrap().unwrap();
        self.node.transactions().deciding(Some(&verdict)).edit(self.insert(), None).await.unwrap();
    }

    /// Ends the transaction without any message about its draft.
    fn abandon(self) -> TableNames {
        self.names
    }
}

#[tokio::test]
async fn an_abandoned_migration_leaves_the_old_table_or_all_of_the_new_one() {
    let client = client().await;
    let mut kept = Vec::new();
    for prepares in [false, true] {
        let renaming = Renaming::draft(&client.node).await;
        if prepares {
            renaming.prepare().await;
        }
        kept.push(renaming.abandon());
        script(&client, "update t set n = n + 1 => UPDATE 2").await;
    }
    let renaming = Renaming::draft(&client.node).await;
    renaming.commit_rows(renaming.prepare().await).await;
    kept.push(renaming.abandon());
    client.node.table("t").await.unwrap();
    script(&client, "select id, m from t order by id => 1|12; 2|22; 3|30").await;
}

#[tokio::test]
async fn rows_cannot_commit_after_their_migration_is_resolved() {
    let client = client().await;
    let transactions = client.node.transactions();
    let renaming = Renaming::draft(&client.node).await;
    let number = renaming.prepare().await;
    let verdict = transactions.verdict(number).await.unwrap().unwrap();
    assert_eq!(transactions.resolve_migration(number).await, Ok(None));
    let late = transactions.deciding(Some(&verdict)).edit(renaming.insert(), None).await;
    assert!(matches!(late, Err(RequestError::GuardFailed { .. })), "{late:?}");
    assert!(transactions.verdict(number).await.unwrap().is_none());
    drop(renaming);
    script(&client, "select sum(n) from t => 30\ncreate table u (n int)").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_finishes_the_migration_of_a_stopped_one() {
    let cluster = cluster().await;
    let other = Client::new(&cluster.nodes[1]);
    script(&other, "create table t (id int primary key, n int)\ninsert into t values (1, 10)")
        .await;
    let renaming = Renaming::draft(&cluster.nodes[0]).await;
    renaming.commit_rows(renaming.prepare().await).await;
    breccia_testkit::cluster::shut_down([&cluster.nodes[0]]).await;
    breccia_testkit::waiting::wait_until("the migration is published", async || {
        other.run("select sum(m) from t").await.is_ok_and(|sum| sum == "40")
    })
    .await;
}

#[tokio::test]
async fn a_get_waits_while_a_migration_is_undecided() {
    let client = client().await;
    let renaming = Renaming::draft(&client.node).await;
    let number = renaming.prepare().await;
    let mut get = pin!(client.node.get(&renaming.table, b"1"));
    assert!(timeout(Duration::from_millis(200), &mut get).await.is_err());
    renaming.tables.finish(&renaming.names, number, None).await;
    assert_eq!(get.await.unwrap().unwrap().value, r#"{"id":1,"n":10}"#);
}
