//! The rows and shards that small statements need, as `explain analyze` reports them.

use breccia_testkit::process::Node;
use serde_json::{Deserializer, Value};
use tempfile::TempDir;

use crate::postgres::response_to;

/// The work of a query, summed over its scans.
#[derive(Debug)]
struct Work {
    rows: u64,
    shards: u64,
}

/// The sizes of a price tracker's tables.
struct Tracker {
    products: u64,
    offers_per_product: u64,
    prices_per_product: u64,
}

#[test]
fn the_price_tracker_reads_few_more_rows_than_it_needs_at_any_size() {
    let (_folder, node) = start("8");
    for tracker in [
        Tracker { products: 10, offers_per_product: 1, prices_per_product: 1 },
        Tracker { products: 5_000, offers_per_product: 5, prices_per_product: 40 },
    ] {
        tracker.create(&node);
        for (needed, query) in tracker.queries() {
            let work = explain(&node, query);
            // A shard that several lookups ask counts once.
            let shards = work.shards.min(8);
            assert!(
                (needed..=3 * needed + shards).contains(&work.rows),
                "with {} products, {query} needs {needed} rows, but has {work:?}",
                tracker.products
            );
        }
    }
}

#[test]
fn statements_by_key_prefix_or_unique_value_ask_as_many_of_256_shards_as_of_8() {
    let conditions = [
        "customers where id = #",
        "customers where email = '#@example.com'",
        "lines where invoice = # and position = 2",
        "lines where invoice = #",
        "lines where invoice = # order by position desc limit 2",
        "settings where tenant = 'tenant #'",
    ];
    for shards in ["8", "256"] {
        let (_folder, node) = start(shards);
        for statement in [
            "create table customers (id bigint primary key, email text unique)",
            "create table lines (invoice bigint, position int, primary key (invoice, position))",
            "create table settings (tenant text, name text, primary key (tenant, name))",
            "insert into customers select i, i || '@example.com' from generate_series(1, 8) i",
            "insert into lines select i, n from generate_series(1, 8) i, generate_series(1, 5) n",
            "insert into settings select 'tenant ' || invoice, 's' || position from lines",
        ] {
            execute(&node, statement);
        }
        // The entry of a unique value can be in the shard of its row, so one value proves little.
        let asked = conditions.map(|condition| {
            let query =
                |id: u32| format!("select * from {condition}").replace('#', &id.to_string());
            (1..=8).map(|id| explain(&node, &query(id)).shards).max().expect("a value")
        });
        assert_eq!(asked, [1, 2, 1, 1, 1, 1], "of {shards} shards");
    }
}

impl Tracker {
    /// The first 1,000 products have offers, and the first 120 have prices. A seller offers 50
    /// consecutive products, of which 15 cost less than 30.
    fn create(&self, node: &Node) {
        let Self { products, offers_per_product, prices_per_product } = self;
        let script = format!(
            "drop table if exists catalog, offers, price_history;
            create table catalog (id bigint primary key, title text);
            create table offers (product_id bigint, seller_id bigint, price numeric(10, 2),
                primary key (product_id, seller_id));
            create index on offers (seller_id, price);
            create table price_history (product_id bigint, at timestamptz, price numeric(10, 2),
                primary key (product_id, at));
            insert into catalog select i, 'Product ' || i from generate_series(0, {products} - 1) i;
            insert into offers select id, id / 50 * 5 + n, id % 50 * 2 + 1
                from catalog, generate_series(1, {offers_per_product}) n where id < 1000;
            insert into price_history select id, timestamptz '2026-01-01' + n * interval '1 hour', n
                from catalog, generate_series(1, {prices_per_product}) n where id < 120"
        );
        for statement in script.split(';') {
            execute(node, statement);
        }
    }

    /// Returns each query with the number of rows that it needs.
    fn queries(&self) -> [(u64, &'static str); 8] {
        let cheap = self.products.min(15);
        [
            (
                self.prices_per_product.min(20),
                "select at, price from price_history where product_id = 7 order by at desc limit 20",
            ),
            (
                1 + self.offers_per_product,
                "select c.title, o.price from catalog c join offers o on o.product_id = c.id
                where c.id = 7",
            ),
            (
                2 * cheap,
                "select c.title from offers o join catalog c on c.id = o.product_id
                where o.seller_id = 1 and o.price < 30",
            ),
            (
                2,
                "select c.title, h.price from catalog c cross join lateral
                (select price from price_history where product_id = c.id order by at desc limit 1) h
                where c.id = 7",
            ),
            (
                6,
                "select c.title,
                (select price from price_history where product_id = c.id order by at desc limit 1)
                from catalog c where c.id in (2, 5, 7)",
            ),
            (
                2,
                "select title from catalog
                where id = (select product_id from offers where seller_id = 1 order by price limit 1)",
            ),
            (
                cheap * (1 + self.prices_per_product),
                "select price from price_history
                where product_id in (select product_id from offers where seller_id = 1 and price < 30)",
            ),
            (1, "select max(at) from price_history where product_id = 7"),
        ]
    }
}

fn start(shards: &str) -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = ["--postgres", "127.0.0.1:0", "--fsync", "never", "--shards", shards];
    let node = Node::start_with(folder.path(), &flags);
    (folder, node)
}

#[track_caller]
fn execute(node: &Node, statement: &str) -> String {
    let response = response_to(node, statement);
    assert!(!response.contains("SERROR\0"), "{statement}: {response:?}");
    response
}

/// Runs a query, which must stay in the row executor.
#[track_caller]
fn explain(node: &Node, query: &str) -> Work {
    let response = execute(node, &format!("explain (analyze, format json) {query}"));
    // The bytes of the protocol around the plan can contain brackets too.
    let explained = response.match_indices('[').find_map(|(at, _)| {
        let value: Value = Deserializer::from_str(&response[at..]).into_iter().next()?.ok()?;
        value.get(0).filter(|first| first.get("Plan").is_some()).cloned()
    });
    let explained = explained.expect("a plan");
    assert_eq!(explained["Executor"], "rows", "{query}: {explained}");
    let plan = &explained["Plan"];
    Work { rows: total(plan, "Rows Read"), shards: total(plan, "Shards") }
}

fn total(plan: &Value, name: &str) -> u64 {
    let children = plan["Plans"].as_array().into_iter().flatten();
    plan[name].as_u64().unwrap_or(0) + children.map(|child| total(child, name)).sum::<u64>()
}
