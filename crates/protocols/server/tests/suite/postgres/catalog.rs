//! Views, the types of users, and what the system tables say about objects.

use super::Served;
use super::definitions::play;

#[tokio::test(flavor = "multi_thread")]
async fn a_view_keeps_its_meaning_when_its_tables_change() {
    play(include_str!("views.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn views_within_views_share_the_limit_on_depth() {
    let served = Served::start().await;
    let sum = "+1".repeat(120);
    let inner = format!("create view inner_sum as select 1{sum} as a");
    let outer = format!("create view outer_sum as select (select a from inner_sum){sum} as a");
    let steps = [(&*inner, ""), ("select a from inner_sum", "121"), (&*outer, "54001")];
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enums_and_domains_behave_as_in_postgresql() {
    play(include_str!("types.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_system_tables_describe_objects_as_postgresql_does() {
    play(include_str!("catalog.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_follows_grants_and_a_view_gives_no_access_to_its_tables() {
    const LIST: &str = "select relacl from pg_class where relname = 'v'";
    let served = Served::start().await;
    let steps = [
        ("create user ann password 'ann-secret'", ""),
        ("create table t (id int primary key)", ""),
        ("create view v as select * from t", ""),
        (LIST, "null"),
        ("grant select on v to ann", ""),
        (LIST, "{breccia=arwdDxtm/breccia,ann=r/breccia}"),
        (
            "select has_table_privilege('ann', 'v', 'select'), has_table_privilege('ann', 't', 'select')",
            "t|f",
        ),
        (
            "select 'redis'::regclass, pg_table_is_visible('public.redis'::regclass)",
            "pg_breccia.redis|f",
        ),
    ];
    served.connect().await.check(&steps).await;
    let mut ann = served.connect_as("ann", "ann-secret", "breccia").await;
    ann.check(&[("select * from v", "42501"), ("select * from t", "42P01")]).await;
}
