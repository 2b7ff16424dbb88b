//! The outcomes of all transfers, the states that they allow, and the number of checks of each kind.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::{Range, RangeInclusive};
use std::time::Instant;

use anyhow::{Result, ensure};
use breccia_client::{Error, Timestamp};
use parking_lot::Mutex;

/// The record of the transaction workloads.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<State>);

#[derive(Default)]
struct State {
    commits: Vec<Commit>,
    /// The number of transfers that are under way or have an unknown outcome.
    doubtful: usize,
    counts: BTreeMap<Tally, usize>,
    last_errors: BTreeMap<Tally, String>,
}

/// An acknowledged transfer.
struct Commit {
    at: Timestamp,
    during: Range<Instant>,
}

/// The sums of both tables. Accounts begin at 0, and each transfer moves 1 from them to the fees.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sums {
    pub(super) balances: i64,
    pub(super) fees: i64,
}

/// A row of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tally {
    Transfers,
    Queries,
    Backups,
    TableRestores,
    Moments,
    FinalAudits,
    Histories,
    Gets,
    Commits,
    FailedGuards,
    UnknownOutcomes,
}

impl Tally {
    /// The counts that the clients must raise in every run, whatever its faults.
    pub(super) const REQUIRED: [Self; 7] = [
        Self::Transfers,
        Self::Queries,
        Self::Histories,
        Self::Gets,
        Self::Commits,
        Self::FailedGuards,
        Self::UnknownOutcomes,
    ];
    const AUDITS: [Self; 4] =
        [Self::Backups, Self::TableRestores, Self::Moments, Self::FinalAudits];

    const fn label(self) -> &'static str {
        match self {
            Self::Transfers => "transfers committed",
            Self::Queries => "sums in queries",
            Self::Backups => "sums in restored clusters, with no lock left",
            Self::TableRestores => "sums in restored tables",
            Self::Moments => "sums in restores to a moment",
            Self::FinalAudits => "sums at the end, with no lock left",
            Self::Histories => "histories that Porcupine accepted",
            Self::Gets => "gets in histories",
            Self::Commits => "commits in histories",
            Self::FailedGuards => "failed guards in histories",
            Self::UnknownOutcomes => "unknown outcomes in histories",
        }
    }
}

impl Ledger {
    /// Sends a transfer, and records its outcome.
    pub(super) async fn record(&self, transfer: impl Future<Output = Result<Timestamp, Error>>) {
        self.0.lock().doubtful += 1;
        let sent = Instant::now();
        match transfer.await {
            Ok(at) => {
                let mut state = self.0.lock();
                state.doubtful -= 1;
                state.commits.push(Commit { at, during: sent..Instant::now() });
                *state.counts.entry(Tally::Transfers).or_default() += 1;
            }
            Err(error) => {
                self.0.lock().doubtful -= usize::from(wrote_nothing(&error));
                self.note_error(Tally::Transfers, &error);
            }
        }
    }

    /// The number of transfers that a read must include if it begins now.
    pub(crate) fn acknowledged(&self) -> usize {
        self.0.lock().commits.len()
    }

    /// Checks the result of a read that began after `acknowledged` transfers.
    pub(super) fn check(&self, sums: Sums, acknowledged: usize) -> Result<()> {
        let state = self.0.lock();
        sums.check(acknowledged..=state.commits.len() + state.doubtful)
    }

    /// Checks the tables as they were at a moment.
    pub(super) fn check_at(&self, sums: Sums, moment: Timestamp) -> Result<()> {
        let state = self.0.lock();
        let committed = state.commits.iter().filter(|commit| commit.at <= moment).count();
        sums.check(committed..=committed + state.doubtful)
    }

    /// The timestamp of the slowest transfer that lies within a period, by the clients' clock and
    /// by that of the nodes.
    pub(super) fn slowest(
        &self,
        during: Range<Instant>,
        at: Range<Timestamp>,
    ) -> Option<Timestamp> {
        let state = self.0.lock();
        let within = state.commits.iter().filter(|it| {
            during.start < it.during.start && it.during.end < during.end && at.contains(&it.at)
        });
        within.max_by_key(|it| it.during.end - it.during.start).map(|it| it.at)
    }

    pub(crate) fn add_restored_cluster(&self) {
        self.add(Tally::Backups, 1);
    }

    pub(super) fn add(&self, tally: Tally, count: usize) {
        *self.0.lock().counts.entry(tally).or_default() += count;
    }

    pub(super) fn count(&self, tally: Tally) -> usize {
        self.0.lock().counts.get(&tally).copied().unwrap_or(0)
    }

    /// Remembers why a count did not rise, for [`Self::require_above`].
    pub(super) fn note_error(&self, tally: Tally, error: &impl Display) {
        self.0.lock().last_errors.insert(tally, format!("{error:#}"));
    }

    pub(super) fn require_above(&self, tally: Tally, count: usize) -> Result<()> {
        let error = self.0.lock().last_errors.get(&tally).cloned();
        ensure!(
            self.count(tally) > count,
            "the number of {} stays at {count}; last error: {}",
            tally.label(),
            error.as_deref().unwrap_or("none")
        );
        Ok(())
    }

    /// Every kind of check with its count, including those that are 0.
    pub(crate) fn report(&self) -> Vec<(&'static str, usize)> {
        let mut all: Vec<_> = Tally::REQUIRED.into_iter().chain(Tally::AUDITS).collect();
        all.sort_unstable();
        all.into_iter().map(|tally| (tally.label(), self.count(tally))).collect()
    }
}

impl Sums {
    fn check(self, transfers: RangeInclusive<usize>) -> Result<()> {
        let Self { balances, fees } = self;
        ensure!(
            balances + fees == 0,
            "a transfer is torn: the balances ({balances}) and the fees ({fees}) do not add up to 0"
        );
        ensure!(
            usize::try_from(fees).is_ok_and(|found| transfers.contains(&found)),
            "the tables have {fees} transfers, but the responses allow only {transfers:?}"
        );
        Ok(())
    }
}

/// Whether an error promises that the transaction has no effect, now or later.
pub(super) const fn wrote_nothing(error: &Error) -> bool {
    matches!(
        error,
        Error::Refused { .. } | Error::Unreachable { .. } | Error::DeadlineExceeded { .. }
    )
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_torn_a_lost_and_a_surplus_transfer_are_reported() {
        let at = Timestamp::from_micros;
        let rejected = || Error::DeadlineExceeded { deadline: Duration::ZERO, last: None };
        let unknown = Error::OutcomeUnknown { request_id: None, cause: Box::new(rejected()) };
        let ledger = Ledger::default();
        for outcome in [Ok(at(10)), Ok(at(20)), Err(rejected()), Err(unknown)] {
            ledger.record(ready(outcome)).await;
        }
        for fees in 0..5 {
            let sums = Sums { balances: -fees, fees };
            assert_eq!(ledger.check(sums, 2).is_ok(), matches!(fees, 2 | 3), "{fees}");
            assert_eq!(ledger.check_at(sums, at(10)).is_ok(), matches!(fees, 1 | 2), "{fees}");
        }
        assert!(ledger.check(Sums { balances: -3, fees: 2 }, 2).is_err());
    }
}
