//! Recovery from the loss of a majority, through the gRPC interface.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use breccia_api::v1::RecoverRequest;
use breccia_api::v1::maintenance_client::MaintenanceClient;
use tokio::time::{Instant, sleep};
use tonic::transport::Endpoint;

use super::{Cluster, OVERVIEW_DEADLINE, POLL_EVERY};

impl Cluster {
    /// Asks a node to recover from the loss of other nodes, and retries until that succeeds. The
    /// future does not borrow the cluster, so that nodes can be killed while it runs.
    ///
    /// # Errors
    /// If the recovery does not succeed in time.
    pub fn recover(
        &self,
        survivor: usize,
        lost: &[usize],
        within: Duration,
    ) -> impl Future<Output = Result<()>> + use<> {
        let lost = self.nodes.iter().filter(|node| lost.contains(&node.number));
        let lost = lost.map(|node| node.peer.to_string()).collect();
        let request = RecoverRequest { lost, confirm: true, empty: false };
        let address = self.nodes.get(survivor).map(|node| node.address.http);
        async move {
            let address = address.context("there is no such node")?;
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
            let channel =
                endpoint.connect_timeout(OVERVIEW_DEADLINE).timeout(within).connect_lazy();
            let (mut client, start) = (MaintenanceClient::new(channel), Instant::now());
            while let Err(error) = client.recover(request.clone()).await {
                if start.elapsed() > within {
                    bail!("the recovery did not succeed within {within:?}: {}", error.message());
                }
                sleep(POLL_EVERY).await;
            }
            Ok(())
        }
    }

    /// Starts a banned node with its old data, and waits until it exits because of the ban.
    ///
    /// # Errors
    /// If the node keeps running, or exits for another reason.
    pub async fn start_banned(&mut self, number: usize, within: Duration) -> Result<()> {
        self.start_node(number)?;
        let start = Instant::now();
        while start.elapsed() < within {
            match self.node(number)?.ended_by_itself() {
                Some(how) if how.contains("declared lost") => return Ok(()),
                Some(how) => bail!("banned node {number} exited for another reason: {how}"),
                None => sleep(POLL_EVERY).await,
            }
        }
        bail!("banned node {number} was still running after {within:?}")
    }
}
