//! Transactions of several statements.

use std::collections::BTreeMap;

use breccia_node::route::slot_of;
use breccia_postgres_dialect::write::Isolation::{
    self, ReadCommitted, RepeatableRead, Serializable,
};
use breccia_testkit::waiting::wait_until;
use futures::future::join_all;
use tokio::task::JoinHandle;

use crate::cluster::{Client, cluster, node};

const CREATE: &str =
    "create table t (id int primary key, n int not null check (n >= 0), code text unique)";
const FILL: &str = "insert into t values (1, 100, 'a'), (2, 200, 'b')";

struct Session {
    client: Client,
    savepoint: Option<u64>,
    has_ended: bool,
    /// The statement that waits for a lock.
    waiting: Option<JoinHandle<String>>,
}

impl Session {
    async fn answer(&mut self, sql: &str) -> String {
        let answer = match sql {
            "savepoint" => {
                self.savepoint = self.client.transaction.as_ref().map(|it| it.savepoint());
                "SAVEPOINT".to_owned()
            }
            "rollback" | "rollback to" => "ROLLBACK".to_owned(),
            "continues" => self.waiting.take().unwrap().await.unwrap(),
            sql => match self.client.start(sql).await {
                running if running.is_finished() => running.await.unwrap(),
                running => {
                    self.waiting = Some(running);
                    "waits".to_owned()
                }
            },
        };
        if self.client.transaction.is_some()
            && (answer == "ROLLBACK" || answer.starts_with("error"))
        {
            let savepoint = self.savepoint.filter(|_| sql != "rollback");
            self.client.roll_back_to(savepoint.unwrap_or(0)).await;
            self.has_ended = savepoint.is_none();
        }
        answer
    }
}

async fn play(schedules: &str) {
    let client = Client::new(&node().await);
    client.run(CREATE).await.unwrap();
    for schedule in schedules.split("\n\n").skip(1) {
        for isolation in [ReadCommitted, RepeatableRead, Serializable] {
            client.run("delete from t").await.unwrap();
            client.run(FILL).await.unwrap();
            play_at(&client, schedule, isolation).await;
        }
    }
}

pub(crate) async fn play_at(client: &Client, schedule: &str, isolation: Isolation) {
    let mut sessions = BTreeMap::new();
    for line in schedule.lines().skip(1) {
        let (name, rest) = line.split_once(' ').unwrap();
        let (sql, results) = rest.split_once(" => ").unwrap();
        let results = Vec::from_iter(results.split(" / "));
        let begin = || Session {
            client: if name.starts_with('-') { client.clone() } else { client.begin(isolation) },
            savepoint: None,
            has_ended: false,
            waiting: None,
        };
        let session = sessions.entry(name).or_insert_with(begin);
        if session.has_ended {
            continue;
        }
        let answer = session.answer(sql).await;
        let expected = results[(isolation as usize).min(results.len() - 1)];
        assert_eq!(answer, expected, "{isolation:?}: {line}\n{schedule}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_isolation_level_prevents_its_anomalies() {
    play(include_str!("anomalies.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_see_their_own_writes_and_conflict_as_their_level_says() {
    play(include_str!("transactions.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_wait_for_locks_as_in_postgresql() {
    play(include_str!("locks.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_through_all_nodes_commit_without_retries() {
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    clients[0].run(CREATE).await.unwrap();
    clients[0].run("insert into t select g, 0 from generate_series(0, 5) g").await.unwrap();
    let work = clients.iter().map(|client| async move {
        for _ in 0..10 {
            let open = client.begin(ReadCommitted);
            for id in 0..6 {
                open.run(&format!("update t set n = n + 1 where id = {id}")).await.unwrap();
            }
            open.run("commit").await.unwrap();
        }
    });
    join_all(work).await;
    assert_eq!(clients[1].answer("select min(n), max(n) from t").await, "30|30");
}

/// Increments one row in 32 transactions during `fault`, and returns how many have committed.
async fn increment_during(client: &Client, fault: impl Future<Output = ()>) -> usize {
    let writers = (0..4).map(|_| async move {
        let mut commits = 0_usize;
        for _ in 0..8 {
            let open = client.begin(ReadCommitted);
            let update = open.run("update counter set n = n + 1 where id = 'k'").await;
            match if update.is_ok() { open.run("commit").await } else { update } {
                Ok(_) => commits += 1,
                Err(error) => assert_eq!(error.state().as_str(), "40001", "{error}"),
            }
        }
        commits
    });
    let (commits, ()) = tokio::join!(join_all(writers), fault);
    commits.into_iter().sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_in_one_shard_apply_once_while_it_is_split_and_its_leader_moves_or_stops() {
    let mut cluster = cluster().await;
    let owner = Client::new(&cluster.nodes[0]);
    owner.run("create table counter (id text primary key, n int)").await.unwrap();
    owner.run("insert into counter values ('k', 0)").await.unwrap();
    let slot = slot_of(owner.node.table("counter").await.unwrap().options.partition, b"k");
    let shard = || owner.node.placement().shard_of(slot);
    let splitting = Box::pin(async {
        owner.node.splits().split(shard(), None).await.unwrap();
    });
    let mut total = increment_during(&owner, splitting).await;
    assert_eq!(total, 32);
    for stops in [false, false, true] {
        cluster.settled(3, 0).await;
        let mut position = None;
        wait_until("the shard has a leader", async || {
            position = cluster.nodes.iter().position(|node| node.leads(shard()));
            position.is_some()
        })
        .await;
        let leader = cluster.nodes.remove(position.unwrap());
        let client = Client::new(&cluster.nodes[0]);
        let fault = if stops { leader.shutdown() } else { leader.cluster().hand_over() };
        let commits = increment_during(&client, fault).await;
        assert_eq!(commits, 32);
        total += commits;
        assert_eq!(client.answer("select n from counter where id = 'k'").await, total.to_string());
        if !stops {
            cluster.nodes.push(leader);
        }
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn generated_keys_follow_a_written_row_until_it_is_hot() {
    let client = Client::new(&node().await);
    for sql in [CREATE, FILL, "create table history (n int)"] {
        client.run(sql).await.unwrap();
    }
    let partition = client.node.table("history").await.unwrap().options.partition;
    let mut shards = Vec::new();
    for _ in 0..30 {
        let open = client.begin(ReadCommitted);
        open.run("update t set n = n + 1 where id = 1").await.unwrap();
        let row = open.run("insert into history values (1) returning _key").await.unwrap();
        let key = row.strip_suffix("; INSERT 0 1").unwrap();
        open.run("commit").await.unwrap();
        shards.push(client.node.placement().shard_of(slot_of(partition, key.as_bytes())));
    }
    assert!(shards[..6].iter().all(|shard| *shard == shards[0]), "{shards:?}");
    assert!(shards.iter().any(|shard| *shard != shards[0]), "{shards:?}");
    assert_eq!(client.answer("select n from t where id = 1").await, "130");
    assert_eq!(client.answer("select count(*) from history").await, "30");
}
