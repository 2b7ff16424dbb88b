//! The state of the cluster, as its nodes report it.

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Address;
use crate::http::HttpConnection;

/// How many entries a replica may be behind its leader while clients write.
const LAG_MAX: u64 = 1_000;
/// How old what a replica has may be.
const BEHIND_MILLIS_MAX: u64 = 2_000;

/// A shard and the node that leads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardLeader {
    /// The shard's name.
    pub shard: String,
    /// The node's number.
    pub node: usize,
}

#[derive(Deserialize)]
struct Status {
    id: String,
}

#[derive(Deserialize)]
struct Shards {
    shards: Vec<Shard>,
}

#[derive(Debug, Deserialize)]
struct Shard {
    name: String,
    /// Empty if there is none.
    leader: String,
    replicas: Vec<Replica>,
}

#[derive(Debug, Deserialize)]
struct Replica {
    role: Option<Role>,
    votes: bool,
    lag: Option<u64>,
    behind_millis: Option<u64>,
    trouble: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Leader,
    Follower,
    #[serde(other)]
    Other,
}

async fn ask<T: DeserializeOwned>(address: &Address, path: &str, deadline: Duration) -> Option<T> {
    let reply = HttpConnection::get(address.http, path, deadline).await.ok()?;
    if reply.status != 200 {
        return None;
    }
    serde_json::from_slice(&reply.body).ok()
}

/// The shards, as the first node tells that answers.
async fn shards(nodes: &[Address], deadline: Duration) -> Option<Vec<Shard>> {
    for node in nodes {
        if let Some(Shards { shards }) = ask(node, "/v1/shards", deadline).await {
            return Some(shards);
        }
    }
    None
}

/// Who leads which shard. Nodes that do not answer lead nothing, as far as this knows.
pub(super) async fn leaders(nodes: &[Address], deadline: Duration) -> Vec<ShardLeader> {
    let mut numbers = HashMap::new();
    for (number, node) in nodes.iter().enumerate() {
        if let Some(Status { id }) = ask(node, "/v1/status", deadline).await {
            numbers.insert(id, number);
        }
    }
    let shards = shards(nodes, deadline).await.unwrap_or_default();
    let led = shards.into_iter().filter_map(|shard| {
        let node = *numbers.get(&shard.leader)?;
        Some(ShardLeader { shard: shard.name, node })
    });
    led.collect()
}

/// What the cluster lacks of being whole, if anything. A lone node tells nothing of replicas,
/// and is whole.
pub(super) async fn missing(nodes: &[Address], deadline: Duration) -> Option<String> {
    if nodes.len() == 1 {
        return None;
    }
    let Some(shards) = shards(nodes, deadline).await else {
        return Some("no node reported the state of the shards".to_owned());
    };
    let lacking = shards.iter().filter_map(|shard| lacks(shard, nodes.len()));
    let lacking: Vec<String> = lacking.collect();
    (!lacking.is_empty()).then(|| lacking.join("; "))
}

fn lacks(shard: &Shard, replicas: usize) -> Option<String> {
    let name = &shard.name;
    if shard.leader.is_empty() {
        return Some(format!("{name} has no leader"));
    }
    let sound = |replica: &&Replica| {
        let keeps_up =
            replica.lag <= Some(LAG_MAX) && replica.behind_millis <= Some(BEHIND_MILLIS_MAX);
        let works = matches!(replica.role, Some(Role::Leader | Role::Follower));
        replica.votes && works && keeps_up && replica.trouble.is_none()
    };
    let count = shard.replicas.iter().filter(sound).count();
    (count < replicas).then(|| format!("{name} has {count} healthy replicas"))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_shard_is_whole_with_a_leader_and_enough_replicas_that_keep_up() {
        let replica = |role: &str, lag: u64| json!({ "role": role, "votes": true, "lag": lag });
        let shard = |leader: &str, replicas: Vec<_>| -> Shard {
            from_value(json!({ "name": "s1", "leader": leader, "replicas": replicas }))
                .expect("a shard")
        };
        let sound = || vec![replica("leader", 0), replica("follower", 3)];
        assert_eq!(lacks(&shard("a", sound()), 2), None);
        for lacking in [
            shard("", sound()),
            shard("a", vec![replica("leader", 0)]),
            shard("a", vec![replica("leader", 0), replica("follower", 5_000)]),
            shard("a", vec![replica("leader", 0), replica("learner", 0)]),
            shard("a", vec![replica("leader", 0), replica("", 0)]),
        ] {
            assert!(lacks(&lacking, 2).is_some(), "{lacking:?}");
        }
    }
}
