//! A connection's part in MONITOR: it reports its own commands, or receives those of all clients.

use std::sync::Arc;
use std::time::Instant;

use breccia_types::Right;
use bytes::Bytes;
use tokio::time::sleep;

use super::Pipeline;
use crate::ReplyError;
use crate::arguments::Arguments;
use crate::messages::monitor::{self, RENEWED_EVERY};
use crate::messages::subscriptions::Topic;
use crate::table::Spec;

impl Pipeline {
    /// Reports a command if a client of any node is monitoring.
    pub(super) fn report_to_monitors(&self, spec: &Spec, arguments: Arguments<'_>) {
        let (hub, node) = (&self.front.shared.hub, &self.front.node);
        if hub.monitor.is_active(Instant::now)
            && let origin = (self.database, self.client.address)
            && let Some(report) = monitor::report(spec, arguments, origin, node.clock().now())
        {
            hub.broadcast(report, node.databases().peers());
        }
    }

    /// Executes MONITOR. When it returns, every node that responds is reporting its commands.
    pub(super) async fn start_monitoring(&mut self) -> Result<(), ReplyError> {
        self.check_monitoring()?;
        self.subscriber().add(Topic::Monitor, &Bytes::new())?;
        let (hub, node) = (Arc::clone(&self.front.shared.hub), Arc::clone(&self.front.node));
        hub.renew_monitoring(self.front.databases().peers()).await;
        let stop = self.client.stop.child_token();
        self.monitoring = Some(stop.clone().drop_guard());
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            loop {
                sleep(RENEWED_EVERY).await;
                hub.renew_monitoring(node.databases().peers()).await;
            }
        }));
        Ok(())
    }

    /// Rejects a client that may not see the keys and values of all other clients.
    pub(super) fn check_monitoring(&self) -> Result<(), ReplyError> {
        let checked = self.front.node.check(Some(Right::Admin));
        checked.map_err(|_| ReplyError::NotPermitted { command: "monitor" })
    }
}
