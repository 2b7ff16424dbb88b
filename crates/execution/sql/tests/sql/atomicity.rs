//! A query sees every transaction completely or not at all.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use breccia_functions::Modules;
use breccia_node::{Consistency, Node};
use breccia_shard::reduce::Reductions;
use breccia_sql::{Asked, with_stages};
use breccia_testkit::cluster::{Cluster, split_all};
use breccia_testkit::phases::{Phased, blocked, keep_transferring, keys_apart, transfer};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::reduce::KeyRange;
use breccia_types::time::{Clock, SystemClock};
use breccia_types::{Table, Timestamp};
use bytes::Bytes;
use futures::future::join_all;

use crate::lookups::index;
use crate::support::{loaded, on_disk, run_with, sql, text};

const BALANCE: &str = "select sum(n) from (select n from a union all select n from b)";

async fn accounts(node: &Node) -> [Arc<Table>; 2] {
    let create = async |name| loaded(node, name, "n:integer", [r#"{"n":0}"#; 20]).await;
    [create("a").await, create("b").await]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_has_all_of_a_transaction_that_was_half_applied_and_nothing_that_followed() {
    let (node, _data) = on_disk(2).await;
    node.transactions().pause_resolver(true);
    let tables = accounts(&node).await;
    index(&node, "b", "n").await;
    let (keys, sql) = (keys_apart(&node, &tables[0], "key"), sql(&node));
    let mut later_keys = keys_apart(&node, &tables[0], "later");
    let shard_of =
        |key: &Bytes| node.reductions().shards_of(&tables[0], &KeyRange::only(key.clone()));
    if shard_of(&later_keys[0]) != shard_of(&keys[0]) {
        later_keys.reverse();
    }
    let queries = [
        ("select sum(n) from b", "-1"),
        ("select n from b where n = -2", "-2"),
        ("select count(*) from b where n <> 0", "1"),
        (BALANCE, "0"),
    ];
    for (amount, (query, expected)) in (1..).zip(queries) {
        // Fills the column cache, whose rows the transaction then replaces.
        for _ in 0..2 {
            text(&sql, query).await.expect("runs");
        }
        wait_until("the snapshots are released", async || held(&node) == 0).await;
        let phased = Phased::prepare(&node, transfer(&tables, &keys, amount)).await;
        let decision = phased.decide().await;
        let reading = blocked([&node], text(&sql, query)).await;
        let later = Phased::prepare(&node, transfer(&tables, &later_keys, 100)).await;
        let finishing = async {
            wait_until("the query has pinned the home", async || held(&node) == 1).await;
            phased.finish(&decision).await;
            wait_until("the query has pinned both shards", async || held(&node) == 2).await;
            later.commit().await;
        };
        let (found, ()) = tokio::join!(reading, finishing);
        assert_eq!(found.as_deref(), Ok(expected), "{query}");
        node.transactions()
            .commit(transfer(&tables, &later_keys, 0).into(), None)
            .await
            .expect("commits");
    }

    Phased::prepare(&node, transfer(&tables, &keys, 9)).await.decide().await;
    split_all(&node).await;
    let stale = sql.at(node.reading(Consistency::Stale { max: PATIENCE }));
    assert_eq!(text(&stale, BALANCE).await.as_deref(), Ok("5"), "a stale query does not wait");
    let asked = Asked { within: Duration::from_millis(500), ..Asked::default() };
    assert!(run_with(&sql, BALANCE, asked).await.is_err(), "the outcome is not known in time");
    assert_eq!(text(&sql, "select sum(n) from a").await.as_deref(), Ok("9"), "nor is it needed");
    let others = "select count(*) from b where _key < 'key' and n = 0";
    assert_eq!(text(&sql, others).await.as_deref(), Ok("20"), "nor for other rows");
    node.transactions().pause_resolver(false);
    assert_eq!(text(&sql, BALANCE).await.as_deref(), Ok("0"));
    wait_until("the snapshots are released", async || held(&node) == 0).await;
    node.shutdown().await;
}

fn held(node: &Node) -> usize {
    node.reductions().held_snapshots()
}

/// Asserts that there are two values, which differ only in a minus sign.
fn assert_opposite(values: impl Iterator<Item = String>) {
    let values = Vec::from_iter(values.map(|it| it.replace('-', "")));
    assert!(matches!(&values[..], [one, other] if one == other), "{values:?}");
}

/// A wall clock that is this far ahead.
struct Ahead(Duration);

impl Clock for Ahead {
    fn wall(&self) -> Timestamp {
        SystemClock.wall().saturating_add(self.0)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_find_the_same_sum_beside_transfers_whatever_the_clocks_and_leaders_are() {
    let started = AtomicU32::new(0);
    let cluster = Cluster::start_with(3, |config| {
        config.reduce.reductions = with_stages(Reductions::default(), Modules::new());
        let ahead = Duration::from_secs(10) * started.fetch_add(1, Ordering::Relaxed);
        config.clock = Box::new(Ahead(ahead));
    });
    let cluster = cluster.await;
    cluster.settled(3, 0).await;
    cluster.spread().await;
    cluster.at_rest().await;
    let first = &cluster.nodes[0];
    let tables = accounts(first).await;
    let in_one_shard = [Bytes::from("z"), Bytes::from("z")];
    let pairs =
        [keys_apart(first, &tables[0], "x"), keys_apart(first, &tables[0], "y"), in_one_shard];
    let mut clients = Vec::new();
    for (node, keys) in cluster.nodes.iter().zip(pairs) {
        node.tables().await.expect("learns of the tables");
        let moved = keys_apart(first, &tables[0], &format!("m{}-", node.id()));
        let own = format!("select sum(n) from a where _key >= '{}'", keys[0].escape_ascii());
        let own = format!("{own} and _key <= '{}'", keys[0].escape_ascii());
        let mut acknowledged = keep_transferring(node.clone(), tables.clone(), keys);
        let sql = sql(node);
        let a = Arc::clone(&tables[0]);
        let mut moving = keep_transferring(node.clone(), [a.clone(), a.clone()], moved.clone());
        let [from, to] = moved.each_ref().map(|key| key.escape_ascii());
        let by_keys = format!("select n from a where _key in ('{from}', '{to}')");
        clients.push(async move {
            for round in 0..20 {
                acknowledged.changed().await.expect("the transfers continue");
                assert_eq!(text(&sql, BALANCE).await.as_deref(), Ok("0"));
                let before = *acknowledged.borrow();
                let found: i64 = text(&sql, &own).await.expect("runs").parse().expect("a number");
                assert!(found >= before, "{found} after {before} was acknowledged");
                moving.changed().await.expect("the transfers continue");
                for _ in 0..10 {
                    let rows = node.multi_get(&a, &moved).await.expect("reads");
                    let values = rows.iter().flatten().map(|row| row.value.escape_ascii());
                    assert_opposite(values.map(|it| it.to_string()));
                    let rows = text(&sql, &by_keys).await.expect("runs");
                    assert_opposite(rows.split(' ').map(str::to_owned));
                }
                if round == 10 && node.id() == first.id() {
                    node.cluster().hand_over().await;
                }
            }
        });
    }
    join_all(clients).await;
    cluster.shut_down().await;
}
