//! Decides whether every order has either all its seats and one charge, or neither.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use anyhow::{Context, Result, bail, ensure};

use super::proto::{Order, Purchase, State};
use crate::bank::{Orders, declines};

const DECLINED: &str = "the bank declined the payment";

/// The orders as their buyers were told, by their IDs.
pub(super) type Responses = BTreeMap<String, Order>;

/// The evidence for one audit.
pub(super) struct Audit {
    pub(super) orders: Vec<(Purchase, Order)>,
    /// The order that holds each seat, which is empty for a free seat.
    pub(super) holders: BTreeMap<String, String>,
    pub(super) charges: Orders,
    pub(super) responses: Responses,
}

/// The number of audited orders with each outcome.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    confirmed: u64,
    taken: u64,
    declined: u64,
}

impl Audit {
    /// Adds the charges of a restored node. Of the original cluster's charges, only those count
    /// that the restored orders also reached, and both must have used the same ID.
    pub(super) fn add_restored_charges(&mut self, restored: Orders) {
        for (purchase, order) in &self.orders {
            if order.state() != State::Confirmed && order.reason != DECLINED {
                self.charges.remove(&purchase.id);
            }
        }
        for (id, charge) in restored {
            self.charges.entry(id).or_insert_with(|| charge.clone()).keys.extend(charge.keys);
        }
    }

    /// Returns the first discrepancy. An order that is still under way is one.
    pub(super) fn run(&self) -> Result<Totals> {
        let (mut totals, mut keys) = (Totals::default(), HashSet::new());
        for (purchase, order) in &self.orders {
            self.check(purchase, order, &mut totals)
                .with_context(|| format!("{purchase:?} is {order:?}"))?;
        }
        for (id, charge) in &self.charges {
            ensure!(
                charge.keys.iter().all(|key| keys.insert(key)),
                "{id} has the ID of another charge"
            );
        }
        Ok(totals)
    }

    fn check(&self, purchase: &Purchase, order: &Order, totals: &mut Totals) -> Result<()> {
        let Purchase { id, seats, cents, .. } = purchase;
        if let Some(response) = self.responses.get(id) {
            ensure!(response == order, "the response was {response:?}");
        }
        let keys: Vec<_> = self.charges.get(id).into_iter().flat_map(|it| &it.keys).collect();
        let is_charged_correctly = match order.state() {
            State::Pending => bail!("the order has not ended"),
            State::Unknown => keys.is_empty(),
            State::Confirmed => {
                totals.confirmed += 1;
                keys == [&order.receipt] && !declines(*cents)
            }
            State::Canceled if order.reason == DECLINED => {
                totals.declined += 1;
                keys.len() == 1 && declines(*cents)
            }
            State::Canceled => {
                totals.taken += 1;
                let is_named = |seat| order.reason == format!("the seat {seat} is taken");
                ensure!(seats.iter().any(is_named), "the reason is wrong");
                keys.is_empty()
            }
        };
        ensure!(is_charged_correctly, "the bank received the IDs {keys:?}");
        let held = seats.iter().filter(|seat| self.holders.get(*seat) == Some(id)).count();
        let expected = if order.state() == State::Confirmed { seats.len() } else { 0 };
        ensure!(held == expected, "the order holds {held} seats instead of {expected}");
        Ok(())
    }
}

impl Totals {
    pub(super) const fn has_every_outcome(&self) -> bool {
        self.confirmed > 0 && self.taken > 0 && self.declined > 0
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { confirmed, taken, declined } = self;
        write!(f, "{confirmed} orders confirmed, {taken} with a taken seat, {declined} declined")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charge(order: &str, key: &str) -> Orders {
        [(order.to_owned(), crate::bank::Order { cents: 1, keys: [key.to_owned()].into() })].into()
    }

    /// Order 1 has bought the seat `a`, and order 2 has failed to buy `a` and `b`.
    fn correct() -> Audit {
        let purchase = |id: &str, seats: &str| {
            let seats = seats.chars().map(String::from).collect();
            Purchase { id: id.into(), seats, card: id.into(), cents: 1 }
        };
        let order = |state: State, receipt: &str, reason: &str| Order {
            state: state.into(),
            receipt: receipt.into(),
            reason: reason.into(),
        };
        let canceled = order(State::Canceled, "", "the seat a is taken");
        Audit {
            orders: vec![
                (purchase("1", "a"), order(State::Confirmed, "x", "")),
                (purchase("2", "ab"), canceled),
            ],
            holders: [("a".into(), "1".into())].into(),
            charges: charge("1", "x"),
            responses: [("1".into(), order(State::Confirmed, "x", ""))].into(),
        }
    }

    #[test]
    fn every_kind_of_discrepancy_is_reported() {
        type Change = fn(&mut Audit);
        correct().run().unwrap();
        let cases: [(Change, &str); 8] = [
            (|it| it.holders.clear(), "holds 0 seats"),
            (|it| it.holders.extend([("b".into(), "2".into())]), "holds 1 seats"),
            (|it| it.charges.clear(), "IDs []"),
            (|it| it.charges.extend(charge("2", "y")), r#"IDs ["y"]"#),
            (|it| it.add_restored_charges(charge("1", "y")), r#"IDs ["x", "y"]"#),
            (|it| it.orders[0].1 = Order::default(), "the response was"),
            (|it| it.orders[1].1.reason.clear(), "the reason is wrong"),
            (|it| it.orders[1].1.set_state(State::Pending), "has not ended"),
        ];
        for (change, expected) in cases {
            let mut audit = correct();
            change(&mut audit);
            let found = format!("{:#}", audit.run().unwrap_err());
            assert!(found.contains(expected), "{found:?} lacks {expected:?}");
        }
    }
}
