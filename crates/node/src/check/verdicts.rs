//! Decides from the digests of a shard's replicas which of them differ, and which may be rebuilt.

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::TableId;

use super::Verdict;
use crate::base::digest::TableDigest;
use crate::cut::{Failure, FailureKind};

/// The result of reading one replica.
pub(super) struct Reading {
    pub(super) is_voter: bool,
    /// The digests, in the same order of tables on all replicas.
    pub(super) digests: Result<Vec<TableDigest>, Failure>,
}

/// The comparison of all replicas of a shard.
pub(super) struct Comparison<'a> {
    readings: &'a [Reading],
    majority: Option<&'a Vec<TableDigest>>,
}

impl<'a> Comparison<'a> {
    /// Compares the readings, of which there must be one for every replica of the shard.
    pub(super) fn of(readings: &'a [Reading]) -> Self {
        // Learners alone never outvote the voters, because the shard could not continue if most of
        // its voters were taken out of service.
        let is_majority = |digests: &&Vec<TableDigest>| {
            let equal = || readings.iter().filter(|it| it.digests.as_ref() == Ok(*digests));
            let voters = readings.iter().filter(|it| it.is_voter).count();
            equal().count() * 2 > readings.len()
                && equal().filter(|it| it.is_voter).count() * 2 > voters
        };
        let majority = readings.iter().flat_map(|it| &it.digests).find(is_majority);
        Self { readings, majority }
    }

    pub(super) const fn has_majority(&self) -> bool {
        self.majority.is_some()
    }

    pub(super) fn verdict(&self, reading: &Reading) -> Verdict {
        match (&reading.digests, self.majority) {
            (Err(failure), _) => Verdict::Unreadable { reason: failure.reason.clone() },
            (Ok(_), None) => Verdict::Undecided,
            (Ok(digests), Some(majority)) if digests == majority => Verdict::Equal,
            (Ok(_), Some(_)) => Verdict::Differs,
        }
    }

    /// Whether a replica differs or is corrupt, and a majority can replace it.
    pub(super) fn should_rebuild(&self, reading: &Reading) -> bool {
        self.majority.is_some_and(|majority| match &reading.digests {
            Ok(digests) => digests != majority,
            Err(failure) => failure.kind == FailureKind::Damaged,
        })
    }

    /// The tables whose indexes lack entries on any replica that was read.
    pub(super) fn tables_missing_entries(&self) -> BTreeSet<TableId> {
        let digests = self.readings.iter().flat_map(|it| &it.digests).flatten();
        digests.filter(|it| it.missing_entries > 0).map(|it| it.table).collect()
    }

    /// The tables in which any two replicas that were read differ.
    pub(super) fn differing_tables(&self) -> BTreeSet<TableId> {
        let read = self.readings.iter().flat_map(|it| &it.digests);
        let mut by_table: BTreeMap<TableId, Vec<&TableDigest>> = BTreeMap::new();
        for digest in read.clone().flatten() {
            by_table.entry(digest.table).or_default().push(digest);
        }
        // A replica has no digest for a table without rows.
        let replicas = read.count();
        by_table
            .retain(|_, all| all.len() < replicas || all.iter().any(|it| Some(it) != all.first()));
        by_table.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a`, `b` and `c` differ in table 2, which `e` lacks. `-` is unavailable and `!` is corrupt.
    /// Capital letters are learners.
    fn reading(code: char) -> Reading {
        let digest = |table, hash| TableDigest {
            table: TableId::new(table),
            rows: 1,
            bytes: 1,
            hash: [hash; 32],
            missing_entries: 0,
        };
        let digests = match code.to_ascii_lowercase() {
            '-' => Err(Failure::unavailable("down")),
            '!' => Err(Failure { kind: FailureKind::Damaged, reason: "corrupt".to_owned() }),
            'e' => Ok(vec![digest(1, 0)]),
            other => Ok(vec![digest(1, 0), digest(2, u8::try_from(other).expect("ASCII"))]),
        };
        Reading { is_voter: !code.is_ascii_uppercase(), digests }
    }

    #[test]
    fn only_replicas_that_a_majority_contradicts_are_rebuilt() {
        let table = [
            // replicas, verdicts (equal, differs, undecided, unreadable), rebuilt, table 2 differs
            ("a", "=", ".", false),
            ("aaa", "===", "...", false),
            ("baa", "x==", "r..", true),
            ("aae", "==x", "..r", true),
            ("abc", "???", "...", true),
            ("aa-", "==-", "...", false),
            ("aa!", "==-", "..r", false),
            ("ab-", "??-", "...", true),
            ("a!!", "?--", "...", false),
            ("---", "---", "...", false),
            ("aB", "??", "..", true),
            ("aBB", "???", "...", true),
            ("aabB", "????", "....", true),
            ("aaaB", "===x", "...r", true),
            ("aabca", "==xx=", "..rr.", true),
        ];
        for (replicas, verdicts, rebuilt, differs) in table {
            let readings: Vec<_> = replicas.chars().map(reading).collect();
            let comparison = Comparison::of(&readings);
            let verdict = |reading| match comparison.verdict(reading) {
                Verdict::Equal => '=',
                Verdict::Differs => 'x',
                Verdict::Undecided => '?',
                Verdict::Unreadable { .. } => '-',
            };
            assert_eq!(readings.iter().map(verdict).collect::<String>(), verdicts, "{replicas}");
            let rebuilds = |reading| if comparison.should_rebuild(reading) { 'r' } else { '.' };
            assert_eq!(readings.iter().map(rebuilds).collect::<String>(), rebuilt, "{replicas}");
            assert_eq!(comparison.has_majority(), verdicts.contains('='), "{replicas}");
            let tables: BTreeSet<_> = differs.then_some(TableId::new(2)).into_iter().collect();
            assert_eq!(comparison.differing_tables(), tables, "{replicas}");
        }
    }
}
