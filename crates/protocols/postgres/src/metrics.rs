//! The counters of the PostgreSQL front end, which `/metrics` reports.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// The counters of the PostgreSQL front end. All clones share the same counters.
#[derive(Debug, Clone)]
pub struct Metrics(Arc<Counters>);

#[derive(Debug)]
struct Counters {
    open: Gauge,
    accepted: Counter,
    refused: Counter,
    errors: Counter,
    received_bytes: Counter,
    sent_bytes: Counter,
    statements: Histogram,
    plan_hits: Counter,
    plan_misses: Counter,
    plan_bytes: Gauge,
}

/// Counts a connection as open until it is dropped.
pub(crate) struct OpenConnection<'a>(&'a Gauge);

impl Default for Metrics {
    fn default() -> Self {
        Self(Arc::new(Counters {
            open: Gauge::default(),
            accepted: Counter::default(),
            refused: Counter::default(),
            errors: Counter::default(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            statements: Histogram::new(exponential_buckets(0.000_25, 4.0, 10)),
            plan_hits: Counter::default(),
            plan_misses: Counter::default(),
            plan_bytes: Gauge::default(),
        }))
    }
}

impl Metrics {
    /// Counts a connection that was rejected at the limit.
    pub fn on_refused(&self) {
        self.0.refused.inc();
    }

    /// The number of open connections.
    #[must_use]
    pub fn connected(&self) -> u64 {
        self.0.open.get().unsigned_abs()
    }

    /// The number of statements that have found their plan in the cache.
    #[must_use]
    pub fn plan_hits(&self) -> u64 {
        self.0.plan_hits.get()
    }

    /// The size of the cached plans.
    #[must_use]
    pub fn plan_bytes(&self) -> u64 {
        self.0.plan_bytes.get().unsigned_abs()
    }

    pub(crate) fn on_plan_hit(&self) {
        self.0.plan_hits.inc();
    }

    pub(crate) fn on_plan_miss(&self, cached_bytes: u64) {
        self.0.plan_misses.inc();
        self.0.plan_bytes.set(cached_bytes.cast_signed());
    }

    pub(crate) fn on_connect(&self) -> OpenConnection<'_> {
        self.0.accepted.inc();
        self.0.open.inc();
        OpenConnection(&self.0.open)
    }

    pub(crate) fn on_error(&self) {
        self.0.errors.inc();
    }

    pub(crate) fn on_received(&self, bytes: usize) {
        self.0.received_bytes.inc_by(bytes as u64);
    }

    pub(crate) fn on_sent(&self, bytes: usize) {
        self.0.sent_bytes.inc_by(bytes as u64);
    }

    pub(crate) fn on_statement(&self, elapsed: Duration) {
        self.0.statements.observe(elapsed.as_secs_f64());
    }
}

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut add = |name: &str, help: &str, metric: &dyn EncodeMetric| {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
        };
        add("postgres_connections", "Open connections", &self.0.open)?;
        add("postgres_connections_accepted", "Connections accepted", &self.0.accepted)?;
        add("postgres_connections_refused", "Connections rejected at the limit", &self.0.refused)?;
        add("postgres_errors", "Error responses", &self.0.errors)?;
        add("postgres_plan_cache_bytes", "Size of the cached plans", &self.0.plan_bytes)?;
        add("postgres_plan_cache_hits", "Statements that found their plan", &self.0.plan_hits)?;
        add("postgres_plan_cache_misses", "Statements that found no plan", &self.0.plan_misses)?;
        add("postgres_received_bytes", "Bytes received", &self.0.received_bytes)?;
        add("postgres_sent_bytes", "Bytes sent", &self.0.sent_bytes)?;
        add("postgres_statement_seconds", "Duration of statements", &self.0.statements)
    }
}
