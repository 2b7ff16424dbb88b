//! Measures the node's disk, and decides whether it is hung, or much slower than the other nodes'.
//!
//! Nodes are compared by a probe, which syncs one block, because the durations of the log's syncs
//! depend on each node's load and on `--fsync`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const PROBE_FILE: &str = "disk-probe";
const PROBE_BYTES_MAX: u64 = 4_096;
/// The number of recent probes that count. The fastest and the slowest of them are ignored.
const PROBES: usize = 7;
/// The time after which a pending write or sync makes a disk count as hung.
const HUNG_AFTER: Duration = Duration::from_secs(2);
/// A disk whose syncs are faster than this is never slow.
const SLOW_MIN: Duration = Duration::from_millis(100);
/// How many times slower than the others a disk must be to lose its leaders.
const SLOW_FACTOR: u32 = 5;
/// How long a disk must be healthy before its node leads again.
const PROBATION: Duration = Duration::from_secs(60);

/// The state of a node's disk, as the node reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskReport {
    /// The range of the durations of recent probes.
    pub(crate) fastest: Duration,
    pub(crate) slowest: Duration,
    /// How long the oldest unfinished probe or write of the log has been waiting.
    pub(crate) pending: Duration,
    pub(crate) is_hung: bool,
    /// The sync time of the other nodes, if this disk is much slower than that.
    pub(crate) slower_than: Option<Duration>,
    /// Whether the node should not lead, because its disk is or has recently been that slow.
    pub(crate) is_avoided: bool,
}

impl DiskReport {
    /// Whether the disk is slow enough to be compared with the others.
    pub(crate) fn is_suspect(&self) -> bool {
        self.at_best() > SLOW_MIN
    }

    /// Whether this disk at its best is much slower than another at its worst. Disks that slow down
    /// or recover together never are, although their probes do not coincide.
    pub(crate) fn is_much_slower_than(&self, other: &Self) -> bool {
        self.is_suspect() && self.at_best() > other.at_worst() * SLOW_FACTOR
    }

    fn at_best(&self) -> Duration {
        if self.is_hung { self.fastest.max(self.pending) } else { self.fastest }
    }

    fn at_worst(&self) -> Duration {
        self.slowest.max(self.pending)
    }
}

/// The measurements of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    probes: VecDeque<Duration>,
    probing_since: Option<Instant>,
    slower_at: Option<Instant>,
    report: DiskReport,
}

impl DiskHealth {
    pub(crate) fn report(&self) -> DiskReport {
        self.0.lock().report
    }

    /// Writes and syncs one block, and records how long that took. Blocks.
    pub(crate) fn probe(&self, data_dir: &Path) {
        let began = Instant::now();
        self.0.lock().probing_since = Some(began);
        // A full or failed disk is reported by the databases.
        let _ = append_byte(&data_dir.join(PROBE_FILE));
        self.add_probe(began.elapsed());
    }

    fn add_probe(&self, took: Duration) {
        let mut state = self.0.lock();
        state.probing_since = None;
        state.probes.push_front(took);
        state.probes.truncate(PROBES);
    }

    /// Updates the measurements in the report, given how long the log has been waiting.
    pub(crate) fn measure(&self, log_pending: Duration) -> DiskReport {
        let mut state = self.0.lock();
        let mut probes = Vec::from(state.probes.clone());
        probes.sort_unstable();
        let pending = state.probing_since.map_or(log_pending, |it| it.elapsed().max(log_pending));
        let report = &mut state.report;
        // After the process was suspended, a single measurement says nothing about the disk.
        report.is_hung = pending >= HUNG_AFTER && report.pending >= HUNG_AFTER / 2;
        report.pending = pending;
        report.fastest =
            probes.get(1).filter(|_| probes.len() == PROBES).copied().unwrap_or_default();
        report.slowest = probes.iter().rev().take(2).min().copied().unwrap_or_default();
        *report
    }

    /// Updates the verdict in the report: whether the disk is much slower than most of `others`.
    pub(crate) fn compare(&self, mut others: Vec<DiskReport>, now: Instant) -> DiskReport {
        others.sort_unstable_by_key(DiskReport::at_worst);
        let mut state = self.0.lock();
        let median = others.get(others.len() / 2);
        let faster = median.filter(|other| state.report.is_much_slower_than(other));
        state.slower_at = faster.map(|_| now).or(state.slower_at);
        state.report.slower_than = faster.map(DiskReport::at_worst);
        state.report.is_avoided = state.slower_at.is_some_and(|at| now < at + PROBATION);
        state.report
    }
}

/// Appends like the log does, so that the sync also involves the file system's journal.
fn append_byte(path: &Path) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    if file.metadata()?.len() >= PROBE_BYTES_MAX {
        file.set_len(0)?;
    }
    file.write_all(b".")?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(probes: [u64; PROBES], pending: u64) -> DiskHealth {
        let disk = DiskHealth::default();
        probes.into_iter().for_each(|millis| disk.add_probe(Duration::from_millis(millis)));
        disk.measure(Duration::from_millis(pending.saturating_sub(250)));
        disk.measure(Duration::from_millis(pending));
        disk
    }

    #[test]
    fn only_a_disk_that_stays_much_slower_than_the_others_is_avoided() {
        let (fast, slow) = ([2; PROBES], [1_000; PROBES]);
        let changing = [1_000, 1_000, 1_000, 2, 2, 2, 2];
        for (case, own, other, expected) in [
            ("slow", disk(slow, 0), disk(fast, 0), true),
            ("hung", disk(fast, 2_000), disk(fast, 0), true),
            ("a spike", disk(changing, 1_900), disk(fast, 0), false),
            ("slower, but fast enough", disk([90; PROBES], 0), disk(fast, 0), false),
            ("all slow", disk(slow, 0), disk(slow, 0), false),
            ("all becoming slow or fast", disk(slow, 0), disk(changing, 0), false),
            ("all hung", disk(fast, 2_000), disk(fast, 1_200), false),
        ] {
            let report = own.compare(vec![other.report(); 2], Instant::now());
            assert_eq!(report.is_avoided, expected, "{case}");
        }
    }

    #[test]
    fn a_recovered_disk_is_avoided_until_its_probation_ends() {
        let (own, now) = (disk([2; PROBES], 3_000), Instant::now());
        own.compare(vec![DiskReport::default()], now);
        assert!(!own.measure(Duration::ZERO).is_hung);
        assert!(own.compare(Vec::new(), now + PROBATION / 2).is_avoided);
        assert!(!own.compare(Vec::new(), now + PROBATION).is_avoided);
    }

    #[test]
    fn a_suspended_process_does_not_blame_its_disk() {
        assert!(!disk([2; PROBES], 0).measure(Duration::from_secs(30)).is_hung);
    }
}
