//! Slow and hung disks, simulated by a preloaded library that delays `fsync` and `fdatasync`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Cluster, ClusterConfig};
use crate::process::preload;

/// The variables that tell the library where its marker files are, and the names of those files.
pub(super) const MARKERS: [(Syncs, &str); 2] =
    [(Syncs::Slow, "SYNCS_SLOW"), (Syncs::Hung, "SYNCS_HUNG")];

/// How the syncs of a node behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syncs {
    /// Syncs are not delayed.
    Normal,
    /// Each sync takes a second longer.
    Slow,
    /// Syncs block until another behavior is set.
    Hung,
}

impl Cluster {
    /// Starts the nodes as [`Cluster::start_with`] does, and enables [`Cluster::set_syncs`].
    ///
    /// # Errors
    /// If there is no C compiler, or a process cannot be started or does not get ready.
    pub async fn start_with_sync_faults(
        config: ClusterConfig,
        environment: &[(String, String)],
        ready_within: Duration,
    ) -> Result<Self> {
        let mut cluster = Self::set_up(config, environment)?;
        let library = compile(cluster.folder())?;
        for node in &mut cluster.nodes {
            node.sync_library = Some(library.clone());
        }
        cluster.start_all(ready_within).await
    }

    /// Changes how a node's syncs behave, at once and across restarts.
    ///
    /// # Errors
    /// If the cluster was not started by [`Cluster::start_with_sync_faults`].
    pub fn set_syncs(&self, number: usize, syncs: Syncs) -> Result<()> {
        let node = self.node_at(number)?;
        ensure!(node.sync_library.is_some(), "the cluster was started without sync faults");
        for (behavior, name) in MARKERS {
            let marker = node.home.join(name);
            if behavior == syncs {
                fs::write(marker, "")?;
            } else if marker.exists() {
                fs::remove_file(marker)?;
            }
        }
        Ok(())
    }
}

fn compile(folder: &Path) -> Result<PathBuf> {
    let library = folder.join("syncs.so");
    let compiled = preload(include_str!("syncs.c"), &library);
    compiled.context("slow and hung disks require a C compiler named cc")?;
    Ok(library)
}
