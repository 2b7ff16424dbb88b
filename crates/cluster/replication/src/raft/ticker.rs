//! The timer that ticks all replicas of a node.
//!
//! With a single timer, hundreds of idle groups wake the process no more often than one group does,
//! and their heartbeats to the same node share a frame.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::log::SharedLog;
use super::receive::PeerReceiver;

const TICKS_PER_HEARTBEAT: u32 = 5;

/// Ticks until the node's replicas have been dropped.
pub(crate) async fn run(receiver: Weak<PeerReceiver>, log: Weak<SharedLog>, heartbeat: Duration) {
    let mut interval = tokio::time::interval(heartbeat / TICKS_PER_HEARTBEAT);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ticks = 0_u32;
    loop {
        interval.tick().await;
        // Hold these only during the tick, so that closing the node does not wait for the timer.
        let (Some(receiver), Some(log)) = (receiver.upgrade(), log.upgrade()) else { return };
        let is_heartbeat = ticks.is_multiple_of(TICKS_PER_HEARTBEAT);
        ticks = ticks.wrapping_add(1);
        receiver.tick(is_heartbeat.then(|| log.disk_full()));
    }
}
