//! A run on many nodes in three zones: the usual workloads, under a fixed sequence of events.

mod events;
mod layout;
mod probes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use self::events::{Event, Scenario};
use super::{Report, RunConfig, Running, Workloads};
use crate::cluster::Cluster;
use crate::workload::Workload;

const ZONES: [&str; 3] = ["a", "b", "c"];
/// How often each shard is written to, in order to measure its outages. At the usual rate, these
/// writes alone would overload a small machine.
const PULSE_INTERVAL: Duration = Duration::from_millis(500);

/// The times that apply to a run in zones.
#[derive(Debug, Clone, Copy)]
pub struct ScaleTimes {
    /// How soon everything must work again after a zone is killed.
    pub recovery_max: Duration,
    /// How long the clients work after each event, before the next one.
    pub hold: Duration,
}

/// A run in zones that has ended.
#[derive(Debug, Clone)]
pub struct ScaleReport {
    /// The findings. They include a problem unless every event has happened.
    pub report: Report,
    /// The events that happened, in order.
    pub events: Vec<ScaleEvent>,
}

/// An event whose effect on the cluster was confirmed.
#[derive(Debug, Clone)]
pub struct ScaleEvent {
    /// A description of the event and its effect.
    pub summary: String,
    /// The time from the start of the event until its effect was confirmed.
    pub took: Duration,
    /// The longest time for which a shard acknowledged no write.
    pub gap: Duration,
}

/// Forms a cluster in three zones, and runs the workloads while it kills a zone, fills a disk, and
/// drains and adds nodes. The nodes need small disks, and [`RunConfig::faults`] must be empty.
///
/// # Errors
/// If the cluster does not form; later problems are in the report.
pub async fn run_scale(
    config: RunConfig,
    workloads: Workloads,
    times: ScaleTimes,
    mut say: impl FnMut(&str),
) -> Result<ScaleReport> {
    let nodes = config.cluster.nodes;
    ensure!(nodes > ZONES.len(), "a run in zones needs at least four nodes, to drain one of them");
    let start = Instant::now();
    let mut cluster = Cluster::prepare_in_zones(config.cluster.clone(), &ZONES)?;
    say(&format!("starting {nodes} nodes in {}", cluster.folder().display()));
    let mut scenario = Scenario::new(config.patience, times.recovery_max);
    if let Err(error) = scenario.form(&mut cluster).await {
        let kept = cluster.keep().await.with_context(|| format!("after: {error:#}"))?;
        let problem = format!("the cluster did not form; its logs are in {}", kept.display());
        return Err(error.context(problem));
    }
    say(&format!("the cluster formed in {:.1?}", start.elapsed()));

    let targets = Arc::new(cluster.targets(config.workload.deadline));
    let workload = Workload::start_with_pulse(targets, config.workload.clone(), PULSE_INTERVAL);
    let mut running = Running::new(&config, workload, &mut say);
    running.start_extras(&cluster, workloads).await;
    running.calm_until(Instant::now() + times.hold, &mut cluster).await;
    let mut events = Vec::new();
    for event in Event::SEQUENCE {
        if running.findings.is_over() {
            running.trouble(format!("the run ended before the event {event:?}"));
            break;
        }
        match running.observe(&mut scenario, event, &mut cluster, times).await {
            Ok(happened) => events.push(happened),
            Err(error) => running.trouble(format!("{event:?}: {error:#}")),
        }
    }
    // A failed run may leave nodes stopped, but the final checks read from all of them.
    if let Err(error) = scenario.start_stopped(&mut cluster).await {
        running.trouble(format!("{error:#}"));
    }
    Ok(ScaleReport { report: running.finish(cluster, start).await.report, events })
}

impl Running<'_> {
    /// Causes an event, lets the clients work, and checks that everything still works then.
    async fn observe(
        &mut self,
        scenario: &mut Scenario,
        event: Event,
        cluster: &mut Cluster,
        times: ScaleTimes,
    ) -> Result<ScaleEvent> {
        let start = Instant::now();
        self.workload.forget_gaps();
        let summary = scenario.cause(event, cluster).await?;
        let took = start.elapsed();
        (self.say)(&format!("{summary} ({took:.1?})"));
        self.calm_until(Instant::now() + times.hold, cluster).await;
        let again = scenario.probes(cluster).await?.run(Instant::now()).await?;
        ensure!(again.ready <= times.recovery_max, "the cluster has stalled since: {again}");
        let gap = self.workload.longest_gap().length;
        if self.config.gap_max.is_some_and(|max| gap > max) {
            self.trouble(format!("{event:?}: a shard went {gap:.1?} without a write"));
        }
        Ok(ScaleEvent { summary, took, gap })
    }
}
