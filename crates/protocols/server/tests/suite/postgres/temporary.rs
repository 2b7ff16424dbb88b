//! The lifetime of temporary tables.

use breccia_testkit::waiting::wait_until;
use breccia_types::TableOptions;
use breccia_types::sql_name::{SqlName, TemporaryOwner};

use super::Served;

impl Served {
    fn temporary_tables(&self) -> Vec<String> {
        let names = self.http.node.catalog().known_tables().into_iter().map(|it| it.name.clone());
        names.filter(|name| SqlName::of(name).temporary_owner().is_some()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporary_table_is_private_and_ends_with_its_connection() {
    let served = Served::start().await;
    let (mut owner, mut other) = (served.connect().await, served.connect().await);
    other.check(&[("create table t as select 1 n", ""), ("select n from t", "1")]).await;
    owner.check(&[("create temp table t as select 2 n", ""), ("select n from t", "2")]).await;

    let [stored] = served.temporary_tables().try_into().expect("one table");
    let qualified = format!("select n from {}.t", SqlName::of(&stored).schema);
    owner.check(&[("select n from t", "2"), (&qualified, "2")]).await;
    other.check(&[("select n from t", "1"), (&qualified, "0A000")]).await;
    assert!(!served.http.get("/v1/tables").await.text().contains("pg_temp"));

    drop(owner);
    wait_until("the table is dropped", async || served.temporary_tables().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn discard_drops_only_the_own_tables() {
    let served = Served::start().await;
    let (mut owner, mut other) = (served.connect().await, served.connect().await);
    let create = ("create temp table t (id serial); create temp view v as select * from t", "");
    other.check(&[create]).await;
    for discard in ["discard temp", "discard all"] {
        owner.check(&[create, (discard, ""), ("table t", "42P01"), ("table v", "42P01")]).await;
    }
    other.check(&[("select count(*) from v", "0")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_empties_or_drops_the_tables_that_ask_for_it() {
    let served = Served::start().await;
    let steps = [
        ("begin; create temp table d on commit drop as select 1; table d; commit", "1"),
        ("table d", "42P01"),
        ("create temp table d (n int) on commit drop", ""),
        ("create temp table d (n int); insert into d values (2)", ""),
        ("create temp table e (n int) on commit delete rows", ""),
        ("begin; insert into e values (1); table e; commit", "1"),
        ("insert into e values (2)", ""),
        ("begin; drop table e; create temp table e (n int); rollback", ""),
        ("begin; drop table d; create temp table d (n int) on commit drop; rollback", ""),
        ("insert into e values (3)", ""),
        ("select (select count(*) from e), n from d", "0|2"),
    ];
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tables_of_an_earlier_run_and_of_a_former_node_are_swept() {
    let served = Served::start().await;
    let mut open = served.connect().await;
    open.check(&[("create temp table kept (n int)", "")]).await;
    let own = served.http.node.id().get();
    for node in [own, own + 1] {
        let schema = TemporaryOwner { node, nonce: 1, user: "" }.schema();
        let name = SqlName::new("breccia", &schema, "left").stored();
        served.http.node.create_table(&name, TableOptions::default()).await.expect("created");
    }
    served.connect().await.check(&[("create temp table brief (n int)", "")]).await;
    wait_until("the others are dropped", async || served.temporary_tables().len() == 1).await;
    open.check(&[("table kept", "")]).await;
}
