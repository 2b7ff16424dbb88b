//! `AT TIME ZONE` on timestamp columns, whose values can be instants or local times.

use serde_json::json;

use crate::support::{loaded, node, sql, text};

#[tokio::test]
async fn a_zone_turns_a_local_time_into_an_instant_and_an_instant_into_a_local_time() {
    let node = node().await;
    loaded(&node, "t", "seen:timestamp", [json!({ "seen": "2026-07-15T22:30:00Z" })]).await;
    let sql = sql(&node);
    for (expression, expected) in [
        ("seen at time zone 'Europe/Vienna'", "2026-07-15T20:30:00+00:00"),
        ("extract(hour from (select max(seen) from t) at time zone 'Europe/Vienna')", "20"),
        ("seen at time zone 'UTC'", "2026-07-15T22:30:00+00:00"),
        ("seen at time zone 'UTC' at time zone 'Europe/Vienna'", "2026-07-16T00:30:00"),
        ("seen at time zone 'Europe/Vienna' at time zone 'UTC'", "2026-07-15T20:30:00"),
        ("seen::timestamptz at time zone 'Europe/Vienna'", "2026-07-16T00:30:00"),
        ("seen::timestamp at time zone 'Europe/Vienna'", "2026-07-15T20:30:00+00:00"),
        ("seen::timestamptz at time zone 'UTC'", "2026-07-15T22:30:00"),
        ("seen::timestamptz", "2026-07-15T22:30:00+00:00"),
        ("coalesce(seen, now()) at time zone 'Europe/Vienna'", "2026-07-16T00:30:00"),
        ("now() at time zone 'UTC' at time zone '+09:00' = now() + interval '9 hours'", "true"),
    ] {
        let query = format!("select {expression} from t");
        assert_eq!(text(&sql, &query).await.as_deref(), Ok(expected), "{query}");
    }
}
