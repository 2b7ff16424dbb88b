//! The test cluster, together with the targets that its clients use.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use breccia_testkit::faults;
pub use breccia_testkit::faults::{ClusterConfig, Fill, ShardLeader};

use crate::clients::Targets;

/// A running cluster. Its processes end with it.
pub struct Cluster(faults::Cluster);

impl Cluster {
    /// See [`faults::Cluster::start`].
    pub async fn start(config: ClusterConfig, ready_within: Duration) -> Result<Self> {
        faults::Cluster::start(config, ready_within).await.map(Self)
    }

    /// See [`faults::Cluster::start_with`] and [`faults::Cluster::start_with_sync_faults`].
    pub(crate) async fn start_with(
        config: ClusterConfig,
        environment: &[(String, String)],
        has_sync_faults: bool,
        ready_within: Duration,
    ) -> Result<Self> {
        let started = match has_sync_faults {
            true => {
                faults::Cluster::start_with_sync_faults(config, environment, ready_within).await
            }
            false => faults::Cluster::start_with(config, environment, ready_within).await,
        };
        started.map(Self)
    }

    /// See [`faults::Cluster::prepare_in_zones`].
    pub(crate) fn prepare_in_zones(config: ClusterConfig, zones: &[&str]) -> Result<Self> {
        faults::Cluster::prepare_in_zones(config, zones).map(Self)
    }

    /// What clients need to know.
    #[must_use]
    pub fn targets(&self, deadline: Duration) -> Targets {
        let has_service = self.config().has_service;
        Targets { nodes: self.addresses(), deadline, staleness: None, has_service }
    }

    /// See [`faults::Cluster::discard`].
    pub async fn discard(self) -> Result<()> {
        self.0.discard().await
    }

    /// See [`faults::Cluster::keep`].
    pub async fn keep(self) -> Result<PathBuf> {
        self.0.keep().await
    }
}

impl Deref for Cluster {
    type Target = faults::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
