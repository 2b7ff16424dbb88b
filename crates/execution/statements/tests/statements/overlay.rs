//! Queries that see the rows of an open transaction.

use breccia_node::Credentials;
use breccia_reader::overlay::{BufferedRow, Overlay};
use breccia_types::{AccessMode, Grant, Right};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Client, node};

const ROWS: u32 = 60;

/// The table `t` with an overlay, and its twin `u`, which stores the same changes.
struct Twins {
    client: Client,
    overlay: Overlay,
    is_analytical: bool,
}

impl Twins {
    /// Returns twins for each executor.
    async fn both() -> [Self; 2] {
        [Self::new(false).await, Self::new(true).await]
    }

    async fn new(is_analytical: bool) -> Self {
        let client = Client::new(&node().await);
        for name in ["t", "u"] {
            for sql in [
                format!("create table {name} (k int primary key, n int, g int)"),
                format!("create index on {name} (n)"),
                format!("insert into {name} select i, i, i % 3 from generate_series(1, {ROWS}) i"),
            ] {
                client.run(&sql).await.unwrap();
            }
        }
        Self { client, overlay: Overlay::default(), is_analytical }
    }

    /// Writes to `u`, and buffers the changed rows for `t`.
    async fn write(&mut self, sql: &str) {
        let answer = self.client.run(&format!("{sql} returning k")).await.unwrap();
        let node = &self.client.node;
        let [t, u] = ["t", "u"].map(|name| node.catalog().settled_table(name).unwrap());
        for number in answer.split("; ").filter_map(|line| line.parse::<u32>().ok()) {
            let key = Bytes::from(format!("{number:019}"));
            let row = BufferedRow {
                value: node.get(&u, &key).await.unwrap().map(|row| row.value),
                revision: node.catalog().schema_of(t.id).map(|schema| schema.revision),
            };
            self.overlay.set(t.id, key, Some(row));
        }
    }

    async fn read(&self, sql: &str) -> String {
        let mut client = self.client.clone();
        client.overlay = Some(self.overlay.clone());
        client.options.is_analytical = self.is_analytical;
        client.answer(sql).await
    }
}

#[tokio::test]
async fn every_kind_of_query_sees_buffered_rows_as_if_they_were_stored() {
    for mut twins in Twins::both().await {
        // Every shard loses its first rows, by key and by index.
        twins.write("delete from u where k <= 25").await;
        for seed in 0..3 {
            let mut dice = StdRng::seed_from_u64(seed);
            let key = dice.random_range(26..ROWS);
            let n = dice.random_range(26..ROWS);
            let new = ROWS + 1 + u32::try_from(seed).unwrap();
            twins
                .write(&format!("update u set n = 80 - n, g = null where k % 7 = {key} % 7"))
                .await;
            twins.write(&format!("insert into u values ({new}, {n}, 5)")).await;
            for query in [
                format!("select * from @ where k in (1, {key}, {n}, {new}) order by k").as_str(),
                format!("select k from @ where n in ({key}, {n}) order by k").as_str(),
                "select * from @ order by k",
                "select k from @ order by k limit 2",
                "select k from @ order by k desc limit 4",
                "select n from @ order by n limit 3 offset 1",
                "select count(*) from @",
                "select count(*) from (select k from @ limit 33) s",
                "select sum(1000 / (k - 1)) from @",
                "select g, avg(n), count(distinct n) from @ group by g order by g",
                "select a.k, b.k from @ a full join @ b on a.n = b.k order by 1, 2",
                "select k from @ where k not in (select n from @) order by k",
                "select k, rank() over (partition by g order by n) from @ order by k",
            ] {
                let expected = twins.client.run(&query.replace('@', "u")).await.unwrap();
                assert_eq!(twins.read(&query.replace('@', "t")).await, expected, "{seed}: {query}");
            }
        }
    }
}

#[tokio::test]
async fn a_buffered_row_is_not_read_under_another_schema() {
    for mut twins in Twins::both().await {
        twins.write("update u set n = n + 100 where k = 1").await;
        twins.client.run("alter table t rename n to m").await.unwrap();
        assert_eq!(twins.read("select m from t where k = 1").await, "error 40001");
    }
}

#[tokio::test]
async fn buffered_rows_need_the_permission_to_read_their_keys() {
    for mut twins in Twins::both().await {
        twins.write("update u set n = n + 1 where k <= 2").await;
        let node = twins.client.node.clone();
        for name in ["admin", "reader"] {
            node.access().create_user(name).await.unwrap();
        }
        node.access().set_grant("admin", Grant::everywhere(Right::Admin), true).await.unwrap();
        node.access().create_token("admin", None).await.unwrap();
        let prefix = Some("0000000000000000001".into());
        let grant = Grant { right: Right::Read, on: Some("t".into()), prefix };
        node.access().set_grant("reader", grant, true).await.unwrap();
        let secret = node.access().create_token("reader", None).await.unwrap().secret;
        node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
        let identity =
            node.access().sign_in(Credentials { user: None, secret, from: None }).await.unwrap();
        twins.client = Client::new(&node.asked_by(identity));
        for output in ["n", "sum(n)"] {
            assert_eq!(twins.read(&format!("select {output} from t where k = 1")).await, "2");
            assert_eq!(
                twins.read(&format!("select {output} from t where k = 2")).await,
                "error 42501"
            );
        }
    }
}
