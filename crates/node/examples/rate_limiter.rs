//! An in-memory rate limiter: each user may make five requests per second, through any node.
//!
//! `cargo run -p breccia-node --example rate_limiter`

use std::collections::HashMap;
use std::error::Error;
use std::time::{Duration, Instant};

use breccia_node::route::{Route, slot_of};
use breccia_node::types::{Partition, RequestError};
use breccia_node::{MembershipKind, Node, NodeConfig, Peering, Routes};
use bytes::Bytes;
use parking_lot::Mutex;

const PER_SECOND: u32 = 5;

/// The request counts of one shard's users in the current second, kept on the shard's leader.
struct Limiter(Mutex<(Instant, HashMap<Bytes, u32>)>);

impl Route for Limiter {
    const NAME: &'static str = "limiter";

    async fn answer(&self, user: Bytes) -> Result<Bytes, RequestError> {
        let (second, done) = &mut *self.0.lock();
        if second.elapsed() >= Duration::from_secs(1) {
            *second = Instant::now();
            done.clear();
        }
        let done = done.entry(user).or_default();
        *done += 1;
        Ok(Bytes::from_static(if *done <= PER_SECOND { b"yes" } else { b"no" }))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let first = open(Vec::new()).await?;
    let second = open(vec![first.cluster().peer_address()]).await?;
    for attempt in 1..=4 {
        for (name, node) in [("first", &first), ("second", &second)] {
            let slot = slot_of(Partition::WholeKey, b"alice");
            let answer = node.route::<Limiter>(slot, "alice").await?;
            println!("{attempt}. through the {name} node: {}", str::from_utf8(&answer)?);
        }
    }
    second.shutdown().await;
    first.shutdown().await;
    Ok(())
}

/// Opens a node that bootstraps a cluster, or joins one.
async fn open(join: Vec<String>) -> Result<Node, breccia_node::OpenError> {
    let limiter = |_| Limiter(Mutex::new((Instant::now(), HashMap::new())));
    let peering = Peering {
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        join,
        zone: String::new(),
        membership: MembershipKind::default(),
    };
    let routes = Routes::default().with(limiter);
    Node::open(NodeConfig { routes, peering: Some(peering), ..NodeConfig::in_memory() }).await
}
