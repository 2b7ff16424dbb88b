//! Works through a queue of jobs with `skip locked`.
//!
//! A worker adds a job's result unless it finds one. Often it leaves the job's row unchanged, so
//! only the lock on that row keeps the job from getting two results.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Result, ensure};
use futures::TryStreamExt;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;

use super::session::{Failure, Session, impatiently};
use super::shared::{Check, DEADLINE, Shared, integer};

pub(super) const WORKERS: usize = 2;
pub(super) const WORKED: Check = "jobs claimed with `skip locked`";
const AUDITS: Check = "audits of jobs";

const ADD: &str = "insert into sql_jobs (id) values ($1) on conflict do nothing";
const CLAIM: &str =
    "select id from sql_jobs where is_open order by id limit 1 for update skip locked";
const WORK: &str = "insert into sql_results select $1::bigint, $2::bigint \
                    where not exists (select from sql_results where job = $2)";
const CLOSE: &str = "update sql_jobs set is_open = false where id = $1";
const AUDIT: &str = "select j.id, is_open, count(job) as results \
                     from sql_jobs j left join sql_results on job = j.id group by j.id, is_open";

/// The tables `sql_jobs` and `sql_results`.
pub(super) struct Jobs {
    shared: Arc<Shared>,
    /// The jobs whose work was acknowledged.
    worked: Mutex<BTreeSet<i64>>,
}

impl Jobs {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        shared.create_table("sql_jobs", "is_open boolean not null default true", 0).await?;
        shared.create_table("sql_results", "job bigint", 0).await?;
        Ok(Self { shared, worked: Mutex::default() })
    }

    pub(super) async fn run(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        while self.shared.continues_after(8, &mut random).await {
            if let Err(error) = self.work(&mut session, &mut random).await {
                self.shared.note_error(WORKED, &error.downcast::<Failure>()?);
            }
        }
        Ok(())
    }

    /// An error other than a [`Failure`] is a violation.
    async fn work(&self, session: &mut Session<'_>, random: &mut StdRng) -> Result<()> {
        session.begin("begin").await?;
        let Some(job) = session.in_block(CLAIM, &[]).await?.value() else {
            session.roll_back().await;
            session.postgres(ADD, &[random.random_range(0..i64::MAX)]).await?;
            return Ok(());
        };
        let job: i64 = job.parse()?;
        session.in_block(WORK, &[random.random_range(0..i64::MAX), job]).await?;
        // A fault that ends the lock now must also end the transaction.
        self.shared.continues_after(4, random).await;
        if random.random() {
            session.in_block(CLOSE, &[job]).await?;
        }
        if random.random_ratio(1, 8) {
            impatiently(session.commit(), random).await?
        } else {
            session.commit().await?
        }
        self.worked.lock().insert(job);
        self.shared.add(WORKED);
        Ok(())
    }

    pub(super) async fn audit(&self) -> Result<()> {
        let read = || async {
            let query = self.shared.client.sql(AUDIT).deadline(DEADLINE);
            Ok(query.rows::<Value>().try_collect::<Vec<_>>().await?)
        };
        let rows = self.shared.persist(AUDITS, read).await?;
        check(&rows, &self.worked.lock())
    }
}

fn check(rows: &[Value], worked: &BTreeSet<i64>) -> Result<()> {
    let mut missing = worked.clone();
    for row in rows {
        let results = integer(row, "results");
        let is_done = integer(row, "id").is_some_and(|id| missing.remove(&id))
            || row.get("is_open") != Some(&Value::Bool(true));
        ensure!(
            results == Some(1) || (results == Some(0) && !is_done),
            "wrong results for job {row}"
        );
    }
    ensure!(missing.is_empty(), "the jobs {missing:?} are lost");
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_that_is_done_needs_exactly_one_result() {
        for (is_open, results, worked, is_valid) in [
            (true, 0, None, true),
            (true, 1, Some(1), true),
            (false, 1, None, true),
            (true, 2, None, false),
            (false, 0, None, false),
            (true, 0, Some(1), false),
            (true, 0, Some(2), false),
        ] {
            let row = json!({ "id": 1, "is_open": is_open, "results": results });
            assert_eq!(check(&[row], &worked.into_iter().collect()).is_ok(), is_valid);
        }
    }
}
