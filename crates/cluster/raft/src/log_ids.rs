//! A compact representation of the ids of all entries in a log.

use std::collections::VecDeque;

use breccia_types::LogIndex;

use crate::ballot::{Ballot, LogId};

/// The ids of the entries in a log. Each leader writes consecutive entries, so only the first index
/// of each ballot is stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogIds {
    /// The entry that precedes the first: the last one that was purged or that a snapshot covers.
    base: LogId,
    last: LogIndex,
    /// Runs of entries with the same ballot, oldest first. Every entry after the base belongs to
    /// the last run that begins at or before it.
    runs: VecDeque<BallotRun>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BallotRun {
    first: LogIndex,
    ballot: Ballot,
}

impl LogIds {
    /// A log without entries that continues after `base`.
    #[must_use]
    pub const fn new(base: LogId) -> Self {
        Self { base, last: base.index, runs: VecDeque::new() }
    }

    /// The last entry that the log no longer has, or never had.
    #[must_use]
    pub const fn base(&self) -> LogId {
        self.base
    }

    /// The last entry, or the base if there is none.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.runs.back().map_or(self.base, |run| LogId::new(run.ballot, self.last))
    }

    /// Extends the log up to index `last` with entries of one ballot.
    pub fn extend(&mut self, ballot: Ballot, last: LogIndex) {
        if last <= self.last {
            return;
        }
        if self.runs.back().is_none_or(|run| run.ballot != ballot) {
            self.runs.push_back(BallotRun { first: self.last.next(), ballot });
        }
        self.last = last;
    }

    /// The ballot of the entry at `index`, or `None` before the base and after the end.
    #[must_use]
    pub fn ballot_at(&self, index: LogIndex) -> Option<Ballot> {
        if index == self.base.index {
            return Some(self.base.ballot);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        self.runs.iter().rev().find(|run| run.first <= index).map(|run| run.ballot)
    }

    /// The id of the entry at `index`.
    #[must_use]
    pub fn at(&self, index: LogIndex) -> Option<LogId> {
        self.ballot_at(index).map(|ballot| LogId::new(ballot, index))
    }

    /// Whether `id` is an entry of the log or its base.
    #[must_use]
    pub fn has(&self, id: LogId) -> bool {
        self.ballot_at(id.index) == Some(id.ballot)
    }

    /// Returns the last entry of each leadership after the base, oldest first. Together with the
    /// base, these determine the id of every entry.
    pub fn run_ends(&self) -> impl Iterator<Item = LogId> {
        let ends = self.runs.iter().skip(1).map(|next| previous(next.first)).chain([self.last]);
        self.runs.iter().zip(ends).map(|(run, end)| LogId::new(run.ballot, end))
    }

    /// The last entry whose index and ballot do not exceed those of `bound`. Two logs that differ
    /// at `bound` match at most up to this entry.
    #[must_use]
    pub fn last_within(&self, bound: LogId) -> LogId {
        let mut end = self.last;
        for run in self.runs.iter().rev() {
            if run.first <= bound.index && run.ballot <= bound.ballot {
                return LogId::new(run.ballot, end.min(bound.index));
            }
            end = previous(run.first);
        }
        self.base
    }

    /// Removes the entries after `index`, which must not be before the base.
    pub fn truncate(&mut self, index: LogIndex) {
        debug_assert!(index >= self.base.index, "purged entries cannot be truncated");
        while self.runs.back().is_some_and(|run| run.first > index) {
            self.runs.pop_back();
        }
        self.last = self.last.min(index);
    }

    /// Removes the entries up to and including `upto`, which becomes the base.
    pub fn purge(&mut self, upto: LogId) {
        if upto.index <= self.base.index {
            return;
        }
        while let Some((_, next)) = self.runs.front().zip(self.runs.get(1))
            && next.first <= upto.index.next()
        {
            self.runs.pop_front();
        }
        if upto.index >= self.last {
            self.runs.clear();
        } else if let Some(first) = self.runs.front_mut() {
            first.first = first.first.max(upto.index.next());
        }
        self.base = upto;
        self.last = self.last.max(upto.index);
    }
}

/// The index before `index`, saturating at 0.
pub(crate) const fn previous(index: LogIndex) -> LogIndex {
    LogIndex::new(index.get().saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use breccia_types::ReplicaId;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Ballot::new(term, ReplicaId::new(1)), LogIndex::new(index))
    }

    /// Entries 11 to 13 of term 2, 14 and 15 of term 4, 16 of term 5, after 10 of term 1.
    fn log() -> LogIds {
        let mut log = LogIds::new(id(1, 10));
        log.extend(id(2, 0).ballot, LogIndex::new(13));
        log.extend(id(4, 0).ballot, LogIndex::new(14));
        log.extend(id(4, 0).ballot, LogIndex::new(15));
        log.extend(id(5, 0).ballot, LogIndex::new(16));
        log
    }

    #[test]
    fn every_entry_has_the_name_under_which_it_was_taken_in() {
        let log = log();
        let terms: Vec<_> =
            (9..=17).map(|index| log.at(LogIndex::new(index)).map(|id| id.ballot.term)).collect();
        let [none, one, two, four, five] = [None, Some(1), Some(2), Some(4), Some(5)];
        assert_eq!(terms, [none, one, two, two, two, four, four, five, none]);
        assert_eq!(log.last(), id(5, 16));
        assert_eq!(log.run_ends().collect::<Vec<_>>(), [id(2, 13), id(4, 15), id(5, 16)]);
        assert!(log.has(id(2, 12)) && !log.has(id(4, 12)) && !log.has(id(5, 17)));
    }

    #[test]
    fn cuts_at_either_end_leave_the_names_between() {
        for (upto, after) in [(10, 16), (11, 15), (13, 14), (13, 13), (14, 16), (16, 16)] {
            let (whole, mut log) = (log(), log());
            log.truncate(LogIndex::new(after));
            log.purge(whole.at(LogIndex::new(upto)).expect("an entry"));
            assert_eq!(log.last(), whole.at(LogIndex::new(after)).expect("an entry"));
            for index in 0..=20 {
                let index = LogIndex::new(index);
                let is_kept = (upto..=after).contains(&index.get());
                assert_eq!(log.at(index), whole.at(index).filter(|_| is_kept), "{upto} {index}");
            }
        }
    }

    #[test]
    fn a_purge_beyond_the_end_leaves_an_empty_log_there() {
        let mut log = log();
        log.purge(id(6, 40));
        assert_eq!(log, LogIds::new(id(6, 40)));
        log.extend(id(7, 0).ballot, LogIndex::new(41));
        assert_eq!(log.last(), id(7, 41));
    }

    #[test]
    fn logs_that_differ_agree_within_the_bound_at_the_latest() {
        let log = log();
        assert_eq!(log.last_within(id(9, 99)), id(5, 16));
        assert_eq!(log.last_within(id(4, 99)), id(4, 15));
        assert_eq!(log.last_within(id(3, 15)), id(2, 13));
        assert_eq!(log.last_within(id(4, 12)), id(2, 12));
        assert_eq!(log.last_within(id(0, 12)), id(1, 10));
    }
}
