//! Statements that reach the node, and those that it must reject.

use std::time::Duration;

use breccia_postgres::{QueryMode, QueryOptions};
use breccia_postgres_values::Type;

use crate::client::Server;
use crate::node::catalog;

#[tokio::test]
async fn a_prepared_lookup_takes_one_read_one_write_and_one_poll() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("P a select n from three where _key = $1 | S").await;
    server.node.state().calls.clear();
    client.send("B - a key | D P - | E - | S").await;
    tokio::task::yield_now().await;
    assert_eq!(server.node.state().calls, ["read", "catalog", "query", "record", "write"]);
}

/// xtdb#4570
#[tokio::test]
async fn a_prepared_statement_fails_only_while_its_columns_differ() {
    let server = Server::new();
    let mut client = server.connect().await;
    client
        .exchange("Q prepare b as select _key from three; prepare a as select n from three")
        .await;
    server.node.state().catalog = catalog(Type::TEXT);
    assert_eq!(client.exchange("B - a | E - | S").await, "E(0A000,RevalidateCachedQuery) Z(I)");
    assert_eq!(client.exchange("B - b | E - 1 | S").await, "2 D(1) s Z(I)");
    server.node.state().catalog = catalog(Type::INT8);
    assert_eq!(client.exchange("B - a | E - 1 | S").await, "2 D(1) s Z(I)");
    server.node.state().catalog = Default::default();
    assert_eq!(client.exchange("B - a | S").await, "E(42P01) Z(I)");
}

#[tokio::test]
async fn a_change_to_a_table_leaves_the_meaning_of_prepared_literals() {
    let server = Server::new();
    let mut client = server.connect().await;
    let query = "select timestamptz '2020-01-01' = '2020-01-01 00:00Z'";
    client.exchange(&format!("P a {query} | S | Q prepare b as {query}")).await;
    client.exchange("Q set timezone = 'Asia/Tokyo'").await;
    server.node.state().catalog = catalog(Type::TEXT);
    for name in ["a", "b"] {
        let responses = client.exchange(&format!("B - {name} | E - | S")).await;
        assert_eq!(responses, "2 D(t) C(SELECT 1) Z(I)");
    }
}

#[tokio::test]
async fn missing_rows_are_never_silent() {
    let mut client = Server::new().connect().await;
    client.exchange("Q set client_min_messages = error").await;
    assert!(client.exchange("Q table misfit").await.ends_with("N(01000) C(SELECT 3) Z(I)"));
    assert!(client.exchange("Q copy broken to stdout").await.ends_with(r"d(3\t3\n) E(53200) Z(I)"));
    client.exchange("Q begin; declare c cursor for select n from broken; savepoint s").await;
    assert_eq!(client.exchange("E c | S").await, "D(1) D(2) D(3) E(53200) Z(E)");
    assert_eq!(client.exchange("Q rollback to s; move c").await, "C(ROLLBACK) E(55000) Z(E)");
}

#[tokio::test]
async fn a_removed_user_cannot_continue_a_cursor() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("Q declare c cursor with hold for table endless").await;
    server.node.state().is_user_removed = true;
    assert_eq!(client.exchange("E c 1 | S").await, "E(FATAL,28000)");
}

#[tokio::test]
async fn settings_and_explain_reach_the_node() {
    let server = Server::new();
    let mut client = server.connect().await;
    client.exchange("Q set breccia.strict = on; set breccia.skip_unfit_rows = on").await;
    client.exchange("Q set breccia.max_staleness = '2s'").await;
    client.exchange("Q set breccia.consistency = snapshot").await;
    let responses =
        client.exchange("Q explain (analyze, costs off, summary off) select _key from three").await;
    assert_eq!(responses, "T(QUERY PLAN:25) D(Seq Scan) D(Executor: analytical) C(EXPLAIN) Z(I)");
    let expected = QueryOptions {
        mode: QueryMode::ExplainAnalyze,
        skips_unfit_rows: true,
        allows_partial: false,
        is_analytical: false,
        staleness_max: Some(Duration::from_secs(2)),
    };
    assert_eq!(server.node.state().options, expected);
}

#[tokio::test]
async fn explain_takes_the_options_of_tools_and_returns_one_json_value() {
    let mut client = Server::new().connect().await;
    let options = "ANALYZE true, FORMAT JSON, verbose, costs, buffers, timing off, summary";
    let responses = client.exchange(&format!("Q explain ({options}) select 1")).await;
    assert!(responses.starts_with("T(QUERY PLAN:114) D(["), "{responses}");
    for expected in [r#"Actual Rows\": 1"#, r#"Executor\": \"rows"#, r#"Execution Time\": "#] {
        assert!(responses.contains(expected), "{responses}");
    }
    assert_eq!(client.exchange("Q explain (format xml) select 1").await, "E(0A000) Z(I)");
}

#[tokio::test]
async fn features_and_guarantees_that_are_not_given_are_rejected() {
    let mut client = Server::new().connect().await;
    for (sql, state) in [
        ("copy three from stdin", "0A000"),
        ("copy stock from stdin where n > 0", "0A000"),
        ("set standard_conforming_strings = off", "0A000"),
        ("set datestyle = iso, dmy", "0A000"),
        ("set role other", "0A000"),
        ("set breccia.strictt = on", "42704"),
        ("copy three to 'file'", "0A000"),
        ("declare c scroll cursor for table three", "0A000"),
        ("listen news", "0A000"),
    ] {
        assert_eq!(client.exchange(&format!("Q {sql}")).await, format!("E({state}) Z(I)"), "{sql}");
    }
}
