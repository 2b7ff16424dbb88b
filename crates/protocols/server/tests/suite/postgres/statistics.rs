//! The sizes of tables, and the totals of statements.

use super::Served;

const TOTALS: &str =
    "select query, calls, rows from pg_stat_statements where query like '%series%'";

#[tokio::test(flavor = "multi_thread")]
async fn statements_that_differ_only_in_values_are_counted_together_for_their_user() {
    let served = Served::start().await;
    let mut guest = served.connect().await;
    guest
        .check(&[
            ("create user ann password 'ann-secret'", ""),
            ("select generate_series(1, 2)", "1,2"),
            ("select generate_series(5, 5)", "5"),
            (TOTALS, "select generate_series(?, ?)|2|3"),
            ("select count(*) from pg_stat_statements where strpos(query, 'secret') > 0", "0"),
        ])
        .await;
    let steps = [(TOTALS, ""), ("select pg_stat_statements_reset()", "42501")];
    served.connect_as("ann", "ann-secret", "breccia").await.check(&steps).await;
    guest.check(&[("select pg_stat_statements_reset() is null", "f"), (TOTALS, "")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_has_the_sizes_of_tables() {
    let served = Served::start().await;
    let steps = [
        ("create table t as select repeat('x', 100) from generate_series(1, 50)", ""),
        ("select pg_relation_size('t') between 5000 and 10000", "t"),
        ("select n_live_tup from pg_stat_user_tables where relname = 't'", "50"),
    ];
    served.connect().await.check(&steps).await;
}
