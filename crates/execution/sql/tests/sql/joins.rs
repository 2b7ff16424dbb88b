//! Joins choose their build side, filter the shards and spill, without changing their results.

use breccia_node::Node;
use breccia_sql::Limits;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::reference::Reference;
use crate::support::{Engine, loaded, on_disk, run, sql, sql_with, text};

/// The number of rows of each table, and the number of values of its key `k`.
const TABLES: [(&str, usize, i64); 3] =
    [("small", 40, 6_000), ("a", 9_000, 6_000), ("b", 7_000, 8_000)];
const COLUMNS: &str = "id:integer k:integer word:text price:decimal(9,2)";

/// Fills the tables, and returns a reference with the same rows.
async fn fill(node: &Node) -> Reference {
    let mut dice = StdRng::seed_from_u64(7);
    let mut reference = Reference::default();
    for (name, rows, keys) in TABLES {
        let row = |id| {
            let k = dice.random_range(0..keys);
            let (word, price) = (format!("w{}", k / 2), format!("{}.5", k % 900));
            json!({ "id": id, "k": dice.random_bool(0.9).then_some(k), "word": word, "price": price })
        };
        let rows = Vec::from_iter((0..rows).map(row));
        let table = loaded(node, name, COLUMNS, &rows).await;
        reference.add_values(name, &table.options.columns, rows);
    }
    reference
}

fn queries(left: &str, right: &str) -> Vec<String> {
    let summary = "select count(*), sum(l.id), sum(r.id), sum(l.id * r.id)";
    let of_left = format!("select count(*), sum(l.id) from {left} l where");
    let mut queries = vec![
        format!("{of_left} exists (select 1 from {right} r where r.k = l.k and r.id <> l.id)"),
        format!("{of_left} not exists (select 1 from {right} r where r.word = l.word)"),
        format!("{of_left} l.id < 9 or exists (select 1 from {right} r where r.k = l.k)"),
        format!("{summary} from {left} l join {right} r on l.price = r.price and l.word = r.word"),
        format!("select l.id as x, r.id from {left} l join {right} r on l.k = r.k order by 2, 1"),
        format!("select r.id, l.k from {left} l right join {right} r on l.k = r.k order by 1"),
        format!("select r.id, r.k from {left} l join {right} r on l.k = r.k order by 1 limit 9"),
    ];
    let kinds = ["inner", "left", "right", "full"];
    queries.extend(
        kinds.map(|kind| format!("{summary} from {left} l {kind} join {right} r on l.k = r.k")),
    );
    queries
}

async fn compare(sql: &Engine, reference: &Reference, queries: impl IntoIterator<Item = String>) {
    for query in queries {
        let found = text(sql, &query).await.unwrap_or_else(|error| panic!("{query}: {error}"));
        assert!(found == reference.text(&query), "{query}\n{found:.900}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swapped_and_filtered_joins_return_what_the_row_executor_returns() {
    let (node, _data) = on_disk(2).await;
    let (reference, sql) = (fill(&node).await, sql(&node));
    compare(&sql, &reference, [queries("small", "a"), queries("a", "small")].concat()).await;
    // The keys of `small` must reach only the places where dropping rows is harmless.
    let inner = [
        "select a.k, b.id from a join b on a.k = b.k",
        "select a.k, b.id from a left join b on a.k = b.k",
        "select b.k, a.id from a left join b on a.id = b.id",
        "select b.k, a.id from a full join b on a.k = b.k",
        "select a.k, b.id from a left join b on a.k is not distinct from b.k and b.id < 99",
        "select k, count(*) as id from a group by k",
        "select k, count(*) as id from a group by rollup (k)",
        "select count(*) as k, min(id) as id from a group by word",
        "select k, id from a order by id limit 3000",
        "select k, row_number() over (order by id) as id from a",
        "select k + 1 as k, id from a",
        "select k, id from a where k not in (select k from b where k is not null)",
        "select k, id from a where k not in (select k from small)",
        "select k, id from a where price > (select max(price) - 400 from b)",
        "select k, id from a union all select k, id from b",
    ];
    let outer =
        |inner| format!("select count(*), sum(i.id) from small s join ({inner}) i on s.k = i.k");
    let with_nulls = "select count(*) from small s join a on s.k is not distinct from a.k";
    compare(&sql, &reference, inner.map(outer).into_iter().chain([with_nulls.to_owned()])).await;

    // Only a join that builds on `small` can filter the shards of `a`.
    let joined = run(&sql, "select count(*) from a join small s on a.k = s.k").await.unwrap();
    let large = joined.stages.iter().find(|stage| stage.table == "a").unwrap();
    assert!(large.coverage.read.rows == 9_000 && large.rows_gathered < 1_200, "{large:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joins_that_spill_return_what_the_row_executor_returns() {
    let (node, _data) = on_disk(8).await;
    let reference = fill(&node).await;
    let sql = sql_with(&node, Limits { memory_bytes: 512 << 10, ..Limits::default() });
    compare(&sql, &reference, queries("a", "b")).await;
    let plan = text(&sql, "explain analyze select count(*) from a join b on a.k = b.k").await;
    assert!(plan.as_ref().is_ok_and(|plan| plan.contains("Spilled Bytes")), "{plan:?}");
    assert_eq!(node.reductions().scratch().map(|scratch| scratch.used_bytes()), Some(0));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sorts_that_spill_leave_memory_for_merging_their_partitions() {
    let (node, _data) = on_disk(8).await;
    let reference = fill(&node).await;
    let query = "select l.id as x, r.id from a l join b r on l.k = r.k order by 2, 1";
    let expected = reference.text(query);
    // How much the sorts take depends on the limit and on the order in which the shards respond.
    for kibibytes in (512..768).step_by(16) {
        let sql = sql_with(&node, Limits { memory_bytes: kibibytes << 10, ..Limits::default() });
        assert!(text(&sql, query).await.expect(query) == expected, "{kibibytes} KiB");
    }
    node.shutdown().await;
}
