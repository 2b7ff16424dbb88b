//! `AT TIME ZONE` on timestamp columns, whose values can be instants or local times.

use std::sync::Arc;

use breccia_sql::Asked;
use serde_json::json;

use crate::support::{loaded, node, sql, text};

#[tokio::test]
async fn only_a_single_zone_on_a_timestamp_column_gets_a_note() {
    let node = node().await;
    loaded(&node, "t", "seen:timestamp", [json!({ "seen": "2026-07-15T22:30:00Z" })]).await;
    let sql = sql(&node);
    for (expression, expected, notes) in [
        ("seen at time zone 'Europe/Vienna'", "2026-07-15T22:30:00+02:00", 1),
        ("extract(hour from (select max(seen) from t) at time zone 'Europe/Vienna')", "22", 1),
        ("seen at time zone 'UTC'", "2026-07-15T22:30:00Z", 0),
        ("seen at time zone 'UTC' at time zone 'Europe/Vienna'", "2026-07-16T00:30:00", 0),
        ("seen at time zone 'Europe/Vienna' at time zone 'UTC'", "2026-07-15T20:30:00", 0),
        ("seen::timestamptz at time zone 'Europe/Vienna'", "2026-07-16T00:30:00", 0),
        ("seen::timestamp at time zone 'Europe/Vienna'", "2026-07-15T22:30:00+02:00", 0),
        ("seen::timestamptz at time zone 'UTC'", "2026-07-15T22:30:00Z", 0),
        ("to_char(now() at time zone 'UTC', '%z')", "+0000", 0),
        ("seen::timestamptz", "2026-07-15T22:30:00", 0),
        ("coalesce(seen, now()) at time zone 'Europe/Vienna'", "2026-07-16T00:30:00", 0),
        ("now() at time zone 'UTC' at time zone '+09:00' = now() + interval '9 hours'", "true", 0),
    ] {
        let query = format!("select {expression} from t");
        assert_eq!(text(&sql, &query).await.as_deref(), Ok(expected), "{query}");
        let answer = sql.query(&query, &Asked::default(), &Arc::default()).await.unwrap();
        assert_eq!(answer.report.notes().len(), notes, "{query}");
    }
}
