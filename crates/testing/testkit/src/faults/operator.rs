//! The requests with which an operator inspects a cluster, through the gRPC interface.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use breccia_api::v1;
use breccia_api::v1::admin_client::AdminClient;
use breccia_api::v1::maintenance_client::MaintenanceClient;
use breccia_api::v1::statistics_client::StatisticsClient;
use tonic::transport::{Channel, Endpoint};

use super::{Cluster, OVERVIEW_DEADLINE};

/// Long enough for a node to give up on silent peers and on its probes of their links.
const REQUEST_DEADLINE: Duration = Duration::from_secs(20);

/// An operator's connection to one node. Each method fails if its request fails or times out.
#[derive(Debug, Clone)]
pub struct Operator(Channel);

impl Cluster {
    /// Returns a connection to a node, which is opened on first use.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn operator(&self, number: usize) -> Result<Operator> {
        let address = self.node_at(number)?.address.http;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let endpoint = endpoint.connect_timeout(OVERVIEW_DEADLINE).timeout(REQUEST_DEADLINE);
        Ok(Operator(endpoint.connect_lazy()))
    }

    /// Returns a node's peer address, by which `doctor` names it.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn peer(&self, number: usize) -> Result<SocketAddr> {
        Ok(self.node_at(number)?.peer)
    }
}

impl Operator {
    /// Returns the ID of the connected node.
    pub async fn id(&self) -> Result<String> {
        Ok(self.admin().status(v1::StatusRequest::default()).await?.into_inner().id)
    }

    /// Returns the data shards and the meta shard.
    pub async fn shards(&self) -> Result<Vec<v1::Shard>> {
        Ok(self.admin().shards(v1::ShardsRequest::default()).await?.into_inner().shards)
    }

    /// Returns the members of the cluster.
    pub async fn nodes(&self) -> Result<Vec<v1::NodeSummary>> {
        Ok(self.admin().nodes(v1::NodesRequest::default()).await?.into_inner().nodes)
    }

    /// Returns the moves that the placement driver has yet to make.
    pub async fn plan(&self) -> Result<v1::PlanResponse> {
        let request = v1::PlanRequest::default();
        Ok(MaintenanceClient::new(self.0.clone()).plan(request).await?.into_inner())
    }

    /// Returns the findings of `doctor`.
    pub async fn doctor(&self) -> Result<Vec<v1::Finding>> {
        Ok(self.admin().doctor(v1::DoctorRequest::default()).await?.into_inner().findings)
    }

    /// Returns the answer of `safe-to-stop` for the node with this peer address.
    pub async fn is_safe_to_stop(&self, peer: SocketAddr) -> Result<bool> {
        let request = v1::SafeToStopRequest { node: peer.to_string() };
        Ok(MaintenanceClient::new(self.0.clone()).safe_to_stop(request).await?.into_inner().safe)
    }

    /// Verifies and compares the replicas of a shard, without `--repair`.
    pub async fn check(&self, shard: &str) -> Result<v1::CheckResponse> {
        let request = v1::CheckRequest { shard: shard.to_owned(), repair: false };
        Ok(MaintenanceClient::new(self.0.clone()).check(request).await?.into_inner())
    }

    /// Flushes and compacts a table in all replicas of a shard.
    pub async fn compact(&self, table: &str, shard: &str) -> Result<()> {
        let (table, shard) = (table.to_owned(), Some(shard.to_owned()));
        let request = v1::CompactRequest { table, shard, ..Default::default() };
        Ok(StatisticsClient::new(self.0.clone()).compact(request).await.map(drop)?)
    }

    fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.0.clone())
    }
}
