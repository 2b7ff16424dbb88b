//! Clients that compete for seats in `examples/tickets`, which tests joins and their compensation.

mod audit;

#[allow(dead_code, unreachable_pub, clippy::all, clippy::restriction, reason = "generated code")]
mod proto {
    breccia_client::include_proto!("tickets.v1");
}

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::{Client, Error};
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::index::sample;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::audit::{Audit, Responses, Totals};
use self::proto::{Id, Order, Purchase, State, TicketsClient};
use crate::bank::Bank;
use crate::retry::until_passed;
use crate::workload::WorkloadConfig;

/// In each round, several concurrent orders choose among the same new seats.
const ORDERS_PER_ROUND: u32 = 3;
const SEATS_PER_ROUND: usize = 8;
const SEATS_PER_ORDER_MAX: usize = 4;
const BUYERS: u64 = 2;
/// The rounds that a buyer completes even in a short run, so that every outcome occurs.
const ROUNDS_MIN: u32 = 14;
const DEADLINE: Duration = Duration::from_secs(5);
const READS_AT_ONCE: usize = 16;

/// The running buyers.
pub(crate) struct Tickets {
    shared: Arc<Shared>,
    buyers: JoinSet<()>,
}

struct Shared {
    client: TicketsClient,
    bank: Bank,
    /// Every purchase that may have been sent.
    purchases: Mutex<Vec<Purchase>>,
    responses: Mutex<Responses>,
    is_stopping: AtomicBool,
}

/// What a backup must contain.
pub(crate) struct Expected {
    shared: Arc<Shared>,
    responses: Responses,
}

impl Tickets {
    pub(crate) fn start(client: Client, bank: Bank, config: &WorkloadConfig) -> Self {
        let shared = Arc::new(Shared {
            client: TicketsClient(client),
            bank,
            purchases: Mutex::default(),
            responses: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        });
        let buyers = (0..BUYERS)
            .map(|buyer| Arc::clone(&shared).keep_buying(buyer, config.seed, config.pause()))
            .collect();
        Self { shared, buyers }
    }

    /// What a backup that begins now must contain.
    pub(crate) fn expected(&self) -> Expected {
        Expected {
            shared: Arc::clone(&self.shared),
            responses: self.shared.responses.lock().clone(),
        }
    }

    /// Stops the buyers, and waits until the audit passes.
    pub(crate) async fn finish(&mut self, within: Duration) -> Result<Totals> {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        while let Some(ended) = self.buyers.join_next().await {
            ended.context("a buyer failed")?;
        }
        let expected = self.expected();
        let audit = async || expected.read(&self.shared.client).await?.run();
        let totals = until_passed(within, audit).await?;
        ensure!(totals.has_every_outcome(), "too few orders were made: {totals}");
        Ok(totals)
    }
}

impl Shared {
    async fn keep_buying(self: Arc<Self>, buyer: u64, seed: u64, pause: Duration) {
        let (mut random, mut round) = (StdRng::seed_from_u64(seed ^ buyer), 0);
        while round < ROUNDS_MIN || !self.is_stopping.load(Ordering::SeqCst) {
            round += 1;
            let orders = (0..ORDERS_PER_ROUND).map(|number| {
                let id = format!("order-{buyer}-{round}-{number}");
                let count = random.random_range(1..=SEATS_PER_ORDER_MAX);
                let seats = sample(&mut random, SEATS_PER_ROUND, count).into_iter();
                let seats = seats.map(|seat| format!("seat-{buyer}-{round}-{seat}")).collect();
                // The amount decides whether the bank declines, or fails the first attempt.
                let cents = if round.is_multiple_of(3) { 7 * round } else { round + number };
                self.buy(Purchase { card: id.clone(), id, seats, cents })
            });
            join_all(orders.collect::<Vec<_>>()).await;
            sleep(pause).await;
        }
    }

    async fn buy(&self, purchase: Purchase) {
        self.purchases.lock().push(purchase.clone());
        let order = match self.client.buy(purchase.clone()).deadline(DEADLINE).await {
            Ok(order) => order,
            Err(Error::Status(status)) => {
                let reason = status.message().to_owned();
                Order { state: State::Canceled.into(), reason, ..Order::default() }
            }
            Err(_) => return,
        };
        self.responses.lock().insert(purchase.id, order);
    }
}

impl Expected {
    /// Checks that a restored node has completed every order in its backup.
    pub(crate) async fn audit(&self, client: Client, bank: &Bank) -> Result<()> {
        let mut audit = self.read(&TicketsClient(client)).await?;
        audit.add_restored_charges(bank.orders());
        audit.run().map(drop)
    }

    async fn read(&self, client: &TicketsClient) -> Result<Audit> {
        let purchases = self.shared.purchases.lock().clone();
        let seats: BTreeSet<String> = purchases.iter().flat_map(|it| it.seats.clone()).collect();
        let orders = stream::iter(purchases).map(|purchase| async move {
            client.get_order(Id { id: purchase.id.clone() }).await.map(|order| (purchase, order))
        });
        let orders = orders.buffered(READS_AT_ONCE).try_collect().await?;
        let holders = stream::iter(seats).map(|id| async move {
            client.get_seat(Id { id }).await.map(|seat| (seat.id, seat.order))
        });
        let holders: BTreeMap<_, _> = holders.buffered(READS_AT_ONCE).try_collect().await?;
        let (charges, responses) = (self.shared.bank.orders(), self.responses.clone());
        Ok(Audit { orders, holders, charges, responses })
    }
}
