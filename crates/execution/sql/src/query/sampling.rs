//! Connects a query to the shards, for its stages and for the samples that order its joins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_types::TableId;
use breccia_types::reduce::Scope;
use tokio::runtime::Handle;

use super::{Request, Sql};
use crate::gather::Gatherer;
use crate::overlay::Overlay;
use crate::statistics::Sampler;
use crate::statistics::cache::Cache;

/// A request for a sample may take this fraction of the query's time.
const SAMPLE_TIME_DIVISOR: u32 = 8;

impl Sql {
    /// Makes the next queries on this node sample these tables again, or all tables if none is
    /// given.
    pub fn forget_statistics(&self, tables: &[TableId]) {
        Cache::of(self.functions.modules()).forget(tables);
    }

    pub(super) fn sampler(&self, request: &Request) -> Sampler {
        Sampler {
            gatherer: self.gatherer(request, request.asked.within / SAMPLE_TIME_DIVISOR, None),
            account: Arc::clone(&request.account),
            modules: Arc::clone(self.functions.modules()),
        }
    }

    pub(super) fn gatherer(
        &self,
        request: &Request,
        within: Duration,
        overlay: Option<Overlay>,
    ) -> Arc<Gatherer> {
        let Request { asked, report, .. } = request;
        Arc::new(Gatherer {
            node: self.node.clone(),
            scope: Scope { misfits: asked.misfits, gaps: asked.gaps, within, ..Scope::default() },
            meter: Arc::clone(&report.meter),
            lock_timeout: request.lock_timeout,
            snapshots: std::sync::OnceLock::new(),
            overlay,
            reports: Arc::default(),
            samples: parking_lot::Mutex::default(),
            accesses: parking_lot::Mutex::default(),
            substitutes: parking_lot::Mutex::default(),
            began: Instant::now(),
            runtime: Handle::current(),
        })
    }
}
