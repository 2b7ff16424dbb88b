//! A client of a cluster that speaks the Redis protocol: it sends each key to the node that
//! leads its slot, over one connection per node.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use breccia_ring::slot_of;
use breccia_types::Partition;
use futures::future::try_join_all;

use crate::resp::RespConnection;
use crate::target::Done;
use crate::workload::Operation;

/// Connections to all nodes of a cluster. Leaders that move while it runs fail operations:
/// a benchmark is not to measure that.
pub(crate) struct RespClusterConnection {
    nodes: Vec<RespConnection>,
    /// The node of `nodes` that leads the slots from this one on.
    led: BTreeMap<u16, usize>,
}

impl RespClusterConnection {
    /// Connects to the cluster of the node at `HOST:PORT`.
    ///
    /// # Errors
    /// If it, or another node that leads slots, does not answer.
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let slots = RespConnection::connect(address).await?.slots().await?;
        let mut addresses: Vec<&String> = slots.iter().map(|(_, node)| node).collect();
        addresses.sort_unstable();
        addresses.dedup();
        let connecting = addresses.iter().map(|address| RespConnection::connect(address));
        let nodes = try_join_all(connecting).await?;
        let at = |node: &String| addresses.iter().position(|address| *address == node);
        let led = slots.iter().filter_map(|(first, node)| Some((*first, at(node)?))).collect();
        Ok(Self { nodes, led })
    }

    /// Carries out operations together, all nodes at the same time.
    ///
    /// # Errors
    /// If a connection breaks.
    pub(crate) async fn execute(
        &mut self,
        batch: &[Operation],
        done: &mut Vec<Done>,
    ) -> Result<()> {
        if let [operation] = batch {
            let node = self.leader(operation)?;
            let node = self.nodes.get_mut(node).context("no node leads the key's slot")?;
            return node.execute(batch, done).await;
        }
        let mut shares = vec![Vec::new(); self.nodes.len()];
        for (place, operation) in batch.iter().enumerate() {
            let share =
                shares.get_mut(self.leader(operation)?).context("no node leads the key's slot")?;
            share.push((place, operation.clone()));
        }
        let executing = self.nodes.iter_mut().zip(shares).map(async |(node, share)| {
            let (places, operations): (Vec<usize>, Vec<Operation>) = share.into_iter().unzip();
            let mut done = Vec::with_capacity(places.len());
            node.execute(&operations, &mut done).await?;
            anyhow::Ok(places.into_iter().zip(done))
        });
        let mut all: Vec<_> = try_join_all(executing).await?.into_iter().flatten().collect();
        all.sort_unstable_by_key(|(place, _)| *place);
        done.extend(all.into_iter().map(|(_, done)| done));
        Ok(())
    }

    /// The node of `nodes` that leads an operation's key.
    fn leader(&self, operation: &Operation) -> Result<usize> {
        let slot = slot_of(Partition::HashTag, &operation.key).get();
        let led = self.led.range(..=slot).next_back();
        led.map(|(_, node)| *node).context("no node leads the key's slot")
    }

    /// What the servers say of themselves, for the report.
    pub(crate) async fn describe(&mut self) -> Result<String> {
        let nodes = self.nodes.len();
        let first = self.nodes.first_mut().context("no node leads any slot")?;
        Ok(format!("{nodes} nodes, {}", first.describe().await?))
    }
}
