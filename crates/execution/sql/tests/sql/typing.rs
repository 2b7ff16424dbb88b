//! PostgreSQL's rules for types hold in each place where the engine's own types meet.

use crate::forms::recorded;
use crate::support::{Engine, loaded, node, sql, text};

/// The table `t` has decimal columns, and `plain` has the same rows without them.
async fn orders() -> Engine {
    let rows = [
        r#"{"id":1,"price":2.50,"paid":2.50,"qty":1,"due":"2026-03-02","arrived":"2026-03-02 08:00"}"#,
        r#"{"id":2,"price":4.07,"paid":4.07,"qty":1,"due":"2026-03-02","arrived":"2026-03-03 00:00"}"#,
        r#"{"id":3,"price":8.20,"paid":8.20,"qty":2,"due":"9999-12-31"}"#,
    ];
    let (node, columns) = (node().await, "id:integer paid:float qty:integer due:date");
    loaded(&node, "plain", columns, rows).await;
    loaded(&node, "t", &format!("{columns} price:decimal(9,2) arrived:timestamp"), rows).await;
    sql(&node)
}

#[tokio::test]
async fn mixed_types_have_their_recorded_answers() {
    let sql = orders().await;
    let mut wrong = Vec::new();
    for (query, expected) in recorded(include_str!("typing.txt")) {
        let found = text(&sql, query).await;
        if found.clone().unwrap_or_else(|error| format!("error {}", error.state())) != expected {
            wrong.push(format!("{query}\n    {found:?} instead of {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn lists_of_rows_can_be_long_or_nested() {
    let sql = orders().await;
    let nested = (0..6).fold("true".to_owned(), |inner, _| {
        format!("({inner}, 1) in ({})", ["(true, 1)"; 10].join(", "))
    });
    let long = Vec::from_iter((2..170).map(|id| format!("({id}, '8.2')"))).join(", ");
    for (condition, expected) in [
        (format!("(id, price) in ({long})"), "3"),
        (format!("(id, price) not in ({long}, (1, null))"), "2"),
        (nested, "1 2 3"),
    ] {
        let query = format!("select id from t where {condition} order by id");
        assert_eq!(text(&sql, &query).await.as_deref(), Ok(expected), "{query:.80}");
    }
}
