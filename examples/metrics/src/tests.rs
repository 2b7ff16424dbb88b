use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia::breccia_client::RequestId;
use breccia::testing::Cluster;
use breccia::{Alone, Result, instant};

use crate::sample;
use crate::statistics::*;

/// 2026-12-01.
const BEGIN: i64 = 1_796_083_200_000_000;

fn event(value: f64, user: &str, at: &str) -> Event {
    let (metric, tag) = ("load".to_owned(), "de".to_owned());
    Event { metric, value, user: user.into(), tag, at: at.into(), position: None }
}

fn day(metric: &str, tag: &str) -> Range {
    let (metric, tag) = (metric.to_owned(), tag.to_owned());
    let (from, to) = ("2026-12-01".to_owned(), "2026-12-02".to_owned());
    Range { metric, tag, from, to, by_day: false }
}

#[test]
fn what_is_wrong_is_named_and_the_rest_counts() -> Result<()> {
    let mut metrics = MetricsServer::new(Statistics::open).alone();
    let events = vec![
        event(1.0, "ann", "2026-12-01 10:15"),
        event(3.0, "ann", "2026-12-01T11:30:00Z"),
        event(f64::NAN, "ann", "2026-12-01"),
        event(1.0, "ann", "1 December"),
        event(5.0, "bob", "2026-12-01 11:45"),
    ];
    let recorded = metrics.write(|metrics, tx| metrics.record(tx, Events { events }))?;
    assert_eq!((recorded.events, recorded.refused), (3, 2));
    assert!(recorded.reasons[1].contains("1 December"), "{:?}", recorded.reasons);
    let series = metrics.read(|metrics, view| metrics.query(view, day("load", "")))?;
    let of = |hour: usize| (series.points[hour].events, series.points[hour].users);
    assert_eq!((of(10), of(11), of(12)), ((1, 1), (2, 2), (0, 0)));
    let total = series.total.unwrap();
    assert_eq!((total.events, total.users), (3, 2), "ann counts once");
    assert!((total.median - 3.0).abs() < 0.05, "{total:?}");
    Ok(())
}

#[test]
fn old_hours_go_and_their_days_stay() -> Result<()> {
    let mut metrics = MetricsServer::new(Statistics::open).alone();
    let at = instant::show(metrics.now());
    let events = vec![event(1.0, "ann", &at)];
    metrics.write(|metrics, tx| metrics.record(tx, Events { events }))?;
    let count = |metrics: &Alone<Statistics>, by_day| {
        let (from, to) = (at.clone(), instant::show(instant::parse(&at)? + 86_400_000_000));
        let asked = Range { metric: "load".into(), from, to, by_day, ..Range::default() };
        let series = metrics.read(|metrics, view| metrics.query(view, asked))?;
        Ok::<_, breccia::Status>(series.total.unwrap().events)
    };
    assert_eq!((count(&metrics, false)?, count(&metrics, true)?), (1, 1));
    metrics.advance(Duration::from_secs(32 * 24 * 60 * 60));
    assert_eq!((count(&metrics, false)?, count(&metrics, true)?), (0, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_event_counts_once_when_a_leader_dies() -> Result<()> {
    let mut cluster = Cluster::start(3, || MetricsServer::new(Statistics::open)).await?;
    let metrics = MetricsClient(cluster.client().await?);
    let hours: Vec<_> = (0..24)
        .map(|hour| sample::events(hour, 500, BEGIN + hour as i64 * 3_600_000_000))
        .collect();
    let busiest = hours[0][0].metric.clone();
    let recording = tokio::spawn({
        let (metrics, hours) = (metrics.clone(), hours.clone());
        async move {
            for (hour, events) in hours.into_iter().enumerate() {
                let id = RequestId::named(format!("hour {hour}").as_bytes());
                // Twice, as a client does that has not heard the answer.
                for _ in 0..2 {
                    let request = metrics.record([Events { events: events.clone() }]);
                    assert_eq!(request.request_id(id).await?.events, 500);
                }
            }
            Ok::<_, breccia::Status>(())
        }
    });
    cluster.kill_leader_of(&busiest).await?;
    recording.await.unwrap()?;
    let mut expected = BTreeMap::<_, (u64, BTreeSet<_>)>::new();
    for event in hours.iter().flatten() {
        let (events, users) = expected.entry(&event.metric).or_default();
        *events += 1;
        users.insert(&event.user);
    }
    let known = metrics.list(Names::default()).await?.metrics;
    assert!(known.iter().eq(expected.keys().copied()));
    for (metric, (events, users)) in expected {
        let series = metrics.query(day(metric, "")).await?;
        let total = series.total.unwrap();
        assert_eq!(total.events, events, "{metric}");
        assert_eq!(series.points.iter().map(|point| point.events).sum::<u64>(), events);
        let off = total.users.abs_diff(users.len() as u64);
        assert!(off as f64 <= 1.0 + 0.05 * users.len() as f64, "{metric}: {off} off");
    }
    cluster.shut_down().await;
    Ok(())
}
