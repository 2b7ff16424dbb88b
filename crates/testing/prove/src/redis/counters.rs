//! Counters in the fields of a small and a large hash, which clients increment with `HINCRBY`.

use std::collections::{BTreeMap, HashSet};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use breccia_testkit::redis::Reply;
use parking_lot::Mutex;

use super::client::{Client, Command, Failure, command, integer};
use super::{LARGE_MEMBERS, Scenario};

const SMALL: &str = "counters-small";
const LARGE: &str = "counters-large";
/// The key and the field of each counter. Two share a hash, so that one can overwrite the other.
const COUNTERS: [(&str, &str); 4] = [(SMALL, "a"), (SMALL, "b"), (LARGE, "a"), (LARGE, "b")];

#[derive(Default)]
pub(super) struct Counters {
    increments: Mutex<BTreeMap<(&'static str, &'static str), Increments>>,
}

/// The outcomes of the increments of one counter, each of which adds 1.
#[derive(Debug, Default)]
struct Increments {
    /// The values that the acknowledged increments returned.
    returned: Vec<i64>,
    unknown: i64,
}

#[async_trait]
impl Scenario for Counters {
    fn name(&self) -> &'static str {
        "counters"
    }

    fn database(&self) -> u8 {
        11
    }

    fn clients(&self) -> u64 {
        3
    }

    fn setup(&self) -> Vec<Command> {
        let padding = (0..LARGE_MEMBERS).flat_map(|at| [format!("padding-{at}"), "0".to_owned()]);
        vec![command(&["HSET", LARGE]).into_iter().chain(padding).collect()]
    }

    async fn round(&self, client: &mut Client, round: u64) -> Result<(), Failure> {
        let position = usize::try_from(round).unwrap_or(0) % COUNTERS.len();
        let Some(&(key, field)) = COUNTERS.get(position) else { return Ok(()) };
        let outcome = client.number(&["HINCRBY", key, field, "1"]).await;
        let mut increments = self.increments.lock();
        let increments = increments.entry((key, field)).or_default();
        match &outcome {
            Ok(value) => increments.returned.push(*value),
            Err(Failure::Rejected(_)) => {}
            Err(Failure::Unknown(_) | Failure::Unexpected(_)) => increments.unknown += 1,
        }
        outcome.map(drop)
    }

    fn final_reads(&self) -> Vec<Command> {
        COUNTERS.iter().map(|(key, field)| command(&["HGET", key, field])).collect()
    }

    fn check(&self, responses: &[Vec<Reply>]) -> Result<String> {
        let mut all = self.increments.lock();
        let (mut acknowledged, mut unknown) = (0, 0);
        for ((key, field), response) in COUNTERS.into_iter().zip(responses) {
            let last = if *response == [Reply::Null] {
                Some(0)
            } else {
                response.first().and_then(integer)
            };
            let last = last.ok_or_else(|| Failure::unexpected("HGET", response))?;
            let increments = all.entry((key, field)).or_default();
            increments.check(last).with_context(|| format!("field {field} of {key}"))?;
            acknowledged += increments.returned.len();
            unknown += increments.unknown;
        }
        Ok(format!("{acknowledged} increments, and {unknown} with an unknown outcome"))
    }
}

impl Increments {
    /// Checks the outcomes against the final value of the counter.
    fn check(&self, last: i64) -> Result<()> {
        let (acknowledged, unknown) = (i64::try_from(self.returned.len())?, self.unknown);
        ensure!(
            (acknowledged..=acknowledged + unknown).contains(&last),
            "the final value is {last} after {acknowledged} acknowledged increments and {unknown} \
             with an unknown outcome"
        );
        let mut seen = HashSet::new();
        for value in &self.returned {
            ensure!(seen.insert(value), "two increments returned {value}");
            ensure!(
                (1..=last).contains(value),
                "an increment returned {value}, but the final value is {last}"
            );
        }
        ensure!(acknowledged > 0, "no increment was acknowledged");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(returned: &[i64], unknown: i64, last: i64) -> Result<()> {
        Increments { returned: returned.to_vec(), unknown }.check(last)
    }

    #[test]
    fn an_increment_with_an_unknown_outcome_may_or_may_not_count() -> Result<()> {
        check(&[2, 1], 1, 2)?;
        check(&[3, 1], 1, 3)
    }

    #[test]
    fn each_violation_is_reported() {
        for (checked, expected) in [
            (check(&[1, 2], 1, 1), "the final value is 1 after 2"),
            (check(&[1, 2], 1, 4), "the final value is 4 after 2"),
            (check(&[1, 1], 0, 2), "two increments returned 1"),
            (check(&[1, 3], 1, 2), "an increment returned 3"),
            (check(&[0, 1], 0, 2), "an increment returned 0"),
            (check(&[], 5, 3), "no increment was acknowledged"),
        ] {
            let error = checked.expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
