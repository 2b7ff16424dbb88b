//! Decides from a series of samples whether a resource keeps growing.
//!
//! The series is divided into quarters, of which the first is a warm-up. Buffers fill and are
//! flushed, so a resource's level in a quarter is its *lowest* value there. It keeps growing if
//! that level rises by more than a tolerance twice in a row, which a single step does not do.

use std::fmt;

use breccia_resources::budget::resident_bytes_max;

use crate::cluster::MEMORY_BYTES;

const MEBIBYTE: u64 = 1 << 20;
/// The rise of the processor time per request that is tolerated between two quarters.
const SLOWDOWN_PERCENT_MAX: u64 = 20;
/// The disk space of a stored request id and its reply.
const REQUEST_ID_BYTES: u64 = 64;
/// The factor on all tolerances for a series that spans families, whose working sets add up.
const WHOLE_RUN_FACTOR: u64 = 8;
/// The bound on the log according to "Disk space" in the manual. The log takes longer to reach it
/// than a family runs, so its trend means nothing.
const LOG_BYTES_PER_SHARD: u64 = 64 * MEBIBYTE;
const LOG_OVERHEAD_BYTES: u64 = 128 * MEBIBYTE;

/// The state of the cluster at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sample {
    /// The requests of the current family so far.
    pub(crate) requests: u64,
    pub(crate) backup_bytes: u64,
    pub(crate) nodes: Vec<NodeSample>,
}

/// The state of one node at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodeSample {
    pub(crate) resident_bytes: u64,
    /// The part of the resident memory that caches and write buffers account for.
    pub(crate) cache_bytes: u64,
    /// The locks, parts, open decisions, coordinators and waiters of transactions.
    pub(crate) locks: u64,
    pub(crate) descriptors: u64,
    pub(crate) threads: u64,
    /// The disk space of the data directory, without the log.
    pub(crate) data_bytes: u64,
    /// The part of `data_bytes` that request ids take, according to the node.
    pub(crate) request_id_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) processor_micros: u64,
    pub(crate) shards: u64,
}

impl Sample {
    /// Describes each bound of the manual that a node exceeds.
    pub(crate) fn exceeded_bounds(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (number, node) in self.nodes.iter().enumerate() {
            for (name, bytes, bound) in [
                ("resident memory", node.resident_bytes, resident_bytes_max(MEMORY_BYTES) as u64),
                ("the cache", node.cache_bytes, MEMORY_BYTES as u64),
                ("the log", node.log_bytes, node.shards * LOG_BYTES_PER_SHARD + LOG_OVERHEAD_BYTES),
            ] {
                let (used, bound) = (bytes / MEBIBYTE, bound / MEBIBYTE);
                if used > bound {
                    problems.push(format!("{name} of node {number} is {used} MiB, above {bound}"));
                }
            }
        }
        problems
    }

    fn shards(&self) -> u64 {
        self.nodes.iter().map(|node| node.shards).min().unwrap_or(0)
    }

    fn processor_micros(&self) -> u64 {
        self.nodes.iter().map(|node| node.processor_micros).sum()
    }
}

/// Corrects the sizes of request ids that a node reported up to `lag` samples late. After a
/// compaction, such a size is too large for the files, and subtracting it would hide other data.
pub(crate) fn correct_late_sizes(samples: &mut [Sample], lag: usize) {
    let Some((newest, earlier)) = samples.split_last_mut() else { return };
    for sample in earlier.iter_mut().rev().take(lag) {
        for (node, now) in sample.nodes.iter_mut().zip(&newest.nodes) {
            node.request_id_bytes = node.request_id_bytes.min(now.request_id_bytes);
        }
    }
}

/// A resource of a node, and how much its level may rise between two quarters.
struct Resource {
    name: &'static str,
    /// The divisor for display.
    unit: u64,
    read: fn(&Sample, &NodeSample) -> u64,
    tolerance: u64,
    per_new_shard: u64,
    per_request_id: u64,
}

const DISK: Resource = Resource {
    name: "disk (MiB)",
    unit: MEBIBYTE,
    read: |sample, node| node.data_bytes + sample.backup_bytes,
    tolerance: 3 * MEBIBYTE,
    per_new_shard: 3 * MEBIBYTE,
    per_request_id: REQUEST_ID_BYTES,
};
const DISK_WITHOUT_IDS: Resource = Resource {
    name: "disk without ids (MiB)",
    read: |sample, node| (DISK.read)(sample, node).saturating_sub(node.request_id_bytes),
    per_request_id: 0,
    ..DISK
};
const REQUEST_IDS: Resource =
    Resource { name: "request ids (MiB)", read: |_, node| node.request_id_bytes, ..DISK };

/// The resources that are judged in the same way in every series.
const RESOURCES: [Resource; 4] = [
    Resource {
        name: "memory (MiB)",
        unit: MEBIBYTE,
        read: |_, node| node.resident_bytes.saturating_sub(node.cache_bytes),
        tolerance: 3 * MEBIBYTE,
        per_new_shard: MEBIBYTE,
        per_request_id: 0,
    },
    Resource {
        name: "descriptors",
        unit: 1,
        read: |_, node| node.descriptors,
        tolerance: 4,
        per_new_shard: 3,
        per_request_id: 0,
    },
    Resource {
        name: "threads",
        unit: 1,
        read: |_, node| node.threads,
        tolerance: 3,
        per_new_shard: 0,
        per_request_id: 0,
    },
    Resource {
        name: "locks",
        unit: 1,
        read: |_, node| node.locks,
        tolerance: 100,
        per_new_shard: 0,
        per_request_id: 0,
    },
];

/// What a series covers, which determines the growth that is expected.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Allowance {
    /// One family, whose writes may store request ids.
    Family { stores_ids: bool },
    /// One family of Redis commands, in which only the request ids may grow.
    RedisFamily,
    /// Several families, whose processor times are not comparable.
    WholeRun,
}

impl Allowance {
    const fn disk_resources(self) -> &'static [Resource] {
        match self {
            Self::Family { .. } => &[DISK],
            Self::RedisFamily => &[DISK_WITHOUT_IDS, REQUEST_IDS],
            Self::WholeRun => &[DISK_WITHOUT_IDS],
        }
    }
}

/// The last three quarters of a series.
pub(crate) struct Trend<'a>([&'a [Sample]; 3]);

impl<'a> Trend<'a> {
    pub(crate) const LEGEND: &'static str = "Figures are for the last three quarters of that time, \
        on the node where they rose most. Memory excludes caches, and disk excludes the log.";

    pub(crate) fn of(samples: &'a [Sample]) -> Self {
        let start = |quarter| samples.len() * quarter / 4;
        Self([1, 2, 3].map(|at| samples.get(start(at)..start(at + 1)).unwrap_or_default()))
    }

    /// Describes each resource that keeps growing.
    pub(crate) fn problems(&self, allowance: Allowance) -> Vec<String> {
        let (factor, ids) = match allowance {
            Allowance::Family { stores_ids: true } | Allowance::RedisFamily => {
                (1, self.rise(|sample| sample.requests))
            }
            Allowance::Family { stores_ids: false } => (1, 0),
            Allowance::WholeRun => (WHOLE_RUN_FACTOR, 0),
        };
        let mut problems = Vec::new();
        for resource in RESOURCES.iter().chain(allowance.disk_resources()) {
            let tolerance = resource.tolerance * factor
                + resource.per_new_shard * self.rise(Sample::shards)
                + resource.per_request_id * ids;
            let levels = self.levels(resource);
            if smaller_rise(levels) > tolerance {
                let levels = levels.map(|level| level / resource.unit);
                problems.push(format!("{} kept growing: {levels:?}", resource.name));
            }
        }
        if !matches!(allowance, Allowance::WholeRun) {
            problems.extend(self.slowdown());
        }
        problems
    }

    fn slowdown(&self) -> Option<String> {
        if self.0.iter().any(|quarter| increase(quarter, |sample| sample.requests) == 0) {
            return Some("no request completed for a quarter of the time".to_owned());
        }
        // Between two splits, the time goes to the heartbeats of all shards.
        let costs = self.0.map(|it| nanos_per_request(it) / lowest(it, Sample::shards).max(1));
        let [first, ..] = costs;
        (smaller_rise(costs) * 100 > first * SLOWDOWN_PERCENT_MAX).then(|| {
            format!("processor time per request (µs) kept growing: {:?}", self.micros_per_request())
        })
    }

    /// The levels of a resource on the node where they rose most steadily.
    fn levels(&self, resource: &Resource) -> [u64; 3] {
        let [first, ..] = self.0;
        let nodes = 0..first.first().map_or(0, |sample| sample.nodes.len());
        let of_node = |number: usize| {
            let read = |it: &Sample| it.nodes.get(number).map_or(0, |of| (resource.read)(it, of));
            self.0.map(|quarter| lowest(quarter, read))
        };
        nodes.map(of_node).max_by_key(|levels| smaller_rise(*levels)).unwrap_or_default()
    }

    fn rise(&self, read: fn(&Sample) -> u64) -> u64 {
        smaller_rise(self.0.map(|quarter| lowest(quarter, read)))
    }

    fn micros_per_request(&self) -> [u64; 3] {
        self.0.map(|quarter| nanos_per_request(quarter) / 1_000)
    }
}

impl fmt::Display for Trend<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [.., last] = self.0;
        write!(f, "{:>9} requests", last.last().map_or(0, |sample| sample.requests))?;
        for resource in RESOURCES.iter().chain(&[DISK, DISK_WITHOUT_IDS]) {
            let levels = self.levels(resource).map(|level| level / resource.unit);
            write!(f, ", {} {levels:?}", resource.name)?;
        }
        write!(f, ", µs per request {:?}", self.micros_per_request())
    }
}

fn smaller_rise([first, second, third]: [u64; 3]) -> u64 {
    second.saturating_sub(first).min(third.saturating_sub(second))
}

fn lowest(samples: &[Sample], read: impl Fn(&Sample) -> u64) -> u64 {
    samples.iter().map(read).min().unwrap_or(0)
}

fn increase(samples: &[Sample], counter: fn(&Sample) -> u64) -> u64 {
    samples.last().map_or(0, counter).saturating_sub(samples.first().map_or(0, counter))
}

fn nanos_per_request(samples: &[Sample]) -> u64 {
    let requests = increase(samples, |sample| sample.requests);
    increase(samples, Sample::processor_micros) * 1_000 / requests.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes the state of a node, given the number of the sample.
    type Behavior = fn(&mut NodeSample, u64);

    fn problems(behavior: Behavior, stores_ids: bool) -> Vec<String> {
        problems_with(behavior, Allowance::Family { stores_ids })
    }

    /// Judges 60 samples, 10,000 requests apart, of a node with this behavior and a steady node.
    fn problems_with(behavior: Behavior, allowance: Allowance) -> Vec<String> {
        let sample = |at: u64| {
            let processor_micros = at * 100_000;
            let steady = NodeSample { processor_micros, shards: 4, ..NodeSample::default() };
            let mut changed = steady;
            behavior(&mut changed, at);
            let nodes = vec![changed, NodeSample { shards: changed.shards, ..steady }];
            Sample { requests: at * 10_000, backup_bytes: 0, nodes }
        };
        let samples: Vec<_> = (0..60).map(sample).collect();
        Trend::of(&samples).problems(allowance)
    }

    #[test]
    fn steady_growth_of_each_resource_on_one_node_is_reported() {
        let leaks: [(&str, Behavior); 7] = [
            ("locks", |node, at| node.locks = at * 10),
            ("memory", |node, at| node.resident_bytes = at * 10_000 * 32),
            ("memory", |node, at| node.resident_bytes = (at + at % 7 * 20) * MEBIBYTE),
            ("descriptors", |node, at| node.descriptors = at),
            ("threads", |node, at| node.threads = at / 2),
            ("disk", |node, at| node.data_bytes = at * MEBIBYTE),
            ("processor time", |node, at| node.processor_micros += at * at * 5_000),
        ];
        for (name, leak) in leaks {
            let found = problems(leak, true);
            assert!(matches!(&found[..], [only] if only.starts_with(name)), "{name}: {found:?}");
        }
    }

    #[test]
    fn bounded_growth_is_not_reported() {
        let behaviors: [(&str, Behavior); 5] = [
            ("warm-up", |node, at| node.resident_bytes = at.min(25) * MEBIBYTE),
            ("flushes", |node, at| node.resident_bytes = at % 11 * 10 * MEBIBYTE),
            ("one step", |node, at| node.threads = at / 40 * 50),
            ("cache", |node, at| (node.resident_bytes, node.cache_bytes) = (at << 20, at << 20)),
            ("splits", |node, at| (node.shards, node.descriptors) = (4 + at, 2 * at)),
        ];
        for (name, behavior) in behaviors {
            assert_eq!(problems(behavior, false), [""; 0], "{name}");
        }
    }

    #[test]
    fn only_a_family_that_stores_request_ids_may_use_disk_space_for_them() {
        let ids: Behavior = |node, at| node.data_bytes = at * 10_000 * 50;
        assert_eq!((problems(ids, true).len(), problems(ids, false).len()), (0, 1));
    }

    #[test]
    fn in_a_redis_family_only_the_measured_request_ids_may_grow() {
        let ids: Behavior = |node, at| {
            node.request_id_bytes = at * 10_000 * 50;
            node.data_bytes = node.request_id_bytes;
        };
        let leak: Behavior = |node, at| {
            node.request_id_bytes = at * 10_000 * 20;
            node.data_bytes = at * 10_000 * 50;
        };
        let large_ids: Behavior = |node, at| {
            node.request_id_bytes = at * 10_000 * 100;
            node.data_bytes = node.request_id_bytes;
        };
        let judge = |behavior| problems_with(behavior, Allowance::RedisFamily);
        assert_eq!(judge(ids), [""; 0]);
        assert_eq!(judge(leak), ["disk without ids (MiB) kept growing: [4, 8, 12]"]);
        assert_eq!(judge(large_ids), ["request ids (MiB) kept growing: [14, 28, 42]"]);
        // A family that should store no ids gets no credit for them.
        assert_eq!(problems(ids, false), ["disk (MiB) kept growing: [7, 14, 21]"]);
    }

    #[test]
    fn a_size_of_request_ids_is_lowered_if_it_falls_within_the_lag() {
        let mut samples = Vec::new();
        for request_id_bytes in [5, 6, 7, 8, 2, 3] {
            let node = NodeSample { request_id_bytes, ..NodeSample::default() };
            samples.push(Sample { nodes: vec![node], ..Sample::default() });
            correct_late_sizes(&mut samples, 2);
        }
        let nodes = samples.iter().flat_map(|sample| &sample.nodes);
        assert_eq!(Vec::from_iter(nodes.map(|node| node.request_id_bytes)), [5, 6, 2, 2, 2, 3]);
    }

    #[test]
    fn a_stalled_family_and_an_exceeded_bound_are_reported() {
        let node = NodeSample { resident_bytes: 481 * MEBIBYTE, ..NodeSample::default() };
        let sample = Sample { nodes: vec![node], ..Sample::default() };
        assert_eq!(sample.exceeded_bounds(), ["resident memory of node 0 is 481 MiB, above 480"]);
        let found = Trend::of(&vec![sample; 60]).problems(Allowance::Family { stores_ids: false });
        assert_eq!(found, ["no request completed for a quarter of the time"]);
    }
}
