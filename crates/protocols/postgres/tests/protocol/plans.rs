//! The plans that the connections of a node share.

use breccia_postgres::limits::PLAN_CACHE_BYTES_MIN;
use breccia_postgres_values::Type;

use crate::client::{Client, Server};
use crate::node::catalog;

/// Returns the rows or the error of a simple query.
async fn rows(client: &mut Client, sql: &str) -> String {
    let responses = client.exchange(&format!("Q {sql}")).await;
    let parts = responses.split_inclusive(") ").filter(|it| it.starts_with(['D', 'E']));
    parts.collect::<String>().trim_end().to_owned()
}

#[tokio::test]
async fn connections_and_protocols_share_a_plan_but_not_its_literals() {
    let server = Server::new();
    let mut first = server.connect().await;
    let mut second = server.connect().await;
    let sql = |list| format!("select n from generate_series(1, 9) n where n in ({list})");
    assert_eq!(rows(&mut first, &sql("1, 2")).await, "D(1) D(2)");
    assert_eq!(second.exchange(&format!("P a {} | S", sql("3, 4, 5"))).await, "1 Z(I)");
    assert_eq!(rows(&mut second, &format!("{} /* id */;", sql("6, 60"))).await, "D(6)");
    assert_eq!(server.front.metrics().plan_hits(), 2);
    let responses = second.exchange("D S a | B - a | E - | S").await;
    assert_eq!(responses, "t() T(n:23) 2 D(3) D(4) D(5) C(SELECT 3) Z(I)");
}

#[tokio::test]
async fn literals_follow_the_parameters_also_in_execute_and_after_the_tables_change() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("P a values ($1 + 1, 'x', 'y' is null) | S").await;
    for _ in 0..2 {
        assert_eq!(client.exchange("B - a 4 | E - | S").await, "2 D(5,x,f) C(SELECT 1) Z(I)");
        assert_eq!(rows(&mut client, "execute a (6)").await, "D(7,x,f)");
        server.node.state().catalog = catalog(Type::INT8);
    }
    server.node.state().newer_catalog = Some(catalog(Type::INT4));
    assert_eq!(
        client.exchange("Q update stock set n = '1' where id = 2").await,
        "C(UPDATE 3) Z(I)"
    );
}

#[tokio::test]
async fn plans_for_different_fixed_literals_are_cached_side_by_side() {
    let server = Server::new();
    let mut client = server.connect().await;
    for number in [1, 2, 3, 1, 2, 3] {
        assert_eq!(rows(&mut client, &format!("select {number}")).await, format!("D({number})"));
    }
    assert_eq!(server.front.metrics().plan_hits(), 3);
}

#[tokio::test]
async fn a_cached_plan_follows_the_tables_the_settings_and_the_transaction() {
    let server = Server::new();
    let mut client = server.connect().await;
    let epoch = "select extract(epoch from timestamptz '1970-01-02')::int";
    assert_eq!(rows(&mut client, epoch).await, "D(86400)");
    client.exchange("Q set time zone 'Asia/Tokyo'").await;
    assert_eq!(rows(&mut client, epoch).await, "D(54000)");
    for _ in 0..2 {
        assert_eq!(rows(&mut client, "select 'now' = now()").await, "D(t)");
        assert_eq!(rows(&mut client, "values ('now' = now())").await, "D(t)");
    }
    assert_eq!(rows(&mut client, "values ('x' = now())").await, "E(22007)");

    let query = "select n from three";
    assert!(client.exchange(&format!("Q {query}")).await.starts_with("T(n:20)"));
    server.node.state().catalog = catalog(Type::TEXT);
    assert!(client.exchange(&format!("Q {query}")).await.starts_with("T(n:25)"));
    client.exchange("Q begin; set local search_path = ''").await;
    assert_eq!(rows(&mut client, query).await, "E(42P01)");
    assert_eq!(rows(&mut client, epoch).await, "E(25P02)");
    client.exchange("Q rollback").await;
    server.node.state().is_user_removed = true;
    assert_eq!(rows(&mut client, query).await, "E(FATAL,28000)");
}

#[tokio::test]
async fn the_cache_is_bounded_and_holds_no_memory_of_a_connection() {
    let server = Server::new();
    let mut client = server.connect().await;
    let long = "x".repeat(60 << 10);
    for number in 0..100 {
        assert_eq!(rows(&mut client, &format!("select '{long}{number}' is null")).await, "D(f)");
    }
    let bytes = usize::try_from(server.front.metrics().plan_bytes()).unwrap();
    assert!((PLAN_CACHE_BYTES_MIN / 4..=PLAN_CACHE_BYTES_MIN).contains(&bytes), "{bytes}");
    assert_eq!(client.exchange("Q").await, "I Z(I)");
    assert_eq!(server.pool.usage().reserved_bytes, 0);
}
