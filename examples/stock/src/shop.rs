//! The service's tables and functions.

use std::time::Duration;

use breccia::{Combine, Plain, Result, Snapshot, Status, Tables, Transaction};

breccia::include_proto!("shop.v1"); // the messages, `Stock`, `StockServer`, `StockClient`

/// The time after which an unpaid reservation is released.
const FOR_PAYMENT: Duration = Duration::from_secs(15 * 60);

pub struct Shop {
    levels: Plain<String, Level>,
    reserved: Plain<(String, String), Reservation>, // by article and order
}

impl Shop {
    pub fn open(tables: &mut Tables) -> Self {
        Self { levels: tables.plain("levels"), reserved: tables.plain("reserved") }
    }
}

impl Stock for Shop {
    fn receive(&self, tx: &mut Transaction, new: Delivery) -> Result<Level> {
        let mut level = self.levels.get(tx, &new.article)?.unwrap_or_default();
        level.free += new.pieces;
        self.levels.put(tx, &new.article, &level);
        Ok(level)
    }

    fn reserve(&self, tx: &mut Transaction, wanted: Reservation) -> Result<Level> {
        if self.reserved.get(tx, (&wanted.article, &wanted.order))?.is_some() {
            return Err(Status::already_exists("the order already has a reservation"));
        }
        let mut level = self.levels.get(tx, &wanted.article)?.unwrap_or_default();
        if level.free < wanted.pieces {
            return Err(Status::failed_precondition(format!("only {} are left", level.free)));
        }
        level.free -= wanted.pieces;
        self.levels.put(tx, &wanted.article, &level);
        self.reserved.put(tx, (&wanted.article, &wanted.order), &wanted);
        // A scheduled call, which survives restarts and failover.
        tx.after(FOR_PAYMENT).release(wanted);
        Ok(level)
    }

    fn pay(&self, tx: &mut Transaction, order: Reservation) -> Result<Level> {
        let reserved = self.reserved.take(tx, (&order.article, &order.order))?;
        reserved.ok_or_else(|| Status::not_found("nothing is reserved for the order"))?;
        Ok(self.levels.get(tx, &order.article)?.unwrap_or_default())
    }

    fn release(&self, tx: &mut Transaction, order: Reservation) -> Result<Level> {
        let back = self.reserved.take(tx, (&order.article, &order.order))?;
        let pieces = back.map_or(0, |reservation| reservation.pieces);
        self.receive(tx, Delivery { article: order.article, pieces })
    }

    fn get(&self, view: &Snapshot, asked: Article) -> Result<Level> {
        let level = self.levels.get(view, &asked.article)?;
        level.ok_or_else(|| Status::not_found("there is no such article"))
    }

    fn scarce(&self, shard: &Snapshot, asked: ScarceRequest) -> Result<Articles> {
        // Runs on every shard.
        let mut scarce = Articles::default();
        for row in self.levels.scan(shard, ()) {
            let (article, level) = row?;
            if level.free < asked.below {
                scarce.articles.push(article);
            }
        }
        Ok(scarce)
    }
}

impl Combine for Articles {
    // Merges two partial results, on every node on the way back to the caller.
    fn combine(mut self, mut other: Self) -> Self {
        self.articles.append(&mut other.articles);
        self
    }
}

#[cfg(test)]
mod tests {
    use breccia::testing::Cluster;

    use super::*;

    fn delivery(article: &str, pieces: u64) -> Delivery {
        Delivery { article: article.into(), pieces }
    }

    fn reservation(article: &str, order: &str, pieces: u64) -> Reservation {
        Reservation { article: article.into(), order: order.into(), pieces }
    }

    #[test]
    fn what_is_not_paid_comes_back() -> Result<()> {
        let mut shop = StockServer::new(Shop::open).alone(); // in-memory rows and a test clock
        let shoe = || Article { article: "shoe".into() };
        shop.client().receive(delivery("shoe", 3))?;
        shop.client().reserve(reservation("shoe", "order-1", 1))?;
        shop.client().reserve(reservation("shoe", "order-2", 2))?;
        let refused = shop.client().reserve(reservation("shoe", "order-3", 1));
        assert_eq!(refused.unwrap_err().message(), "only 0 are left");
        shop.client().pay(reservation("shoe", "order-1", 1))?;
        assert_eq!(shop.client().get(shoe())?.free, 0);
        shop.advance(FOR_PAYMENT);
        assert_eq!(shop.client().get(shoe())?.free, 2);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_may_die() -> Result<()> {
        let mut cluster = Cluster::start(3, || StockServer::new(Shop::open)).await?;
        let shop = StockClient(cluster.client().await?);
        shop.receive(delivery("shoe", 3)).await?;
        cluster.kill_leader_of("shoe").await?;
        assert_eq!(shop.get(Article { article: "shoe".into() }).await?.free, 3);
        assert_eq!(shop.scarce(ScarceRequest { below: 4 }).await?.articles, ["shoe"]);
        cluster.shut_down().await;
        Ok(())
    }
}
