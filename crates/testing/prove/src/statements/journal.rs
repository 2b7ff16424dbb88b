//! What the clients know about each SQL transfer, and the states of the tables that this allows.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::session::Failure;

/// The number of accounts, each of which begins with a balance of 0.
pub(super) const ACCOUNTS: i64 = 16;

/// All transfers, by the ids of their receipts.
#[derive(Default)]
pub(super) struct Journal {
    transfers: BTreeMap<i64, Transfer>,
    /// The transfers whose commits were sent and not rejected.
    possible: BTreeSet<i64>,
    /// The transfers that were acknowledged, or that an audit has seen.
    committed: BTreeSet<i64>,
}

#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) from: i64,
    pub(super) to: i64,
    pub(super) cents: i64,
}

/// The tables at one moment.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) balances: BTreeMap<i64, i64>,
    pub(super) receipts: BTreeSet<i64>,
}

impl Journal {
    /// Registers a transfer before its first statement, and returns the id of its receipt.
    pub(super) fn add(&mut self, transfer: Transfer) -> i64 {
        let id = self.transfers.last_key_value().map_or(0, |(id, _)| id + 1);
        self.transfers.insert(id, transfer);
        id
    }

    pub(super) fn begin_commit(&mut self, id: i64) {
        self.possible.insert(id);
    }

    pub(super) fn end_commit(&mut self, id: i64, result: &Result<(), Failure>) {
        if result.is_ok() {
            self.committed.insert(id);
        } else if matches!(result, Err(Failure::Rejected { .. })) {
            self.possible.remove(&id);
        }
    }

    /// The receipts that every later snapshot must have.
    pub(super) fn committed(&self) -> BTreeSet<i64> {
        self.committed.clone()
    }

    /// Checks a snapshot that was requested after the transfers in `committed` had committed.
    pub(super) fn check(&mut self, snapshot: &Snapshot, committed: &BTreeSet<i64>) -> Result<()> {
        let Snapshot { balances, receipts } = snapshot;
        let sum: i64 = balances.values().sum();
        ensure!(sum == 0, "the balances add up to {sum}: {balances:?}");
        if let Some(id) = committed.difference(receipts).next() {
            bail!("transfer {id} is lost");
        }
        let mut expected: BTreeMap<i64, i64> = (0..ACCOUNTS).map(|id| (id, 0)).collect();
        for id in receipts {
            let transfer = self.transfers.get(id).filter(|_| self.possible.contains(id));
            let transfer = transfer.with_context(|| {
                format!("transfer {id} has a receipt, but its commit was rejected or never sent")
            })?;
            *expected.entry(transfer.from).or_default() -= transfer.cents;
            *expected.entry(transfer.to).or_default() += transfer.cents;
        }
        ensure!(*balances == expected, "the receipts give {expected:?} instead of {balances:?}");
        self.committed.extend(receipts);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transfers of 1, 10, 100 and 1,000 cents: acknowledged, unknown, rejected and still open.
    fn journal() -> Journal {
        let mut journal = Journal::default();
        for cents in [1, 10, 100, 1_000] {
            journal.add(Transfer { from: 0, to: 1, cents });
        }
        let results = [Ok(()), Err(Failure::new("40003", "")), Err(Failure::new("40001", ""))];
        for (id, result) in (0..).zip(results) {
            journal.begin_commit(id);
            journal.end_commit(id, &result);
        }
        journal
    }

    fn audit(journal: &mut Journal, receipts: &[i64], amounts: [i64; 2]) -> Result<()> {
        let balances = (0..ACCOUNTS).zip(amounts.into_iter().chain(std::iter::repeat(0))).collect();
        let snapshot = Snapshot { balances, receipts: receipts.iter().copied().collect() };
        let committed = journal.committed();
        journal.check(&snapshot, &committed)
    }

    #[test]
    fn a_transfer_with_an_unknown_outcome_may_appear_late_but_must_then_stay() {
        let mut journal = journal();
        audit(&mut journal, &[0], [-1, 1]).unwrap();
        audit(&mut journal, &[0, 1], [-11, 11]).unwrap();
        assert!(audit(&mut journal, &[0], [-1, 1]).is_err());
    }

    #[test]
    fn torn_lost_repeated_rejected_and_uncommitted_transfers_are_reported() {
        for (receipts, amounts, expected) in [
            (vec![0, 1], [-11, 1], "add up to -10"),
            (vec![], [0, 0], "transfer 0 is lost"),
            (vec![0, 2], [-101, 101], "transfer 2 has a receipt"),
            (vec![0, 3], [-1_001, 1_001], "transfer 3 has a receipt"),
            (vec![0], [-2, 2], "the receipts give"),
            (vec![0], [-11, 11], "the receipts give"),
            (vec![0, 1], [-1, 1], "the receipts give"),
        ] {
            let error = audit(&mut journal(), &receipts, amounts).unwrap_err();
            assert!(error.to_string().contains(expected), "{expected}: {error}");
        }
    }
}
