//! Describes the copies that wait for disk space, for `plan` and `doctor`.

use std::collections::BTreeMap;

use breccia_ring::space::{FILL_PERCENT, FILL_PERCENT_MAX};
use breccia_ring::{RingError, Shortage};
use breccia_types::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::look::Look;
use crate::cluster::control::{Answer, Control};

/// The shards that wait for disk space for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpaceShortage {
    /// Whether the shards have too few live replicas meanwhile.
    pub(crate) is_degraded: bool,
    pub(crate) message: String,
    pub(crate) advice: String,
}

impl Control {
    /// Reports the shortages, on the node whose driver is active.
    pub(crate) fn shortages_answer(&self) -> Answer {
        let look = self.latest_look.current(&self.admission.cluster).map_err(str::to_owned);
        let shortages = look.and_then(|mut look| {
            look.space.assume_arrived();
            look.shortages().map_err(|error| error.to_string())
        });
        match shortages {
            Ok(shortages) => Answer::Shortages { shortages },
            Err(reason) => Answer::NotDone { reason },
        }
    }
}

impl Look {
    /// Returns each shard that waits for disk space, with the reason.
    pub(super) fn blocked_copies(&self) -> Result<Vec<(ShardId, String)>, RingError> {
        let wanted = self.wanted()?;
        let describe = |(shard, shortage): (&ShardId, &Shortage)| {
            let mebibytes = self.space.bytes_of(*shard).div_ceil(1 << 20);
            let purpose = self.purpose(*shortage);
            (*shard, format!("no suitable node has the disk space ({mebibytes} MiB) to {purpose}"))
        };
        Ok(wanted.shortages().iter().map(describe).collect())
    }

    fn shortages(&self) -> Result<Vec<SpaceShortage>, RingError> {
        let mut groups = BTreeMap::<Shortage, Vec<u64>>::new();
        for (shard, shortage) in self.wanted()?.shortages() {
            // A node that already rejects writes has a finding of its own.
            if !matches!(shortage, Shortage::Overfull(node) if self.read_only.contains(node)) {
                groups.entry(*shortage).or_default().push(self.space.bytes_of(*shard));
            }
        }
        let describe = |(shortage, sizes): (Shortage, Vec<u64>)| SpaceShortage {
            is_degraded: matches!(shortage, Shortage::Repair | Shortage::LostZone),
            message: format!(
                "lacks the disk space to {}: {} of the shards ({} MiB) cannot be copied",
                self.purpose(shortage),
                sizes.len(),
                sizes.iter().sum::<u64>().div_ceil(1 << 20),
            ),
            advice: advice(shortage),
        };
        Ok(groups.into_iter().map(describe).collect())
    }

    fn purpose(&self, shortage: Shortage) -> String {
        let name = |node: NodeId| {
            let member = self.state.members.get(&node).filter(|member| !member.peer.is_empty());
            member.map_or_else(|| node.to_string(), |member| member.peer.clone())
        };
        match shortage {
            Shortage::Repair => "rebuild missing replicas".to_owned(),
            Shortage::LostZone => "rebuild the replicas of a lost zone".to_owned(),
            Shortage::Drain(node) => format!("drain node {}", name(node)),
            Shortage::Overfull(node) => {
                format!("relieve node {}, which is over {FILL_PERCENT_MAX} % full", name(node))
            }
            Shortage::Spread => "spread replicas over the zones".to_owned(),
        }
    }
}

fn advice(shortage: Shortage) -> String {
    let remedy = match shortage {
        Shortage::Repair => "restart the nodes that are down, add nodes",
        Shortage::LostZone => "bring the zone back, add nodes",
        Shortage::Drain(_) => "run `breccia drain --undo`, add a node (in the same zone, if any)",
        Shortage::Overfull(_) => "add a node (in the same zone, if any)",
        Shortage::Spread => "add nodes to the zone with the least space",
    };
    let is_urgent = matches!(shortage, Shortage::Repair | Shortage::Drain(_));
    let percent = if is_urgent { FILL_PERCENT_MAX } else { FILL_PERCENT };
    format!(
        "{remedy}, enlarge disks, or delete data; each copy starts automatically once it leaves its \
         node at most {percent} % full"
    )
}
