//! A `--server` with several addresses: finds the nodes that a command may use.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::Server;
use crate::exit::{Exit, Failure};
use crate::login::Login;

/// How long a command waits for the first node to name its cluster.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the command then waits for the other nodes.
const OTHER_RESPONSES_TIMEOUT: Duration = Duration::from_secs(3);

/// Splits the value of `--server` at its commas. The path of a socket may contain commas.
pub(crate) fn addresses(server: &str) -> Vec<&str> {
    if server.ends_with(".sock") {
        return vec![server];
    }
    server.split(',').map(str::trim).collect()
}

/// Returns the addresses at which nodes respond, in the given order. The others are not used
/// later either, because they are not known to belong to the same cluster.
pub(super) async fn usable<'a>(given: &[&'a str], login: &Login) -> Result<Vec<&'a str>, Failure> {
    let mut responses = ask_all(given, login).await;
    let mut usable = Vec::new();
    let mut clusters = BTreeMap::new();
    let mut failures = Vec::new();
    for (index, address) in given.iter().enumerate() {
        match responses.remove(&index) {
            Some(Ok(cluster)) => {
                usable.push(*address);
                clusters.insert(cluster, *address);
            }
            Some(Err(failure)) if failure.exit() == Exit::Usage => return Err(failure),
            Some(Err(failure)) if failure.exit() != Exit::Unreachable => {
                failures.push(Failure::new(failure.exit(), format!("{address}: {failure}")));
            }
            _ => failures.push(Failure::new(Exit::Unreachable, format!("{address}: no response"))),
        }
    }
    if clusters.len() > 1 {
        let nodes = Vec::from_iter(clusters.into_values()).join(" and ");
        return Err(Failure::usage(format!(
            "{nodes} belong to different clusters: give --server the nodes of only one"
        )));
    }
    if usable.is_empty() {
        let exit = failures.iter().map(Failure::exit).find(|exit| *exit != Exit::Unreachable);
        let reasons: Vec<_> = failures.iter().map(Failure::to_string).collect();
        let message = format!("cannot use any node of --server: {}", reasons.join("; "));
        return Err(Failure::new(exit.unwrap_or(Exit::Unreachable), message));
    }
    for failure in failures {
        eprintln!("warning: continuing without {failure}");
    }
    Ok(usable)
}

/// Returns the cluster ID of each node that responds in time, by the index of its address.
async fn ask_all(given: &[&str], login: &Login) -> BTreeMap<usize, Result<String, Failure>> {
    let mut pending = FuturesUnordered::new();
    for (index, address) in given.iter().enumerate() {
        pending.push(async move { (index, cluster_of(address, login).await) });
    }
    let mut responses = BTreeMap::new();
    let mut deadline = Instant::now() + FIRST_RESPONSE_TIMEOUT;
    while let Ok(Some((index, response))) = timeout_at(deadline, pending.next()).await {
        if response.is_ok() {
            deadline = deadline.min(Instant::now() + OTHER_RESPONSES_TIMEOUT);
        }
        responses.insert(index, response);
    }
    responses
}

async fn cluster_of(address: &str, login: &Login) -> Result<String, Failure> {
    let server = Server::connect_to_one(address, login, None).await?;
    Ok(server.ask(server.nodes()).await?.cluster)
}
