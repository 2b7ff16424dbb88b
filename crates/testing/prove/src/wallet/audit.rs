//! Decides whether the statements of all accounts are correct and every payment has ended.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use anyhow::{Context, Result, bail, ensure};

use super::proto::{Account, Entry, Payment};
use crate::bank::{Orders, declines};

/// The kind of a payment, whose name is the prefix of the payment's ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Transfer,
    Hold,
    PayOut,
    TopUp,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Transfer, Self::Hold, Self::PayOut, Self::TopUp];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Transfer => "transfer",
            Self::Hold => "hold",
            Self::PayOut => "payout",
            Self::TopUp => "top-up",
        }
    }

    fn of(payment: &Payment) -> Result<Self> {
        let kind = Self::ALL.into_iter().find(|kind| payment.id.starts_with(kind.name()));
        kind.with_context(|| format!("no client made the payment {:?}", payment.id))
    }
}

/// The successful responses that the clients have received.
#[derive(Debug, Clone, Default)]
pub(crate) struct Acknowledged {
    /// The payments whose first call succeeded.
    pub(super) begun: Vec<Payment>,
    /// The IDs of the transfers and captures that succeeded. These calls wait for their deposit.
    pub(super) delivered: Vec<String>,
}

/// The state of an account, and its entries in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Statement {
    pub(super) account: Account,
    pub(super) entries: Vec<Entry>,
}

/// The part of the run that the statements cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Everything,
    /// The run up to a backup. The bank also has later orders.
    Backup,
}

/// The evidence for one audit.
pub(super) struct Audit<'a> {
    pub(super) statements: &'a BTreeMap<String, Statement>,
    pub(super) acknowledged: &'a Acknowledged,
    pub(super) orders: &'a Orders,
    pub(super) scope: Scope,
}

/// The number of audited payments of each kind.
#[derive(Debug, Default)]
pub(crate) struct Totals(BTreeMap<Kind, u64>);

/// The entries of one payment, as the names of the accounts that have them.
struct Booked<'a> {
    payment: &'a Payment,
    debited: Vec<&'a str>,
    credited: Vec<&'a str>,
}

impl<'a> Audit<'a> {
    /// Returns the first discrepancy. A payment that is still under way is one.
    pub(super) fn run(&self) -> Result<Totals> {
        let booked = self.booked()?;
        let mut totals = Totals::default();
        for one in booked.values() {
            let kind = Kind::of(one.payment)?;
            self.check_payment(kind, one).with_context(|| one.payment.id.clone())?;
            *totals.0.entry(kind).or_default() += 1;
        }
        self.check_acknowledged(&booked)?;
        self.check_bank(&booked)?;
        self.check_order()?;
        Ok(totals)
    }

    /// Checks each balance against its entries, and groups the entries by payment.
    fn booked(&self) -> Result<BTreeMap<&'a str, Booked<'a>>> {
        let mut booked = BTreeMap::new();
        for (name, Statement { account, entries }) in self.statements {
            let mut sum = Account::default();
            for Entry { cents, payment } in entries {
                let payment = payment.as_ref().context("an entry has no payment")?;
                ensure!(
                    cents.abs() == i64::from(payment.cents),
                    "{} has a wrong amount",
                    payment.id
                );
                sum = Account { cents: sum.cents + cents, entries: sum.entries + 1 };
                ensure!(sum.cents >= 0, "{} overdrew {name}", payment.id);
                let empty = Booked { payment, debited: Vec::new(), credited: Vec::new() };
                let one = booked.entry(payment.id.as_str()).or_insert(empty);
                if *cents < 0 { &mut one.debited } else { &mut one.credited }.push(name.as_str());
            }
            ensure!(sum == *account, "{name} is {account:?}, but its entries add up to {sum:?}");
        }
        Ok(booked)
    }

    /// Checks that a payment left one place and arrived in one. Money is conserved if all do.
    fn check_payment(&self, kind: Kind, one: &Booked<'_>) -> Result<()> {
        let Booked { payment, debited, credited } = one;
        let (from, to) = (payment.from.as_str(), payment.to.as_str());
        let is_right = match (kind, debited.as_slice(), credited.as_slice()) {
            (Kind::TopUp, [], [payee]) => *payee == to && !declines(payment.cents),
            (Kind::TopUp, ..) => false,
            (_, [payer], _) if *payer != from => false,
            (Kind::Transfer, [_], [payee]) => {
                *payee == if self.statements.contains_key(to) { to } else { from }
            }
            (Kind::Hold, [_], [payee]) => *payee == to || *payee == from,
            (Kind::PayOut, [_], []) => !declines(payment.cents),
            (Kind::PayOut, [_], [payee]) => *payee == from && declines(payment.cents),
            _ => false,
        };
        ensure!(
            is_right,
            "it was debited from {debited:?} and credited to {credited:?}: {payment:?}"
        );
        let needs_bank = matches!(kind, Kind::TopUp | Kind::PayOut);
        ensure!(
            !needs_bank || self.orders.contains_key(&payment.id),
            "it has not reached the bank"
        );
        Ok(())
    }

    fn check_acknowledged(&self, booked: &BTreeMap<&str, Booked<'_>>) -> Result<()> {
        for payment in &self.acknowledged.begun {
            let has_entries = Kind::of(payment)? != Kind::TopUp || !declines(payment.cents);
            let id = payment.id.as_str();
            ensure!(
                !has_entries || booked.contains_key(id),
                "{id} was acknowledged, but is missing"
            );
        }
        for id in &self.acknowledged.delivered {
            let has_arrived =
                booked.get(id.as_str()).is_some_and(|one| one.credited == [&one.payment.to]);
            ensure!(has_arrived, "{id} was acknowledged as delivered, but has not arrived");
        }
        Ok(())
    }

    fn check_bank(&self, booked: &BTreeMap<&str, Booked<'_>>) -> Result<()> {
        let mut seen = HashSet::new();
        for (id, order) in self.orders {
            let keys = &order.keys;
            ensure!(keys.len() == 1, "the bank received {id} with several IDs: {keys:?}");
            ensure!(keys.iter().all(|key| seen.insert(key)), "{id} has the ID of another payment");
            let has_entries = id.starts_with(Kind::PayOut.name()) || !declines(order.cents);
            if self.scope == Scope::Everything && has_entries && !booked.contains_key(id.as_str()) {
                bail!("the bank received {id}, which is in no statement");
            }
        }
        Ok(())
    }

    /// Checks that the transfers between two accounts arrived in the order in which they left.
    fn check_order(&self) -> Result<()> {
        let mut pairs = BTreeMap::<_, (Vec<&str>, Vec<&str>)>::new();
        for Entry { cents, payment } in self.statements.values().flat_map(|of| &of.entries) {
            let Some(payment) = payment else { continue };
            if Kind::of(payment)? == Kind::Transfer && self.statements.contains_key(&payment.to) {
                let (sent, received) = pairs.entry((&payment.from, &payment.to)).or_default();
                if *cents < 0 { sent } else { received }.push(&payment.id);
            }
        }
        for ((from, to), (sent, received)) in pairs {
            if let Some((sent, received)) = sent.iter().zip(&received).find(|(a, b)| a != b) {
                bail!("{received} overtook {sent} on the way from {from} to {to}");
            }
        }
        Ok(())
    }
}

impl Totals {
    pub(super) fn has_every_kind(&self) -> bool {
        self.0.len() == Kind::ALL.len()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |kind: Kind| format!("{} {}s", self.0.get(&kind).unwrap_or(&0), kind.name());
        f.write_str(&Kind::ALL.map(count).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bank::Order;

    /// An entry: its account, its amount and the ID of its payment.
    type Line = (&'static str, i64, &'static str);

    const CORRECT: [Line; 10] = [
        ("a", 100, "top-up-1"),
        ("a", -1, "transfer-1"),
        ("a", -2, "transfer-2"),
        ("b", 1, "transfer-1"),
        ("b", 2, "transfer-2"),
        ("a", -3, "payout-1"),
        ("a", -7, "payout-2"),
        ("a", 7, "payout-2"),
        ("a", -4, "hold-1"),
        ("b", 4, "hold-1"),
    ];

    fn payment(id: &str, cents: i64) -> Payment {
        let to = if id.starts_with("top-up") { "a" } else { "b" };
        let cents = u32::try_from(cents.abs()).unwrap();
        Payment { id: id.into(), from: "a".into(), to: to.into(), cents, hold_ms: 0 }
    }

    fn order(cents: u32, keys: &[&str]) -> Order {
        Order { cents, keys: keys.iter().map(|key| (*key).to_owned()).collect() }
    }

    /// Audits the correct statements after a change, and returns the error.
    fn problem(change: impl FnOnce(&mut Vec<Line>, &mut Orders)) -> String {
        let orders = [("top-up-1", 100), ("payout-1", 3), ("payout-2", 7)];
        let mut orders = orders.map(|(id, cents)| (id.to_owned(), order(cents, &[id]))).into();
        let mut lines = CORRECT.to_vec();
        change(&mut lines, &mut orders);
        let mut statements = BTreeMap::<String, Statement>::new();
        for (name, cents, id) in lines {
            let Statement { account, entries } = statements.entry(name.to_owned()).or_default();
            *account = Account { cents: account.cents + cents, entries: account.entries + 1 };
            entries.push(Entry { cents, payment: Some(payment(id, cents)) });
        }
        let acknowledged = &Acknowledged {
            begun: vec![payment("transfer-1", 1)],
            delivered: vec!["hold-1".into()],
        };
        let audit = Audit {
            statements: &statements,
            acknowledged,
            orders: &orders,
            scope: Scope::Everything,
        };
        audit.run().err().map(|error| format!("{error:#}")).unwrap_or_default()
    }

    #[test]
    fn every_kind_of_discrepancy_is_reported() {
        type Change = fn(&mut Vec<Line>, &mut Orders);
        assert_eq!(problem(|_, _| ()), "");
        let cases: [(Change, &str); 11] = [
            (|lines, _| lines.push(CORRECT[3]), r#"credited to ["b", "b"]"#),
            (|lines, _| lines.push(CORRECT[0]), r#"credited to ["a", "a"]"#),
            (|lines, _| lines.retain(|line| *line != CORRECT[4]), "credited to []"),
            (|lines, _| lines.retain(|line| *line != CORRECT[7]), "credited to []"),
            (|lines, _| lines.push(("a", 3, "payout-1")), r#"credited to ["a"]"#),
            (|lines, _| lines.swap(3, 4), "transfer-2 overtook transfer-1"),
            (|lines, _| lines.retain(|line| line.2 != "transfer-1"), "is missing"),
            (|lines, _| lines[9].0 = "a", "has not arrived"),
            (|lines, _| lines.retain(|line| line.2 != "payout-1"), "in no statement"),
            (|_, orders| drop(orders.remove("payout-1")), "has not reached the bank"),
            (
                |_, orders| drop(orders.insert("payout-1".into(), order(3, &["x", "y"]))),
                "several IDs",
            ),
        ];
        for (change, expected) in cases {
            let found = problem(change);
            assert!(found.contains(expected), "{found:?} lacks {expected:?}");
        }
    }
}
