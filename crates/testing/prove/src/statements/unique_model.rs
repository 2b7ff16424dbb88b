//! Checks a history of requests to a few rows with a unique column, with Porcupine.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

const CHECK_WITHIN: Duration = Duration::from_secs(60);

/// A request with its response. A request with any other definite error is left out, so any effect
/// of it is a violation.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) during: Range<Duration>,
    pub(super) access: Access,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Access {
    Read { id: i64, found: Option<i64> },
    Delete { id: i64 },
    Write { id: i64, value: i64, kind: Kind },
}

/// A way to give a row a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Insert,
    InsertOrSkip,
    Update,
    Upsert,
    /// An upsert in a transaction that has deleted another row.
    AfterDelete {
        other: i64,
    },
    /// An upsert in a serializable transaction that has read another row.
    AfterRead {
        other: i64,
        found: Option<i64>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Changed,
    Unchanged,
    Duplicate,
    Unknown,
}

#[derive(Debug, Clone)]
struct Rows;

/// Fails, and lists the history, unless Porcupine finds a valid order in time.
pub(super) fn check(history: &[Event]) -> Result<()> {
    let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let operation = |event: &Event| {
        // A write that never took effect can then be ordered after everything else.
        let end = if event.outcome == Outcome::Unknown { Duration::MAX } else { event.during.end };
        Operation::<Rows> {
            client_id: None,
            call_time: nanos(event.during.start),
            return_time: nanos(end),
            op: event.clone(),
            metadata: None,
        }
    };
    let operations: Vec<_> = history.iter().map(operation).collect();
    let verdict = match check_operations_timeout(&operations, CHECK_WITHIN) {
        CheckResult::Ok => return Ok(()),
        CheckResult::Illegal => "is not linearizable",
        CheckResult::Unknown => "could not be checked in time",
    };
    let lines: Vec<_> = history.iter().map(|event| format!("{event:?}")).collect();
    bail!("this history of unique values {verdict}:\n{}", lines.join("\n"))
}

impl Model for Rows {
    /// The values of the existing rows, by id.
    type State = BTreeMap<i64, i64>;
    type Op = Event;
    type Metadata = ();

    fn init() -> Self::State {
        BTreeMap::new()
    }

    fn step(state: &Self::State, event: &Event) -> (bool, Self::State) {
        let mut next = state.clone();
        let mut collides = false;
        let mut skips_collision = false;
        let matches = match event.access {
            Access::Read { id, found } => return (state.get(&id).copied() == found, next),
            Access::Delete { id } => next.remove(&id).is_some(),
            Access::Write { id, value, kind } => {
                let exists = next.remove(&id).is_some();
                let matches = match kind {
                    Kind::Insert | Kind::InsertOrSkip | Kind::Upsert => true,
                    Kind::Update => exists,
                    Kind::AfterDelete { other } => next.remove(&other).is_some(),
                    Kind::AfterRead { other, found } => state.get(&other).copied() == found,
                };
                collides = next.values().any(|held| *held == value)
                    || (exists && matches!(kind, Kind::Insert | Kind::InsertOrSkip));
                skips_collision = kind == Kind::InsertOrSkip;
                next.insert(id, value);
                matches
            }
        };
        let applies = matches && !collides;
        let is_valid = match event.outcome {
            Outcome::Changed => applies,
            Outcome::Unchanged => !matches || (collides && skips_collision),
            // A transaction finds its rows before it finds the duplicate, so they may have changed.
            Outcome::Duplicate => collides && !skips_collision,
            Outcome::Unknown => true,
        };
        (is_valid, if applies { next } else { state.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::Kind::{AfterDelete, AfterRead, Insert, InsertOrSkip, Update, Upsert};
    use super::Outcome::{Changed, Duplicate, Unchanged, Unknown};
    use super::*;

    fn event(access: Access, outcome: Outcome) -> Event {
        Event { during: Duration::ZERO..Duration::from_secs(1), access, outcome }
    }

    fn write(kind: Kind, id: i64, value: i64, outcome: Outcome) -> Event {
        event(Access::Write { id, value, kind }, outcome)
    }

    fn read(id: i64, found: Option<i64>) -> Event {
        event(Access::Read { id, found }, Unchanged)
    }

    /// Checks events that follow each other, after row 0 has taken the value 7.
    fn check_in_order(mut history: Vec<Event>) -> Result<()> {
        history.insert(0, write(Insert, 0, 7, Changed));
        for (number, event) in (0_u64..).zip(&mut history) {
            event.during = Duration::from_secs(2 * number)..Duration::from_secs(2 * number + 1);
        }
        check(&history)
    }

    #[test]
    fn exactly_one_of_two_racing_inserts_wins() {
        let race = |one, two| check(&[write(Insert, 0, 7, one), write(Insert, 1, 7, two)]).is_ok();
        assert!(race(Changed, Duplicate) && race(Duplicate, Changed) && race(Unknown, Duplicate));
        assert!(!race(Changed, Changed) && !race(Duplicate, Duplicate));
    }

    #[test]
    fn freed_values_and_late_writes_are_accepted() {
        for history in [
            vec![event(Access::Delete { id: 0 }, Changed), write(Insert, 1, 7, Changed)],
            vec![write(Update, 0, 8, Unknown), read(0, Some(7)), write(Upsert, 1, 7, Changed)],
            vec![write(AfterDelete { other: 0 }, 1, 7, Changed), read(0, None), read(1, Some(7))],
            vec![write(InsertOrSkip, 1, 7, Unchanged), write(Update, 1, 7, Unchanged)],
            vec![write(Insert, 0, 8, Duplicate), write(Update, 0, 7, Changed)],
        ] {
            check_in_order(history).unwrap();
        }
    }

    #[test]
    fn duplicates_false_conflicts_and_lost_or_torn_writes_are_rejected() {
        let handover = write(AfterDelete { other: 0 }, 1, 8, Unknown);
        for (name, history) in [
            ("duplicate", vec![write(Upsert, 1, 7, Unknown), read(1, Some(7))]),
            ("stale entry", vec![write(Update, 0, 8, Changed), write(Insert, 1, 7, Duplicate)]),
            ("own value", vec![write(Update, 0, 7, Duplicate)]),
            ("freed value", vec![write(AfterDelete { other: 0 }, 1, 7, Duplicate)]),
            ("false skip", vec![write(InsertOrSkip, 1, 8, Unchanged)]),
            ("no skip", vec![write(InsertOrSkip, 1, 7, Duplicate)]),
            ("lost", vec![read(0, None)]),
            ("rejected", vec![write(Insert, 0, 8, Duplicate), read(0, Some(8))]),
            ("torn", vec![handover, read(0, None), read(1, None)]),
            ("write skew", vec![write(AfterRead { other: 0, found: None }, 1, 8, Changed)]),
        ] {
            let error = check_in_order(history).expect_err(name);
            assert!(error.to_string().contains("not linearizable"), "{name}: {error}");
        }
    }
}
