//! The order of the tables in a query affects neither its result nor its plan.

use breccia_node::{Credentials, Node};
use breccia_testkit::waiting::wait_until;
use breccia_types::{AccessMode, Grant, Right};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::lookups::index;
use crate::reference::Reference;
use crate::support::{self, Engine, loaded, node, put, sql, text};

/// The result of a query, and what each stage has read and returned.
#[derive(Debug, PartialEq)]
struct Run {
    result: String,
    stages: Vec<(String, u64, usize)>,
}

async fn run(sql: &Engine, query: &str) -> Run {
    let outcome = support::run(sql, query).await.expect(query);
    let result = outcome.text();
    let stages = outcome.stages.into_iter();
    let stages = stages.map(|it| (it.table, it.coverage.read.rows, it.rows_gathered)).collect();
    Run { result, stages }
}

/// Creates a table whose column `parent` has this many values.
async fn with_parents(node: &Node, name: &str, rows: usize, parents: usize) {
    let row = |id| json!({ "id": id, "parent": id * 7 % parents, "other": id * 11 % 53 });
    loaded(node, name, "id:integer parent:integer other:integer", (0..rows).map(row)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_order_of_the_tables_has_the_same_plan_and_gathers_few_rows() {
    let node = node().await;
    let tables = [
        ("region", 5, 1),
        ("nation", 25, 5),
        ("supplier", 53, 25),
        ("customer", 300, 25),
        ("sale", 1_500, 300),
        ("item", 6_000, 1_500),
    ];
    for (name, rows, parents) in tables {
        with_parents(&node, name, rows, parents).await;
    }
    let sql = sql(&node);
    // Suppliers and customers share a nation, which must not be the first thing to join them by.
    let conditions = "region.id = 2 and nation.parent = region.id and supplier.parent = nation.id \
        and customer.parent = supplier.parent and sale.parent = customer.id and sale.other < 9 \
        and item.parent = sale.id and item.other = supplier.id";
    let mut names = tables.map(|(name, ..)| name);
    let query = |names: [&str; 6]| {
        format!("select count(*), sum(item.id) from {} where {conditions}", names.join(", "))
    };
    let first = run(&sql, &query(names)).await;
    let matches = (0..6_000).filter(|item| {
        let sale = item * 7 % 1_500;
        let nation = sale * 7 % 300 * 7 % 25;
        sale * 11 % 53 < 9 && nation * 7 % 5 == 2 && item * 11 % 53 * 7 % 25 == nation
    });
    let matches: Vec<usize> = matches.collect();
    assert_eq!(first.result, format!("{},{}", matches.len(), matches.iter().sum::<usize>()));
    assert!(first.stages.iter().map(|it| it.2).sum::<usize>() < 600, "{first:?}");
    let mut dice = StdRng::seed_from_u64(1);
    for _ in 0..12 {
        names.shuffle(&mut dice);
        assert_eq!(run(&sql, &query(names)).await, first, "{names:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connected_tables_are_joined_without_a_cross_product() {
    let node = node().await;
    with_parents(&node, "t", 30, 30).await;
    let sql = sql(&node);
    for count in [3, 10, 11, 24] {
        let mut order = Vec::from_iter(0..count);
        order.sort_by_key(|at| at % 2);
        // The derived table hides its products from DataFusion's own rules.
        let inner = &order[..count / 2];
        let from = Vec::from_iter(inner.iter().map(|at| format!("t t{at}"))).join(" cross join ");
        let columns = inner.iter().map(|at| format!("t{at}.id i{at}, t{at}.parent + 0 p{at}"));
        let mut from = format!("(select {} from {from}) d", Vec::from_iter(columns).join(", "));
        for at in &order[count / 2..] {
            from += &format!(", (select id i{at}, parent p{at} from t) t{at}");
        }
        let links = Vec::from_iter((1..count).map(|at| format!("p{} = i{at}", at - 1)));
        let query = format!("select count(*) from {from} where {}", links.join(" and "));
        let plan = text(&sql, &format!("explain {query}")).await.unwrap();
        assert_eq!(plan.matches("Hash Cond").count(), count - 1, "{query}\n{plan}");
        assert_eq!(text(&sql, &query).await.unwrap(), "30", "{query}");
    }
    // Nothing reads the columns of c, so its join could become a semi join above the product.
    let query =
        "select max(a.id) from t a cross join t b join t c on c.id = a.id and c.parent = b.id";
    let plan = text(&sql, &format!("explain {query}")).await.unwrap();
    assert_eq!(plan.matches("Hash Cond").count(), 2, "{plan}");
    assert_eq!(text(&sql, query).await.unwrap(), "29");
}

/// A random tree of joins over this many tables, as a query with the columns `x` and `y`.
fn random_join(dice: &mut StdRng, tables: usize) -> String {
    let mut pick = |options: &[&'static str]| *options.choose(dice).unwrap();
    if tables == 1 {
        let filter = pick(&["", "", " where x > 0", " where y is not null"]);
        return format!("select x, y from {}{filter}", pick(&["a", "b", "c"]));
    }
    let on = pick(&[
        "l.x = r.x",
        "l.y = r.x",
        "l.x = r.y and l.y = r.y",
        "l.x = r.x and l.y = r.y",
        "l.x = r.x and l.y <> r.y",
        "l.x + 1 = r.y",
        "coalesce(l.y, 0) = r.x",
        "l.x < r.y - 3",
    ]);
    let kind = pick(&["", "", "", "", "", "left", "left", "right", "full", "semi", "anti", "in"]);
    let x = pick(&["l.x", "l.x", "r.x", "coalesce(r.y, 1)"]);
    let y = pick(&["r.y", "l.y", "(l.y + r.x) % 7"]);
    let filter = pick(&["", "", "", " where r.y is null or l.x > 2"]);
    let count = dice.random_range(1..tables);
    let [left, right] = [count, tables - count].map(|count| random_join(dice, count));
    let filtered = format!("select l.x, l.y from ({left}) l where");
    match kind {
        "semi" => format!("{filtered} exists (select 1 from ({right}) r where {on})"),
        "anti" => format!("{filtered} not exists (select 1 from ({right}) r where {on})"),
        "in" => format!("{filtered} l.x not in (select r.y from ({right}) r where r.x = 3)"),
        _ => format!("select {x} x, {y} y from ({left}) l {kind} join ({right}) r on {on}{filter}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reordered_joins_return_what_the_row_executor_returns() {
    let node = node().await;
    let sql = sql(&node);
    let mut dice = StdRng::seed_from_u64(3);
    let mut reference = Reference::default();
    for (name, rows) in [("a", 5), ("b", 12), ("c", 25)] {
        let mut value = || dice.random_bool(0.9).then_some(dice.random_range(0..7));
        let rows = Vec::from_iter((0..rows).map(|_| json!({ "x": value(), "y": value() })));
        let table = loaded(&node, name, "x:integer y:integer", &rows).await;
        reference.add_values(name, &table.options.columns, rows);
    }
    let mut wrong = Vec::new();
    for tables in [3, 4, 5, 6].repeat(20) {
        let join = random_join(&mut dice, tables);
        let query = format!("select x, y, count(*) from ({join}) j group by 1, 2 order by 1, 2");
        let expected = reference.text(&query);
        let found = text(&sql, &query).await.unwrap_or_else(|error| error.to_string());
        if found != expected {
            wrong.push(format!("{query}\nexpected {expected}\nfound {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_on_two_columns_is_not_overestimated_when_a_later_join_starts() {
    let node = node().await;
    with_parents(&node, "part", 100, 10).await;
    with_parents(&node, "sale", 1_500, 1).await;
    let offer = |id| json!({ "part": id / 20, "seller": id % 20, "sale": id % 1_500 });
    let columns = "part:integer seller:integer sale:integer";
    loaded(&node, "offer", columns, (0..2_000).map(offer)).await;
    loaded(&node, "item", columns, (0..2_000).map(offer)).await;
    let query = "select count(*) from sale, item i, offer o, part p where p.parent = 1 \
        and o.part = p.id and i.part = p.id and i.seller = o.seller and i.sale = sale.id";
    let found = run(&sql(&node), query).await;
    assert_eq!(found.result, "200");
    assert!(found.stages.iter().all(|it| it.2 < 400), "{found:?}");
}

const CHAIN: &str = "select count(*) from a, b, c where a.id = b.parent and b.id = c.parent";

/// The tables in the order in which the plan reads them.
async fn tables_of(sql: &Engine, query: &str) -> String {
    let plan = text(sql, &format!("explain {query}")).await.unwrap();
    plan.split(" on ").skip(1).map(|rest| &rest[..1]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_order_follows_a_table_that_has_grown() {
    let node = node().await;
    for (name, rows, parents) in [("a", 3, 1), ("b", 200, 200), ("c", 40, 40)] {
        with_parents(&node, name, rows, parents).await;
    }
    let sql = sql(&node);
    assert_eq!(tables_of(&sql, CHAIN).await, "abc");
    let a = node.table("a").await.unwrap();
    for id in 3..600 {
        put(&node, &a, &format!("{id:06}"), json!({ "id": id }).to_string()).await;
    }
    wait_until("the order changes", async || tables_of(&sql, CHAIN).await == "cba").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_does_not_depend_on_rows_that_the_user_may_not_read() {
    let node = node().await;
    for (name, rows, parents) in [("a", 3, 1), ("b", 200, 200), ("c", 40, 40)] {
        with_parents(&node, name, rows, parents).await;
    }
    let access = node.access();
    access.create_user("admin").await.unwrap();
    access.set_grant("admin", Grant::everywhere(Right::Admin), true).await.unwrap();
    access.create_token("admin", None).await.unwrap();
    access.create_user("shop").await.unwrap();
    for (table, prefix) in [("a", Some("000001".into())), ("b", None), ("c", None)] {
        let grant = Grant { right: Right::Read, on: Some(table.into()), prefix };
        access.set_grant("shop", grant, true).await.unwrap();
    }
    let secret = access.create_token("shop", None).await.unwrap().secret;
    access.set_access_mode(AccessMode::Mixed).await.unwrap();
    let signed_in = access.sign_in(Credentials { user: None, secret, from: None }).await.unwrap();
    let sql = sql(&node);
    let restricted = sql.at(node.asked_by(signed_in));

    assert_eq!(tables_of(&sql, CHAIN).await, "abc");
    for query in [CHAIN, &format!("explain {CHAIN}")] {
        assert_eq!(text(&restricted, query).await.unwrap_err().state().as_str(), "42501");
    }
    let permitted = format!("{CHAIN} and a._key like '000001%'");
    assert_eq!(tables_of(&restricted, &permitted).await, "abc");
    assert_eq!(text(&restricted, &permitted).await.unwrap(), text(&sql, &permitted).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_few_keys_are_looked_up_by_key_or_by_index() {
    let node = node().await;
    with_parents(&node, "big", 5_000, 2_500).await;
    index(&node, "big", "parent").await;
    let keys = [Some(7), Some(7), Some(14), None, Some(9_999)];
    let row = |id: &Option<u32>| json!({ "id": id, "name": id.map(|it| format!("{it:06}")) });
    loaded(&node, "few", "id:integer name:text", keys.iter().map(row)).await;
    let sql = sql(&node);
    for (join, result, rows_read) in [
        ("big join few on big._key = few.name", "3,28", 2),
        ("few left join big on big._key = few.name", "5,28", 2),
        ("big left join few on big._key = few.name", "5001,12497507", 5_000),
        ("big join few on big.parent = few.id", "6,7508", 4),
        ("big join few on big.parent = few.id and big.id < 100", "3,4", 4),
        ("big join few on big.id = few.id", "3,28", 5_000),
        ("big join few on big.parent is not distinct from few.id", "6,7508", 5_000),
        ("big join few on big.parent is not distinct from few.id and few.id > 0", "6,7508", 4),
    ] {
        let found = run(&sql, &format!("select count(*), sum(big.id) from {join}")).await;
        let read = found.stages.iter().find(|it| it.0 == "big").map(|it| it.1);
        assert_eq!((found.result.as_str(), read), (result, Some(rows_read)), "{join}");
    }
    let many =
        run(&sql, "select count(*) from big a join big b on a._key = b._key where a.id < 999");
    assert!(many.await.stages.iter().all(|it| it.1 == 5_000), "a scan is cheaper");
}
