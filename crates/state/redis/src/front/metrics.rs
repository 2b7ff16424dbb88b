//! The counters of the Redis front end, which INFO and `/metrics` report.

use std::fmt;
use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::table;

/// The counters of the Redis front end. Cheap to clone: all clones share the same counters.
#[derive(Clone)]
pub struct Metrics(Arc<Counters>);

struct Counters {
    commands: Vec<CommandCounters>,
    unknown: AtomicU64,
    errors: AtomicU64,
    connections: AtomicU64,
    connected: AtomicU64,
    refused: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// The numbers of keys that reads have found, and have not found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Lookups {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl Lookups {
    /// The lookup of a single key.
    pub(crate) fn one(is_found: bool) -> Self {
        Self { hits: is_found.into(), misses: (!is_found).into() }
    }
}

impl Add for Lookups {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self { hits: self.hits + more.hits, misses: self.misses + more.misses }
    }
}

/// The number and the total duration of the calls to one command.
#[derive(Default)]
struct CommandCounters {
    count: AtomicU64,
    nanos: AtomicU64,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut commands = Vec::new();
        commands.resize_with(table::all().count(), CommandCounters::default);
        Self(Arc::new(Counters {
            commands,
            unknown: AtomicU64::default(),
            errors: AtomicU64::default(),
            connections: AtomicU64::default(),
            connected: AtomicU64::default(),
            refused: AtomicU64::default(),
            bytes_in: AtomicU64::default(),
            bytes_out: AtomicU64::default(),
            hits: AtomicU64::default(),
            misses: AtomicU64::default(),
        }))
    }
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn add(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

fn amount(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

impl Metrics {
    /// The number of calls to each command, by name. Commands that were never called are omitted.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.times().map(|(name, calls, _)| (name, calls))
    }

    /// The number and the total duration of the calls to each command. In a batch, the time spent
    /// waiting for all earlier writes is attributed to the last command.
    pub(crate) fn times(&self) -> impl Iterator<Item = (&'static str, u64, Duration)> {
        table::all()
            .zip(&self.0.commands)
            .map(|(spec, of)| (spec.name, read(&of.count), Duration::from_nanos(read(&of.nanos))))
            .filter(|(_, calls, _)| *calls > 0)
    }

    /// Commands so far, the unknown ones included.
    #[must_use]
    pub fn commands_total(&self) -> u64 {
        read(&self.0.unknown) + self.0.commands.iter().map(|calls| read(&calls.count)).sum::<u64>()
    }

    /// Error replies so far.
    #[must_use]
    pub fn errors(&self) -> u64 {
        read(&self.0.errors)
    }

    /// Connections accepted so far.
    #[must_use]
    pub fn connections(&self) -> u64 {
        read(&self.0.connections)
    }

    /// Connections that are currently open.
    #[must_use]
    pub fn connected(&self) -> u64 {
        read(&self.0.connected)
    }

    /// Connections rejected because of the connection limit.
    #[must_use]
    pub fn refused(&self) -> u64 {
        read(&self.0.refused)
    }

    /// Bytes received so far.
    #[must_use]
    pub fn bytes_in(&self) -> u64 {
        read(&self.0.bytes_in)
    }

    /// Bytes sent so far.
    #[must_use]
    pub fn bytes_out(&self) -> u64 {
        read(&self.0.bytes_out)
    }

    pub(crate) fn on_commands(&self, position: Option<usize>, calls: u64, took: Duration) {
        let Some(of) = position.and_then(|position| self.0.commands.get(position)) else {
            return add(&self.0.unknown, calls);
        };
        add(&of.count, calls);
        add(&of.nanos, u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }

    /// The keys that reads have looked up so far.
    pub(crate) fn lookups(&self) -> Lookups {
        Lookups { hits: read(&self.0.hits), misses: read(&self.0.misses) }
    }

    pub(crate) fn on_lookups(&self, Lookups { hits, misses }: Lookups) {
        for (counter, more) in [(&self.0.hits, hits), (&self.0.misses, misses)] {
            if more > 0 {
                add(counter, more);
            }
        }
    }

    pub(crate) fn on_error(&self) {
        add(&self.0.errors, 1);
    }

    pub(crate) fn on_connect(&self) {
        add(&self.0.connections, 1);
        add(&self.0.connected, 1);
    }

    pub(crate) fn on_disconnect(&self) {
        self.0.connected.fetch_sub(1, Ordering::Relaxed);
    }

    /// Counts a connection that was rejected because of the connection limit.
    pub fn on_refused(&self) {
        add(&self.0.refused, 1);
    }

    pub(crate) fn on_received(&self, bytes: usize) {
        add(&self.0.bytes_in, amount(bytes));
    }

    pub(crate) fn on_sent(&self, bytes: usize) {
        add(&self.0.bytes_out, amount(bytes));
    }

    /// Resets every counter except the number of open connections, for CONFIG RESETSTAT.
    pub(crate) fn reset(&self) {
        let Counters {
            commands, unknown, errors, connections, refused, bytes_in, bytes_out, ..
        } = &*self.0;
        for counter in [unknown, errors, connections, refused, bytes_in, bytes_out] {
            counter.store(0, Ordering::Relaxed);
        }
        self.0.hits.store(0, Ordering::Relaxed);
        self.0.misses.store(0, Ordering::Relaxed);
        for CommandCounters { count, nanos } in commands {
            count.store(0, Ordering::Relaxed);
            nanos.store(0, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics")
            .field("connected", &self.connected())
            .field("commands", &self.commands_total())
            .finish_non_exhaustive()
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, value) in [
            ("resp_errors", "Error replies", self.errors()),
            ("resp_connections_accepted", "Connections accepted", self.connections()),
            ("resp_connections_refused", "Connections rejected at the limit", self.refused()),
            ("resp_received_bytes", "Bytes received", self.bytes_in()),
            ("resp_sent_bytes", "Bytes sent", self.bytes_out()),
        ] {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(value).encode(metric)?;
        }
        let (name, help) = ("resp_connections", "Open connections");
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let connected = i64::try_from(self.connected()).unwrap_or(i64::MAX);
        ConstGauge::new(connected).encode(metric)?;
        let (name, help) = ("resp_commands", "Commands by name");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (command, calls) in self.commands() {
            let labels = [("command", command)];
            let metric = family.encode_family(&labels)?;
            ConstCounter::new(calls).encode(metric)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn commands_are_told_by_name() {
        let metrics = Metrics::default();
        let get = table::find(b"get").map(|(position, _)| position);
        metrics.on_commands(get, 2, Duration::from_micros(3));
        metrics.on_commands(None, 1, Duration::ZERO);
        metrics.on_connect();
        assert_eq!(metrics.commands_total(), 3);
        let times: Vec<_> = metrics.times().collect();
        assert_eq!(times, [("get", 2, Duration::from_micros(3))]);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(metrics));
        let mut text = String::new();
        encode(&mut text, &registry).expect("encoded");
        for line in ["resp_commands_total{command=\"get\"} 2", "resp_connections 1"] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
