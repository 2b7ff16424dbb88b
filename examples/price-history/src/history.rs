//! The functions of the service, and its table.

use breccia::{
    Combine, Result, Snapshot, StartsWith, Status, Tables, Transaction, Version, Versioned, instant,
};

use crate::money::{cents, show};

breccia::include_proto!("prices.v1"); // the messages, `Prices`, `PricesServer`, `PricesClient`

/// Reasons for refusals that a reply has at most.
const REASONS_MAX: usize = 20;
/// The ranges of a sketch: each ends 2 % higher than the one before.
const RANGE: f64 = 1.02;

pub struct History {
    prices: Versioned<(String, String), Amount>, // by product and store, since an instant
}

impl History {
    pub fn open(tables: &mut Tables) -> Self {
        Self { prices: tables.versioned("prices") }
    }
}

impl Prices for History {
    fn record(&self, tx: &mut Transaction, new: Product) -> Result<Recorded> {
        let mut recorded = Recorded::default();
        for price in new.prices {
            match read(&price, tx) {
                Ok((cents, since)) => {
                    let key = (&new.product, &price.store);
                    self.prices.put_at(tx, key, since, &Amount { cents });
                    recorded.prices += 1;
                }
                Err(reason) => {
                    recorded.refused += 1;
                    recorded.reasons.push(format!("{} in {}: {reason}", new.product, price.store));
                }
            }
        }
        recorded.reasons.truncate(REASONS_MAX);
        Ok(recorded)
    }

    fn at(&self, view: &Snapshot, asked: Moment) -> Result<Price> {
        let at = time(&asked.at, view.now())?;
        let found = self.prices.history(view, (&asked.product, &asked.store), i64::MIN..=at, 1)?;
        let price = found.into_iter().find_map(|version| priced(&asked.store, version));
        price.ok_or_else(|| Status::not_found("no price is recorded for that time"))
    }

    fn history(&self, view: &Snapshot, asked: Period) -> Result<Product> {
        let within = time(&asked.from, i64::MIN)?..=time(&asked.to, i64::MAX)?;
        let mut found = Vec::new();
        self.prices.each_version(view, (&asked.product,), |(_, store), version| {
            if within.contains(&version.at) {
                found.push((version.at, priced(store, version)));
            }
        })?;
        found.sort_by_key(|(at, _)| *at);
        let prices = found.into_iter().filter_map(|(_, price)| price).collect();
        Ok(Product { product: asked.product, prices })
    }

    // At every shard.
    fn statistics(&self, shard: &Snapshot, asked: Products) -> Result<Sketch> {
        let mut sketch = Sketch { lowest: u64::MAX, ..Sketch::default() };
        self.prices.each_version(shard, StartsWith(&asked.begin_with), |_, version| {
            if let Some(Amount { cents }) = version.value {
                sketch.add(cents);
            }
        })?;
        Ok(sketch)
    }
}

/// A price in cents, and since when it counts.
fn read(price: &Price, tx: &Transaction) -> Result<(u64, i64), String> {
    if price.store.is_empty() {
        return Err("the store is missing".to_owned());
    }
    let since = time(&price.since, tx.now()).and_then(|at| tx.check_version(at).map(|()| at));
    let since = since.map_err(|status| status.message().to_owned())?;
    Ok((cents(&price.price)?, since))
}

fn time(text: &str, default: i64) -> Result<i64> {
    if text.is_empty() { Ok(default) } else { instant::parse(text) }
}

fn priced(store: &str, version: Version<Amount>) -> Option<Price> {
    let (store, price) = (store.to_owned(), show(version.value?.cents));
    Some(Price { store, price, since: instant::show(version.at) })
}

impl Sketch {
    fn add(&mut self, cents: u64) {
        let range = (cents.max(1) as f64).log(RANGE) as usize;
        if self.ranges.len() <= range {
            self.ranges.resize(range + 1, 0);
        }
        self.ranges[range] += 1;
        self.lowest = self.lowest.min(cents);
        self.highest = self.highest.max(cents);
    }

    /// The middle of a range.
    fn middle(range: usize) -> f64 {
        RANGE.powf(range as f64 + 0.5)
    }

    /// The price that so many of all do not exceed.
    fn quantile(&self, share: f64) -> u64 {
        let wanted = self.ranges.iter().sum::<u64>() as f64 * share;
        let mut below = 0;
        let range = self.ranges.iter().position(|prices| {
            below += prices;
            below as f64 >= wanted
        });
        let middle = Self::middle(range.unwrap_or_default()).round() as u64;
        middle.clamp(self.lowest, self.highest)
    }
}

// What two shards come to together, on every node on the way back.
impl Combine for Sketch {
    fn combine(mut self, mut other: Self) -> Self {
        if self.ranges.len() < other.ranges.len() {
            std::mem::swap(&mut self, &mut other);
        }
        self.ranges.iter_mut().zip(&other.ranges).for_each(|(left, right)| *left += right);
        let (lowest, highest) = (self.lowest.min(other.lowest), self.highest.max(other.highest));
        Self { lowest, highest, ..self }
    }
}

impl From<Sketch> for Summary {
    fn from(sketch: Sketch) -> Self {
        let prices = sketch.ranges.iter().sum();
        if prices == 0 {
            return Self::default();
        }
        let sums = sketch.ranges.iter().enumerate();
        let sum: f64 = sums.map(|(range, prices)| Sketch::middle(range) * *prices as f64).sum();
        Self {
            prices,
            lowest: show(sketch.lowest),
            median: show(sketch.quantile(0.5)),
            mean: show((sum / prices as f64).round() as u64),
            highest_of_95_percent: show(sketch.quantile(0.95)),
            highest: show(sketch.highest),
        }
    }
}

impl Combine for Recorded {
    fn combine(mut self, mut other: Self) -> Self {
        self.reasons.append(&mut other.reasons);
        self.reasons.truncate(REASONS_MAX);
        self.prices += other.prices;
        self.refused += other.refused;
        self
    }
}
