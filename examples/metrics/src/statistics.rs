//! The functions of the service, and its tables.

use std::collections::BTreeMap;

use breccia::monoids::{Distinct, Quantiles, QuantilesValue};
use breccia::{Combine, Merged, Plain, Result, Snapshot, Status, Tables, Transaction, instant};

breccia::include_proto!("metrics.v1"); // the messages, `Metrics`, `MetricsServer`, `MetricsClient`

const MINUTE: i64 = 60_000_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// How long there are hours beside days.
const HOURS_KEPT: i64 = 30 * DAY;
/// How many hours of a metric are removed by one call.
const FORGOTTEN_AT_ONCE: usize = 10_000;
const POINTS_MAX: i64 = 1_000;
/// Reasons for refusals that a reply has at most.
const REASONS_MAX: usize = 20;

/// A metric, whether it is a day or an hour, since when, and a tag.
type Key = (String, bool, i64, String);

pub struct Statistics {
    metrics: Plain<String, Metric>,
    values: Merged<Key, Quantiles>,
    users: Merged<Key, Distinct>,
    /// The last event of each metric and source.
    positions: Plain<(String, String), Position>,
}

impl Statistics {
    pub fn open(tables: &mut Tables) -> Self {
        Self {
            metrics: tables.plain("metrics"),
            values: tables.merged("metric_values", Quantiles),
            users: tables.merged("metric_users", Distinct),
            positions: tables.plain("metric_positions"),
        }
    }

    /// Whether an event has not been seen yet. Its position is committed together with its counts.
    fn is_new(&self, tx: &mut Transaction, event: &Event) -> Result<bool> {
        let Some(position) = &event.position else { return Ok(true) };
        let key = (&event.metric, &position.source);
        let is_new = self.positions.get(tx, key)?.is_none_or(|last| last.offset < position.offset);
        if is_new {
            self.positions.put(tx, key, position);
        }
        Ok(is_new)
    }
}

impl Metrics for Statistics {
    fn record(&self, tx: &mut Transaction, new: Events) -> Result<Recorded> {
        let (now, mut recorded) = (tx.now(), Recorded::default());
        let Some(metric) = new.events.first().map(|event| event.metric.clone()) else {
            return Ok(recorded);
        };
        // What belongs to one row is merged here first.
        let mut rows = BTreeMap::<_, Vec<&Event>>::new();
        for event in &new.events {
            if !self.is_new(tx, event)? {
                continue;
            }
            match time(&event.at, now) {
                Ok(at) if event.value.is_finite() => {
                    for (by_day, step) in [(false, HOUR), (true, DAY)] {
                        let row = (by_day, at - at.rem_euclid(step), &event.tag);
                        rows.entry(row).or_default().push(event);
                    }
                    recorded.events += 1;
                }
                wrong => {
                    let reason = wrong.map_or_else(
                        |status| status.message().to_owned(),
                        |_| format!("{} is not a finite number", event.value),
                    );
                    recorded.refused += 1;
                    recorded.reasons.push(format!("{metric}: {reason}"));
                }
            }
        }
        for ((by_day, from, tag), events) in rows {
            let key = || (&metric, by_day, from, tag);
            self.values.merge_all(tx, key(), events.iter().map(|event| event.value));
            let users = events.iter().filter(|event| !event.user.is_empty());
            self.users.merge_all(tx, key(), users.map(|event| event.user.as_bytes()));
        }
        if recorded.events > 0 && self.metrics.get(tx, &metric)?.is_none() {
            let metric = Metric { metric };
            self.metrics.put(tx, &metric.metric, &metric);
            tx.at(now + DAY).forget(metric);
        }
        recorded.reasons.truncate(REASONS_MAX);
        Ok(recorded)
    }

    fn query(&self, view: &Snapshot, asked: Range) -> Result<Series> {
        let step = if asked.by_day { DAY } else { HOUR };
        let to = time(&asked.to, view.now())?;
        let from = time(&asked.from, to - 24 * step)?;
        let from = from - from.rem_euclid(step);
        if (to - from) / step >= POINTS_MAX {
            let reason = format!("a query can cover at most {POINTS_MAX} hours or days");
            return Err(Status::invalid_argument(reason));
        }
        let times: Vec<i64> = (0..).map(|at| from + at * step).take_while(|at| *at < to).collect();
        let point = |times: &[i64]| {
            let (values, users) = if asked.tag.is_empty() {
                let under = || times.iter().map(|at| (&asked.metric, asked.by_day, at));
                (self.values.total(view, under())?, self.users.total(view, under())?)
            } else {
                let under = || times.iter().map(|at| (&asked.metric, asked.by_day, at, &asked.tag));
                (self.values.total(view, under())?, self.users.total(view, under())?)
            };
            Ok(Point {
                from: instant::show(times.first().copied().unwrap_or(from)),
                events: values.count,
                users: users.estimate,
                median: quantile(&values, "p50"),
                highest_of_99_percent: quantile(&values, "p99"),
            })
        };
        let points = times.iter().map(|at| point(&[*at])).collect::<Result<_>>()?;
        Ok(Series { points, total: Some(point(&times)?) })
    }

    // At every shard.
    fn list(&self, shard: &Snapshot, _: Names) -> Result<Names> {
        let metrics = self.metrics.scan(shard, ()).map(|row| row.map(|(metric, _)| metric));
        Ok(Names { metrics: metrics.collect::<Result<_>>()? })
    }

    fn forget(&self, tx: &mut Transaction, metric: Metric) -> Result<Metric> {
        let until = tx.now() - HOURS_KEPT;
        let hours =
            self.values.scan(tx, (&metric.metric, false)).map(|row| row.map(|(key, _)| key));
        let old = hours.take_while(|key| !matches!(key, Ok((_, _, from, _)) if *from >= until));
        let old = old.take(FORGOTTEN_AT_ONCE).collect::<Result<Vec<Key>>>()?;
        for key in &old {
            self.values.remove(tx, key);
            self.users.remove(tx, key);
        }
        let time = if old.len() == FORGOTTEN_AT_ONCE { MINUTE } else { DAY };
        tx.at(tx.now() + time).forget(metric.clone());
        Ok(metric)
    }
}

fn time(text: &str, default: i64) -> Result<i64> {
    if text.is_empty() { Ok(default) } else { instant::parse(text) }
}

fn quantile(values: &QuantilesValue, name: &str) -> f64 {
    let found = values.quantiles.iter().find(|(known, _)| *known == name);
    found.map_or(0.0, |(_, value)| *value)
}

impl Combine for Recorded {
    fn combine(mut self, mut other: Self) -> Self {
        self.reasons.append(&mut other.reasons);
        self.reasons.truncate(REASONS_MAX);
        self.events += other.events;
        self.refused += other.refused;
        self
    }
}

// What two shards come to together, on every node on the way back.
impl Combine for Names {
    fn combine(mut self, mut other: Self) -> Self {
        self.metrics.append(&mut other.metrics);
        self.metrics.sort_unstable();
        self
    }
}
