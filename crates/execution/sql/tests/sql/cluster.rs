//! Queries at three nodes while leaders move and a node is lost: the answer is the naive one,
//! or a request for another try.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use breccia_functions::Modules;
use breccia_node::Node;
use breccia_shard::reduce::Reductions;
use breccia_sql::with_stages;
use breccia_testkit::cluster::Cluster;
use breccia_testkit::waiting::PATIENCE;
use breccia_types::Actor;
use serde_json::{Value, json};

use crate::support::{filled, flight_options, flights, request_error, rows, run, sql};

const ROWS: usize = 300;

/// Three nodes with flights on each.
async fn cluster() -> Cluster {
    let fill = async |node: &Node| {
        filled(node, "flights", flight_options(), &flights(ROWS)).await;
    };
    cluster_with(fill).await
}

/// Three nodes, and what the first was filled with on each.
pub(crate) async fn cluster_with(fill: impl AsyncFn(&Node)) -> Cluster {
    let cluster = Cluster::start_with(3, |config| {
        config.reduce.reductions = with_stages(Reductions::default(), Modules::new());
    });
    let cluster = cluster.await;
    fill(&cluster.nodes[0]).await;
    cluster.settled(3, 0).await;
    cluster
}

const QUERIES: [&str; 4] = [
    "select count(*) as n, sum(cast(distance as bigint)) as miles from flights",
    "select carrier, count(*) as n, max(delay) as longest from flights group by carrier
     order by carrier",
    "select _key, distance from flights order by distance desc, _key limit 7",
    "select a.carrier, count(*) as n from flights a join flights b on a._key = b._key
     where b.origin = 'JFK' group by a.carrier order by a.carrier",
];

/// The answer at a node, or `None` if it was a matter of another try.
async fn answer(node: &Node, query: &str) -> Option<Vec<Value>> {
    match run(&sql(node), query).await {
        Ok(found) => Some(found.json()),
        Err(error) if request_error(&error).actor() == Actor::Retry => None,
        Err(error) => panic!("{query}: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_are_answered_right_or_not_at_all_while_leaders_move_and_a_node_is_lost() {
    let mut cluster = cluster().await;
    let nodes = &mut cluster.nodes;
    let mut expected = Vec::new();
    for query in QUERIES {
        expected.push(rows(&sql(&nodes[1]), query).await);
    }
    assert_eq!(expected[0][0]["n"], json!(ROWS));
    let stop = Arc::new(AtomicBool::new(false));
    let (moved, stopped) = (nodes.clone(), Arc::clone(&stop));
    let moving = tokio::spawn(async move {
        let mut moves = 0;
        while !stopped.load(Ordering::Relaxed) {
            moved[moves % moved.len()].cluster().hand_over().await;
            moves += 1;
        }
    });
    let mut right = 0;
    for round in 0..40 {
        let (query, expected) = (QUERIES[round % 4], &expected[round % 4]);
        if let Some(found) = answer(&nodes[round % 3], query).await {
            assert_eq!(&found, expected, "{query}");
            right += 1;
        }
    }
    assert!(right >= 20, "only {right} of 40 queries were answered");
    stop.store(true, Ordering::Relaxed);
    moving.await.expect("moves");

    let lost = nodes.remove(0);
    lost.shutdown().await;
    drop(lost);
    let deadline = Instant::now() + PATIENCE;
    for (query, expected) in QUERIES.iter().zip(&expected) {
        loop {
            match answer(&nodes[0], query).await {
                Some(found) => {
                    assert_eq!(&found, expected, "{query}");
                    break;
                }
                None => assert!(Instant::now() < deadline, "the others do not answer"),
            }
        }
    }
    cluster.shut_down().await;
}
