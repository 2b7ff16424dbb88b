//! Transactions beside other features and under faults. Most tests hold one between its phases.
//! `docs/internals/transaction-interactions.md` lists the rule that each test covers.

mod edits;
mod faults;
mod feeds;
mod locks;
mod tables;

use std::sync::Arc;

use breccia_node::{Node, NodeConfig, TableStep};
use breccia_ring::slot_of;
use breccia_testkit::cluster::SHARDS;
use breccia_testkit::waiting::wait_until;
use breccia_types::id::SLOT_COUNT;
use breccia_types::kv::{KvWrite, Scan};
use breccia_types::transaction::{Committed, Step};
use breccia_types::{Partition, RequestError, RequestId, Table, TableOptions};
use bytes::Bytes;

const EIGHTH: u16 = SLOT_COUNT / 8;
const ID: Option<RequestId> = Some(RequestId::new([7; 16]));

/// Returns a key in that eighth of the slots, so keys 0 and 1 are in shard 0, keys 2 and 3 in shard
/// 1, and so on. Keys sort by their number.
fn key(eighth: u16) -> Bytes {
    let mut keys = (0..1_000).map(|number| Bytes::from(format!("{eighth}-{number}")));
    keys.find(|key| slot_of(Partition::WholeKey, key).get() / EIGHTH == eighth).expect("a key")
}

/// Opens a node that leaves abandoned transactions alone.
async fn in_memory() -> Node {
    let config = NodeConfig { shards: Some(SHARDS), ..NodeConfig::in_memory() };
    let node = Node::open(config).await.expect("opens");
    node.transactions().pause_resolver(true);
    node
}

async fn create(node: &Node, name: &str, kind: &str) -> Arc<Table> {
    let options = TableOptions { kind: kind.parse().expect("a kind"), ..TableOptions::default() };
    node.create_table(name, options).await.expect("creates")
}

fn step(table: &Arc<Table>, write: KvWrite) -> TableStep {
    TableStep { table: Arc::clone(table), step: Step::Write(write) }
}

fn put(table: &Arc<Table>, eighth: u16, value: &str) -> TableStep {
    step(table, table.put(key(eighth), value.to_owned().into()))
}

fn puts(table: &Arc<Table>, eighths: &[u16], value: &str) -> Vec<TableStep> {
    eighths.iter().map(|eighth| put(table, *eighth, value)).collect()
}

fn check(table: &Arc<Table>, eighth: u16, expected: Option<&'static str>) -> TableStep {
    let expected = expected.map(Bytes::from);
    let step = Step::Check { table: table.to_ref(), key: key(eighth), expected };
    TableStep { table: Arc::clone(table), step }
}

async fn commit(node: &Node, steps: impl Into<Vec<TableStep>>) -> Result<Committed, RequestError> {
    node.transactions().commit(steps.into(), None).await
}

/// Applies a step as an ordinary write.
async fn write(node: &Node, TableStep { table, step }: TableStep) {
    let Step::Write(write) = step else { panic!("not a write: {step:?}") };
    node.write(&table, write, None).await.expect("writes");
}

async fn get(node: &Node, table: &Table, eighth: u16) -> Option<Bytes> {
    node.get(table, &key(eighth)).await.expect("reads").map(|row| row.value)
}

/// Lists the rows as in `0=a 2=b`, with a scan, which ignores locks.
async fn rows(node: &Node, table: &Table) -> String {
    let page = node.scan(table, Scan::default()).await.expect("scans");
    let rows = page.rows.iter().map(|row| {
        let presented = table.options.kind.presented(&row.value).expect("decodes");
        let value = presented.map_or(row.value.escape_ascii().to_string(), |it| it.to_string());
        format!("{}={value}", char::from(row.key[0]))
    });
    rows.collect::<Vec<_>>().join(" ")
}

/// Lets the nodes resolve what is abandoned, and waits until no part or open decision is stored.
async fn resolve_all<'n>(nodes: impl IntoIterator<Item = &'n Node> + Copy) {
    pause_resolvers(nodes, false);
    for node in nodes {
        wait_until("all transactions have ended", async || {
            let stored = node.transactions().stored().await;
            stored.is_ok_and(|stored| stored.parts == 0 && stored.decisions == 0)
        })
        .await;
    }
    pause_resolvers(nodes, true);
}

fn pause_resolvers<'n>(nodes: impl IntoIterator<Item = &'n Node>, is_paused: bool) {
    nodes.into_iter().for_each(|node| node.transactions().pause_resolver(is_paused));
}
