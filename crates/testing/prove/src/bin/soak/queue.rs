//! Checks that the time to find the next jobs in an indexed table does not depend on how many jobs
//! have passed through it, although each has left a deleted entry at the start of the index.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use breccia_client::{Client, ImportRow, Table};
use futures::{TryStreamExt, stream};
use serde_json::{Value, json};

use crate::aging::{Effort, SLOWDOWN_MAX};
use crate::cluster::Cluster;

/// The number of jobs in a queue.
const WAITING: u64 = 1_000;
/// The number of jobs that a lookup returns.
const NEXT: u64 = 20;
/// How often the queues are compared, because a compaction can hide a slowdown for a while.
const STAGES: u32 = 4;

/// A table of jobs with consecutive numbers, each of which is due at its number.
struct Queue {
    client: Client,
    table: Table,
    name: String,
    /// The number of the next job.
    head: u64,
}

/// Returns a description of each stage at which the lookups were too slow.
pub(crate) async fn check(cluster: &Cluster, effort: Effort) -> Result<Vec<String>> {
    let mut used = Queue::create(cluster, "used").await?;
    let mut problems = Vec::new();
    let stages = if effort.measuring.is_zero() { 1 } else { STAGES };
    for stage in 1..=stages {
        while used.head < effort.members * u64::from(stage) / u64::from(stages) {
            used.advance(WAITING).await?;
            used.look_up().await?;
        }
        used.check_plan().await?;
        let mut new = Queue::create(cluster, &format!("new{stage}")).await?;
        let jobs = used.head;
        let [before, after] = measure([&mut new, &mut used], effort.measuring / stages).await?;
        let ratio = after.div_duration_f64(before);
        let result = format!(
            "a lookup takes {before:.1?} when new, and {after:.1?} after {jobs} jobs \
             ({ratio:.2} times)"
        );
        println!("indexed queue: {result}");
        problems.extend((ratio > SLOWDOWN_MAX).then_some(result));
    }
    Ok(problems)
}

/// Returns the median time of a lookup in each queue. They alternate, so that other load on the
/// machine affects both alike.
async fn measure(mut queues: [&mut Queue; 2], duration: Duration) -> Result<[Duration; 2]> {
    let began = Instant::now();
    let mut times: [Vec<Duration>; 2] = Default::default();
    while times.iter().any(Vec::is_empty) || began.elapsed() < duration {
        for (queue, times) in queues.iter_mut().zip(&mut times) {
            queue.advance(1).await?;
            times.push(queue.look_up().await?);
        }
    }
    Ok(times.map(|mut times| {
        times.sort_unstable();
        times.get(times.len() / 2).copied().unwrap_or_default()
    }))
}

impl Queue {
    async fn create(cluster: &Cluster, name: &str) -> Result<Self> {
        cluster.command_line.run(&format!("table create {name} --column due:integer"), "")?;
        cluster.command_line.run(&format!("index create {name} due"), "")?;
        let client = Client::connect([&cluster.node(0)?.http]).await?;
        let table = client.table(name).await?;
        let queue = Self { client, table, name: name.to_owned(), head: 0 };
        queue.write(0..0, 0..WAITING).await?;
        Ok(queue)
    }

    /// Deletes the next `count` jobs, and adds as many.
    async fn advance(&mut self, count: u64) -> Result<()> {
        let tail = self.head + WAITING;
        self.write(self.head..self.head + count, tail..tail + count).await?;
        self.head += count;
        Ok(())
    }

    async fn write(&self, deleted: Range<u64>, added: Range<u64>) -> Result<()> {
        let put = |job: u64| ImportRow::put(job.to_string(), json!({ "due": job }).to_string());
        let deletions = deleted.map(|job| ImportRow::delete(job.to_string()));
        let rows: Vec<_> = deletions.chain(added.map(put)).collect();
        let count = rows.len() as u64;
        let summary = self.table.import(stream::iter([rows])).await?;
        ensure!(summary.rows_written == count, "some jobs were rejected");
        Ok(())
    }

    fn query(&self) -> String {
        format!("select _key from {} order by due limit {NEXT}", self.name)
    }

    /// Checks that every shard uses the index, because a scan of so few rows would also be fast.
    async fn check_plan(&self) -> Result<()> {
        let explain = self.client.sql(format!("explain analyze {}", self.query()));
        let plan = Value::Array(explain.rows().try_collect().await?).to_string();
        let measured = |name| {
            let (_, rest) = plan.split_once(name)?;
            rest.split([' ', ')']).next()?.parse::<u64>().ok()
        };
        let is_bounded = measured("read=")
            .zip(measured("shards="))
            .is_some_and(|(read, shards)| read <= shards * NEXT);
        let is_used =
            plan.contains("Index Scan") && is_bounded && !plan.contains("scanned because");
        ensure!(is_used, "not every shard uses the index: {plan}");
        Ok(())
    }

    /// Checks the next jobs, and returns the time that the query took.
    async fn look_up(&self) -> Result<Duration> {
        let began = Instant::now();
        let found: Vec<Value> = self.client.sql(self.query()).rows().try_collect().await?;
        let took = began.elapsed();
        let jobs = self.head..self.head + NEXT;
        let expected: Vec<_> = jobs.map(|job| json!({ "_key": job.to_string() })).collect();
        ensure!(found == expected, "the jobs from {} on are {found:?}", self.head);
        Ok(took)
    }
}
