//! Sample data: a million events of two days, the same each time but for the days.

use breccia::breccia_client::RequestId;
use breccia::{Sample, instant};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::statistics::{Event, Events, MetricsClient};

const EVENTS: u64 = 1_000_000;
const METRICS: f64 = 1_000.0;
const COUNTRIES: [&str; 4] = ["de", "fr", "jp", "us"];
const HOURS: u64 = 48;
const HOUR: i64 = 3_600_000_000;

/// A million events of a thousand metrics, of which some are much busier than others: an hour at a time.
pub fn all(client: MetricsClient) -> Sample {
    let now = std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64);
    Sample::new(HOURS, move |hour| {
        let begin = now - now % HOUR - (HOURS - 1 - hour) as i64 * HOUR;
        let events = events(hour, EVENTS / HOURS + u64::from(hour < EVENTS % HOURS), begin);
        let id = RequestId::named(format!("part {hour}, events of {begin}").as_bytes());
        let request = client.record([Events { events }]).request_id(id);
        async move { Ok(request.await.map(drop)?) }
    })
}

/// Events of the hour that begins then.
pub fn events(seed: u64, count: u64, begin: i64) -> Vec<Event> {
    let mut random = StdRng::seed_from_u64(seed);
    let one = |_| {
        // As in most systems, the second metric has half the events of the first.
        let metric = METRICS.powf(random.random::<f64>()) as u64;
        let country = COUNTRIES[random.random_range(0..COUNTRIES.len())];
        let spread = -random.random_range(f64::EPSILON..1.0).ln();
        Event {
            metric: format!("service-{metric:03} ms"),
            value: (metric % 50 + 1) as f64 * (1.0 + spread),
            user: format!("user-{}", random.random_range(0..20_000)),
            tag: country.to_owned(),
            at: instant::show(begin + random.random_range(0..HOUR)),
            position: None,
        }
    };
    (0..count).map(one).collect()
}
