//! Splits of shards, through the gRPC interface.

use std::time::Duration;

use anyhow::{Context, Result};
use breccia_api::v1::splits_client::SplitsClient;
use breccia_api::v1::{SplitPolicyRequest, SplitRequest};
use tokio::time::{Instant, sleep};
use tonic::transport::{Channel, Endpoint};

use super::{Cluster, OVERVIEW_DEADLINE, POLL_EVERY};

const SPLIT_WITHIN: Duration = Duration::from_secs(30);

impl Cluster {
    /// Asks a node to split a shard. The future does not borrow the cluster, so that nodes can be
    /// killed while it runs.
    ///
    /// # Errors
    /// If the split is declined, or its response is lost.
    pub fn split(&self, node: usize, shard: &str) -> impl Future<Output = Result<()>> + use<> {
        let (client, shard) = (self.splits_client(node), shard.to_owned());
        async move { Ok(client?.split(SplitRequest { shard, at: None }).await.map(drop)?) }
    }

    /// Has the cluster split shards in the background until there are this many.
    ///
    /// # Errors
    /// If the request is not accepted in time.
    pub async fn request_shards(&self, node: usize, shards: usize, within: Duration) -> Result<()> {
        let request = SplitPolicyRequest { above_bytes: None, shards: Some(shards.try_into()?) };
        let (mut client, start) = (self.splits_client(node)?, Instant::now());
        loop {
            match client.set_split_policy(request).await {
                Err(_) if start.elapsed() < within => sleep(POLL_EVERY).await,
                result => return Ok(result.map(drop)?),
            }
        }
    }

    fn splits_client(&self, node: usize) -> Result<SplitsClient<Channel>> {
        let address = self.nodes.get(node).context("there is no such node")?.address.http;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let endpoint = endpoint.connect_timeout(OVERVIEW_DEADLINE).timeout(SPLIT_WITHIN);
        Ok(SplitsClient::new(endpoint.connect_lazy()))
    }
}
