//! The metrics of each method of an application's own services.

use std::fmt;

use breccia_node::MethodHealth;
use breccia_toolkit::{AttemptMetrics, MethodMetrics};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// The name and the help text of a metric, and the function that reads it for a method.
type Metric<Method, Value> = (&'static str, &'static str, fn(&Method) -> Value);

const COUNTERS: [Metric<MethodMetrics, AttemptMetrics>; 2] = [
    ("service_method_runs", "Runs of a method's function", |it| it.runs),
    ("service_method_attempts", "Attempts of sends, timers and effects", |it| it.attempts),
];

const FAULTS: [Metric<MethodHealth, u64>; 3] = [
    ("service_stuck_calls", "Calls that have held a thread for too long", |it| it.stuck_calls),
    ("service_crashed_threads", "Threads that crashed calls hold", |it| it.crashed_threads),
    ("service_method_disabled", "1 if a crash has disabled the method", |it| {
        u64::from(it.disabled.is_some())
    }),
];

pub(super) fn encode_counters(
    encoder: &mut DescriptorEncoder<'_>,
    methods: &[MethodMetrics],
) -> fmt::Result {
    if methods.is_empty() {
        return Ok(());
    }
    for (name, help, read) in COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for it in methods {
            let AttemptMetrics { succeeded, rejected, failed, .. } = read(it);
            for (outcome, count) in
                [("succeeded", succeeded), ("rejected", rejected), ("failed", failed)]
            {
                let labels = [("service", it.service), ("method", it.method), ("outcome", outcome)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
    }
    let (name, help) = ("service_method_duration", "Run time of a method's function");
    let mut family =
        encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
    for it in methods {
        let labels = [("service", it.service), ("method", it.method)];
        let (seconds, buckets) = (it.run_time.as_secs_f64(), &it.run_time_buckets);
        let count = buckets.iter().map(|(_, count)| count).sum();
        family
            .encode_family(&labels)?
            .encode_histogram::<NoLabelSet>(seconds, count, buckets, None)?;
    }
    Ok(())
}

pub(super) fn encode_faults(
    encoder: &mut DescriptorEncoder<'_>,
    mut methods: Vec<MethodHealth>,
) -> fmt::Result {
    // A series with empty labels is always 0, so that a sum over a healthy node has a value.
    methods.push(MethodHealth::default());
    for (name, help, read) in FAULTS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for it in &methods {
            let labels = [("service", it.service.as_str()), ("method", it.method.as_str())];
            ConstGauge::new(read(it)).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
