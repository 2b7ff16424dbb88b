//! The task that updates the view from chitchat's state.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_types::NodeId;
use chitchat::{Chitchat, ChitchatHandle, ChitchatId};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{error, info};

use super::{GossipConfig, GossipTiming, fields};
use crate::table::{Observation, Presence, Table, Timeouts};
use crate::view::{Incarnation, NodeInfo, View};

/// Gossip intervals that a leaving node waits for its announcement to spread.
const LEAVE_INTERVALS: u32 = 2;
/// Gossip intervals between two attempts to reach a dead node.
const REACH_OUT_INTERVALS: usize = 10;

/// The state that this node announces to the others.
#[derive(Debug, Clone)]
pub(super) struct Announcement {
    pub(super) info: NodeInfo,
    /// Whether this node is leaving.
    pub(super) leaves: bool,
}

pub(super) struct Service {
    chitchat: ChitchatHandle,
    incarnation: Incarnation,
    timing: GossipTiming,
    table: Table,
    announcement: watch::Receiver<Announcement>,
    view: watch::Sender<Arc<View>>,
    ticks: usize,
}

impl Service {
    pub(super) fn new(
        config: GossipConfig,
        chitchat: ChitchatHandle,
        announcement: watch::Receiver<Announcement>,
    ) -> (Self, watch::Receiver<Arc<View>>) {
        let GossipConfig { node, incarnation, timing, .. } = config;
        let timeouts =
            Timeouts { dead_after: timing.dead_after, forget_after: Some(timing.forget_after) };
        let mut table = Table::new(node, timeouts);
        table.set_local(incarnation, config.info);
        let (view, watched) = watch::channel(Arc::new(table.view().clone()));
        let service = Self { chitchat, incarnation, timing, table, announcement, view, ticks: 0 };
        (service, watched)
    }

    /// Runs until the node leaves or the handle is dropped, and then closes the view's channel.
    pub(super) async fn run(mut self) {
        let mut tick = interval(self.timing.gossip_interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let failed = self.chitchat.termination_watcher();
        tokio::pin!(failed);
        loop {
            tokio::select! {
                _ = tick.tick() => self.reach_out(),
                changed = self.announcement.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    if self.announce().await.leaves {
                        self.leave().await;
                        break;
                    }
                }
                ended = &mut failed => {
                    error!(?ended, "gossip has stopped: restart this node");
                    break;
                }
            }
            self.look().await;
        }
    }

    /// Publishes the view if it has changed.
    async fn look(&mut self) {
        let observations = self.chitchat.with_chitchat(|chitchat| observations(chitchat)).await;
        self.table.observe(Instant::now(), observations);
        let view = self.table.view();
        self.view.send_if_modified(|published| {
            let changed = **published != *view;
            if changed {
                log_transitions(published, view);
                *published = Arc::new(view.clone());
            }
            changed
        });
    }

    /// Passes the latest announcement to chitchat.
    async fn announce(&mut self) -> Announcement {
        let announcement = self.announcement.borrow_and_update().clone();
        let said = fields::of(&announcement.info);
        self.chitchat
            .with_chitchat(|chitchat| {
                for (key, value) in &said {
                    chitchat.self_node_state().set(key, value);
                }
            })
            .await;
        self.table.set_local(self.incarnation, announcement.info.clone());
        announcement
    }

    /// Periodically contacts one dead node, in rotation. chitchat does so only while it remembers
    /// the node, and a partition may last longer.
    fn reach_out(&mut self) {
        self.ticks = self.ticks.wrapping_add(1);
        let dead = self.table.view().dead().count();
        if dead == 0 || !self.ticks.is_multiple_of(REACH_OUT_INTERVALS) {
            return;
        }
        let turn = (self.ticks / REACH_OUT_INTERVALS) % dead;
        let view = self.table.view();
        let node = view.dead().nth(turn).and_then(|(node, _)| view.members.get(&node));
        if let Some(member) = node {
            // This fails only if gossip has stopped, which the main loop detects separately.
            let _ = self.chitchat.gossip(member.info.peer_addr);
        }
    }

    async fn leave(&mut self) {
        self.chitchat
            .with_chitchat(|chitchat| chitchat.self_node_state().set(fields::LEFT, "1"))
            .await;
        for (_, member) in self.table.view().alive() {
            let _ = self.chitchat.gossip(member.info.peer_addr);
        }
        sleep(self.timing.gossip_interval * LEAVE_INTERVALS).await;
        let _ = self.chitchat.initiate_shutdown();
    }
}

/// Every run of every node that chitchat knows.
fn observations(chitchat: &Chitchat) -> Vec<Observation> {
    let live: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
    let observation = |(id, state): (&ChitchatId, &chitchat::NodeState)| {
        let presence = if state.contains_key(fields::LEFT) {
            Presence::Left
        } else if live.contains(id) {
            Presence::Live
        } else {
            Presence::Silent
        };
        Some(Observation {
            node: NodeId::new(id.node_id.parse().ok()?),
            incarnation: Incarnation::new(id.generation_id),
            info: fields::read(state),
            presence,
        })
    };
    chitchat.node_states().iter().filter_map(observation).collect()
}

fn log_transitions(before: &View, after: &View) {
    for (node, member) in &after.members {
        let known = before.members.get(node).map(|member| (member.incarnation, member.state));
        if known != Some((member.incarnation, member.state)) {
            info!(
                %node,
                incarnation = %member.incarnation,
                state = ?member.state,
                "member state changed"
            );
        }
    }
    for node in before.members.keys().filter(|node| !after.members.contains_key(node)) {
        info!(%node, "member removed from the view");
    }
}
