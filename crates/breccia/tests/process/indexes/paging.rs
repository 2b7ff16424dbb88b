//! Checks the guarantees that the manual gives for paging, while rows change and a node is killed.

use std::collections::BTreeMap;
use std::time::Instant;

use breccia_client::{Client, Table};
use breccia_testkit::process::{Cluster, Signal};
use breccia_testkit::waiting::PATIENCE;
use futures::TryStreamExt;
use serde::Deserialize;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::lines::run;

const OFFERS: u32 = 400;
const PAGE_ROWS: usize = 20;
/// The offers with lower ids are written while a page is being read.
const RACING: u32 = 6;

/// An offer of the seller `acme`. The fields are in the order of the pages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Offer {
    price: u32,
    #[serde(rename = "_key")]
    key: String,
    id: u32,
}

/// The table, and the offers that `acme` has according to the acknowledged writes.
struct Shop {
    table: Table,
    offers: BTreeMap<u32, Offer>,
}

#[test]
fn pages_have_exactly_the_acknowledged_offers_while_they_change_and_a_node_is_killed() {
    let mut cluster = Cluster::start();
    let mut csv = "id,seller,price\n".to_owned();
    let mut offers = BTreeMap::new();
    for id in 0..OFFERS {
        let seller = if id % 2 == 0 { "acme" } else { "other" };
        // Many offers have the same price, so pages end within a price.
        let price = id % 13;
        csv += &format!("{id},{seller},{price}\n");
        offers.extend((seller == "acme").then(|| (id, Offer { price, key: id.to_string(), id })));
    }
    let import = ["import", "offers", "-", "--format", "csv", "--key", "{id}"];
    cluster.nodes[0].run_with(&import, csv.as_bytes()).ok();
    run(&cluster.nodes[1], "index create offers seller,price").ok();

    Runtime::new().expect("a runtime").block_on(async {
        let addresses = cluster.nodes.iter().map(|node| &node.http);
        let client = Client::connect(addresses).await.expect("connects");
        let mut shop = Shop { table: client.table("offers").await.expect("opens"), offers };
        let mut last = None;
        for number in 0..OFFERS {
            shop.change(number).await;
            if number == 3 {
                cluster.nodes.remove(0).end_by(Signal::KILL);
            }
            let (page, ()) = tokio::join!(read_page(&client, last.as_ref()), shop.race(number));
            shop.check(last.as_ref(), &page);
            if page.len() < PAGE_ROWS {
                break;
            }
            last = page.last().cloned();
        }
    });
    assert_eq!(cluster.nodes.len(), 2, "the pages ended before the kill");
    let explain = "explain analyze select id from offers where seller = 'acme' and price = 1";
    let plan = cluster.nodes[0].run(&["sql", "--format", "csv", explain]).ok();
    assert!(plan.contains("Index Cond: ((seller = 'acme') AND (price = 1))"), "{plan}");
    // The analytical engine, which alone has `median`, reports what each shard has done.
    let explain = explain.replace("select", "with unused as (select median(1)) select");
    let plan = cluster.nodes[0].run(&["sql", "--format", "csv", &explain]).ok();
    assert!(plan.contains("used the index on 4 of 4 shards"), "{plan}");
}

async fn read_page(client: &Client, last: Option<&Offer>) -> Vec<Offer> {
    let condition = match last {
        Some(_) => "(price > $2 or (price = $2 and _key > $3))",
        None => "price is not null",
    };
    let sql = format!(
        "select _key, id, price from offers where seller = $1 and {condition}
         order by price, _key limit {PAGE_ROWS}"
    );
    let started = Instant::now();
    loop {
        let mut query = client.sql(&sql).bind("acme");
        if let Some(last) = last {
            query = query.bind(last.price).bind(&last.key);
        }
        match query.rows::<Offer>().try_collect().await {
            Ok(page) => return page,
            Err(error) => assert!(started.elapsed() < PATIENCE, "{error}"),
        }
    }
}

impl Shop {
    /// Changes a price, moves an offer from and to another seller, and deletes an offer.
    async fn change(&mut self, number: u32) {
        let first = RACING + number * 6;
        for id in [first, first + 1] {
            let price = id * 5 % 13;
            self.put(id, "acme", price).await;
            self.offers.insert(id, Offer { price, key: id.to_string(), id });
        }
        self.put(first + 2, "other", 12).await;
        self.table.delete((first + 4).to_string()).await.expect("deletes");
        self.offers.remove(&(first + 2));
        self.offers.remove(&(first + 4));
    }

    async fn race(&self, number: u32) {
        for id in 0..RACING {
            self.put(id, "acme", (id + number) % 13).await;
        }
    }

    async fn put(&self, id: u32, seller: &str, price: u32) {
        let row = json!({ "id": id, "seller": seller, "price": price });
        self.table.put(id.to_string(), row.to_string()).await.expect("puts");
    }

    fn check(&self, after: Option<&Offer>, page: &[Offer]) {
        assert!(after.into_iter().chain(page).is_sorted_by(|one, next| one < next), "{page:?}");
        for id in 0..RACING {
            assert!(page.iter().filter(|offer| offer.id == id).count() <= 1, "{page:?}");
        }
        let end = page.get(PAGE_ROWS - 1);
        let is_covered = |offer: &&Offer| {
            after.is_none_or(|after| *offer > after) && end.is_none_or(|end| *offer <= end)
        };
        let settled = self.offers.range(RACING..).map(|(_, offer)| offer);
        let mut expected: Vec<_> = settled.filter(is_covered).collect();
        expected.sort();
        let found: Vec<_> = page.iter().filter(|offer| offer.id >= RACING).collect();
        assert_eq!(found, expected, "after {after:?}");
    }
}
