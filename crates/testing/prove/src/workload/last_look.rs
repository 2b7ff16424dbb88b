//! The final check, which reads every key from every node over every protocol, and from every
//! replica.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Shared;
use crate::clients::Driver;
use crate::history::{Call, Outcome, Protocol};

/// The pause before a key is read again that could not be read.
const PAUSE: Duration = Duration::from_millis(100);
/// How many failures a reader tells before it gives up.
const FAILURES_MAX: usize = 5;

/// How old what a replica answers may be: where nobody writes, it is up to two heartbeats.
const STALENESS: Duration = Duration::from_secs(1);

pub(super) async fn look_at_all(shared: &Arc<Shared>, within: Duration) -> Vec<String> {
    let (start, deadline) = (Instant::now(), shared.config.deadline);
    let mut readers = JoinSet::new();
    for node in 0..shared.drivers.nodes() {
        for protocol in Protocol::ALL {
            let driver = shared.drivers.driver(protocol, deadline);
            readers.spawn(look(Arc::clone(shared), driver, node, within));
        }
    }
    let mut failures = readers.join_all().await;
    // By then nothing is on its way any more, and each replica must have everything.
    sleep((deadline + STALENESS).saturating_sub(start.elapsed())).await;
    let mut readers = JoinSet::new();
    for node in 0..shared.drivers.nodes() {
        let driver = shared.drivers.replica_driver(deadline, STALENESS);
        readers.spawn(look(Arc::clone(shared), driver, node, within));
    }
    failures.extend(readers.join_all().await);
    failures.into_iter().flatten().collect()
}

async fn look(
    shared: Arc<Shared>,
    mut driver: Box<dyn Driver>,
    node: usize,
    within: Duration,
) -> Vec<String> {
    let (client, protocol) = (shared.next_client(), driver.protocol());
    let mut failures = Vec::new();
    for key in shared.histories.keys() {
        let start = Instant::now();
        loop {
            let asking = async { (node, driver.ask(node, key.as_str(), &Call::Read, None).await) };
            let about = (client, protocol, node);
            let why = match shared.noted(&key, about, &Call::Read, asking).await {
                Outcome::Answered(_) => break,
                Outcome::Refused(why) | Outcome::Unknown(why) | Outcome::Unexpected(why) => why,
            };
            if start.elapsed() > within {
                failures.push(format!(
                    "node {node} did not respond to a read of {key} over {protocol}: {why}"
                ));
                break;
            }
            sleep(PAUSE).await;
        }
        if failures.len() >= FAILURES_MAX {
            break;
        }
    }
    failures
}
