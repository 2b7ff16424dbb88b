//! Adds the values in a restored backup to the histories of their keys.
//!
//! A backup is the state at one instant between its request and its completion, so each of its
//! values counts as a read that took this long.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::sleep;

use super::Workload;
use crate::clients::Driver;
use crate::history::{Call, ClientId, Histories, Key, Moment, Operation, Outcome};

/// The number of keys that are read from one backup.
const KEYS_MAX: usize = 60;
const ATTEMPTS_MAX: u32 = 100;
const PAUSE: Duration = Duration::from_millis(100);

impl Workload {
    /// Reads the most recently written keys from node 0 of `restored`, which has a backup that was
    /// taken within `during`. In the histories, that node has the number after the cluster's last.
    pub(crate) async fn read_restored(
        &self,
        restored: Box<dyn Driver>,
        during: Range<Moment>,
    ) -> Result<()> {
        let reader = (self.shared.next_client(), self.shared.drivers.nodes());
        add_reads(self.histories(), restored, reader, during).await
    }
}

async fn add_reads(
    histories: &Histories,
    mut restored: Box<dyn Driver>,
    (client, node): (ClientId, usize),
    during: Range<Moment>,
) -> Result<()> {
    let (protocol, invoked, ended) = (restored.protocol(), during.start, during.end);
    for key in last_written(histories, ended) {
        let outcome = read(restored.as_mut(), &key).await?;
        let call = Call::Read;
        histories.begin(&key, Operation { client, protocol, node, call, invoked, ended, outcome });
    }
    Ok(())
}

/// The keys whose writes began most recently before a moment.
fn last_written(histories: &Histories, before: Moment) -> Vec<Key> {
    let written = histories.keys().into_iter().filter_map(|key| {
        let writes = histories.of(&key).into_iter().filter(|asked| asked.call != Call::Read);
        let last = writes.map(|write| write.invoked).filter(|at| *at <= before).max()?;
        Some((Reverse(last), key))
    });
    let mut written: Vec<_> = written.collect();
    written.sort_unstable();
    written.into_iter().take(KEYS_MAX).map(|(_, key)| key).collect()
}

async fn read(restored: &mut dyn Driver, key: &Key) -> Result<Outcome> {
    let mut attempts = 1;
    loop {
        match restored.ask(0, key.as_str(), &Call::Read, None).await {
            outcome @ Outcome::Answered(_) => return Ok(outcome),
            Outcome::Refused(_) | Outcome::Unknown(_) if attempts < ATTEMPTS_MAX => attempts += 1,
            Outcome::Refused(why) | Outcome::Unknown(why) | Outcome::Unexpected(why) => {
                bail!("cannot read {key} from the restored node: {why}");
            }
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::checker::{Verdict, check};
    use crate::clients::RequestId;
    use crate::history::{Answer, Protocol, Value};

    /// A restored node in which every key has this value.
    struct Restored(Option<&'static str>);

    #[async_trait]
    impl Driver for Restored {
        fn protocol(&self) -> Protocol {
            Protocol::Grpc
        }

        fn has(&self, _: &Call) -> bool {
            true
        }

        async fn ask(&mut self, _: usize, _: &str, _: &Call, _: Option<RequestId>) -> Outcome {
            Outcome::Answered(Answer::Found(self.0.map(Value::from)))
        }
    }

    #[tokio::test]
    async fn only_values_that_a_key_had_during_the_backup_fit_its_history() -> Result<()> {
        let writes = [("old", 10), ("before", 20), ("during", 40), ("after", 60)];
        for found in [None, Some("old"), Some("before"), Some("during"), Some("after")] {
            let (histories, key) = (Histories::default(), Key::new("k"));
            for (value, at) in writes {
                let write = Operation {
                    client: ClientId(0),
                    protocol: Protocol::Grpc,
                    node: 0,
                    call: Call::Write(value.into()),
                    invoked: Moment(at),
                    ended: Moment(at + 1),
                    outcome: Outcome::Answered(Answer::Done),
                };
                histories.begin(&key, write);
            }
            let during = Moment(30)..Moment(50);
            add_reads(&histories, Box::new(Restored(found)), (ClientId(1), 1), during).await?;
            let fits = check(&histories.of(&key)) == Verdict::Linearizable;
            assert_eq!(fits, matches!(found, Some("before" | "during")), "{found:?}");
        }
        Ok(())
    }
}
