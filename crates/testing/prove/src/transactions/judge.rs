//! Checks a history of transactions and gets with Porcupine. All keys form one object, so a
//! linearizable history is strictly serializable.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

pub(super) const KEYS: usize = 8;
/// The value that stands for a missing row. All keys begin with it.
pub(crate) const ABSENT: u32 = 0;

/// Values by the numbers of their keys.
pub(crate) type Values = BTreeMap<usize, u32>;

/// A request with its response. A rejected request is left out, so any effect of it is a violation.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    /// The time from the request to the response, since the start of the history.
    pub(crate) during: Range<Duration>,
    pub(crate) access: Access,
}

#[derive(Debug, Clone)]
pub(crate) enum Access {
    Get { key: usize, found: u32 },
    Transaction { guards: Values, writes: Values, outcome: Outcome },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed,
    GuardFailed,
    Unknown,
}

#[derive(Debug, Clone)]
struct Rows;

impl Model for Rows {
    type State = [u32; KEYS];
    type Op = Access;
    type Metadata = ();

    fn init() -> Self::State {
        [ABSENT; KEYS]
    }

    fn step(state: &Self::State, access: &Access) -> (bool, Self::State) {
        match access {
            Access::Get { key, found } => (state.get(*key) == Some(found), *state),
            Access::Transaction { guards, writes, outcome } => {
                if guards.iter().any(|(key, expected)| state.get(*key) != Some(expected)) {
                    return (*outcome != Outcome::Committed, *state);
                }
                let mut next = *state;
                for (key, value) in next.iter_mut().enumerate() {
                    *value = writes.get(&key).copied().unwrap_or(*value);
                }
                (*outcome != Outcome::GuardFailed, next)
            }
        }
    }
}

impl Access {
    pub(super) const fn is_unknown(&self) -> bool {
        matches!(self, Self::Transaction { outcome: Outcome::Unknown, .. })
    }
}

/// Fails, and lists the history, unless Porcupine finds a valid order in time.
pub(crate) fn check(history: &[Event], within: Duration) -> Result<()> {
    let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let operation = |Event { during, access }: &Event| Operation::<Rows> {
        client_id: None,
        call_time: nanos(during.start),
        // A transaction that never took effect can then be ordered after everything else.
        return_time: if access.is_unknown() { i64::MAX } else { nanos(during.end) },
        op: access.clone(),
        metadata: None,
    };
    let operations: Vec<_> = history.iter().map(operation).collect();
    let verdict = match check_operations_timeout(&operations, within) {
        CheckResult::Ok => return Ok(()),
        CheckResult::Illegal => "is not strictly serializable",
        CheckResult::Unknown => "could not be checked in time",
    };
    let lines: Vec<_> =
        history.iter().map(|it| format!("{:?} {:?}", it.during, it.access)).collect();
    bail!("this history {verdict}:\n{}", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Committed, GuardFailed, Unknown};
    use super::*;

    /// A transaction from second 10 to second 20.
    fn transaction(guards: &[(usize, u32)], writes: &[(usize, u32)], outcome: Outcome) -> Event {
        let guards = guards.iter().copied().collect();
        let writes = writes.iter().copied().collect();
        let during = Duration::from_secs(10)..Duration::from_secs(20);
        Event { during, access: Access::Transaction { guards, writes, outcome } }
    }

    fn write_both(outcome: Outcome) -> Event {
        transaction(&[(0, ABSENT)], &[(0, 1), (7, 1)], outcome)
    }

    fn get(second: u64, key: usize, found: u32) -> Event {
        let during = Duration::from_secs(second)..Duration::from_secs(second + 1);
        Event { during, access: Access::Get { key, found } }
    }

    #[test]
    fn concurrent_gets_and_unknown_outcomes_may_take_either_order() {
        for history in [
            [write_both(Committed), get(12, 0, ABSENT), get(15, 7, 1)],
            [write_both(Committed), write_both(GuardFailed), get(25, 7, 1)],
            [write_both(Committed), write_both(Unknown), get(25, 7, 1)],
            [write_both(Unknown), get(25, 0, ABSENT), get(30, 7, 1)],
            [write_both(Unknown), get(25, 0, ABSENT), get(30, 7, ABSENT)],
        ] {
            check(&history, Duration::from_secs(60)).unwrap();
        }
    }

    #[test]
    fn torn_stale_and_skewed_histories_are_rejected() {
        let skewed = |read, written| transaction(&[(read, ABSENT)], &[(written, 1)], Committed);
        for (name, history) in [
            ("torn", vec![write_both(Committed), get(12, 0, 1), get(15, 7, ABSENT)]),
            ("torn and unknown", vec![write_both(Unknown), get(25, 0, 1), get(30, 7, ABSENT)]),
            ("stale", vec![write_both(Committed), get(25, 7, ABSENT)]),
            ("early", vec![write_both(Unknown), get(5, 0, 1)]),
            ("lost update", vec![write_both(Committed), write_both(Committed)]),
            ("write skew", vec![skewed(0, 1), skewed(1, 0)]),
            ("false conflict", vec![write_both(GuardFailed)]),
            ("aborted read", vec![transaction(&[(0, 9)], &[(7, 1)], GuardFailed), get(15, 7, 1)]),
        ] {
            let error = check(&history, Duration::from_secs(60)).expect_err(name);
            assert!(error.to_string().contains("not strictly serializable"), "{name}: {error}");
        }
    }

    #[test]
    fn a_search_that_runs_out_of_time_does_not_pass() {
        let mut history: Vec<_> = (1..60).map(|it| transaction(&[], &[(0, it)], Unknown)).collect();
        history.push(get(25, 1, 1));
        let error = check(&history, Duration::from_millis(20)).unwrap_err();
        assert!(error.to_string().contains("could not be checked in time"), "{error}");
    }
}
